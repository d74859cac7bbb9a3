// Shows a toast for each job that ends while a page is open. Failed and unfinished jobs stay until they are dismissed.

import { dock } from "./dock.js";

const MOST = 3;
const TOGETHER = 700; // jobs that end within this many milliseconds are reported together
const READ = 9000; // milliseconds for which a toast is shown, unless it is lasting
const PATIENCE = 10000; // timeout in milliseconds for fetching a job's summary
const MANY = 50; // maximum number of jobs fetched per batch
const KEPT = 5000; // maximum number of reported ids to remember
const ICONS = { completed: "✓", unfinished: "!", failed: "✕", cancelled: "⊘" };
const JOB_LIST = document.querySelector("meta[name=pgbr]").dataset.jobList;
const ENDED = Object.keys(ICONS);
const LASTING = ["failed", "unfinished"];

const told = new Set();
let batch = new Map(); // id -> queue
let timer = 0;
let source = "";

const box = () => {
  let found = document.getElementById("toasts");
  if (!found) {
    found = Object.assign(document.createElement("div"), { id: "toasts" });
    dock.append(found);
  }
  return found;
};

const isOpenPage = (id) => location.pathname.includes(id);

const make = (tag, properties, ...children) => {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children);
  return made;
};

const close = (toast) => {
  const other = toast.nextElementSibling || toast.previousElementSibling;
  const focused = toast.contains(document.activeElement);
  toast.remove();
  if (focused && other) other.querySelector("button")?.focus();
  if (!box().children.length) box().remove();
};

// Close the toast, but not while it is hovered or focused, or while the tab is hidden.
const expire = (toast) => {
  const held = toast.matches(":hover") || toast.contains(document.activeElement) || document.hidden;
  if (held) setTimeout(expire, READ / 3, toast);
  else if (toast.isConnected) close(toast);
};

const makeRoom = () => {
  const all = [...box().children];
  if (all.length < MOST) return;
  close(all.find((toast) => !toast.matches(".toast-failed, .toast-unfinished")) || all[0]);
};

const show = (status, text, url) => {
  makeRoom();
  const toast = make("div", { className: `toast toast-${status}` });
  toast.setAttribute("role", LASTING.includes(status) ? "alert" : "status");
  const icon = make("span", { className: "badge-icon", ariaHidden: "true" }, ICONS[status]);
  const button = make("button", { type: "button", className: "toast-close", ariaLabel: "Close" }, "×");
  button.addEventListener("click", () => close(toast));
  box().append(toast);
  // Screen readers only announce content that is added to an existing live region.
  requestAnimationFrame(() => toast.append(icon, make("a", { href: url }, text), button));
  if (!LASTING.includes(status)) setTimeout(expire, READ, toast);
};

const ask = async ([id, queue]) => {
  try {
    const answer = await fetch(`${source}${queue}/${id}`, {
      credentials: "same-origin", cache: "no-store", signal: AbortSignal.timeout(PATIENCE),
    });
    const job = answer.ok && !answer.redirected ? await answer.json() : null;
    return job && ENDED.includes(job.status) ? job : null;
  } catch {
    return null;
  }
};

// `more` is true if more jobs ended than were fetched.
const inWords = (jobs, more) => {
  const counted = ENDED.map((status) => [status, jobs.filter((job) => job.status === status).length]);
  const parts = counted.filter(([, count]) => count).map(([status, count]) => `${count} ${status}`);
  return more
    ? `More than ${jobs.length} jobs finished, including ${parts.join(", ")}.`
    : `${jobs.length} jobs finished: ${parts.join(", ")}.`;
};

const remember = (id) => {
  told.add(id);
  if (told.size > KEPT) told.delete(told.values().next().value); // the oldest
};

const tell = (jobs, more) => {
  jobs.forEach(({ id }) => remember(id));
  if (jobs.length <= MOST) {
    for (const job of jobs) show(job.status, job.text, job.url);
    return;
  }
  const worst = LASTING.map((status) => jobs.find((job) => job.status === status)).find(Boolean);
  show(worst ? worst.status : "completed", inWords(jobs, more), worst ? worst.url : JOB_LIST);
};

// Fetch one batch at a time so that requests do not pile up on a slow server.
const askAround = async () => {
  const asked = [...batch];
  batch = new Map();
  const jobs = await Promise.all(asked.slice(0, MANY).map(ask));
  tell(jobs.filter((job) => job && !told.has(job.id)), asked.length > MANY);
  timer = batch.size ? setTimeout(askAround, TOGETHER) : 0;
};

// Queue a toast for one of the user's jobs that has ended, or may have.
export const ended = (queue, id) => {
  if (told.has(id) || isOpenPage(id)) return;
  batch.set(id, queue);
  timer = timer || setTimeout(askAround, TOGETHER);
};

export const startToasts = (jobs) => {
  source = jobs;
  document.addEventListener("keydown", (event) => {
    const toast = event.key === "Escape" && document.activeElement.closest?.(".toast");
    if (toast) close(toast);
  });
};
