// The dashboard's entry point: navigation. The server renders every page; cli/dashboard/messages.py has the protocol.
//
// What the scripts expect of the HTML:
//   id + data-fragment    an element whose content is a fragment of its own
//   id or data-key        identifies an element among its siblings from one update to the next
//   a[href]               opens that page without a reload, unless it has a target
//   data-param            a field that sets this query parameter; with data-path, on that page
//   data-row              a row that j and k stop at; it is a link or has one
//   data-shortcut         is clicked by that key: in the focused row, or else outside all rows
//   data-action           a button with the attributes of `Action` in cli/dashboard/actions.py
//   data-logs             an empty element for the logs of "stack:NAME", "service:ID" or "task:ID"
//   data-help             opens the list of keys
// They set `data-connection` on the body: connecting, live, stale (no managers), lost (no server) or locked (no key).

import { confirmAction, connectionClosed, showPrediction, showResult } from "./actions.js";
import { connect, reportData, send } from "./connection.js";
import { applyFragments } from "./fragments.js";
import { moveFocus, showHelp } from "./keys.js";
import { receiveLogs, syncLogs } from "./logs.js";

const TYPING_MS = 150;
const SCROLL_MS = 200; // browsers limit how often the history may be written

let shownUrl = null;
let onArrival = null; // runs once the requested page is shown
let typingTimer = 0;
let wantedScrollY = history.state?.scrollY ?? null; // until the page is long enough, or the user moves
let scrollTimer = 0;

const currentUrl = () => location.pathname + location.search;

function requestPage() {
  send({ type: "navigate", url: currentUrl() });
}

function showPage({ url, title, fragments, ids, outage, age_seconds: ageSeconds }) {
  applyFragments(fragments, ids);
  document.title = title;
  shownUrl = url;
  reportData(outage, ageSeconds);
  syncLogs();
  if (url === currentUrl()) {
    onArrival?.();
    onArrival = null;
    restoreScroll();
  }
}

/** A list arrives after the page around it, so this is repeated with each update until the place exists. */
function restoreScroll() {
  if (wantedScrollY === null) return;
  scrollTo(0, wantedScrollY);
  if (Math.abs(scrollY - wantedScrollY) < 1) wantedScrollY = null;
}

function saveScroll() {
  clearTimeout(scrollTimer);
  if (wantedScrollY === null && currentUrl() === shownUrl) history.replaceState({ scrollY }, "");
}

function navigate(url, { replace = false } = {}) {
  clearTimeout(typingTimer);
  const isOtherPage = url.pathname !== location.pathname;
  const isOtherPart = url.searchParams.get("page") !== new URLSearchParams(location.search).get("page");
  if (url.href !== location.href) {
    saveScroll();
    history[replace ? "replaceState" : "pushState"](null, "", url);
  }
  wantedScrollY = null;
  onArrival = () => {
    const anchor = url.hash && document.getElementById(url.hash.slice(1));
    if (anchor) anchor.scrollIntoView();
    else if (isOtherPage || isOtherPart) scrollTo(0, 0);
  };
  requestPage();
}

function applyField(field) {
  const path = field.dataset.path ?? location.pathname;
  const isSamePage = path === location.pathname;
  const url = new URL(isSamePage ? currentUrl() : path, location.origin);
  url.searchParams.delete("page");
  if (field.value) url.searchParams.set(field.dataset.param, field.value);
  else url.searchParams.delete(field.dataset.param);
  // Typing makes one entry in the history, not one for each letter.
  navigate(url, { replace: isSamePage && field instanceof HTMLInputElement });
}

document.addEventListener("click", (event) => {
  const element = event.target.closest("a[href], [data-action], [data-help]");
  if (!element) return;
  if (element.hasAttribute("data-action")) return confirmAction(element);
  if (element.hasAttribute("data-help")) return showHelp();
  const url = new URL(element.getAttribute("href"), location.href);
  const opensElsewhere = event.ctrlKey || event.metaKey || event.shiftKey || element.hasAttribute("target");
  const isAnchor = element.getAttribute("href").startsWith("#");
  if (opensElsewhere || isAnchor || url.origin !== location.origin) return;
  event.preventDefault();
  navigate(url);
});

document.addEventListener("input", ({ target }) => {
  if (!target.matches("[data-param]")) return;
  clearTimeout(typingTimer);
  typingTimer = setTimeout(() => applyField(target), target instanceof HTMLInputElement ? TYPING_MS : 0);
});

document.addEventListener("keydown", ({ key, target }) => {
  if (key !== "Enter" || !target.matches("input[data-param]")) return;
  applyField(target);
  onArrival = () => moveFocus(1);
});

history.scrollRestoration = "manual";
addEventListener("scroll", () => {
  clearTimeout(scrollTimer);
  scrollTimer = setTimeout(saveScroll, SCROLL_MS);
});
addEventListener("beforeunload", saveScroll);
for (const name of ["wheel", "touchstart", "keydown", "pointerdown"]) {
  addEventListener(name, () => (wantedScrollY = null), { passive: true });
}
addEventListener("popstate", ({ state }) => {
  if (currentUrl() === shownUrl && !onArrival) return; // only the anchor has changed
  clearTimeout(typingTimer);
  document.activeElement?.blur(); // a focused field would keep its text
  onArrival = () => {};
  wantedScrollY = state?.scrollY ?? 0;
  requestPage();
});

connect({
  open() {
    requestPage();
    syncLogs({ isNewConnection: true });
  },
  close: connectionClosed,
  page: showPage,
  logs: receiveLogs,
  prediction: showPrediction,
  result: showResult,
});
