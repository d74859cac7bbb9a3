// Suggests the columns of the typed table, and keeps "Select all" and a timeline's checkboxes in step.

const suggestColumns = (table) => {
  const typed = table.value.trim();
  const match = [...table.list.options].find(({ value }) => value === typed || value.endsWith(`.${typed}`));
  const names = match ? match.dataset.columns.split("\n") : [];
  document.getElementById("history-columns").replaceChildren(...names.map((name) => new Option("", name)));
};

const startTimeline = (form) => {
  const all = form.querySelector("#select-all");
  const boxes = [...form.querySelectorAll("ol input[name=transaction]")].filter((box) => !box.closest("#inserted"));
  if (all) {
    // It now stands only for the other pages, so that a transaction on this one can be left out.
    const shown = new Set(boxes.map((box) => box.value));
    all.value = all.value.split(",").filter((id) => !shown.has(id)).join(",");
    if (!all.value) all.removeAttribute("name");
    all.addEventListener("change", () => {
      for (const box of boxes) box.checked = all.checked;
    });
  }
  const update = () => {
    if (all) all.indeterminate = all.checked && boxes.some((box) => !box.checked);
    const ids = new Set(new FormData(form).getAll("transaction").flatMap((value) => value.split(",")));
    form.querySelector("[role=status]").textContent = `${ids.size.toLocaleString("en")} selected`;
    form.querySelector(".next-step button").disabled = ids.size === 0;
  };
  form.addEventListener("change", update);
  update();
};

const table = document.getElementById("history_table");
if (table) {
  table.addEventListener("input", () => suggestColumns(table));
  suggestColumns(table);
}
const timeline = document.querySelector("#history-timeline:has(.next-step)");
if (timeline) startTimeline(timeline);
