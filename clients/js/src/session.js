// One session of the protocol: its frames in both directions, its calls and its window.

import { ParleyError, UNKNOWN, UNREACHABLE, decodeError, textOf } from "./errors.js";
import { ByteBuffer, FrameReader, appendFrame } from "./frames.js";
import { Delivery } from "./messages.js";
import { Deferred } from "./waiting.js";

/** @typedef {import("./frames.js").Frame} Frame */

/**
 * The byte stream to the agent.
 * @typedef {object} Link
 * @property {(data: Uint8Array) => boolean} write False means that none of the data will leave.
 * @property {() => void} close
 */

/**
 * @typedef {object} LinkEvents
 * @property {(data: Uint8Array) => void} data
 * @property {(reason: string, error?: ParleyError) => void} lost The error tells why no session can begin.
 */

/**
 * What differs between Node and a browser.
 * @typedef {object} Platform
 * @property {(events: LinkEvents, signal: AbortSignal) => Promise<Link>} dial
 * @property {(task: () => void) => void} defer Runs a task after the pending input and promises.
 * @property {(stop: () => void) => () => void} onStopSignal Returns the function that undoes it.
 * @property {(task: () => void) => () => void} onExit Returns the function that undoes it.
 */

/**
 * What a Session reports to.
 * @typedef {object} Owner
 * @property {() => void} roomFreed
 * @property {(error: ParleyError, count: number) => void} quietFailed So many quiet messages have failed, or may have.
 * @property {(error: ParleyError) => void} report
 * @property {(session: Session, reason: string) => void} sessionEnded
 */

/**
 * @typedef {object} Receiver
 * @property {(delivery: Delivery) => void} onMessage
 * @property {(frame: Frame) => void} onFrame Takes any other frame with the receiver's ref.
 */

const OVERHEAD = 128; // of each message in the window, in bytes
const FLUSHES = 8; // under way at most; the window keeps room for them
const FLUSH_DELAY = 50; // after which a quiet message is confirmed
const BATCH_BYTES = 64 << 10; // after which a publisher lets the event loop run
const FROZEN_TIME = 4000; // and a tick after its timeout, a call no longer waits for the agent
const TICK = 1000;
const TICKS_TO_PROBE = 15;
const TICKS_TO_GIVE_UP = 60;
const PROBE_BYTES = 128 << 10; // of output, after which the agent is asked for a sign of life
const HELLO = { type: "hello", raw: true };

/** The session ended before a call had its answer. */
export class Lost {
  /** @param {boolean} written */
  constructor(written) {
    this.written = written;
  }
}

/** A connection to the agent, from hello until it is lost. The windows bound its buffers. */
export class Session {
  node = "";
  instance = "";
  messageBytes = 0;
  hasEnded = false;
  /** @type {ParleyError | undefined} */
  refusal; // of a frame, for which the agent ends the session

  #owner;
  #platform;
  /** @type {Link | undefined} */
  #link;
  /** @type {Deferred<ParleyError | undefined>} */
  #greeted = new Deferred(); // by the welcome, or by the end
  /** @type {ReturnType<typeof setInterval> | undefined} */
  #ticker;
  #ticks = 0;
  #lastTick = -Infinity;
  #silentTicks = 0;
  #freeCalls = 0;
  #freeBytes = 0;

  #reader = new FrameReader();
  #output = new ByteBuffer();
  #unprobedBytes = 0;
  #lastRef = 0;
  #writtenRef = 0; // frames with a higher ref have not left
  /** @type {Map<number, {answer: Deferred<Frame>, cost: number, deadline: number}>} */
  #calls = new Map();
  /** @type {Map<number, Receiver>} */
  #receivers = new Map();

  #quietSent = 0;
  #quietConfirmed = 0;
  #unflushedBytes = 0; // of the quiet messages after the last flush
  #flushBytes = 0; // a quarter of the window
  /** @type {Map<number, {sent: number, bytes: number}>} */
  #flushes = new Map();
  #flushIsDue = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #flushTimer;
  /** @type {{sent: number, resolve: () => void}[]} */
  #flushWaiters = [];

  /**
   * @param {Owner} owner
   * @param {Platform} platform
   */
  constructor(owner, platform) {
    this.#owner = owner;
    this.#platform = platform;
  }

  /**
   * Connects, and waits for the welcome.
   * @param {AbortSignal} signal
   */
  async open(signal) {
    signal.addEventListener("abort", () => this.end(textOf(signal.reason)));
    const dialing = this.#platform.dial({ data: (data) => this.#read(data), lost: (reason, error) => this.end(reason, error) }, signal);
    // A dial may wait for the program's ticket function, which does not know the signal.
    /** @type {Promise<never>} */
    const aborted = new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
    this.#link = await Promise.race([dialing, aborted]);
    this.write(HELLO);
    const error = await this.#greeted.promise;
    if (error || this.hasEnded) {
      this.#link.close();
      throw error ?? new ParleyError(UNREACHABLE, "the connection to the agent ended at once");
    }
    this.#ticker = setInterval(() => this.#tick(), TICK);
  }

  /**
   * Closes the connection, and fails what is under way.
   * @param {string} reason
   * @param {ParleyError} [error] for open
   */
  end(reason, error) {
    if (this.hasEnded) return;
    this.hasEnded = true;
    this.#greeted.resolve(error ?? new ParleyError(UNREACHABLE, `no session with the agent began: ${reason}`));
    this.#link?.close();
    clearInterval(this.#ticker);
    clearTimeout(this.#flushTimer);
    this.#owner.sessionEnded(this, reason);
    for (const [ref, call] of this.#calls) call.answer.reject(new Lost(ref <= this.#writtenRef));
    this.#calls.clear();
    this.#confirm(this.#quietSent, `the connection to the agent ended: ${reason}`);
  }

  /** Notices an agent that is frozen or cut off. Silence is counted in ticks, so that a blocked program does not blame the agent. */
  #tick() {
    const overdue = this.#lastTick - FROZEN_TIME; // timers run before input, so an answer may have waited since that tick
    this.#lastTick = performance.now();
    for (const call of this.#calls.values()) {
      if (call.deadline < overdue && this.#silentTicks > 0) {
        call.deadline = Infinity;
        call.answer.reject(new ParleyError("timeout", `the agent has not answered a call within its timeout (${UNKNOWN})`, UNKNOWN));
      }
    }
    this.#silentTicks++;
    if (++this.#ticks % TICKS_TO_PROBE === 0) this.write(HELLO); // also while a backlog arrives, behind which the ping of a gateway waits
    if (this.#silentTicks === TICKS_TO_GIVE_UP) this.end(`it was silent for ${TICKS_TO_GIVE_UP} s`);
  }

  // Writing.

  /**
   * @param {number} size of the body
   * @param {boolean} quiet
   */
  hasRoom(size, quiet) {
    return size <= this.messageBytes && size + OVERHEAD <= this.#freeBytes && (quiet || this.#freeCalls > 0);
  }

  /**
   * Queues a frame. The frames of one turn of the event loop leave together.
   * @param {Frame} fields
   * @param {Uint8Array} [body]
   */
  write(fields, body) {
    const before = this.#output.length;
    if (before === 0) this.#platform.defer(() => this.writeNow());
    appendFrame(this.#output, fields, body);
    this.#unprobedBytes += this.#output.length - before;
    if (this.#unprobedBytes >= PROBE_BYTES) {
      // On a thin link, the answers to these show that a long backlog moves.
      this.#unprobedBytes = 0;
      appendFrame(this.#output, HELLO);
    }
  }

  writeNow() {
    const data = this.#output.take();
    if (data.length > 0 && !this.hasEnded && this.#link?.write(data)) this.#writtenRef = this.#lastRef;
  }

  /**
   * Begins a call that fits the window.
   * @param {Frame} fields
   * @param {Uint8Array} body
   * @param {number} deadline
   */
  call(fields, body, deadline) {
    const ref = ++this.#lastRef;
    this.write({ ...fields, ref }, body);
    /** @type {Deferred<Frame>} */
    const answer = new Deferred();
    const cost = body.length + OVERHEAD;
    this.#calls.set(ref, { answer, cost, deadline });
    this.#freeCalls--;
    this.#freeBytes -= cost;
    return { ref, result: answer.promise };
  }

  /**
   * Begins a listener or subscription, and returns its ref.
   * @param {Receiver} receiver
   * @param {Frame} fields
   */
  attach(receiver, fields) {
    const ref = ++this.#lastRef;
    this.write({ ...fields, ref });
    this.#receivers.set(ref, receiver);
    return ref;
  }

  /** @param {number} ref of a listener or subscription whose further frames are ignored */
  detach(ref) {
    this.#receivers.delete(ref);
  }

  // Quiet messages.

  /**
   * Queues a quiet message that fits the window. After a full batch it returns a promise, which lets the event loop run.
   * @param {Frame} fields
   * @param {Uint8Array} body
   * @returns {Promise<void> | undefined}
   */
  sendQuiet(fields, body) {
    this.write(fields, body);
    this.#quietSent++;
    this.#freeBytes -= body.length + OVERHEAD;
    this.#unflushedBytes += body.length + OVERHEAD;
    if (this.#unflushedBytes >= this.#flushBytes) {
      this.#sendFlush();
    } else {
      this.#flushTimer ??= setTimeout(() => this.#sendFlush(), FLUSH_DELAY);
    }
    return this.#output.length < BATCH_BYTES ? undefined : new Promise((resolve) => this.#platform.defer(resolve));
  }

  /** Waits until the quiet messages so far are confirmed, or reported to the owner. */
  async flush() {
    if (this.#quietConfirmed === this.#quietSent) return;
    /** @type {Deferred<void>} */
    const confirmed = new Deferred();
    this.#flushWaiters.push({ sent: this.#quietSent, resolve: confirmed.resolve });
    this.#sendFlush();
    await confirmed.promise;
  }

  #sendFlush() {
    clearTimeout(this.#flushTimer);
    this.#flushTimer = undefined;
    this.#flushIsDue = this.#flushes.size >= FLUSHES;
    if (this.#flushIsDue || this.#unflushedBytes === 0) return;
    const ref = ++this.#lastRef;
    this.#flushes.set(ref, { sent: this.#quietSent, bytes: this.#unflushedBytes });
    this.#unflushedBytes = 0;
    this.write({ type: "flush", ref });
  }

  /**
   * Settles the quiet messages up to number sent. With a doubt, they may be lost.
   * @param {number} sent
   * @param {string | undefined} doubt
   */
  #confirm(sent, doubt) {
    const count = sent - this.#quietConfirmed;
    if (count <= 0) return;
    this.#quietConfirmed = sent;
    if (doubt !== undefined) {
      const message = `the last ${count} of the pushes and publishes may be lost (${UNKNOWN}): ${doubt}`;
      this.#owner.quietFailed(new ParleyError(UNREACHABLE, message, UNKNOWN), count);
    }
    while (this.#flushWaiters[0]?.sent <= sent) this.#flushWaiters.shift()?.resolve();
  }

  // Reading.

  /** @param {Uint8Array} data */
  #read(data) {
    if (this.hasEnded) return;
    this.#silentTicks = 0;
    try {
      this.#reader.read(data, (frame, body) => this.#dispatch(frame, body));
    } catch (e) {
      this.end(`it sent an invalid frame: ${textOf(e)}`);
    }
    this.#owner.roomFreed();
  }

  /**
   * @param {Frame} frame
   * @param {Uint8Array} body
   */
  #dispatch(frame, body) {
    const receiver = this.#receivers.get(frame.ref);
    if (receiver && frame.type === "message") {
      receiver.onMessage(new Delivery(frame, body, this));
    } else if (receiver) {
      receiver.onFrame(frame);
    } else if (frame.type === "result" || frame.type === "fault") {
      this.#answered(frame, body);
    } else if (frame.type === "welcome" && !this.instance) {
      this.#welcome(frame);
    }
  }

  /**
   * @param {Frame} frame
   * @param {Uint8Array} body
   */
  #answered(frame, body) {
    const call = this.#calls.get(frame.ref);
    const flush = this.#flushes.get(frame.ref);
    if (call) {
      this.#calls.delete(frame.ref);
      this.#freeCalls++;
      this.#freeBytes += call.cost;
      frame.body = body;
      if (frame.error) call.answer.reject(decodeError(frame.error, frame.node));
      else call.answer.resolve(frame);
    } else if (flush) {
      this.#flushes.delete(frame.ref);
      this.#freeBytes += flush.bytes;
      this.#confirm(flush.sent, frame.error?.message);
      if (this.#flushIsDue) this.#sendFlush();
    } else if (frame.number !== undefined) {
      this.#owner.quietFailed(decodeError(frame.error), 1);
    } else if (frame.ref === undefined) {
      this.refusal = decodeError(frame.error);
      this.#owner.report(this.refusal);
    }
  }

  /** @param {Frame} frame */
  #welcome({ node, instance, limits }) {
    this.node = node;
    this.instance = instance;
    this.messageBytes = limits.message_bytes;
    this.#freeCalls = limits.calls - FLUSHES;
    this.#freeBytes = limits.window_bytes - FLUSHES * OVERHEAD;
    this.#flushBytes = limits.window_bytes / 4;
    this.#greeted.resolve(undefined);
  }
}
