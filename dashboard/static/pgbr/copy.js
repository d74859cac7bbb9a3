// A button with `data-copy="id"` copies that element's text to the clipboard. If the browser does not allow
// that, the button selects the text instead.

const READ = 2000; // milliseconds for which the confirmation is shown
const saying = new WeakSet(); // buttons that are showing the confirmation

const written = async (text) => {
  try {
    await navigator.clipboard.writeText(text);
    return true;
  } catch {
    return false;
  }
};

const select = (element) => getSelection().selectAllChildren(element);

export const startCopying = () => {
  document.addEventListener("click", async (event) => {
    const button = event.target.closest("[data-copy]");
    const source = button && document.getElementById(button.dataset.copy);
    if (!source || saying.has(button)) return;
    const words = button.textContent;
    saying.add(button);
    if (await written(source.textContent)) button.textContent = "Copied";
    else {
      select(source);
      button.textContent = "Selected. Press Ctrl+C";
    }
    setTimeout(() => {
      saying.delete(button);
      button.textContent = words;
    }, READ);
  });
};
