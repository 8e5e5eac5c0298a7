// Starts a page: its live updates, its controls, and the scripts of its parts.

import { startActions } from "./actions.js";
import { find, isEdited, setParameters, valueOf } from "./dom.js";
import { startEditor } from "./editor.js";
import { followPage } from "./live.js";
import { startLogs } from "./logs.js";
import { startTerminal } from "./terminal.js";

/** Time after the last key before a filter is applied. */
const FILTER_DELAY_MS = 200;
/** By the id of the element that each one fills. */
const PARTS = { editor: startEditor, logs: startLogs, terminal: startTerminal };
const started = new WeakSet();

/**
 * A part may also arrive with an update, after the cluster was unreachable.
 * @returns {void}
 */
function startParts() {
  for (const [id, start] of Object.entries(PARTS)) {
    const element = document.getElementById(id);
    if (!element || started.has(element)) continue;
    started.add(element);
    start(element);
  }
}

startActions();
startParts();
const stream = followPage(startParts);

/**
 * @param {EventTarget | null} target
 * @returns {void}
 */
function applyControl(target) {
  if (!(target instanceof HTMLInputElement || target instanceof HTMLSelectElement)) return;
  if (target.closest("#filter")) {
    setParameters({ [target.name]: valueOf(target), page: "" });
    stream.connectAfter(FILTER_DELAY_MS);
  } else if (target.dataset.reload !== undefined) {
    setParameters({ [target.name]: valueOf(target) });
    location.reload();
  } else if (target.id === "namespace") {
    target.form?.requestSubmit();
  }
}

document.addEventListener("input", ({ target }) => applyControl(target));
// The page takes input before its scripts have loaded.
[...document.querySelectorAll("input, select")].filter(isEdited).forEach(applyControl);
document.addEventListener("submit", (event) => {
  if (event.target === document.getElementById("filter")) event.preventDefault();
});
document.addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.matches("input, textarea, select");
  if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  find("#search", HTMLInputElement).focus();
});
find("#theme", HTMLElement).addEventListener("click", () => {
  const root = document.documentElement;
  const isDark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  root.dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem("theme", root.dataset.theme);
});
const menu = find("#menu", HTMLElement);
menu.addEventListener("click", () => (menu.ariaExpanded = String(document.body.classList.toggle("menu-open"))));
