// Asks for confirmation before a button elsewhere on the page discards unsaved changes in the main form.

import { isChanged } from "./morph.js";

const WORDS = "You have unsaved changes. Discard them and continue?";

export const startAsking = () => {
  const form = document.querySelector("body.change-form #content-main form[id$='_form']");
  if (!form) return;
  document.addEventListener("submit", (event) => {
    if (event.target !== form && [...form.elements].some(isChanged) && !confirm(WORDS)) event.preventDefault();
  });
};
