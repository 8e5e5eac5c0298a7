// The terminal: sends keys, and draws the screens that the server has interpreted.

import { find } from "./dom.js";

/**
 * @typedef {{text: string, color?: string, background?: string, classes?: string[]}} Run
 * @typedef {{rows: Run[][], applicationCursor: boolean, bracketedPaste: boolean}} Frame
 */

/** @type {Record<string, string>} */
const KEYS = {
  Enter: "\r",
  Backspace: "\x7f",
  Tab: "\t",
  Escape: "\x1b",
  Insert: "\x1b[2~",
  Delete: "\x1b[3~",
  PageUp: "\x1b[5~",
  PageDown: "\x1b[6~",
};
/** @type {Record<string, string>} */
const CURSOR_KEYS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };

/**
 * What xterm sends for a key that is not text.
 * @param {KeyboardEvent} event
 * @param {Frame | undefined} frame
 * @returns {string | undefined}
 */
function sequence({ key, ctrlKey, altKey, shiftKey, metaKey }, frame) {
  if (metaKey || (shiftKey && (key === "Tab" || ctrlKey))) return undefined;
  if (key in CURSOR_KEYS) return `\x1b${frame?.applicationCursor ? "O" : "["}${CURSOR_KEYS[key]}`;
  // Ctrl+V pastes, and Ctrl+C copies if there is a selection.
  if (ctrlKey && (key === "v" || (key === "c" && String(getSelection())))) return undefined;
  if (ctrlKey && !altKey && /^[a-z[\\\]_@]$/.test(key)) return String.fromCharCode(key.charCodeAt(0) & 0x1f);
  return altKey && !ctrlKey && /^[a-z.]$/.test(key) ? `\x1b${key}` : KEYS[key];
}

/**
 * @param {Run[]} runs
 * @returns {HTMLElement}
 */
function row(runs) {
  const element = document.createElement("div");
  for (const { text, color, background, classes } of runs) {
    const span = element.appendChild(document.createElement("span"));
    span.textContent = text;
    span.classList.add(...(classes ?? []));
    span.style.color = color ?? "";
    span.style.background = background ?? "";
  }
  return element;
}

/**
 * The rows and columns that fit.
 * @param {HTMLElement} rows
 * @returns {[number, number]}
 */
function size(rows) {
  const sample = rows.appendChild(row([{ text: "0".repeat(100) }]));
  const [height, width] = [sample.offsetHeight, find("span", HTMLElement, sample).offsetWidth / 100];
  sample.remove();
  return [Math.floor(rows.clientHeight / height), Math.floor(rows.clientWidth / width)];
}

/**
 * @param {HTMLElement} root
 * @returns {void}
 */
export function startTerminal(root) {
  const [rows, keys] = [find("#rows", HTMLElement), find("#keys", HTMLTextAreaElement)];
  const state = find("#terminal-state", HTMLElement);
  /** @type {WebSocket | undefined} */
  let socket;
  /** @type {Frame | undefined} */
  let frame;
  /** @param {object} input */
  const send = (input) => socket?.readyState === WebSocket.OPEN && socket.send(JSON.stringify(input));

  find("form", HTMLFormElement, root).addEventListener("submit", (event) => {
    event.preventDefault();
    const url = new URL(root.dataset.exec ?? "", location.href.replace(/^http/, "ws"));
    url.searchParams.set("command", find("#command", HTMLInputElement).value.trim());
    socket?.close();
    const opened = (socket = new WebSocket(url));
    state.textContent = "Connecting…";
    opened.onopen = () => send({ size: size(rows) });
    opened.onclose = () => opened === socket && (state.textContent = "The connection is lost.");
    opened.onmessage = ({ data }) => {
      if (opened !== socket) return;
      /** @type {{frame?: Frame, end?: string}} */
      const message = JSON.parse(data);
      frame = message.frame ?? frame;
      if (message.frame) rows.replaceChildren(...message.frame.rows.map(row));
      else socket = undefined;
      state.textContent = message.end ?? "Connected";
    };
    keys.focus();
  });
  keys.addEventListener("keydown", (event) => {
    const text = sequence(event, frame);
    if (text && send({ keys: text })) event.preventDefault();
  });
  const flush = () => {
    send({ keys: keys.value });
    keys.value = "";
  };
  keys.addEventListener("compositionend", flush);
  keys.addEventListener("input", (event) => /** @type {InputEvent} */ (event).isComposing || flush());
  keys.addEventListener("paste", (event) => {
    event.preventDefault();
    const text = (event.clipboardData?.getData("text") ?? "").replace(/\r?\n/g, "\r").replaceAll("\x1b", "");
    send({ keys: frame?.bracketedPaste ? `\x1b[200~${text}\x1b[201~` : text });
  });
  rows.addEventListener("click", () => String(getSelection()) || keys.focus());
  rows.addEventListener("wheel", (event) => send({ scroll: -3 * Math.sign(event.deltaY) }) && event.preventDefault());
  new ResizeObserver(() => send({ size: size(rows) })).observe(rows);
}
