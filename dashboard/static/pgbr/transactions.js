// Opens a run of transactions, and keeps the selected ones in the value of the run's checkbox. A run is posted
// as one comma-separated field, because Django accepts at most 1,000 fields.

const form = document.getElementById("revert-selected");

const updateTotal = () => {
  // In Chromium, `:checked` does not match a partly selected run.
  const ticked = [...form.querySelectorAll("input[name=transaction]")].filter((box) => box.checked);
  const total = ticked.reduce((sum, box) => sum + box.value.split(",").length, 0);
  form.querySelector("[role=status]").textContent = `${total.toLocaleString("en")} selected`;
  for (const button of form.querySelectorAll(".submit-bar button")) button.disabled = total === 0;
};

const memberItem = (id, description, checked) => {
  const box = Object.assign(document.createElement("input"), { type: "checkbox", value: id, checked });
  const label = document.createElement("label");
  label.append(box, ` ${description} (${id})`);
  const item = document.createElement("li");
  item.append(label);
  return item;
};

const startRun = (details) => {
  const runBox = details.closest("tr").querySelector("input[name=transaction]");
  const list = details.querySelector("ul");
  const ids = runBox.value.split(",");

  // A page can have 100,000 transactions, so a run's checkboxes are only created when it is opened.
  details.addEventListener("toggle", () => {
    if (list.children.length > 0) return;
    const descriptions = details.dataset.members.split(";");
    list.append(...ids.map((id, index) => memberItem(id, descriptions[index], runBox.checked)));
  });
  list.addEventListener("change", () => {
    const ticked = [...list.querySelectorAll("input:checked")].map((box) => box.value);
    runBox.value = ticked.join(",");
    runBox.checked = ticked.length > 0;
    runBox.indeterminate = ticked.length > 0 && ticked.length < ids.length;
  });
  runBox.addEventListener("change", () => {
    runBox.value = ids.join(",");
    for (const box of list.querySelectorAll("input")) box.checked = runBox.checked;
  });
  details.hidden = false;
};

if (form) {
  form.querySelectorAll("details[data-members]").forEach(startRun);
  form.addEventListener("change", updateTotal);
  updateTotal();
}
