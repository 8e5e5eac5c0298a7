// The YAML editor: line numbers, the dry run, and the errors at their lines.

import { send } from "./actions.js";
import { find, patch } from "./dom.js";

/**
 * @param {HTMLElement} root
 * @returns {void}
 */
export function startEditor(root) {
  const form = /** @type {HTMLFormElement} */ (root);
  const text = find("textarea", HTMLTextAreaElement, form);
  const [gutter, result] = [find(".gutter", HTMLElement, form), find("#result", HTMLElement)];
  const save = find("#save", HTMLButtonElement);
  let isSaving = false;

  /** @param {number[]} invalid */
  const number = (invalid) => {
    gutter.replaceChildren();
    for (let line = 1, count = text.value.split("\n").length; line <= count; line++) {
      const element = gutter.appendChild(document.createElement("div"));
      element.textContent = String(line);
      element.classList.toggle("invalid", invalid.includes(line));
    }
    gutter.scrollTop = text.scrollTop;
  };
  /** @param {number} line */
  const select = (line) => {
    const lines = text.value.split("\n");
    const start = lines.slice(0, line - 1).reduce((length, before) => length + before.length + 1, 0);
    text.focus();
    text.setSelectionRange(start, start + (lines[line - 1]?.length ?? 0));
    text.scrollTop = (line - 4) * parseFloat(getComputedStyle(text).lineHeight);
  };

  number([]);
  text.addEventListener("scroll", () => (gutter.scrollTop = text.scrollTop));
  text.addEventListener("input", () => {
    save.disabled = true;
    number([]);
  });
  result.addEventListener("click", ({ target }) => {
    if (target instanceof HTMLElement && target.dataset.line) select(Number(target.dataset.line));
  });
  addEventListener("beforeunload", (event) => {
    if (!isSaving && text.value !== text.defaultValue) event.preventDefault();
  });
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (form.ariaBusy) return;
    const sent = text.value;
    isSaving = event.submitter === save;
    try {
      const outcome = await send(form, event.submitter);
      if (outcome.location) return;
      patch(result, outcome.html ?? "");
      number(outcome.lines);
      if (outcome.lines.length) select(outcome.lines[0]);
      save.disabled = text.value !== sent || !result.querySelector(".diff");
    } catch (error) {
      patch(result, '<p class="notice failed" role="alert"></p>');
      find("p", HTMLElement, result).textContent = /** @type {Error} */ (error).message;
    }
    isSaving = false;
    result.scrollIntoView({ block: "nearest" });
  });
}
