// The two consumers of a Receiver's messages: a Listener calls a handler, and a Subscription is iterated.

import { NO_BYTES, encodeBody } from "./classes.js";
import { ParleyError, textOf } from "./errors.js";
import { SLICE_TIME } from "./receivers.js";

/** @typedef {import("./delivery.js").Delivery} Delivery */
/** @typedef {import("./receivers.js").Receiver} Receiver */
/** @typedef {import("./api.js").Listener} PublicListener */
/** @typedef {import("./api.js").Subscription} PublicSubscription */

const QUICK_REPLIES = 16; // consecutive quick replies after which writes are batched

/** @type {import("./checks.js").Kind} */
export const HANDLER = {
  expected: "a plain or async function without yield",
  accepts: (value) => typeof value === "function" && !value[Symbol.toStringTag]?.endsWith("GeneratorFunction"),
};

/**
 * Throws if a handler returned a generator, for example because it wraps a generator function.
 * @param {any} result
 */
function rejectGenerator(result) {
  const tag = result?.[Symbol.toStringTag];
  if (tag === "Generator" || tag === "AsyncGenerator") {
    throw new TypeError("the handler returned a generator, whose code has not run; write it without yield");
  }
}

/** @implements {PublicListener} */
export class Listener {
  #receiver;
  #handler;
  #encode;
  #inOwnContext;
  #freeSlots;
  #isStarting = false;
  #quickReplies = 0; // count since a handler last exceeded its time slice

  /**
   * @param {Receiver} receiver
   * @param {import("./api.js").Handler} handler
   * @param {{slots: number, encode: import("./api.js").Encoder | undefined, inOwnContext: (task: () => void) => void}} settings
   */
  constructor(receiver, handler, { slots, encode, inOwnContext }) {
    this.#receiver = receiver;
    this.#handler = handler;
    this.#encode = encode;
    this.#inOwnContext = inOwnContext;
    this.#freeSlots = slots;
    receiver.wake = () => this.#wake();
  }

  drain() {
    this.#receiver.beginDrain();
    return this.wait();
  }

  cancel() {
    this.#receiver.cancel();
  }

  async wait() {
    await this.#receiver.ended.promise;
    if (this.#receiver.error) throw this.#receiver.error;
  }

  /** Starts handlers in a microtask, so that none runs inside the session's reader. */
  #wake() {
    if (this.#isStarting || this.#freeSlots === 0) return;
    this.#isStarting = true;
    queueMicrotask(() => this.#startHandlers());
  }

  async #startHandlers() {
    const receiver = this.#receiver;
    while (this.#freeSlots > 0) {
      const delivery = receiver.take();
      if (!delivery) break;
      this.#inOwnContext(() => this.#handle(delivery));
      await undefined; // let a finished handler's answer be sent before the next one starts
      if (receiver.isSliceOver) await receiver.nextSlice();
    }
    this.#isStarting = false;
  }

  /** @param {Delivery} delivery */
  async #handle(delivery) {
    this.#freeSlots--;
    try {
      if (delivery.message.kind === "request") {
        const began = performance.now();
        const result = await this.#handler(delivery.message);
        rejectGenerator(result);
        const reply = encodeBody(result, this.#encode);
        // A write costs more than a quick handler, so after many quick replies, the replies of one time slice share a
        // write.
        this.#quickReplies = performance.now() - began < SLICE_TIME ? this.#quickReplies + 1 : 0;
        this.#receiver.succeed(delivery, reply, this.#quickReplies > QUICK_REPLIES);
      } else {
        const result = await this.#handler(delivery.message);
        rejectGenerator(result);
        if (delivery.wantsResult) this.#answerJob(delivery, result);
        else this.#receiver.succeed(delivery, NO_BYTES);
      }
    } catch (e) {
      this.#receiver.fail(delivery, e);
    }
    this.#freeSlots++;
    this.#wake();
  }

  /**
   * @param {Delivery} delivery
   * @param {unknown} result
   */
  #answerJob(delivery, result) {
    try {
      this.#receiver.succeed(delivery, encodeBody(result, this.#encode));
    } catch (e) {
      this.#receiver.succeedWithoutResult(delivery, `its result cannot be encoded: ${textOf(e)}`);
    }
  }
}

/** @implements {PublicSubscription} */
export class Subscription {
  #receiver;
  #hasLoop = false;

  /** @param {Receiver} receiver */
  constructor(receiver) {
    this.#receiver = receiver;
  }

  drain() {
    this.#receiver.beginDrain();
  }

  cancel() {
    this.#receiver.cancel();
  }

  async *[Symbol.asyncIterator]() {
    if (this.#hasLoop) throw new ParleyError("usage", "a subscription can be iterated only once");
    this.#hasLoop = true;
    const receiver = this.#receiver;
    try {
      while (true) {
        const delivery = receiver.take();
        if (delivery) {
          yield delivery.message;
          receiver.succeed(delivery, NO_BYTES);
          if (receiver.isSliceOver) await receiver.nextSlice();
        } else if (receiver.isExhausted) {
          break;
        } else {
          await new Promise((resolve) => {
            receiver.wake = () => resolve(undefined);
          });
        }
      }
    } finally {
      // A break cannot be told from an exception here, so the last message gets no answer.
      receiver.inProgress.clear();
      receiver.cancel();
    }
    if (receiver.error) throw receiver.error;
  }
}
