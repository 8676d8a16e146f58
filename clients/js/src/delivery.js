import { Message } from "./classes.js";

export class Delivery {
  /** @type {AbortController | undefined} */
  #controller;

  /**
   * @param {any} frame
   * @param {Uint8Array} body
   * @param {object} session
   */
  constructor(frame, body, session) {
    /** @type {number | undefined} */
    this.seq = frame.seq;
    /** @type {object | undefined} */
    this.session = session;
    this.wantsResult = frame.message.wants_result === true;
    /** @type {string | undefined} */
    this.expires = frame.message.expires;
    /** @type {number | undefined} */
    this.lane = frame.message.lane;
    this.message = new Message(body, frame.message, this);
  }

  /** Created on demand, because an AbortController costs more than the rest of the message. */
  get controller() {
    this.#controller ??= new AbortController();
    return this.#controller;
  }

  get signal() {
    return this.controller.signal;
  }

  get hasExpired() {
    return this.expires !== undefined && Date.now() > Date.parse(this.expires);
  }

  get isCancelled() {
    return this.#controller?.signal.aborted ?? false;
  }
}
