"use strict";

// Ignores a second click on a form's button while the browser waits for the first response. The server can
// repeat a redirect (see repeated_forms.py), but not a page with a secret that it shows once and never stores.
(() => {
  const PATIENCE = 10000; // milliseconds; a download or a stopped request leaves the page in place
  let last = null;

  addEventListener("submit", (event) => {
    if (event.defaultPrevented || event.target.getAttribute("method") !== "post") return;
    const form = event.target;
    const content = JSON.stringify([...new FormData(form, event.submitter)]);
    const isSame = last?.form === form && last.button === event.submitter && last.content === content;
    if (isSame && event.timeStamp - last.at < PATIENCE) event.preventDefault();
    else last = { form, button: event.submitter, content, at: event.timeStamp };
  });
  addEventListener("pageshow", () => { last = null; });
})();
