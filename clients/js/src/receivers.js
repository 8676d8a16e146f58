// The shared part of listeners and subscriptions, which attach to each session, queue their messages, and answer
// them.

import { Delivery } from "./delivery.js";
import { HANDLER_FAILED, Never, NotNow, ParleyError, UNREACHABLE, callBack, decodeError, textOf } from "./errors.js";
import { duration } from "./frames.js";
import { StoredJobs } from "./jobs.js";
import { StuckHandlers, TIMEOUT_REASON } from "./stuck.js";
import { Unhandled } from "./unhandled.js";
import { Deferred, Queue, waitAtMost } from "./waiting.js";

/** @typedef {import("./frames.js").Frame} Frame */
/** @typedef {import("./session.js").Session} Session */

/**
 * @typedef {object} Settings
 * @property {import("./connection.js").Connection} connection
 * @property {Frame} fields of the frame that attaches it
 * @property {((lost: number | undefined) => void) | undefined} onLagged
 * @property {import("./session.js").Platform} platform
 * @property {(receiver: Receiver, error: ParleyError | undefined) => void} onEnd
 * @property {(error: ParleyError) => void} onAllStuck is called periodically while stuck handlers occupy all slots
 */

const CLEANUP_TIME = 1000; // for cancelled handlers
const COUNT_TIME = 2000; // an expired drain stops waiting for the agent's count after this much silence
const RETRY_PAUSE = 250;
const TICK = 1000;
const ORPHAN_TICKS = 90; // wait for a running stored job to be redelivered; an outbox waits a minute for a silent member
const SECRET_BYTES = 16;
const ERROR_CHARACTERS = 2000;
export const SLICE_TIME = 2; // time slice for handling messages before yielding to the event loop

/** A queue entry that marks missed messages. */
class Gap {
  /** @param {number | undefined} lost undefined if the number is unknown */
  constructor(lost) {
    this.lost = lost;
  }
}

/** A checkpoint in a stream's queue. An agent that is shutting down waits until the consumer has reached it. */
class Mark {
  /** @param {number} seq */
  constructor(seq) {
    this.seq = seq;
  }
}

/** The message queue behind a listener or subscription. The agent's flow-control window bounds it. */
export class Receiver {
  /** @type {Deferred<void>} */
  ended = new Deferred();
  /** @type {ParleyError | undefined} */
  error;
  /** @type {Set<Delivery>} */
  inProgress = new Set();
  /** Wakes the consumer when take may have a message. */
  wake = () => {};
  isExhausted = false; // no more messages will come

  #settings;
  #name;
  #hasJobs; // a job is dropped once its sender or session is gone, unless it is stored
  #stored;
  #stuck;
  #receivedAtCheck = -1;
  /** @type {Session | undefined} */
  #session;
  #ref = 0;
  #isAttached = false;
  #hasOpenGap = false; // messages are being missed until the receiver reattaches or stops
  #isDraining = false;
  /** @type {Unhandled | undefined} */
  #unhandled; // set once the drain's grace period has expired
  #abortingDrain = Promise.resolve();
  /** @type {Deferred<void>} */
  #exhausted = new Deferred();
  #hasEnded = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #retry;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #orphansTick;
  /** @type {Deferred<void> | undefined} */
  #beginning;
  /** @type {Queue<Delivery | Gap | Mark>} */
  #queue = new Queue();
  /** @type {Map<number | undefined, Delivery>} */
  #busyLanes = new Map(); // by lane, the running message that the others wait for
  /** @param {Delivery | Gap | Mark} item */
  #mayStart = (item) => !(item instanceof Delivery && this.#busyLanes.has(item.lane));
  #received = 0;
  #sliceEnds = 0;
  #messageBytes = 0; // size limit of the latest session
  #hasReportedDelay = false;

  /** @param {Settings} settings */
  constructor(settings) {
    const { type, topic, topics, groups, slots } = settings.fields;
    this.#settings = settings;
    this.#name = `${type} on ${topic ?? topics?.join(", ") ?? "all topics"}`;
    this.#hasJobs = slots !== undefined;
    this.#stored = type === "listen" && this.#hasJobs ? new StoredJobs(settings.platform.randomBytes(SECRET_BYTES)) : undefined;
    this.#stuck = this.#stored && new StuckHandlers(settings.fields.timeout, (count) => this.#checkStuck(count));
    this.isBoundToNode = type === "listen" && !groups;
  }

  /** @param {Session} session */
  begin(session) {
    this.attach(session);
    this.#beginning = new Deferred();
    this.#settings.connection.attachments.add(this);
    return this.#beginning.promise;
  }

  cancel() {
    this.#session?.write({ type: "cancel", ref: this.#ref });
    this.#queue = new Queue();
    this.#detach();
    this.#interrupt("it was cancelled", () => true);
    this.#exhaust(undefined);
    this.#stuck?.stop();
  }

  beginDrain() {
    if (this.#isDraining) return;
    this.#isDraining = true;
    if (!this.#session) this.#exhaust(undefined);
    else if (this.#isAttached) this.#session.write({ type: "drain", ref: this.#ref });
  }

  /**
   * Aborts a drain whose grace period has expired. Cancels the handlers, and counts the unhandled messages here and
   * at the agent.
   */
  abortDrain() {
    if (!this.#unhandled && !this.#hasEnded) {
      this.#unhandled = new Unhandled();
      this.#abortingDrain = this.#cancelAndCount(this.#unhandled);
    }
    return this.#abortingDrain;
  }

  /** @param {Unhandled} unhandled */
  async #cancelAndCount(unhandled) {
    unhandled.isComplete = this.isExhausted;
    unhandled.lost = [...this.inProgress].filter((delivery) => this.#isLostSilently(delivery)).length;
    unhandled.lanes = new Set(this.#busyLanes.keys());
    if (this.#session && this.#isAttached) {
      this.#session.write({ type: "drain", ref: this.#ref, declined: true });
    } else { // the agent cannot report its count
      this.#session?.write({ type: "cancel", ref: this.#ref });
      this.#detach();
    }
    this.#interrupt("it was cancelled", () => true);
    this.#discardQueue(unhandled);

    // Wait for the agent's "end" frame, for as long as messages keep arriving.
    let receivedBefore = -1;
    while (this.#session && this.#received > receivedBefore) {
      receivedBefore = this.#received;
      await waitAtMost(this.#exhausted.promise, COUNT_TIME);
    }
    this.cancel();
    await waitAtMost(this.ended.promise, CLEANUP_TIME);
    const loss = unhandled.error(this.#name);
    if (loss) this.#settings.connection.report(loss);
  }

  /** @param {Unhandled} unhandled */
  #discardQueue(unhandled) {
    for (let item = this.#queue.shift(); item; item = this.#queue.shift()) {
      if (!(item instanceof Delivery)) {
        this.#reach(item);
        continue;
      }
      if (!unhandled.isTakenBack(item.lane) && this.#isLostSilently(item)) unhandled.lost++;
      this.#answer(item, { error: "its receiver has stopped", not_now: true }); // the agent sends more only after an answer
    }
  }

  /**
   * Returns whether a message would be lost unnoticed if it is not handled, because its sender neither reports nor
   * resends it.
   * @param {Delivery} delivery
   */
  #isLostSilently({ message }) {
    const { type, group, watch } = this.#settings.fields;
    if (type === "subscribe") return !group;
    return !watch && (message.kind === "push" || message.kind === "broadcast");
  }

  /**
   * @param {Unhandled} unhandled
   * @param {Frame} frame
   */
  #countRest(unhandled, frame) {
    if (frame.type === "lagged" && this.#settings.fields.type === "listen" && this.#hasJobs) {
      unhandled.kept += frame.lost;
    } else if (frame.type === "lagged") {
      unhandled.lost += frame.lost;
    } else if (frame.type === "end") {
      unhandled.isComplete = !frame.error;
      this.#exhaust(undefined);
    }
  }

  // Callbacks from Connection and Session.

  /** @param {Session} session */
  attach(session) {
    if (this.#session || this.isExhausted || session.hasEnded) return;
    const fields = { ...this.#settings.fields };
    if (fields.limit) fields.limit -= this.#received;
    if (this.#stored) Object.assign(fields, this.#stored.listenFields(fields.slots));
    this.#ref = session.attach(this, fields);
    this.#session = session;
    this.#messageBytes = session.messageBytes;
  }

  /** @param {ParleyError} error */
  giveUp(error) {
    this.#exhaust(error);
  }

  /** @param {Session} session */
  sessionEnded(session) {
    // Keep this session's messages, unless they are jobs. Drop those of earlier sessions, so that one window bounds
    // the queue.
    this.#queue.remove((item) => item instanceof Delivery && (this.#hasJobs || item.session !== session));
    // After a refusal, this receiver's frame may be the cause, and would close the next session too.
    if (session.refusal && this.#beginning) this.#exhaust(session.refusal);
    else this.#loseAttachment();
    if (this.#hasJobs) this.#interrupt("the connection to the agent closed", (job) => job.session === session);
  }

  /** @param {Delivery} delivery */
  onMessage(delivery) {
    this.#received++;
    if (this.#takeRepeat(delivery)) return;
    this.#queue.push(delivery);
    if (this.#unhandled) this.#discardQueue(this.#unhandled);
    else this.wake();
  }

  /**
   * Handles the redelivery of a stored job that is running or has finished. Returns false if the message must be
   * queued.
   * @param {Delivery} delivery
   */
  #takeRepeat(delivery) {
    if (!this.#stored || delivery.message.kind !== "outbox") return false;
    if (this.#stored.isAbandoned(delivery)) { // after a reconnect, the agent is unaware of the earlier attempt
      this.#answer(delivery, { error: "its worker is still running an earlier attempt", not_now: true });
      return true;
    }
    const known = this.#stored.recall(delivery);
    if (!known) return this.#stored.rejoin(delivery);
    this.#answer(delivery, known.answer, known.result);
    return true;
  }

  /**
   * Waits for the orphaned jobs to be redelivered. The agent considers their slots free, so this returns the jobs
   * that it sends for those slots.
   * @param {number} ticks
   */
  #awaitOrphans(ticks) {
    const waiting = /** @type {Delivery[]} */ (this.#queue.remove((item) => item instanceof Delivery && item.message.kind === "outbox"));
    for (const job of waiting) this.#answer(job, { error: "its worker is busy with a job from before a reconnect", not_now: true });
    if (ticks === 0) this.#cancelOrphans();
    if ([...this.inProgress].some((job) => !job.session)) this.#orphansTick = setTimeout(() => this.#awaitOrphans(ticks - 1), TICK);
  }

  #cancelOrphans() {
    this.#interrupt("the connection to the agent closed, and the job was not redelivered", (job) => !job.session);
  }

  /** @param {Frame} frame */
  onFrame(frame) {
    const error = frame.error && decodeError(frame.error);
    const session = this.#session;
    if (this.#unhandled) {
      this.#countRest(this.#unhandled, frame);
    } else if (frame.type === "attached") {
      this.#attached(frame.warning);
    } else if (frame.type === "lagged") {
      this.#addGap(frame.lost);
    } else if (frame.type === "mark") {
      this.#queue.push(new Mark(frame.seq));
      this.wake();
    } else if (frame.type === "cancel" && this.#hasJobs) {
      this.#cancelJob(frame.seq, frame.reason);
    } else if (frame.type === "fault" && this.#isAttached) {
      this.#settings.connection.report(error);
    } else if (session && error?.code === UNREACHABLE) {
      this.#loseAttachment();
      if (!this.isExhausted) this.#retry = setTimeout(() => this.attach(session), RETRY_PAUSE);
    } else if (frame.type === "end" || frame.type === "fault") {
      this.#exhaust(error);
    }
  }

  /** @param {string | undefined} warning */
  #attached(warning) {
    this.#isAttached = true;
    if (this.#stored) this.#awaitOrphans(ORPHAN_TICKS);
    if (warning) this.#settings.connection.report(new ParleyError("timeout", `${this.#name}: ${warning}`));
    if (this.#isDraining) this.#session?.write({ type: "drain", ref: this.#ref });
    this.#beginning?.resolve();
    this.#beginning = undefined;
    this.#closeGap();
  }

  #loseAttachment() {
    const { connection, fields, onLagged } = this.#settings;
    const mayHaveMissed = this.#isAttached && (fields.type === "subscribe" || !this.#hasJobs || onLagged) && !connection.isClosed;
    this.#detach();
    if (this.#stored) {
      this.#stored.orphanAll();
      this.#queue = new Queue(); // the agent has taken these jobs back
    }
    if (mayHaveMissed) this.#hasOpenGap = true;
    if (this.#isDraining || connection.isClosed || this.#received >= (fields.limit ?? Infinity)) this.#exhaust(undefined);
  }

  #detach() {
    clearTimeout(this.#retry);
    clearTimeout(this.#orphansTick);
    this.#queue.remove((item) => item instanceof Mark);
    this.#session?.detach(this.#ref);
    this.#session = undefined;
    this.#isAttached = false;
  }

  /** @param {ParleyError | undefined} error */
  #exhaust(error) {
    if (!this.isExhausted) {
      this.isExhausted = true;
      this.#exhausted.resolve();
      this.#detach();
      this.#cancelOrphans();
      this.#settings.connection.attachments.delete(this);
      if (this.#beginning) this.#beginning.reject(error ?? new ParleyError("canceled", `${this.#name} was closed before it started`));
      else this.error = error;
      this.#closeGap();
    }
    this.wake();
    this.#endIfDone();
  }

  /**
   * Reports an outage once it is over. An application that reloaded its state earlier would miss later messages
   * without noticing.
   */
  #closeGap() {
    if (!this.#hasOpenGap) return;
    this.#hasOpenGap = false;
    if (this.isExhausted && this.#queue.length === 0) this.#reportGap(undefined); // the consumer may never read the queue again
    else this.#addGap(undefined);
  }

  #endIfDone() {
    if (this.isExhausted && !this.#hasEnded && this.#queue.length === 0 && this.inProgress.size === 0) {
      this.#hasEnded = true;
      this.ended.resolve();
      this.#settings.onEnd(this, this.error);
    }
  }

  /** @param {number | undefined} lost */
  #addGap(lost) {
    const last = this.#queue.last;
    if (last instanceof Gap) {
      last.lost = last.lost === undefined || lost === undefined ? undefined : last.lost + lost;
    } else {
      this.#queue.push(new Gap(lost));
      this.wake();
    }
  }

  /**
   * @param {number} seq
   * @param {string | undefined} reason
   */
  #cancelJob(seq, reason) {
    const [waiting] = this.#queue.remove((item) => item instanceof Delivery && item.seq === seq);
    if (waiting instanceof Delivery) this.#answer(waiting, { error: "it was canceled before its handler started", not_now: true });
    const running = [...this.inProgress].find((job) => job.seq === seq && job.session === this.#session);
    this.#interrupt(reason ?? "the sender stopped waiting", (job) => job === running);
    this.wake(); // the next message of the same lane may start
    if (running && reason?.startsWith(TIMEOUT_REASON)) {
      this.#stuck?.timedOut(running);
      const problem = `the handler of message ${running.message.id} was canceled: ${reason}`;
      this.#settings.connection.report(new ParleyError("timeout", `${this.#name}: ${problem}`));
    }
  }

  /**
   * Reports that all slots are stuck, and keeps stuck handlers from blocking a drain.
   * @param {number} count
   */
  async #checkStuck(count) {
    const isQuiet = this.#received === this.#receivedAtCheck;
    this.#receivedAtCheck = this.#received;
    if (this.#isDraining && isQuiet && count === this.inProgress.size) {
      await this.abortDrain();
      this.inProgress.clear();
      this.#endIfDone();
    } else if (count === this.#settings.fields.slots && !this.#isDraining) {
      const problem = "every slot is occupied by a handler that has not returned after its timeout";
      const advice = "restart the process, and pass m.signal to the handler's calls";
      this.#settings.onAllStuck(new ParleyError("timeout", `${this.#name} is stuck: ${problem}; ${advice}`));
    }
  }

  /**
   * @param {string} reason
   * @param {(delivery: Delivery) => boolean} matches
   */
  #interrupt(reason, matches) {
    for (const delivery of this.inProgress) {
      if (!matches(delivery)) continue;
      this.#stuck?.cancelled(delivery);
      this.#leaveLane(delivery);
      delivery.controller.abort(new ParleyError("canceled", reason));
    }
  }

  /** @param {Delivery} delivery */
  #leaveLane(delivery) {
    if (this.#busyLanes.get(delivery.lane) === delivery) this.#busyLanes.delete(delivery.lane);
  }

  // Methods for the consumer of the queue.

  /** Returns the next message, after reporting any gaps before it. The caller must then call succeed or fail. */
  take() {
    for (let item = this.#queue.takeFirst(this.#mayStart); item; item = this.#queue.takeFirst(this.#mayStart)) {
      if (item instanceof Delivery && item.hasExpired) {
        this.#answer(item, { expired: true });
        continue;
      }
      if (item instanceof Delivery) {
        this.inProgress.add(item);
        if (item.lane) this.#busyLanes.set(item.lane, item);
        this.#stored?.begin(item);
        return item;
      }
      this.#reach(item);
    }
    this.#endIfDone();
    return undefined;
  }

  /**
   * Whether messages are waiting and the time slice is used up, so that the consumer should yield to the event loop.
   */
  get isSliceOver() {
    return this.#queue.length > 0 && performance.now() > this.#sliceEnds;
  }

  async nextSlice() {
    const { defer } = this.#settings.platform;
    await new Promise((resolve) => defer(() => resolve(undefined)));
    this.#sliceEnds = performance.now() + SLICE_TIME;
  }

  /**
   * @param {Delivery} delivery
   * @param {Uint8Array} reply
   * @param {boolean} [mayWait] for the answers to the next messages in the queue
   */
  succeed(delivery, reply, mayWait) {
    if (this.#unhandled && this.#isLostSilently(delivery)) this.#unhandled.lost--; // the handler finished although the grace period had expired
    const limit = this.#messageBytes;
    if (reply.length <= limit) {
      this.#answer(delivery, {}, reply, mayWait && this.#queue.length > 0);
      return;
    }
    const problem = `the reply of ${reply.length} bytes is too large; the limit is ${limit}`;
    if (delivery.wantsResult) {
      this.succeedWithoutResult(delivery, problem);
      return;
    }
    this.#answer(delivery, { error: problem });
    this.#settings.connection.report(new ParleyError("too_large", `${this.#name}: ${problem}`, HANDLER_FAILED));
  }

  /**
   * Answers a stored job whose work is done, so that it does not run again.
   * @param {Delivery} delivery
   * @param {string} problem
   */
  succeedWithoutResult(delivery, problem) {
    this.#answer(delivery, { no_result: true });
    this.#settings.connection.report(new ParleyError("no_result", `${this.#name}: a job finished, but its result was dropped because ${problem}`));
  }

  /**
   * @param {Delivery} delivery
   * @param {number | undefined} delay
   */
  #delayField({ message }, delay) {
    if (!delay || message.kind !== "outbox") return undefined;
    if (message.attempt) return duration(delay);
    if (!this.#hasReportedDelay) {
      this.#hasReportedDelay = true;
      const problem = `the sender "${message.sender}" does not support the delay of NotNow, so its jobs are retried within 5 s`;
      this.#settings.connection.report(new ParleyError("agent_too_old", `${this.#name}: ${problem}`));
    }
    return undefined;
  }

  /**
   * @param {Delivery} delivery
   * @param {unknown} thrown
   */
  fail(delivery, thrown) {
    const error = textOf(thrown).slice(0, ERROR_CHARACTERS) || "the handler failed";
    if (thrown instanceof NotNow) {
      this.#answer(delivery, { error, not_now: true, delay: this.#delayField(delivery, thrown.delay) });
    } else if (thrown instanceof Never) {
      this.#answer(delivery, { error, never: true });
    } else {
      this.#answer(delivery, { error });
      if (!delivery.isCancelled) this.#reportException("the handler", thrown);
    }
  }

  /**
   * Sends an answer immediately, because the application may block the event loop next.
   * @param {Delivery} delivery
   * @param {Frame} fields
   * @param {Uint8Array} [body]
   * @param {boolean} [mayWait] Batch the answer with later frames.
   */
  #answer(delivery, fields, body, mayWait) {
    this.#stored?.finish(delivery, fields, body);
    if (delivery.seq !== undefined && this.#session && delivery.session === this.#session) {
      this.#session.write({ type: "answer", ref: this.#ref, seq: delivery.seq, ...fields }, body);
      if (!mayWait) this.#session.writeNow();
    }
    this.inProgress.delete(delivery);
    this.#leaveLane(delivery);
    this.#stuck?.returned(delivery);
    this.#endIfDone();
  }

  /** @param {Gap | Mark} place */
  #reach(place) {
    if (place instanceof Mark) this.#session?.write({ type: "answer", ref: this.#ref, seq: place.seq });
    else this.#reportGap(place.lost);
  }

  /** @param {number | undefined} lost */
  #reportGap(lost) {
    const { connection, onLagged } = this.#settings;
    if (!onLagged) {
      const count = lost === undefined ? "may have missed messages" : `missed ${lost} of its messages`;
      connection.report(new ParleyError("lagged", `${this.#name} ${count}`));
      return;
    }
    callBack(() => onLagged(lost), (e) => this.#reportException("onLagged", e));
  }

  /**
   * @param {string} source
   * @param {unknown} thrown
   */
  #reportException(source, thrown) {
    const error = new ParleyError("handler_failed", `${source} of ${this.#name} threw: ${textOf(thrown)}`, HANDLER_FAILED);
    error.cause = thrown;
    this.#settings.connection.report(error);
  }
}
