// Updates part of the DOM to match a newer version, changing only what differs. Focus, expanded elements,
// checkboxes, scroll positions and unsaved input are preserved.

const SKIPPED = new Set(["SCRIPT", "STYLE", "LINK", "IFRAME", "OBJECT"]);

// Return the key that identifies a node among its siblings, or "" if it is matched by position.
const keyOf = (node) => {
  if (node.nodeType !== Node.ELEMENT_NODE) return "";
  if (node.id) return `#${node.id}`;
  if (node.dataset.key) return `key ${node.dataset.key}`;
  if (node.dataset.job) return `job ${node.dataset.job}`;
  if (node.tagName !== "TR" && node.tagName !== "LI") return "";
  const box = node.querySelector("input[type=checkbox][value]");
  if (box) return `box ${box.name} ${box.value}`;
  const job = node.querySelector("[data-job]");
  return job ? `job ${job.dataset.job}` : "";
};

const firstWord = (element) => element.classList[0] || "";

const alike = (one, other) =>
  one.nodeType === other.nodeType && one.nodeName === other.nodeName && keyOf(one) === keyOf(other)
  && (one.nodeType !== Node.ELEMENT_NODE || keyOf(one) !== "" || firstWord(one) === firstWord(other));

const isBlank = (node) => node.nodeType === Node.TEXT_NODE && node.data.trim() === "";

const isField = (element) => ["INPUT", "TEXTAREA", "SELECT"].includes(element.tagName);

// Return whether the user changed a <select>. One without a default starts on its first option.
const isChosenAnew = ({ options, multiple, selectedIndex }) => {
  const changed = [...options].some((each) => each.selected !== each.defaultSelected);
  return changed && (multiple || selectedIndex > 0 || [...options].some((each) => each.defaultSelected));
};

// Return whether a field's value differs from the one that the page was loaded with.
export const isChanged = (field) => {
  if (!isField(field) || field.type === "hidden") return false;
  if (field.tagName === "SELECT") return isChosenAnew(field);
  if (field.type === "checkbox" || field.type === "radio") return field.checked !== field.defaultChecked;
  return field.value !== field.defaultValue;
};

const isTyped = (field) => isChanged(field) || (field.type !== "hidden" && field === document.activeElement);

const morphAttributes = (old, fresh) => {
  const keeps = new Set(old.tagName === "DETAILS" || old.tagName === "DIALOG" ? ["open"] : []);
  if (isField(old) && isTyped(old)) ["value", "checked"].forEach((name) => keeps.add(name));
  for (const { name } of [...old.attributes]) {
    if (!keeps.has(name) && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (!keeps.has(name) && !name.startsWith("on") && old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
};

const morphElement = (old, fresh) => {
  const typed = isField(old) && isTyped(old);
  morphAttributes(old, fresh);
  if (typed) return; // keep the options and text of a field that is being edited
  morphChildren(old, fresh);
};

const isSkipped = (node) => SKIPPED.has(node.nodeName.toUpperCase()); // SVG node names are lowercase

// Return a copy without executable content, so that the Content-Security-Policy is not the only defense.
const without = (fresh) => {
  const copy = document.importNode(fresh, true);
  if (copy.nodeType !== Node.ELEMENT_NODE) return copy;
  for (const element of [copy, ...copy.querySelectorAll("*")]) {
    if (isSkipped(element)) element.remove();
    for (const name of element.getAttributeNames()) if (name.startsWith("on")) element.removeAttribute(name);
  }
  return copy;
};

const morphNode = (old, fresh) => {
  if (old.nodeType === Node.ELEMENT_NODE) morphElement(old, fresh);
  else if (fresh.data.startsWith(old.data)) old.appendData(fresh.data.slice(old.length)); // keeps a selection
  else old.data = fresh.data;
};

const morphChildren = (old, fresh) => {
  const coming = [...fresh.childNodes].filter((node) => !isSkipped(node));
  const keys = new Set(coming.map(keyOf).filter(Boolean));
  for (const child of [...old.childNodes]) {
    const key = keyOf(child);
    if (key && !keys.has(key)) child.remove();
  }
  let at = old.firstChild;
  coming.forEach((next, index) => {
    let match = at;
    while (match && !alike(match, next)) match = match.nextSibling;
    if (!match) {
      old.insertBefore(without(next), at);
      return;
    }
    // Remove the nodes before the match, stopping at one that a later new node could still match.
    while (at !== match && (isBlank(at) || !coming.slice(index + 1).some((later) => alike(at, later)))) {
      const gone = at;
      at = at.nextSibling;
      gone.remove();
    }
    if (match === at) at = at.nextSibling;
    else old.insertBefore(match, at);
    morphNode(match, next);
  });
  while (at) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
};

const atBottom = (box) => box.scrollHeight - box.clientHeight - box.scrollTop < 4;

// Scroll `data-follow` elements to the bottom. They stay there on updates unless the user scrolls up.
export const follow = (root) => {
  for (const box of root.querySelectorAll("[data-follow]")) box.scrollTop = box.scrollHeight;
};

export const morph = (old, fresh) => {
  const focused = document.activeElement;
  const followed = [...old.querySelectorAll("[data-follow]")].filter(atBottom);
  const scrolled = [...old.querySelectorAll("*")].filter((box) => box.scrollTop || box.scrollLeft)
    .map((box) => [box, box.scrollTop, box.scrollLeft]);
  const known = new Set(old.querySelectorAll("[data-follow]"));
  morphElement(old, fresh);
  for (const [box, top, left] of scrolled) {
    box.scrollTop = top;
    box.scrollLeft = left;
  }
  for (const box of followed) box.scrollTop = box.scrollHeight;
  for (const box of old.querySelectorAll("[data-follow]")) if (!known.has(box)) box.scrollTop = box.scrollHeight;
  if (focused !== document.activeElement && old.contains(focused)) focused.focus({ preventScroll: true });
};
