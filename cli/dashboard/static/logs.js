// Show the logs that a `[data-logs]` element names: follow, pause, search and save them. Log text never becomes markup.
// The list has the newest lines without holes of its own. The nodes search; `gaps` say what they no longer have.

import { send } from "./connection.js";

const LINES_MAX = 5000;
const GAPS_MAX = 20;
const SPANS_MAX = 3000; // older lines lose their colours, so that the page stays under 10,000 elements
const TYPING_MS = 300;
const DOWNLOAD_MS = 60000; // how long the browser may take to read a download from memory

let viewer = null;
let requestId = 0;

/** Start, switch or stop the logs to match the page. A new connection must be asked again. */
export function syncLogs({ isNewConnection = false } = {}) {
  const element = document.querySelector("[data-logs]");
  if (element === (viewer?.element ?? null) && !(isNewConnection && element)) return;
  if (element !== viewer?.element) viewer = element && new LogViewer(element);
  requestLogs();
}

export function receiveLogs(update) {
  if (update.id === requestId) viewer?.receive(update);
}

function requestLogs() {
  send({ type: "logs", id: ++requestId, target: viewer?.target ?? "", ...viewer?.query });
}

class LogViewer {
  constructor(element) {
    element.replaceChildren(document.getElementById("logs-template").content.cloneNode(true));
    const part = (name) => element.querySelector(`.logs-${name}`);
    this.element = element;
    this.target = element.dataset.logs;
    this.part = part;
    this.list = part("lines");
    this.isPaused = false;
    this.reset(0);

    let typingTimer = 0;
    part("search").addEventListener("input", () => {
      clearTimeout(typingTimer);
      typingTimer = setTimeout(() => this.show(0), TYPING_MS);
    });
    part("context").addEventListener("change", () => this.show(this.query.until));
    part("older").addEventListener("click", () => this.show(this.lines[0].timestamp));
    part("newest").addEventListener("click", () => this.show(0));
    part("pause").addEventListener("click", () => this.togglePause());
    part("download").addEventListener("click", () => this.download());
  }

  /** Show the lines before a time, or with 0 the newest ones. */
  show(until) {
    if (viewer !== this) return;
    if (this.isPaused) this.togglePause();
    this.reset(until);
    requestLogs();
  }

  reset(until) {
    this.query = { text: this.part("search").value, context: Number(this.part("context").value), until };
    this.lines = []; // shown, by time
    this.waiting = []; // received, and not yet shown
    this.repeats = new Map(); // how often each line that the page has may arrive again
    this.gaps = [];
    this.tail = Infinity;
    this.status = this.query.text ? "Searching…" : "Loading…";
    this.list.replaceChildren();
    this.showStatus();
  }

  receive({ lines, gaps, restart, tail, status }) {
    if (restart) this.expectRepeats();
    this.tail = tail || this.tail;
    this.waiting = this.waiting.concat(lines.filter((line) => !this.isRepeat(line))).slice(-LINES_MAX);
    this.gaps = [...new Set([...(restart ? [] : this.gaps), ...gaps])].slice(-GAPS_MAX);
    this.status = status;
    if (!this.isPaused) this.showWaiting();
    this.showStatus();
  }

  /** After an outage the lines stay, since their nodes may not answer again. */
  expectRepeats() {
    this.repeats.clear();
    for (const key of [...this.lines.map((line) => line.key), ...this.waiting.map(keyOf)]) {
      this.repeats.set(key, (this.repeats.get(key) ?? 0) + 1);
    }
  }

  isRepeat(line) {
    const key = this.repeats.size ? keyOf(line) : "";
    const count = this.repeats.get(key) ?? 0;
    if (count > 1) this.repeats.set(key, count - 1);
    else this.repeats.delete(key);
    return count > 0;
  }

  togglePause() {
    this.isPaused = !this.isPaused;
    this.part("pause").setAttribute("aria-pressed", String(this.isPaused));
    this.part("pause").textContent = this.isPaused ? "Resume" : "Pause";
    if (!this.isPaused) this.showWaiting();
    this.showStatus();
  }

  download() {
    const rows = this.lines.map(
      ({ timestamp, origin, text }) => `${new Date(timestamp * 1000).toISOString()} ${origin} | ${text}\n`,
    );
    const notes = [...this.gaps, ...(this.hasOlder() ? ["Older lines are not included."] : [])];
    const blob = new Blob([...notes.map((note) => `# ${note}\n`), ...rows], { type: "text/plain" });
    const href = URL.createObjectURL(blob);
    const download = `${document.querySelector("h1").textContent}.log`;
    Object.assign(document.createElement("a"), { href, download }).click();
    setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_MS);
  }

  showWaiting() {
    const { list } = this;
    const isAtEnd = list.scrollHeight - list.scrollTop - list.clientHeight < 40;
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

  count() {
    return this.query.text ? this.lines.filter((line) => line.isHit).length : this.lines.length;
  }

  hasOlder() {
    return this.count() >= this.tail || this.lines.length >= LINES_MAX;
  }

  showStatus() {
    const { part, query } = this;
    const count = this.count();
    const total = `${count.toLocaleString("en")} ${query.text ? "hit" : "line"}${count === 1 ? "" : "s"}`;
    const parts = [
      count || !this.status ? total : "",
      query.until ? `until ${new Date(query.until * 1000).toLocaleString()}` : "",
      this.hasOlder() ? "older ones are not shown" : "",
      this.isPaused ? `paused, ${this.waiting.length.toLocaleString("en")} new` : "",
      this.status,
    ];
    part("status").textContent = parts.filter(Boolean).join(" · ");
    part("gaps").textContent = this.gaps.join("\n");
    part("context").hidden = !query.text;
    part("older").hidden = !this.hasOlder();
    part("newest").hidden = !query.until;
    this.list.dataset.empty = query.text ? "No line matches so far" : "No output yet";
  }
}

function keyOf([timestamp, origin, , segments]) {
  return `${timestamp} ${origin} ${segments.map(([text]) => text).join("")}`;
}

function newLine(received) {
  const [timestamp, origin, classes, segments] = received;
  const time = new Date(timestamp * 1000);
  const day = time.toDateString() === new Date().toDateString() ? "" : time.toDateString().slice(4, 11);
  const element = document.createElement("div");
  element.className = `log-line ${classes}`;
  element.dataset.time = day + time.toTimeString().slice(0, 8);
  element.dataset.origin = origin;
  for (const [text, className] of segments) {
    element.append(className ? Object.assign(document.createElement("span"), { className, textContent: text }) : text);
  }
  const isHit = element.classList.contains("hit");
  return { timestamp, origin, element, isHit, key: keyOf(received), text: element.textContent, spans: element.childElementCount };
}
