// Connect xterm.js to a shell in the task that the URL names. The messages are described in ../shell.py.

import { LOCKED, openSocket, redeemKey } from "/static/session.js";

const INPUT_BYTES_MAX = 16 * 1024;
const element = (id) => document.getElementById(id);
const task = location.pathname.split("/").pop();
let socket = null;

/** Any site can link to this URL, but none can forge the referrer. A reload or a restored tab keeps the old one. */
function wasOpenedFromDashboard() {
  const [navigation] = performance.getEntriesByType("navigation");
  return navigation?.type === "navigate" && document.referrer.startsWith(`${location.origin}/`);
}

/** Return null if xterm.js is not installed; the server then answers with the equivalent command. */
function createTerminal() {
  if (!window.Terminal || !window.FitAddon) return null;
  const terminal = new window.Terminal({
    fontFamily: "ui-monospace, Menlo, Consolas, 'DejaVu Sans Mono', monospace",
    fontSize: 14,
    scrollback: 5000,
    theme: { background: "#14171c", foreground: "#dfe3e8" },
    linkHandler: { activate() {} }, // a task's output must not open pages (OSC 8)
  });
  const fit = new window.FitAddon.FitAddon();
  terminal.loadAddon(fit);
  terminal.open(element("terminal"));
  fit.fit();
  new ResizeObserver(() => fit.fit()).observe(element("terminal"));
  return terminal;
}

function setStatus(connection, text) {
  document.body.dataset.connection = connection;
  element("status").textContent = text;
  element("start").textContent = connection === "idle" ? "Open shell" : "New shell";
  element("start").hidden = connection !== "idle" && connection !== "ended";
}

function fail(message, command = "") {
  element("message").textContent = message;
  element("command").textContent = command;
  element("problem").hidden = false;
  setStatus("ended", "Not connected");
}

function handle(message, terminal) {
  if (message.type === "started") {
    element("title").textContent = `${message.task} on ${message.node} · ${message.cluster}`;
    document.title = `${message.task} · pyswarm`;
    setStatus("live", "● Connected");
    terminal.focus();
  } else if (message.type === "exit") {
    setStatus("ended", `The shell exited with status ${message.status}.`);
  } else {
    fail(message.message, message.command);
  }
}

function failToConnect(error) {
  fail(`Cannot connect: ${error.message}. Check that \`pyswarm dashboard\` is still running.`);
}

function send(data) {
  if (socket?.readyState === WebSocket.OPEN) socket.send(data);
}

function sendInput(bytes) {
  for (let start = 0; start < bytes.length; start += INPUT_BYTES_MAX) send(bytes.subarray(start, start + INPUT_BYTES_MAX));
}

async function startShell(terminal) {
  if (socket) socket.onmessage = socket.onclose = null; // its shell has ended, but it may not have closed yet
  socket = null;
  element("problem").hidden = true;
  setStatus("connecting", "Connecting…");
  terminal?.reset();

  const opened = (socket = await openSocket("/terminal/socket"));
  opened.binaryType = "arraybuffer";
  opened.onmessage = ({ data }) => {
    if (typeof data === "string") return handle(JSON.parse(data), terminal);
    const ack = JSON.stringify({ type: "ack", size: data.byteLength });
    terminal.write(new Uint8Array(data), () => socket === opened && send(ack));
  };
  opened.onclose = ({ code }) => {
    if (code === LOCKED) fail("This browser is not signed in. Press Enter where `pyswarm dashboard` runs, and open the new link.");
    else if (document.body.dataset.connection !== "ended") fail("The connection to the dashboard was lost.");
  };
  send(JSON.stringify({ type: "open", task, rows: terminal?.rows ?? 24, columns: terminal?.cols ?? 80 }));
}

const terminal = createTerminal();
terminal?.onData((text) => sendInput(new TextEncoder().encode(text)));
terminal?.onBinary((text) => sendInput(Uint8Array.from(text, (character) => character.charCodeAt(0))));
terminal?.onResize(({ rows, cols }) => send(JSON.stringify({ type: "resize", rows, columns: cols })));
element("title").textContent = `Task ${task}`;
element("start").addEventListener("click", () => startShell(terminal).catch(failToConnect));
try {
  await redeemKey();
  if (wasOpenedFromDashboard()) await startShell(terminal);
  else setStatus("idle", "Not connected");
} catch (error) {
  failToConnect(error);
}
