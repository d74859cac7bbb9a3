"use strict";

// Shows run times in the user's time zone next to the schedule's, and previews the form as the user types.
(() => {
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  const clock = new Intl.DateTimeFormat("en-GB", {
    weekday: "short", year: "numeric", month: "2-digit", day: "2-digit",
    hour: "2-digit", minute: "2-digit", hourCycle: "h23",
  });

  const inWords = (instant) => {
    const part = Object.fromEntries(clock.formatToParts(instant).map(({ type, value }) => [type, value]));
    return `${part.weekday} ${part.year}-${part.month}-${part.day} ${part.hour}:${part.minute}`;
  };

  const localise = (root) => {
    for (const heading of root.querySelectorAll("[data-viewer-zone]")) {
      const same = heading.dataset.viewerZone === zone;
      heading.textContent = `Your time (${zone})`;
      heading.hidden = same;
      for (const cell of heading.closest("table").querySelectorAll("[data-instant]")) {
        cell.textContent = inWords(new Date(cell.dataset.instant));
        cell.hidden = same;
      }
    }
  };

  localise(document);
  const form = document.getElementById("schedule");
  if (!form) return;
  const part = (name) => form.querySelector(`[data-part="${name}"]`);
  const PAUSE = 250; // milliseconds without a keystroke before the request is sent
  const FAILED = "The preview could not be loaded. If your session has expired, log in again in another tab and retry.";

  const headers = { "X-Pgbr-Account": form.elements._account.value };

  const ask = async (box, address, options) => {
    let text;
    try {
      const answer = await fetch(address, { credentials: "same-origin", headers, ...options });
      if (!answer.ok || answer.redirected) throw new Error(answer.statusText);
      text = await answer.text();
    } catch (error) {
      if (error.name === "AbortError") return;
      const line = Object.assign(document.createElement("p"), { className: "problem", textContent: FAILED });
      box.replaceChildren(line);
      part("check").hidden = false;
      return;
    }
    box.replaceChildren(...new DOMParser().parseFromString(text, "text/html").body.childNodes);
    localise(box);
  };

  const timing = part("timing");
  const names = ["preset", "minute", "time", "weekdays", "day", "cron", "timezone"];
  let timer = 0;
  let asking = new AbortController();
  let expression = "";

  const remember = () => {
    const shown = part("reading").querySelector("[data-expression]");
    if (shown) expression = shown.textContent;
  };
  const read = async () => {
    asking.abort();
    asking = new AbortController();
    const sent = [...new FormData(form)].filter(([name]) => names.includes(name));
    await ask(part("reading"), `${form.dataset.reading}?${new URLSearchParams(sent)}`, { signal: asking.signal });
    remember();
  };

  timing.addEventListener("input", (event) => {
    if (!names.includes(event.target.name)) return;
    const { preset, cron } = form.elements;
    if (event.target.name === "preset" && preset.value === "custom" && !cron.value) cron.value = expression;
    clearTimeout(timer);
    timer = setTimeout(read, PAUSE);
  });
  part("check").hidden = true;

  // Custom starts from the last selected preset, unless it already has rules.
  const presets = JSON.parse(part("retention").dataset.presets);
  let customized = form.elements.keep_preset.value === "custom";
  part("retention").addEventListener("input", ({ target }) => {
    if (target.closest(".custom-rules")) customized = true;
    if (target.name === "keep_preset" && !customized) {
      for (const [name, value] of Object.entries(presets[target.value] ?? {})) form.elements[name].value = value ?? "";
    }
    part("preview").replaceChildren(); // It described the previous policy.
  });

  let previewing = new AbortController();
  part("preview-button").addEventListener("click", (event) => {
    event.preventDefault();
    previewing.abort();
    previewing = new AbortController();
    const { signal } = previewing;
    ask(part("preview"), form.dataset.preview, { method: "POST", body: new FormData(form), signal });
  });

  remember();
  const known = [...form.querySelectorAll("#zones option")].some((option) => option.value === zone);
  if ("new" in form.dataset && known && form.elements.timezone.value !== zone) {
    form.elements.timezone.value = zone;
    read();
  }
})();
