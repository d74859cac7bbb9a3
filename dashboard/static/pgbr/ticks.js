// Maintains the selection counter and the "select all" checkbox of a list whose rows update live. Django's
// script only counts the rows that existed when the page was loaded.

const boxes = () => [...document.querySelectorAll("#result_list input.action-select")];

export const anyTicked = (root) => root.querySelector("input.action-select:checked") !== null;

const count = () => {
  const all = boxes();
  const ticked = all.filter((box) => box.checked).length;
  for (const box of all) box.closest("tr").classList.toggle("selected", box.checked);
  const toggle = document.getElementById("action-toggle");
  if (toggle) toggle.checked = all.length > 0 && ticked === all.length;
  const counter = document.querySelector("#changelist .action-counter");
  if (counter) counter.textContent = `${ticked} of ${counter.dataset.actionsIcnt} selected`;
};

// `released` is called when the last row is deselected.
export const startTicks = (released) => {
  document.addEventListener("change", (event) => {
    const toggle = event.target.id === "action-toggle";
    if (!toggle && !event.target.matches("input.action-select")) return;
    if (toggle) for (const box of boxes()) box.checked = event.target.checked;
    count();
    if (!anyTicked(document)) released();
  });
};
