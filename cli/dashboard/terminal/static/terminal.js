// Connect xterm.js to a shell in the task that the URL names. The messages are described in ../shell.py.

import { LOCKED, openSocket, redeemKey } from "/static/session.js";

const INPUT_BYTES_MAX = 16 * 1024;
const element = (id) => document.getElementById(id);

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
  element("again").hidden = connection !== "ended";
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

function connect(socket, terminal) {
  const send = (data) => socket.readyState === WebSocket.OPEN && socket.send(data);
  const sendJson = (message) => send(JSON.stringify(message));
  const sendInput = (bytes) => {
    for (let start = 0; start < bytes.length; start += INPUT_BYTES_MAX) send(bytes.subarray(start, start + INPUT_BYTES_MAX));
  };

  socket.binaryType = "arraybuffer";
  socket.addEventListener("message", ({ data }) => {
    if (typeof data === "string") handle(JSON.parse(data), terminal);
    else terminal.write(new Uint8Array(data), () => sendJson({ type: "ack", size: data.byteLength }));
  });
  socket.addEventListener("close", ({ code }) => {
    if (code === LOCKED) fail("This browser is not signed in. Press Enter where `pyswarm dashboard` runs, and open the new link.");
    else if (document.body.dataset.connection !== "ended") fail("The connection to the dashboard was lost.");
  });

  const task = location.pathname.split("/").pop();
  sendJson({ type: "open", task, rows: terminal?.rows ?? 24, columns: terminal?.cols ?? 80 });
  terminal?.onData((text) => sendInput(new TextEncoder().encode(text)));
  terminal?.onBinary((text) => sendInput(Uint8Array.from(text, (character) => character.charCodeAt(0))));
  terminal?.onResize(({ rows, cols }) => sendJson({ type: "resize", rows, columns: cols }));
}

element("again").addEventListener("click", () => location.reload());
const terminal = createTerminal();
try {
  await redeemKey();
  connect(await openSocket("/terminal/socket"), terminal);
} catch (error) {
  fail(`Cannot connect: ${error.message}. Check that \`pyswarm dashboard\` is still running.`);
}
