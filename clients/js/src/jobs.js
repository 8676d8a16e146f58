// Tracks a listener's stored jobs across sessions.

/** @typedef {import("./frames.js").Frame} Frame */
/** @typedef {import("./delivery.js").Delivery} Delivery */

/**
 * @typedef {object} Finished
 * @property {Frame} answer
 * @property {number | undefined} attempt
 * @property {number | undefined} sentAt The number of lost attachments when the answer was sent, if it was.
 */

const ANSWERS = 4096;
const RESULT_BYTES = 64 << 20;
const HELD = 256; // maximum number of jobs in a listen frame

/**
 * Remembers running jobs and recent answers by ID, so that a redelivered job does not run twice. A running job
 * without a session is an orphan: no agent waits for its answer until the job is redelivered.
 */
export class StoredJobs {
  #secret;
  #losses = 0; // times that the listener has lost its attachment
  /** @type {Map<string, Delivery>} */
  #running = new Map();
  /** @type {Map<string, Finished>} */
  #answers = new Map(); // the oldest first
  /** @type {Map<string, Uint8Array>} */
  #results = new Map(); // of the latest answers, the oldest first
  #resultBytes = 0;

  /** @param {Uint8Array} secret */
  constructor(secret) {
    this.#secret = Array.from(secret, (byte) => byte.toString(16).padStart(2, "0")).join("");
  }

  /**
   * Returns the fields that make the agent redeliver this listener's jobs to it.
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
   * @param {Uint8Array} [result]
   */
  finish(delivery, answer, result) {
    const { id, kind, attempt } = delivery.message;
    if (kind !== "outbox" || this.#running.get(id) !== delivery) return;
    this.#running.delete(id);
    if (delivery.isCancelled) return; // its handler may have returned with half of the work done
    this.#answers.set(id, { answer, attempt, sentAt: delivery.session ? this.#losses : undefined });
    if (delivery.wantsResult && result) this.#keepResult(id, result);
    if (this.#answers.size > ANSWERS) {
      const [oldest] = this.#answers.keys();
      this.#answers.delete(oldest);
      this.#dropResult(oldest);
    }
  }

  /**
   * @param {string} id
   * @param {Uint8Array} result
   */
  #keepResult(id, result) {
    this.#dropResult(id);
    this.#results.set(id, result);
    this.#resultBytes += result.length;
    while (this.#resultBytes > RESULT_BYTES) this.#dropResult(this.#results.keys().next().value);
  }

  /** @param {string} id */
  #dropResult(id) {
    this.#resultBytes -= this.#results.get(id)?.length ?? 0;
    this.#results.delete(id);
  }

  orphanAll() {
    this.#losses++;
    for (const delivery of this.#running.values()) delivery.session = undefined;
  }

  /**
   * Returns whether the handler of an earlier attempt was canceled and has not returned.
   * @param {Delivery} repeat
   */
  isAbandoned(repeat) {
    return this.#running.get(repeat.message.id)?.isCancelled ?? false;
  }

  /**
   * Attaches a redelivery to its orphaned job, whose handler then answers it. Returns whether there is such a job.
   * @param {Delivery} repeat
   */
  rejoin(repeat) {
    const delivery = this.#running.get(repeat.message.id);
    if (!delivery || delivery.session || delivery.isCancelled) return false;
    delivery.session = repeat.session;
    delivery.seq = repeat.seq;
    delivery.wantsResult = repeat.wantsResult;
    return true;
  }

  /**
   * Returns the stored answer for a finished job, or undefined if the job must run.
   * @param {Delivery} repeat
   */
  recall({ message: { id, attempt }, wantsResult }) {
    const known = this.#answers.get(id);
    if (!known) return undefined;
    this.#answers.delete(id);
    const { answer } = known;
    // If the answer was never sent, the disconnect alone may have increased the attempt number.
    const hasArrived = known.sentAt !== undefined && (known.sentAt === this.#losses || known.attempt !== attempt);
    if (answer.error && hasArrived || answer.delay) return undefined; // this is the next attempt, or the delay may be over
    this.#answers.set(id, { ...known, sentAt: this.#losses });
    const result = this.#results.get(id);
    return { answer: wantsResult && !result && !answer.error ? { no_result: true } : answer, result };
  }
}
