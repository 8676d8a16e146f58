// Detects stuck handlers, which keep running after their timeout although they were canceled.

/** @typedef {import("./delivery.js").Delivery} Delivery */

export const TIMEOUT_REASON = "it exceeded its listener's timeout of "; // how the reason in the agent's cancel frame starts
const DEFAULT_TIMEOUT = 3600000;
const STOP_TIME = 6000; // for a handler to return after its timeout; the agent waits equally long
const CHECK_TIME = 1000;

export class StuckHandlers {
  #timeout;
  #onStuck;
  /** @type {Map<Delivery, number>} */
  #deadlines = new Map();
  /** @type {ReturnType<typeof setInterval> | undefined} */
  #timer;

  /**
   * @param {string | undefined} timeout the field of the listen frame, such as "500ms"
   * @param {(count: number) => void} onStuck is called periodically while any handlers are stuck
   */
  constructor(timeout, onStuck) {
    this.#timeout = timeout ? parseFloat(timeout) : DEFAULT_TIMEOUT;
    this.#onStuck = onStuck;
  }

  /**
   * Gives the handler a full timeout, because one that ignores its signal may still be making progress.
   * @param {Delivery} delivery
   */
  cancelled(delivery) {
    if (!this.#deadlines.has(delivery)) this.#deadlines.set(delivery, performance.now() + this.#timeout + STOP_TIME);
    this.#timer ??= setInterval(() => this.#check(), CHECK_TIME);
  }

  /** @param {Delivery} delivery */
  timedOut(delivery) {
    this.#deadlines.set(delivery, performance.now() + STOP_TIME);
  }

  /** @param {Delivery} delivery */
  returned(delivery) {
    if (this.#deadlines.delete(delivery) && this.#deadlines.size === 0) this.stop();
  }

  stop() {
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  #check() {
    const count = [...this.#deadlines.values()].filter((deadline) => deadline <= performance.now()).length;
    if (count > 0) this.#onStuck(count);
  }
}
