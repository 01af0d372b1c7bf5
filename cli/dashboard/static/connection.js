// Keep a WebSocket to the server open, and show on the page when its data is not live.

import { LOCKED, TOKEN_KEY, openSocket, redeemKey } from "./session.js";

const RETRY_MS = 1000;
const SILENCE_MS = 20000; // the server sends something at least every 10 s; a broken ssh tunnel closes nothing
const PROBLEMS = {
  lost: "The dashboard does not answer. Reconnecting; if it was stopped, run `pyswarm dashboard` again.",
  locked: "This link has been used or has expired. Press Enter where `pyswarm dashboard` runs to get a new one.",
};

const banner = document.getElementById("banner");
let socket = null;
let handlers = null;
let isConnecting = false;
let heardAt = 0;
let dataAt = 0;
let problem = "";

/** `handlers` has `open`, `close`, and a function for each type of message. */
export function connect(messageHandlers) {
  handlers = messageHandlers;
  addEventListener("hashchange", attempt); // a new link was opened in this tab
  addEventListener("storage", (event) => event.key === TOKEN_KEY && attempt());
  setInterval(tick, RETRY_MS);
  attempt();
}

/** Return whether the message could be sent. */
export function send(message) {
  if (socket?.readyState !== WebSocket.OPEN) return false;
  socket.send(JSON.stringify(message));
  return true;
}

/** Record how current the page is: `outage` says why the server cannot read the cluster. */
export function reportData(outage, ageSeconds) {
  dataAt = Date.now() - ageSeconds * 1000;
  setState(outage ? "stale" : "live", outage && `The cluster cannot be read: ${outage}`);
}

async function attempt() {
  if (isConnecting) return;
  isConnecting = true;
  try {
    await redeemKey();
    if (!socket) adopt(await openSocket("/socket"));
  } catch {
    setState("lost");
  } finally {
    isConnecting = false;
  }
}

function adopt(opened) {
  socket = opened;
  heardAt = Date.now();
  opened.onmessage = (event) => {
    heardAt = Date.now();
    const message = JSON.parse(event.data);
    handlers[message.type](message);
  };
  opened.onclose = (event) => drop(event.code === LOCKED ? "locked" : "lost");
  handlers.open();
}

function drop(state) {
  if (document.body.dataset.connection === "live") dataAt = heardAt;
  socket.onmessage = socket.onclose = null;
  socket.close();
  socket = null;
  setState(state);
  handlers.close();
}

function tick() {
  if (socket && Date.now() - heardAt > SILENCE_MS) drop("lost");
  if (!socket && document.body.dataset.connection !== "locked") attempt();
  showBanner();
}

function setState(state, text = PROBLEMS[state]) {
  if (document.body.dataset.connection !== state) document.body.dataset.connection = state;
  problem = text ?? "";
  showBanner();
}

function showBanner() {
  banner.hidden = !problem;
  if (banner.firstChild?.nodeValue !== problem) {
    const age = document.createElement("span");
    age.setAttribute("aria-hidden", "true"); // a screen reader would repeat the alert every second
    banner.replaceChildren(problem, age);
  }
  if (problem && dataAt) banner.lastChild.textContent = ` This page is ${duration(Date.now() - dataAt)} old.`;
}

function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7200 ? `${Math.floor(seconds / 60)} min` : `${Math.floor(seconds / 3600)} h`;
}
