// Keeps an open page up to date using the user's server-sent events, or by polling while the stream is down.
// A hidden tab closes its stream, because browsers allow only six connections per site. See also tabs.js.

import { refreshAll, refreshJob, refreshPolled, regions, resume, startRegions, unfinished, whenFresh } from "./regions.js";
import { loggedOut, missing as gone, sign } from "./sign.js";
import { startCopying } from "./copy.js";
import { claimStream, mayStream, releaseStream, startTabs } from "./tabs.js";
import { startTicks } from "./ticks.js";
import { startTimes } from "./times.js";
import { ended, startToasts } from "./toasts.js";
import { startAsking } from "./unsaved.js";

const HIDDEN = 4000; // milliseconds after which a hidden tab closes its stream
const POLL = 5000;
const POLL_OTHERS = 10000;
const POLL_ALL = 30000; // events report only jobs, but a copy can fail and a file can go missing without one
const RETRIES = [500, 2000, 5000, 10000]; // milliseconds before reconnecting; jitter can double them
const FULL = 15000; // the same delay after a 503 response without Retry-After
const PATIENCE = 10000; // timeout in milliseconds for diagnosing a refused stream

const page = document.querySelector("meta[name=pgbr]").dataset;
let seen = page.seen;
let stream = null;
let retry = 0;
let tries = 0;
let hiding = 0;
let over = false;
let down = false; // the last fetch failed
const heard = new Set(); // ids of jobs that have reported progress
const watched = new Map(); // id -> queue, for jobs whose final event could be missed

const isLive = () => stream !== null && stream.readyState === EventSource.OPEN;

const say = (what) => sign(regions().length ? what : "live");

const watch = () => {
  for (const [id, { queue, user }] of unfinished()) if (user === page.user) watched.set(id, queue);
};

// A watched job that the page no longer shows as unfinished may have ended.
const missed = () => {
  const shown = unfinished();
  for (const [id, queue] of watched) {
    if (shown.has(id)) continue;
    watched.delete(id);
    heard.delete(id);
    ended(queue, id);
  }
};

// Refresh the whole page, because events may have been missed.
const catchUp = () => {
  watch();
  refreshAll();
  whenFresh(missed);
};

const hear = ({ queue, event, id }) => {
  if (event === "progress") {
    watched.set(id, queue);
    if (heard.has(id)) refreshJob(id);
    else refreshAll();
    heard.add(id);
    return;
  }
  heard.delete(id);
  watched.delete(id);
  refreshAll();
  ended(queue, id);
};

const close = () => {
  clearTimeout(retry);
  retry = 0;
  stream?.close();
  stream = null;
};

const leave = () => {
  close();
  releaseStream();
};

const stop = () => {
  over = true;
  leave();
};

const later = (pause) => {
  clearTimeout(retry);
  retry = setTimeout(open, pause * (1 + Math.random()));
};

const address = () => `${page.events}?${new URLSearchParams({ seen, _account: page.user })}`;

// EventSource does not expose the HTTP status, so repeat the request with fetch to find out why it failed.
const diagnose = async () => {
  const asking = new AbortController();
  const patience = setTimeout(() => asking.abort(), PATIENCE);
  try {
    const answer = await fetch(address(), { signal: asking.signal, cache: "no-store" });
    if (answer.status === 401 || answer.redirected) {
      stop();
      loggedOut(page.login);
    } else if (answer.status === 403) refreshAll(); // the user was removed from the page's team
    else if (answer.status === 503 && stream === null) later(1000 * Number(answer.headers.get("Retry-After")) || FULL);
  } catch {
    // The server is unreachable. A retry is already scheduled.
  } finally {
    clearTimeout(patience);
    asking.abort();
  }
};

const broken = (refused) => {
  close();
  if (over || document.hidden) return;
  tries += refused ? 1 : 0;
  later(RETRIES[Math.min(tries, RETRIES.length - 1)]);
  say("polling");
  if (refused) diagnose();
};

function open() {
  close();
  if (over || document.hidden) return;
  if (!page.events || !mayStream()) {
    say("polling");
    return;
  }
  const source = stream = new EventSource(address());
  let opened = false;
  source.onopen = () => {
    opened = true;
    tries = 0;
    say("live");
    resume();
  };
  source.onerror = () => { if (source === stream) broken(!opened); };
  source.onmessage = (message) => {
    seen = message.lastEventId || seen;
    hear(JSON.parse(message.data));
  };
  source.addEventListener("refresh", (message) => {
    seen = message.lastEventId || seen;
    catchUp();
  });
}

const show = () => {
  clearTimeout(hiding);
  if (over || document.hidden) return;
  claimStream();
  if (stream === null) open();
  catchUp();
};

const hide = () => {
  clearTimeout(hiding);
  hiding = setTimeout(leave, HIDDEN);
};

document.documentElement.classList.add("live"); // reveals the controls that need JavaScript
startRegions((what) => {
  if (what === "missing") gone();
  else if (what === "out") {
    stop();
    loggedOut(page.login);
  } else if (what === "failed") {
    down = true;
    say("failed");
    setTimeout(resume, POLL);
  } else {
    if (down && !isLive()) open(); // the server is reachable again, so retry the stream
    down = false;
    say(isLive() ? "live" : "polling");
  }
});
startToasts(page.jobs);
startTimes(Number(page.now));
startTicks(resume);
startCopying();
startAsking();
watch();
startTabs(open);
if (!document.hidden) claimStream();
open();
setInterval(() => { if (!over && !isLive() && !document.hidden && regions().length) catchUp(); }, POLL);
setInterval(() => { if (!over && !document.hidden) refreshPolled(); }, POLL_OTHERS);
setInterval(() => { if (!over && !document.hidden) refreshAll(); }, POLL_ALL);
document.addEventListener("visibilitychange", () => (document.hidden ? hide() : show()));
addEventListener("pagehide", leave);
addEventListener("pageshow", (event) => { if (event.persisted) show(); });
addEventListener("online", show);
