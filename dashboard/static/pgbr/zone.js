"use strict";

// Stores the browser's time zone in a cookie so that the server can render local times. A page that was
// rendered in another time zone is reloaded once.
(() => {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const page = document.querySelector("meta[name=pgbr]");
  if (!zone || !page || page.dataset.zone === zone) return;
  const secure = location.protocol === "https:" ? "; Secure" : "";
  document.cookie = `pgbr_zone=${zone}; Path=/; Max-Age=31536000; SameSite=Lax${secure}`;
  const kept = document.cookie.split("; ").includes(`pgbr_zone=${zone}`);
  // A reload would discard Django messages. If there are any, local times start with the next page.
  if (!kept || page.dataset.again !== "yes" || document.querySelector("ul.messagelist")) return;
  try { // reload only once, because the server may not know this time zone
    if (sessionStorage.getItem("pgbr_zone") === zone) return;
    sessionStorage.setItem("pgbr_zone", zone);
  } catch {
    return;
  }
  location.reload();
})();
