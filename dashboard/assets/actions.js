// Sends the forms of actions, copies commands, and shows how that ended.

import { find } from "./dom.js";

const TOAST_MS = 6000;
let toastTimer = 0;

/** @typedef {{message: string, location: string | null, html: string | null, lines: number[]}} Outcome */

/**
 * @param {string} text
 * @returns {void}
 */
function toast(text) {
  const element = find("#toast", HTMLElement);
  element.textContent = text;
  element.hidden = false;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => (element.hidden = true), TOAST_MS);
}

/**
 * Throws the server's error.
 * @param {HTMLFormElement} form
 * @param {HTMLElement | null} submitter
 * @returns {Promise<Outcome>}
 */
export async function send(form, submitter) {
  const body = new URLSearchParams([...new FormData(form, submitter)].map(([name, value]) => [name, String(value)]));
  form.ariaBusy = "true";
  try {
    const response = await fetch(form.action, { method: "POST", body });
    const isJson = response.headers.get("Content-Type") === "application/json";
    const outcome = isJson ? await response.json() : { error: await response.text() };
    if (!response.ok) throw new Error(outcome.error);
    if (outcome.location) {
      sessionStorage.setItem("toast", outcome.message);
      location.assign(outcome.location);
    }
    return outcome;
  } finally {
    form.ariaBusy = null;
  }
}

/**
 * @param {HTMLFormElement} form
 * @returns {Promise<void>}
 */
async function submit(form) {
  const alert = find("[role=alert]", HTMLElement, form);
  try {
    toast((await send(form, null)).message);
    form.closest("dialog")?.close();
  } catch (error) {
    alert.textContent = /** @type {Error} */ (error).message;
    alert.hidden = false;
  }
}

/**
 * @param {string} command
 * @returns {Promise<void>}
 */
async function copy(command) {
  try {
    await navigator.clipboard.writeText(command);
    toast(`Copied: ${command}`);
  } catch {
    toast("The browser does not allow copying. Select the command instead.");
  }
}

/** @returns {void} */
export function startActions() {
  const carried = sessionStorage.getItem("toast");
  sessionStorage.removeItem("toast");
  if (carried) toast(carried);
  document.addEventListener("click", ({ target }) => {
    if (!(target instanceof HTMLElement)) return;
    if (target.dataset.close !== undefined) target.closest("dialog")?.close();
    if (target.dataset.copy) void copy(target.dataset.copy);
    if (target.dataset.dialog) {
      const dialog = find(`#${target.dataset.dialog}`, HTMLDialogElement);
      find("form", HTMLFormElement, dialog).reset();
      find("[role=alert]", HTMLElement, dialog).hidden = true;
      dialog.showModal();
    }
  });
  document.addEventListener("submit", (event) => {
    if (!(event.target instanceof HTMLFormElement) || event.target.dataset.action === undefined) return;
    event.preventDefault();
    if (!event.target.ariaBusy) void submit(event.target);
  });
}
