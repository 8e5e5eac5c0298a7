// A container's log: follows it, and shows the lines that match a search.

import { find, setParameters } from "./dom.js";
import { Stream } from "./live.js";

/** Lines kept; the oldest are dropped. */
const LINES_MAX = 5000;
/** Time before a log that has ended is opened again: its container may restart. */
const REOPEN_INTERVAL_MS = 3000;

/**
 * Shows a line if it contains `wanted`, with each match marked.
 * @param {HTMLElement} line
 * @param {RegExp | null} wanted
 * @returns {void}
 */
function mark(line, wanted) {
  const text = line.textContent ?? "";
  const parts = wanted ? text.split(wanted) : [text];
  line.hidden = wanted !== null && parts.length === 1;
  const marked = (/** @type {string} */ textContent) => Object.assign(document.createElement("mark"), { textContent });
  line.replaceChildren(...parts.map((part, index) => (index % 2 ? marked(part) : part)));
}

/**
 * @param {HTMLElement} root
 * @returns {void}
 */
export function startLogs(root) {
  const [log, state] = [find("#log", HTMLElement), find("#log-state", HTMLElement)];
  const [search, times] = [find("#log-search", HTMLInputElement), find("#log-times", HTMLInputElement)];
  const url = new URL(root.dataset.stream ?? "", location.href);
  const isPrevious = url.searchParams.has("previous");
  const wanted = () => (search.value ? new RegExp(`(${search.value.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")})`, "i") : null);

  /** @param {[string, string][]} lines the time and the text of each */
  const append = (lines) => {
    const isAtEnd = log.scrollHeight - log.scrollTop - log.clientHeight < 24;
    const pattern = wanted();
    for (const [time, text] of lines.slice(-LINES_MAX)) {
      const line = log.appendChild(document.createElement("div"));
      line.textContent = text;
      line.dataset.time = time.slice(0, 19).replace("T", " ");
      if (pattern) mark(line, pattern);
      if (time) url.searchParams.set("after", time);
    }
    for (let excess = log.childElementCount - LINES_MAX; excess > 0; excess--) log.firstElementChild?.remove();
    if (isAtEnd) log.scrollTop = log.scrollHeight;
    if (lines.length || !state.dataset.ended) state.textContent = isPrevious ? "" : "Following";
  };
  /** @param {string | null} error */
  const end = (error) => {
    state.textContent = error ?? "End of the log";
    state.dataset.ended = "true";
    if (isPrevious) stream.stop();
    else stream.connectAfter(REOPEN_INTERVAL_MS);
  };
  const lost = () => {
    state.textContent = "Reconnecting…";
    delete state.dataset.ended;
  };
  const stream = new Stream(() => url.href, { lines: append, end }, lost);

  times.addEventListener("change", () => log.classList.toggle("times", times.checked));
  search.addEventListener("input", () => {
    const pattern = wanted();
    setParameters({ find: search.value });
    for (const line of log.querySelectorAll("div")) mark(line, pattern);
    log.scrollTop = log.scrollHeight;
  });
}
