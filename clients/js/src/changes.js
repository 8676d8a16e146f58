// Converts the entries of a map list or watch into Change events.

import { ParleyError, decodeError } from "./errors.js";
import { decodeValue } from "./map-access.js";
import { SLICE_TIME } from "./receivers.js";
import { Deferred, Queue } from "./waiting.js";

/** @typedef {import("./api.js").Change} Change */
/** @typedef {import("./frames.js").Frame} Frame */

/**
 * Queues the entries for one loop. The agent's window bounds the queue, because an entry is acknowledged only when it
 * is taken.
 */
export class Changes {
  #operation;
  #platform;
  #hasLoop = false;
  /** @type {Queue<{frame: Frame, body: Uint8Array}>} */
  #queue = new Queue();
  /** @type {Deferred<void>} */
  #arrival = new Deferred();
  /** @type {Set<string>} */
  #known = new Set(); // keys that the application believes to exist
  /** @type {Set<string>} */
  #unconfirmed = new Set(); // known keys that the current snapshot has not included yet

  /**
   * @param {import("./map-operation.js").MapOperation} operation
   * @param {import("./session.js").Platform} platform
   */
  constructor(operation, platform) {
    this.#operation = operation;
    this.#platform = platform;
    operation.onContent = (frame, body) => this.#onContent(frame, body);
    operation.ended.promise.then(() => this.#arrival.resolve());
  }

  cancel() {
    this.#queue = new Queue();
    this.#operation.cancel();
    this.#operation.giveUp();
  }

  async *[Symbol.asyncIterator]() {
    if (this.#hasLoop) throw new ParleyError("usage", "a watch can be iterated only once; call watch again");
    this.#hasLoop = true;
    let sliceEnds = performance.now() + SLICE_TIME;
    try {
      while (this.#queue.length > 0 || this.#operation.phase !== "ended") {
        const entry = this.#queue.shift();
        if (!entry) {
          this.#arrival = new Deferred();
          await this.#arrival.promise;
          continue;
        }
        for (const change of this.#changesOf(entry.frame, entry.body)) {
          yield change;
          if (performance.now() > sliceEnds) {
            await new Promise((resolve) => this.#platform.defer(() => resolve(undefined)));
            sliceEnds = performance.now() + SLICE_TIME;
          }
        }
      }
      if (this.#operation.error) throw this.#operation.error;
      if (this.#operation.isCall) yield* this.#endPass(); // a list has no "ready"
    } finally {
      this.cancel();
    }
  }

  /**
   * @param {Frame} frame
   * @param {Uint8Array} body
   * @returns {Generator<Change>}
   */
  *#changesOf({ type, seq, key = "", deleted, error }, body) {
    if (seq !== undefined) this.#operation.answer(seq);
    if (type === "ready") {
      yield* this.#endPass();
      return;
    }
    this.#unconfirmed.delete(key);
    if (!deleted) {
      this.#known.add(key);
      yield error ? { kind: "unreadable", key, error: decodeError(error) } : { kind: "set", key, value: decodeValue(body) };
    } else if (this.#known.delete(key)) {
      yield { kind: "delete", key };
    }
  }

  /**
   * Yields a delete for each key that disappeared while the client was disconnected, and then "ready".
   * @returns {Generator<Change>}
   */
  *#endPass() {
    const pass = this.#queue;
    for (const key of this.#unconfirmed) {
      this.#unconfirmed.delete(key);
      this.#known.delete(key);
      yield { kind: "delete", key };
      if (this.#queue !== pass) return; // cancelled, or reconnected
    }
    yield { kind: "ready" };
  }

  /**
   * @param {Frame} frame
   * @param {Uint8Array} body
   */
  #onContent(frame, body) {
    if (frame.type === "attached") {
      this.#beginPass();
    } else if (frame.type === "entry" || frame.type === "ready") {
      this.#queue.push({ frame, body });
      this.#arrival.resolve();
    }
  }

  #beginPass() {
    this.#queue = new Queue(); // the new snapshot replaces the rest of the old one
    this.#unconfirmed = new Set(this.#known);
  }
}
