// Refetches a page's live regions (`data-live`) and updates them in place without disturbing the user. Only
// one fetch runs at a time, followed by a delay proportional to how long it took.

import { morph, follow } from "./morph.js";
import { freshen } from "./times.js";
import { anyTicked } from "./ticks.js";

const LEAST_PAUSE = 1000; // milliseconds between two fetches
const SHARE = 4; // the delay as a multiple of the fetch's duration
const MOST_PAUSE = 15000;
const LONGEST = 30000; // fetch timeout in milliseconds
const JOB_PAGE = /\/admin\/jobs\/(backupjob|restorejob|migrationjob|queuedjob)\/[0-9a-f-]{36}\/change\/$/;
// X-Pgbr-Live keeps a background refresh from consuming Django messages meant for another page.
// X-Pgbr-Account keeps the page in its team after the user has switched in another tab.
const ACCOUNT = document.querySelector("meta[name=pgbr]").dataset.user;
const HEADERS = { Accept: "text/html", "X-Pgbr-Live": "1", "X-Pgbr-Account": ACCOUNT };

const asked = new Set(); // names of the regions to refresh
let busy = false;
let next = 0; // earliest start time of the next fetch
let timer = 0;
let report = () => {};
let gone = false;
const waiting = new Set(); // callbacks to run once all regions are up to date

export const regions = () => [...document.querySelectorAll("[data-live]")];

const addressOf = (region) => new URL(region.dataset.liveSrc || "", location.href.split("#")[0]).href;

// Return the unfinished jobs shown on the page, as id -> {queue, state, user}.
export const unfinished = () =>
  new Map([...document.querySelectorAll("[data-job][data-queue]")].map(({ dataset }) => [dataset.job, dataset]));

const states = () => new Map([...unfinished()].map(([id, { state }]) => [id, state]));

const shows = (region, id) => region.dataset.job === id || region.querySelector(`[data-job="${CSS.escape(id)}"]`) !== null;

const leave = (address) => {
  gone = true;
  location.replace(address);
};

const led = (answer) => {
  const [from, to] = [new URL(location.href), new URL(answer.url)];
  if (!answer.redirected || to.pathname === from.pathname) return false;
  if (/\/login\/$/.test(to.pathname)) report("out");
  else if (JOB_PAGE.test(from.pathname) && JOB_PAGE.test(to.pathname)) leave(to.href);
  else report("missing");
  return true;
};

const apply = (region, fresh) => {
  const go = fresh.querySelector("[data-live-go]");
  if (go && !region.querySelector("[data-live-go]")) {
    leave(new URL(go.dataset.liveGo, location.href).href);
    return;
  }
  morph(region, fresh);
  freshen(region);
  region.dispatchEvent(new CustomEvent("pgbr:refreshed", { bubbles: true }));
};

const take = (text, names) => {
  const page = new DOMParser().parseFromString(text, "text/html");
  const before = states();
  const selectors = new Map(names.map((name) => [name, `[data-live="${CSS.escape(name)}"]`]));
  // A response without any of the regions, such as a proxy's login page, counts as a failure.
  if (!page.querySelector([...selectors.values()].join(","))) throw new Error("The response contains no live regions.");
  for (const [name, selector] of selectors) {
    const [region, fresh] = [document.querySelector(selector), page.querySelector(selector)];
    if (gone || !region || !fresh) continue;
    if (anyTicked(region)) asked.add(name); // postponed until no row is selected
    else apply(region, fresh);
  }
  const after = states();
  const moved = [...before].some(([id, state]) => after.get(id) !== state);
  if (moved && names.length < regions().length) askAll(); // the job may now belong in another region
};

const askAll = () => regions().forEach((region) => asked.add(region.dataset.live));

const get = async (address, names) => {
  const answer = await fetch(address, {
    headers: HEADERS, credentials: "same-origin", cache: "no-store", signal: AbortSignal.timeout(LONGEST),
  });
  if (answer.status === 401) report("out");
  else if ([403, 404, 410].includes(answer.status)) report("missing");
  else if (!answer.ok) throw new Error(answer.statusText);
  else if (!led(answer)) {
    take(await answer.text(), names);
    report("fresh");
  }
};

const due = () => regions().filter((region) => asked.has(region.dataset.live) && !anyTicked(region));

const run = async () => {
  timer = 0;
  const addresses = new Map();
  for (const region of due()) {
    asked.delete(region.dataset.live);
    const address = addressOf(region);
    addresses.set(address, [...(addresses.get(address) || []), region.dataset.live]);
  }
  busy = true;
  const began = performance.now();
  let failed = false;
  for (const [address, names] of addresses) {
    try {
      await get(address, names);
    } catch {
      names.forEach((name) => asked.add(name));
      failed = true;
    }
  }
  busy = false;
  const pause = Math.max(LEAST_PAUSE, SHARE * (performance.now() - began));
  next = performance.now() + Math.min(pause, MOST_PAUSE);
  if (failed) report("failed"); // the listener schedules the retry
  else if (due().length) plan();
  else settle();
};

const settle = () => {
  const told = [...waiting];
  waiting.clear();
  told.forEach((done) => done());
};

const plan = () => {
  if (busy || timer || gone || document.hidden || !due().length) return;
  timer = setTimeout(run, Math.max(0, next - performance.now()));
};

export const refreshAll = () => {
  askAll();
  plan();
};

// Refresh only the regions that show this job's progress. The job must already be on the page.
export const refreshJob = (id) => {
  for (const region of regions()) {
    if ("liveProgress" in region.dataset && shows(region, id)) asked.add(region.dataset.live);
  }
  plan();
};

export const refreshPolled = () => {
  for (const region of regions()) if ("livePoll" in region.dataset) asked.add(region.dataset.live);
  plan();
};

// Run the refreshes postponed while the tab was hidden, rows were selected or the server was unreachable.
export const resume = plan;

// Call `done` once all requested refreshes have been applied.
export const whenFresh = (done) => {
  waiting.add(done);
  if (!busy && !timer && !due().length) settle();
};

// `told` is called with "fresh", "failed", "out" (logged out) or "missing" (the page no longer exists).
export const startRegions = (told) => {
  report = (what) => {
    if (what === "out" || what === "missing") gone = true;
    told(what);
  };
  follow(document);
};
