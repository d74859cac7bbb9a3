"use strict";

// Asks what a form would do while it is filled in: the same page that its "Check" button would show, of which
// the marked parts are put in the place of the old ones. Without this script the button does the same.
(() => {
  const form = document.querySelector("form[data-flow]");
  if (!form) return;
  const PAUSE = 300; // milliseconds without a change before the server is asked
  const WAYS = ["mode", "way", "database"]; // of a check, which logs in at the target: asked for these alone
  const checks = form.dataset.flow === "check";
  let timer = 0;
  let asking = null;

  const parts = (root) => new Map([...root.querySelectorAll("[data-part]")].map((part) => [part.dataset.part, part]));
  const plain = (name) => name.split("-").pop();

  const tell = (text) => {
    const box = parts(form).get(checks ? "verdict" : "command");
    if (!box) return;
    const line = document.createElement("p");
    line.className = "notice";
    line.setAttribute("role", "status");
    line.textContent = text;
    box.replaceChildren(line);
  };

  // The button is left to whoever is at the form: pressed by itself, it would take away what was typed where the
  // server does not answer or wants a login.
  const lost = () => tell("pgbr did not answer as it should. Press “Check”: then it says what is wrong.");

  const place = (text) => {
    const page = new DOMParser().parseFromString(text, "text/html");
    const found = page.querySelector("form[data-flow]");
    if (!found) return lost();
    const focused = document.activeElement && form.contains(document.activeElement) ? document.activeElement.id : "";
    const old = parts(form);
    for (const [name, part] of parts(found)) if (old.has(name)) old.get(name).replaceWith(part);
    form.className = found.className;
    const again = focused && document.getElementById(focused);
    if (again) again.focus({ preventScroll: true });
    return undefined;
  };

  const ask = async () => {
    if (asking) asking.abort();
    asking = new AbortController();
    const { signal } = asking;
    const body = new FormData(form);
    body.set("step", "check");
    body.set("live", "1");
    if (checks) tell("Looking at the target …");
    try {
      const answer = await fetch(form.action, { method: "POST", body, signal, credentials: "same-origin" });
      if (!answer.ok || answer.redirected) throw new Error(answer.statusText);
      place(await answer.text());
    } catch (error) {
      if (error.name !== "AbortError") lost();
    } finally {
      if (asking && asking.signal === signal) asking = null;
    }
  };

  // A URL or key that was typed goes into the session, which two requests at once would write over each other.
  const ready = () =>
    [...form.querySelectorAll("select[required]")].every((select) => select.value) &&
    [...form.querySelectorAll('input[name$="-url"], [name="private_key"]')].every((input) => !input.value);

  const concerns = (field) =>
    field.name && (checks ? WAYS.includes(plain(field.name)) && field.type !== "text" : true);

  form.addEventListener("change", (event) => {
    if (!concerns(event.target) || !ready()) return;
    clearTimeout(timer);
    timer = setTimeout(() => ready() && ask(), PAUSE); // one may be pasted during the pause
  });
  form.addEventListener("input", (event) => {
    if (checks && asking && !concerns(event.target)) {
      asking.abort();
      tell("Something was changed meanwhile: check again.");
    }
    if (!checks && concerns(event.target)) {
      clearTimeout(timer);
      timer = setTimeout(ask, PAUSE);
    }
  });
})();
