// Keyboard shortcuts. The dialog `#help` lists them.

const help = document.getElementById("help");

export function showHelp() {
  help.showModal();
}

/** Return whether the key was one of the shortcuts. */
function handle(key) {
  if (key === "/") return focusSearch();
  if (key === "j" || key === "k") return moveFocus(key === "j" ? 1 : -1);
  if (key === "l" || key === "s" || key === "w") return followShortcut(key);
  if (key === "?") showHelp();
  return key === "?";
}

function focusSearch() {
  const field = document.querySelector(".logs-search") ?? document.getElementById("search");
  field?.focus();
  field?.select();
  return Boolean(field);
}

function focusedRow() {
  return document.activeElement?.closest("[data-row]");
}

function linkOf(row) {
  return row.matches("a[href]") ? row : row.querySelector("a[href]");
}

export function moveFocus(step) {
  const rows = [...document.querySelectorAll("[data-row]")].filter((row) => linkOf(row)?.getClientRects().length);
  const index = rows.indexOf(focusedRow());
  const row = rows[index < 0 ? 0 : index + step];
  if (row) linkOf(row).focus();
  return Boolean(row);
}

function followShortcut(key) {
  const selector = `[data-shortcut="${key}"]`;
  const ofPage = () => [...document.querySelectorAll(selector)].find((element) => !element.closest("[data-row]"));
  const element = focusedRow()?.querySelector(selector) ?? ofPage();
  element?.click();
  return Boolean(element);
}

document.getElementById("help-close").addEventListener("click", () => help.close());

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector("dialog[open]")) return;
  if (event.target.matches("input, select, textarea")) {
    if (event.key !== "Escape") return;
    event.target.blur();
    event.preventDefault(); // it would also clear a search field
  } else if (handle(event.key)) {
    event.preventDefault();
  }
});
