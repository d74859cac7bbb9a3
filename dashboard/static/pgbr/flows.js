"use strict";

// Previews a form while it is being filled in. The script fetches the page that the check button would
// return and replaces the `data-part` elements. Without JavaScript, the button does the same.
(() => {
  const form = document.querySelector("form[data-flow]");
  if (!form) return;
  const PAUSE = 300; // milliseconds without a change before the request is sent
  const WAYS = ["mode", "way", "database"]; // only these start a check, which connects to the target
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
    // The start button belongs to the results that were just removed.
    form.querySelector("[data-checked]")?.remove();
    form.querySelector("[data-unchecked]")?.removeAttribute("hidden");
  };

  // Do not submit the form automatically: the input would be lost if the server is unreachable or the session
  // has expired.
  const lost = () => tell(checks
    ? "The automatic check failed. Select “Run pre-flight checks” to see the error."
    : "The preview could not be updated. Submit the form to see the error.");

  const place = (text) => {
    const page = new DOMParser().parseFromString(text, "text/html");
    const found = page.querySelector("form[data-flow]");
    if (!found) return lost();
    const focused = document.activeElement && form.contains(document.activeElement) ? document.activeElement.id : "";
    const old = parts(form);
    for (const [name, part] of parts(found)) if (old.has(name)) old.get(name).replaceWith(part);
    if (checks && found.querySelector("#advanced .wrong")) form.querySelector("#advanced").open = true;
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
    if (checks) tell("Running pre-flight checks …");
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

  // A typed URL or key is saved in the session, where concurrent requests would overwrite each other.
  const ready = () =>
    [...form.querySelectorAll("select[required]")].every((select) => select.value) &&
    [...form.querySelectorAll('input[name$="-url"], [name="private_key"]')].every((input) => !input.value);

  const concerns = (field) =>
    field.name && (checks ? WAYS.includes(plain(field.name)) && field.type !== "text" : true);

  form.addEventListener("change", (event) => {
    if (!concerns(event.target) || !ready()) return;
    clearTimeout(timer);
    timer = setTimeout(() => ready() && ask(), PAUSE); // a URL or key may be pasted during the delay
  });
  form.addEventListener("input", (event) => {
    if (checks && asking && !concerns(event.target)) {
      asking.abort();
      tell("The form has changed. Run the pre-flight checks again.");
    }
    if (!checks && concerns(event.target)) {
      clearTimeout(timer);
      timer = setTimeout(ask, PAUSE);
    }
  });
})();
