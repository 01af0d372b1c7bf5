// Confirm an action in a dialog, send it, and show its result.

import { send } from "./connection.js";

const TOAST_MS = 6000;

const part = (name) => document.getElementById(`confirm-${name}`);
const dialog = document.getElementById("confirm");
const toast = document.getElementById("toast");
let action = null; // the button's data when it was pressed: later updates of the page do not change the version
let isWaiting = false;
let toastTimer = 0;

export function confirmAction(button) {
  if (button.getAttribute("aria-disabled") === "true") return showToast(button.title, true);
  if (isWaiting) return showToast("The previous action has not been answered yet.", true);
  action = { ...button.dataset };
  const hasReplicas = "replicas" in action;
  part("question").textContent = action.question;
  part("effect").textContent = action.effect;
  const changes = action.changes?.split("\n") ?? [];
  part("changes").replaceChildren(...changes.map((textContent) => Object.assign(document.createElement("li"), { textContent })));
  part("submit").textContent = button.textContent;
  part("replicas-label").hidden = !hasReplicas;
  part("replicas").value = action.replicas ?? "0";
  showError("");
  showCommand();
  dialog.showModal();
  if (hasReplicas) part("replicas").select();
  // Not the submit button: pressing Enter twice must not drain a node.
  part(hasReplicas ? "replicas" : "cancel").focus();
}

export function showResult({ text, is_error: isError }) {
  setWaiting(false);
  if (isError && dialog.open) return showError(text);
  dialog.close();
  showToast(text, isError);
}

export function connectionClosed() {
  if (!isWaiting) return;
  const text = "The connection was lost, so the change may or may not have been made. Check before you repeat it.";
  showResult({ text, is_error: true });
}

function submit() {
  if (isWaiting || !part("replicas").reportValidity()) return;
  const replicas = "replicas" in action ? part("replicas").valueAsNumber : null;
  const message = { type: "act", name: action.action, target_id: action.target, version: Number(action.version) };
  const isSent = send({ ...message, replicas });
  showError(isSent ? "" : "Nothing was done, because the dashboard does not answer.");
  setWaiting(isSent);
}

function setWaiting(value) {
  isWaiting = value;
  part("submit").setAttribute("aria-disabled", String(value));
}

function showCommand() {
  part("command").textContent = action.command.replace("{replicas}", part("replicas").value || "N");
}

function showError(text) {
  part("error").textContent = text;
  part("error").hidden = !text;
}

function showToast(text, isError) {
  toast.textContent = text;
  toast.classList.toggle("error", isError);
  toast.hidden = false;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => (toast.hidden = true), TOAST_MS + 40 * text.length);
}

part("submit").addEventListener("click", submit);
part("cancel").addEventListener("click", () => dialog.close());
part("replicas").addEventListener("input", showCommand);
part("replicas").addEventListener("keydown", (event) => event.key === "Enter" && !event.repeat && submit());
