// Shows an unobtrusive indicator of why a page is not updating live. Nothing is shown while it is.

import { dock } from "./dock.js";

const PATIENCE = 2500; // milliseconds before the indicator appears, so that a quick restart goes unnoticed
const WORDS = {
  polling: "Updating every 5 seconds.",
  failed: "pgbr is unreachable, so this page may be out of date. Retrying automatically.",
};

let timer = 0;
let shown = "";
let banner = null;

const element = (tag, className, ...children) => {
  const made = Object.assign(document.createElement(tag), { className });
  made.append(...children);
  return made;
};

const put = (what) => {
  document.getElementById("live-sign")?.remove();
  shown = what;
  if (!WORDS[what]) return;
  const sign = element("p", `live-sign live-sign-${what}`, WORDS[what]);
  sign.id = "live-sign";
  dock.append(sign);
};

// Set the indicator to "live", "polling" or "failed".
export const sign = (what) => {
  clearTimeout(timer);
  timer = 0;
  if (what === shown || banner) return;
  if (what === "live") put(what);
  else timer = setTimeout(put, PATIENCE, what);
};

const announce = (words, link, address) => {
  if (banner) return;
  clearTimeout(timer);
  put("");
  banner = element("div", "notice notice-warn live-banner");
  banner.setAttribute("role", "alert");
  banner.append(`${words} `, Object.assign(element("a", "", link), { href: address }));
  document.getElementById("content-start").prepend(banner);
};

export const loggedOut = (login) => {
  const back = new URLSearchParams({ next: location.pathname + location.search });
  announce("You are logged out.", "Log in", `${login}?${back}`);
};

export const missing = () =>
  announce("This item no longer exists.", "Go to Overview", document.querySelector("meta[name=pgbr]").dataset.overview);
