// Streams of server-sent events that reconnect by themselves, and the one that keeps the page current.

import { find, patch } from "./dom.js";

/** Time without an event after which a connection counts as lost; the server sends one every 2 s. */
const SILENCE_MAX_MS = 7000;
const RETRY_INTERVAL_MS = 1000;

export class Stream {
  /** @type {EventSource | undefined} */
  #source;
  #timer = 0;
  #isStopped = false;
  #url;
  #handlers;
  #onLost;

  /**
   * @param {() => string} url
   * @param {Record<string, (data: any) => void>} handlers by the event's name
   * @param {() => void} onLost
   */
  constructor(url, handlers, onLost) {
    this.#url = url;
    this.#handlers = { heartbeat: () => {}, ...handlers };
    this.#onLost = onLost;
    // A browser has six connections to a host, for all of its tabs.
    document.addEventListener("visibilitychange", () => this.connect());
    this.connect();
  }

  /** @returns {void} */
  connect() {
    this.#close();
    if (document.hidden || this.#isStopped) return;
    this.#source = new EventSource(this.#url());
    this.#source.addEventListener("error", () => this.#lose());
    for (const [name, handle] of Object.entries(this.#handlers)) {
      this.#source.addEventListener(name, (event) => {
        this.#expectEvent();
        /** @type {(data: unknown) => void} */ (handle)(JSON.parse(event.data));
      });
    }
    this.#expectEvent();
  }

  /**
   * @param {number} delayMs
   * @returns {void}
   */
  connectAfter(delayMs) {
    this.#close();
    this.#timer = setTimeout(() => this.connect(), delayMs);
  }

  /** @returns {void} */
  stop() {
    this.#isStopped = true;
    this.#close();
  }

  #close() {
    clearTimeout(this.#timer);
    this.#source?.close();
  }

  #expectEvent() {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#lose(), SILENCE_MAX_MS);
  }

  #lose() {
    this.connectAfter(RETRY_INTERVAL_MS);
    this.#onLost();
  }
}

/**
 * @param {() => void} onUpdate
 * @returns {Stream}
 */
export function followPage(onUpdate) {
  const [page, banner] = [find("#page", HTMLElement), find("#connection", HTMLElement)];
  /** @param {string} text */
  const show = (text) => {
    if (banner.textContent !== text) banner.textContent = text;
    banner.hidden = !text;
  };
  /** @param {{html: string | null, stale: string | null}} update */
  const update = ({ html, stale }) => {
    if (html !== null) patch(page, html);
    show(stale ? `What you see may be out of date: ${stale}. Retrying…` : "");
    document.body.dataset.live = "";
    onUpdate();
  };
  const lost = async () => {
    if (banner.hidden) show("The connection to the dashboard is lost. Reconnecting…");
    // An EventSource does not tell why it failed.
    const response = await fetch("/", { method: "HEAD", headers: { Accept: "text/event-stream" } }).catch(() => {});
    if (response?.status === 401) show("You are signed out. Reload the page to sign in.");
  };
  return new Stream(() => location.href, { page: update }, lost);
}
