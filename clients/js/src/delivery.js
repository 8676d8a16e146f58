// A message on its way through the client.

import { Message } from "./classes.js";

/** A message with what its answer needs. */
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
    this.message = new Message(body, frame.message, this);
  }

  /** It is made on demand, since that costs more than all the rest of a message. */
  get controller() {
    this.#controller ??= new AbortController();
    return this.#controller;
  }

  get signal() {
    return this.controller.signal;
  }

  get isCancelled() {
    return this.#controller?.signal.aborted ?? false;
  }
}
