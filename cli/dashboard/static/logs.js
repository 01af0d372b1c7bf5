// Show the logs that a `[data-logs]` element names: follow, pause, search and save them. Log text never becomes markup.

import { send } from "./connection.js";

const LINES_MAX = 5000;
const SPANS_MAX = 3000; // older lines lose their colours, so that the page stays under 10,000 elements
const DOWNLOAD_MS = 60000; // how long the browser may take to read a download from memory

let viewer = null;

/** Start, switch or stop the logs to match the page. A new connection must be asked again. */
export function syncLogs({ isNewConnection = false } = {}) {
  const element = document.querySelector("[data-logs]");
  if (element === (viewer?.element ?? null) && !(isNewConnection && element)) return;
  if (element !== viewer?.element) viewer = element && new LogViewer(element);
  send({ type: "logs", target: viewer?.target ?? "" });
}

export function receiveLogs(update) {
  if (update.target === viewer?.target) viewer.receive(update);
}

class LogViewer {
  constructor(element) {
    element.replaceChildren(document.getElementById("logs-template").content.cloneNode(true));
    this.element = element;
    this.target = element.dataset.logs;
    this.list = element.querySelector(".logs-lines");
    this.search = element.querySelector(".logs-search");
    this.pause = element.querySelector(".logs-pause");
    this.statusElement = element.querySelector(".logs-status");
    this.lines = []; // shown, by time
    this.waiting = []; // received, and not yet shown
    this.mustClear = false;
    this.isPaused = false;
    this.status = "Loading…";
    this.search.addEventListener("input", () => this.filter());
    this.pause.addEventListener("click", () => this.togglePause());
    element.querySelector(".logs-download").addEventListener("click", () => this.download());
    this.showStatus();
  }

  receive({ lines, restart, status }) {
    this.mustClear ||= restart;
    this.waiting = (restart ? lines : this.waiting.concat(lines)).slice(-LINES_MAX);
    this.status = status;
    if (!this.isPaused) this.showWaiting();
    this.showStatus();
  }

  togglePause() {
    this.isPaused = !this.isPaused;
    this.pause.setAttribute("aria-pressed", String(this.isPaused));
    this.pause.textContent = this.isPaused ? "Resume" : "Pause";
    if (!this.isPaused) this.showWaiting();
    this.showStatus();
  }

  download() {
    const rows = this.lines
      .filter((line) => this.matches(line))
      .map(({ timestamp, origin, text }) => `${new Date(timestamp * 1000).toISOString()} ${origin} | ${text}\n`);
    const href = URL.createObjectURL(new Blob(rows, { type: "text/plain" }));
    const download = `${document.querySelector("h1").textContent}.log`;
    Object.assign(document.createElement("a"), { href, download }).click();
    setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
  }

  showWaiting() {
    const { list } = this;
    const isAtEnd = list.scrollHeight - list.scrollTop - list.clientHeight < 40;
    if (this.mustClear) {
      this.lines = [];
      list.replaceChildren();
      this.mustClear = false;
    }
    for (const received of this.waiting.splice(0)) this.insert(newLine(received));
    for (const line of this.lines.splice(0, this.lines.length - LINES_MAX)) line.element.remove();
    this.limitSpans();
    if (isAtEnd) list.scrollTop = list.scrollHeight;
  }

  /** Each node sends its own lines, so a line may be older than those that are shown. */
  insert(line) {
    let [low, high] = [0, this.lines.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.lines[middle].timestamp <= line.timestamp) low = middle + 1;
      else high = middle;
    }
    line.element.hidden = !this.matches(line);
    this.list.insertBefore(line.element, this.lines[low]?.element ?? null);
    this.lines.splice(low, 0, line);
  }

  limitSpans() {
    let spans = 0;
    for (let index = this.lines.length - 1; index >= 0; index--) {
      const line = this.lines[index];
      spans += line.spans;
      if (spans > SPANS_MAX && line.spans) {
        line.element.textContent = line.text;
        line.spans = 0;
      }
    }
  }

  matches(line) {
    const wanted = this.search.value.toLowerCase();
    return !wanted || line.text.toLowerCase().includes(wanted) || line.origin.toLowerCase().includes(wanted);
  }

  filter() {
    for (const line of this.lines) line.element.hidden = !this.matches(line);
    this.list.scrollTop = this.list.scrollHeight;
    this.showStatus();
  }

  showStatus() {
    const count = (number) => number.toLocaleString("en");
    const total = `${count(this.lines.length)} ${this.lines.length === 1 ? "line" : "lines"}`;
    const shown = this.search.value ? `${count(this.lines.filter((line) => !line.element.hidden).length)} of ` : "";
    const parts = [
      this.lines.length || !this.status ? shown + total : "",
      this.isPaused ? `paused, ${count(this.waiting.length)} new` : "",
      this.status,
    ];
    this.statusElement.textContent = parts.filter(Boolean).join(" · ");
  }
}

function newLine([timestamp, origin, stream, segments]) {
  const element = document.createElement("div");
  element.className = stream === "stdout" ? "log-line" : `log-line ${stream}`;
  element.dataset.time = new Date(timestamp * 1000).toTimeString().slice(0, 8);
  element.dataset.origin = origin;
  for (const [text, classes] of segments) {
    element.append(classes ? Object.assign(document.createElement("span"), { className: classes, textContent: text }) : text);
  }
  return { timestamp, origin, element, text: element.textContent, spans: element.childElementCount };
}
