// Show an action's plan in a dialog, carry out the plan that the user has seen, and show its result.

import { send } from "./connection.js";

const TOAST_MS = 6000;
const TYPING_MS = 200;
const NO_ANSWER = "Nothing was done, because the dashboard does not answer.";

const part = (name) => document.getElementById(`confirm-${name}`);
const dialog = document.getElementById("confirm");
const toast = document.getElementById("toast");
let action = null; // the button's data when it was pressed
let planId = 0;
let state = "failed"; // or planning, planned, acting, done
let submitsWhenPlanned = false;
let typingTimer = 0;
let toastTimer = 0;

const field = () => (action.input ? part(action.input) : null);

export function confirmAction(button) {
  if (button.getAttribute("aria-disabled") === "true") return showToast(button.title, true);
  if (state === "acting") return showToast("The previous action has not been answered yet.", true);
  action = { ...button.dataset };
  part("question").textContent = action.question;
  part("submit").textContent = button.textContent;
  part("number").value = action.number;
  part("text").value = "";
  for (const name of ["number", "text"]) part(`${name}-label`).hidden = action.input !== name;
  if (action.input) part(`${action.input}-label`).firstChild.textContent = action.inputLabel;
  forgetPlan();
  requestPlan();
  dialog.showModal();
  field()?.select();
  // Not the submit button: pressing Enter twice must not drain a node.
  (field() ?? part("cancel")).focus();
}

export function showPrediction({ id, effect, details, warnings, is_risky: isRisky, error }) {
  if (id !== planId || state !== "planning") return;
  show({ effect, details, warnings, error });
  part("submit").classList.toggle("risky", isRisky);
  setState(error ? "failed" : "planned");
  // An early Enter in a field counts only if there was nothing more to read.
  if (submitsWhenPlanned && dialog.open && !isRisky && !warnings.length) submit();
  submitsWhenPlanned = false;
}

export function showResult({ text, warnings = [], is_error: isError }) {
  setState(isError ? "failed" : "done");
  if (isError && dialog.open) return show({ error: text });
  if (warnings.length) {
    part("question").textContent = text;
    show({ warnings });
    if (!dialog.open) dialog.showModal();
    return part("cancel").focus();
  }
  dialog.close();
  showToast(text, isError);
}

export function connectionClosed() {
  if (state === "acting") {
    const text = "The connection was lost, so the change may or may not have been made. Check before you repeat it.";
    showResult({ text, is_error: true });
  } else if (dialog.open && state !== "done") {
    showResult({ text: NO_ANSWER, is_error: true }); // the plan has gone with the connection
  }
}

function forgetPlan() {
  clearTimeout(typingTimer);
  planId += 1;
  submitsWhenPlanned = false;
  setState("planning");
  show({ effect: "Checking…" });
  part("submit").classList.remove("risky");
  const text = `'${part("text").value.replaceAll("'", "'\\''")}'`;
  const value = action.input === "text" ? text : part("number").value || "N";
  part("command").textContent = action.command.replace("{input}", () => value);
}

function requestPlan() {
  if (field() && !field().checkValidity()) return show({});
  const number = part("number").valueAsNumber;
  const request = { id: planId, name: action.action, target_id: action.target, number, text: part("text").value };
  if (!send({ type: "plan", ...request })) showResult({ text: NO_ANSWER, is_error: true });
}

function submit() {
  if (field()?.reportValidity() === false) return;
  if (state === "planning") submitsWhenPlanned = Boolean(field());
  if (state !== "planned") return;
  if (send({ type: "act", id: planId })) setState("acting");
  else showResult({ text: NO_ANSWER, is_error: true });
}

function setState(value) {
  state = value;
  dialog.dataset.state = value;
  part("submit").setAttribute("aria-disabled", String(value !== "planned"));
  part("submit").hidden = value === "done";
  part("cancel").textContent = value === "done" ? "Close" : "Cancel";
  for (const name of ["number", "text"]) part(name).readOnly = value === "acting" || value === "done";
}

function show({ effect = "", details = [], warnings = [], error = "" }) {
  const item = (textContent, className) => Object.assign(document.createElement("li"), { textContent, className });
  part("effect").textContent = effect;
  part("details").replaceChildren(...details.map((line) => item(line, "")));
  part("warnings").replaceChildren(...warnings.map((line) => item(line, "notice")));
  part("error").textContent = error;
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
for (const input of [part("number"), part("text")]) {
  input.addEventListener("keydown", (event) => event.key === "Enter" && !event.repeat && submit());
  input.addEventListener("input", () => {
    forgetPlan();
    typingTimer = setTimeout(requestPlan, TYPING_MS);
  });
}
