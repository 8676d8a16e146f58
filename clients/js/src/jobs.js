// The stored jobs of a listener, which outlive its sessions.

/** @typedef {import("./frames.js").Frame} Frame */
/** @typedef {import("./delivery.js").Delivery} Delivery */

const ANSWERS = 4096;
const HELD = 256; // the most that a listen frame may name

/**
 * Remembers running jobs and the latest answers by id, so that a job that comes again need not run again.
 * A running job without a session is an orphan: no agent waits for its answer until the job comes again.
 */
export class StoredJobs {
  #secret;
  #losses = 0; // of the listener's attachment
  /** @type {Map<string, Delivery>} */
  #running = new Map();
  /** @type {Map<string, {answer: Frame, sentAt: number | undefined}>} */
  #answers = new Map(); // the oldest first; sentAt is a value of #losses

  /** @param {Uint8Array} secret */
  constructor(secret) {
    this.#secret = Array.from(secret, (byte) => byte.toString(16).padStart(2, "0")).join("");
  }

  /**
   * Returns the fields that make the agent bring this listener's jobs back to it.
   * @param {number} slots
   */
  listenFields(slots) {
    if (this.#losses === 0) return { resume: this.#secret };
    const lastFinished = [...this.#answers.keys()].slice(-slots).reverse();
    const running = [...this.#running.values()].filter((job) => !job.isCancelled).map((job) => job.message.id);
    return { resume: this.#secret, held: [...running, ...lastFinished].slice(0, HELD) };
  }

  /** @param {Delivery} delivery */
  begin(delivery) {
    if (delivery.message.kind === "outbox") this.#running.set(delivery.message.id, delivery);
  }

  /**
   * @param {Delivery} delivery
   * @param {Frame} answer
   */
  finish(delivery, answer) {
    const { id, kind } = delivery.message;
    if (kind !== "outbox" || this.#running.get(id) !== delivery) return;
    this.#running.delete(id);
    if (delivery.isCancelled) return; // its handler may have returned with half of the work done
    this.#answers.set(id, { answer, sentAt: delivery.session ? this.#losses : undefined });
    if (this.#answers.size > ANSWERS) this.#answers.delete(this.#answers.keys().next().value);
  }

  orphanAll() {
    this.#losses++;
    for (const delivery of this.#running.values()) delivery.session = undefined;
  }

  /**
   * Lets a running job answer its repeat. Returns whether there is such a job.
   * @param {Delivery} repeat
   */
  rejoin(repeat) {
    const delivery = this.#running.get(repeat.message.id);
    if (!delivery || delivery.session || delivery.isCancelled) return false;
    delivery.session = repeat.session;
    delivery.seq = repeat.seq;
    return true;
  }

  /**
   * Returns the answer to send for a finished job, or undefined if the job is to run.
   * @param {Delivery} repeat
   */
  recall({ message: { id } }) {
    const known = this.#answers.get(id);
    if (!known) return undefined;
    this.#answers.delete(id);
    if (known.answer.error && known.sentAt === this.#losses) return undefined; // the failure has arrived, so this is the next attempt
    this.#answers.set(id, { answer: known.answer, sentAt: this.#losses });
    return known.answer;
  }
}
