"use strict";

// Uploads the selected file as the raw body of a single request and shows the progress.
(() => {
  const form = document.getElementById("upload");
  const part = (name) => form.querySelector(`[data-part="${name}"]`);
  const [choose, running, outcome] = ["choose", "running", "outcome"].map(part);
  const input = document.getElementById("file");
  const UNITS = ["kB", "MB", "GB", "TB"];
  const WINDOW = 10; // seconds over which the speed is averaged
  let sending = null;

  const inBytes = (count) => {
    let power = 0;
    while (count >= 999.5 && power < UNITS.length) { count /= 1000; power += 1; }
    if (!power) return `${count} B`;
    return `${count.toFixed(count < 9.995 ? 2 : count < 99.95 ? 1 : 0)} ${UNITS[power - 1]}`;
  };
  const inTime = (seconds) => {
    if (seconds < 60) return `${Math.ceil(seconds)}s`;
    if (seconds < 3600) return `${Math.floor(seconds / 60)}m ${Math.floor(seconds % 60)}s`;
    return `${Math.floor(seconds / 3600)}h ${Math.floor(seconds / 60) % 60}m`;
  };

  const element = (tag, text, properties = {}) =>
    Object.assign(document.createElement(tag), { textContent: text }, properties);

  const tell = (kind, text, links = []) => {
    const box = element("div", "", { className: kind });
    const bar = element("div", "", { className: "submit-bar" });
    box.append(element("p", text));
    bar.append(...links.map(([label, href, look]) => element("a", label, { href, className: `button ${look}` })));
    if (links.length) box.append(bar);
    outcome.replaceChildren(box);
    outcome.focus();
  };
  const refuse = (text) => tell("notice notice-bad", text);

  const show = (busy) => {
    choose.hidden = busy;
    running.hidden = !busy;
    part("cancel").hidden = false;
    if (busy) outcome.replaceChildren();
  };

  const explain = (request) => {
    let reason;
    try { reason = JSON.parse(request.responseText).error; } catch { reason = ""; }
    if (reason) return reason;
    if (request.status === 403) return "Your session has changed. Reload this page and try again.";
    if (request.status === 413) return "The file exceeds the size limit of the server or its reverse proxy.";
    if (request.status) return `The server returned HTTP ${request.status}. Check the server log.`;
    return "The connection was lost or the file could not be read. Nothing was stored. Upload it again.";
  };

  const done = (answer) => {
    const page = (address) => address.replace(form.dataset.nobody, answer.id);
    const links = [["Restore …", page(form.dataset.restore), ""], ["Details", page(form.dataset.detail), "quiet"]];
    tell("notice", `Uploaded ${answer.name}: ${answer.contents}, ${inBytes(answer.size)}.`, links);
  };

  const follow = () => {
    const seen = [];
    return (event) => {
      const now = performance.now() / 1000;
      seen.push([now, event.loaded]);
      while (now - seen[0][0] > WINDOW) seen.shift();
      const speed = (event.loaded - seen[0][1]) / (now - seen[0][0]);
      const pace = Number.isFinite(speed) && speed > 0
        ? `, ${inBytes(speed)}/s, about ${inTime((event.total - event.loaded) / speed)} left` : "";
      part("bar").value = event.total ? event.loaded / event.total : 0;
      part("figures").textContent = `${inBytes(event.loaded)} of ${inBytes(event.total)}${pace}`;
    };
  };

  const send = (file) => {
    if (file.size > Number(form.dataset.most)) {
      return refuse(`${file.name} is ${inBytes(file.size)}, which exceeds the upload limit of ${form.dataset.limit}.`);
    }
    if (!file.size) return refuse(`${file.name} is empty or is a directory. Select a dump file.`);
    const request = sending = new XMLHttpRequest();
    const over = (then) => () => { sending = null; show(false); input.value = ""; then(); };
    part("name").textContent = file.name;
    part("bar").value = 0;
    part("figures").textContent = "";
    show(true);
    part("cancel").focus();
    request.upload.onprogress = follow();
    request.upload.onload = () => {
      part("cancel").hidden = true; // too late to cancel: the whole file has been sent
      part("bar").removeAttribute("value");
      part("figures").textContent = "Upload complete. Inspecting the file …";
    };
    request.onload = over(() => {
      if (request.status === 201) done(JSON.parse(request.responseText));
      else refuse(`${file.name}: ${explain(request)}`);
    });
    request.onerror = over(() => refuse(`${file.name}: ${explain(request)}`));
    request.onabort = over(() => tell("notice", `${file.name}: upload cancelled. Nothing was stored.`));
    request.open("POST", `${form.dataset.api}?${new URLSearchParams({ name: file.name })}`);
    request.setRequestHeader("X-CSRFToken", form.elements.csrfmiddlewaretoken.value);
    request.setRequestHeader("X-Pgbr-Account", form.elements._account.value);
    request.setRequestHeader("Content-Type", "application/octet-stream");
    return request.send(file);
  };

  // Dropping a file outside the drop area must not navigate away from the page.
  for (const kind of ["dragover", "drop"]) document.addEventListener(kind, (event) => event.preventDefault());
  choose.addEventListener("dragover", () => choose.classList.add("over"));
  choose.addEventListener("dragleave", () => choose.classList.remove("over"));
  choose.addEventListener("drop", (event) => {
    choose.classList.remove("over");
    const files = event.dataTransfer.files;
    if (files.length > 1) refuse("Upload one file at a time.");
    else if (files.length) send(files[0]);
  });
  input.addEventListener("change", () => { if (input.files.length) send(input.files[0]); });
  form.addEventListener("submit", (event) => event.preventDefault());
  part("cancel").addEventListener("click", () => { if (sending) sending.abort(); });
  window.addEventListener("beforeunload", (event) => { if (sending) event.preventDefault(); });
  form.hidden = false;
})();
