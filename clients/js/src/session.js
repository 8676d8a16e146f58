// One session of the protocol: its frames in both directions, and its calls.

import { onAbort } from "./aborts.js";
import { Delivery } from "./delivery.js";
import { ParleyError, UNKNOWN, UNREACHABLE, decodeError, failure, textOf, tooOld } from "./errors.js";
import { ByteBuffer, FrameReader, appendFrame } from "./frames.js";
import { Deferred } from "./waiting.js";
import { SendWindow, isOutsideWindow } from "./window.js";

/** @typedef {import("./frames.js").Frame} Frame */
/** @typedef {import("./window.js").Lane} Lane */

/**
 * The byte stream to the agent.
 * @typedef {object} Link
 * @property {(data: Uint8Array) => boolean} write Returns false if none of the data will be sent.
 * @property {() => void} close
 */

/**
 * @typedef {object} LinkEvents
 * @property {(data: Uint8Array) => void} data
 * @property {(reason: string, error?: ParleyError) => void} lost The error tells why no session can begin.
 */

/** @typedef {(events: LinkEvents, signal: AbortSignal) => Promise<Link>} Dial It fails when the signal aborts, and names what it has waited for. */

/**
 * What differs between Node and a browser.
 * @typedef {object} Platform
 * @property {Dial[]} dials One for each address.
 * @property {(count: number) => Uint8Array} randomBytes
 * @property {(task: () => void) => void} defer Runs a task after the pending input and promises.
 * @property {() => (task: () => void) => void} captureContext Its result runs a task in a copy of the present asynchronous context.
 * @property {(stop: () => void) => () => void} onStopSignal Returns the function that undoes it.
 * @property {(task: () => void) => () => void} onExit Returns the function that undoes it.
 */

/**
 * @typedef {object} Owner
 * @property {() => void} capacityFreed
 * @property {(error: ParleyError, count: number) => void} quietFailed Called when count quiet messages have failed,
 * or may have.
 * @property {(error: ParleyError) => void} report
 * @property {(session: Session, reason: string) => void} sessionEnded
 */

/**
 * @typedef {object} Receiver
 * @property {(delivery: Delivery) => void} onMessage
 * @property {(frame: Frame, body: Uint8Array) => void} onFrame Takes any other frame with the receiver's ref.
 */

/** @typedef {{fields: Frame, answer: Deferred<Frame>, lane: Lane | undefined, size: number, deadline: number}} Call */

const MIN_VERSION = 8; // of the protocol; Parley 0.5 announces 6
const BATCH_BYTES = 64 << 10; // a publisher yields to the event loop after this many bytes
const LATE_TIME = 4000; // extra time after a call's timeout to wait for the outcome from a responsive agent
const ABORT_TIME = 500; // how long an aborted call waits for its outcome
const TICK = 1000;
const TICKS_TO_PROBE = 15;
const TICKS_TO_GIVE_UP = 60;
const PROBE_BYTES = 128 << 10; // send a liveness probe after this much output
const HELLO = {
  type: "hello", raw: true, pings: true, marks: true, lanes: true, results: true, outputs: true, goodbye: true, language: "javascript",
};
const HEARTBEAT = Uint8Array.of(10); // an empty line

/** The session closed before a call was answered. */
export class Lost {
  /** @param {boolean} written */
  constructor(written) {
    this.written = written;
  }
}

/** A connection to the agent, from hello until it is lost. The windows bound its buffers. */
export class Session {
  version = 0;
  node = "";
  instance = "";
  sharedOutbox = "";
  messageBytes = 0;
  window = new SendWindow((lane) => this.#writeFlush(lane), (error, count) => this.#owner.quietFailed(error, count));
  hasEnded = false;
  reads = 0;
  /** @type {ParleyError | undefined} */
  refusal; // the agent's error for a frame that makes it close the session

  #owner;
  #platform;
  /** @type {Link | undefined} */
  #link;
  /** @type {Deferred<ParleyError | undefined>} */
  #greeted = new Deferred(); // resolved by the welcome frame, or when the session closes
  /** @type {ReturnType<typeof setInterval> | undefined} */
  #ticker;
  #ticks = 0;
  #hasProbed = false; // whether the last tick sent a probe
  #silentTicks = 0;
  /** @type {number | undefined} */
  #probedAt; // time of the unanswered probe; cleared by any input

  #reader = new FrameReader();
  #output = new ByteBuffer();
  #unprobedBytes = 0;
  #lastRef = 0;
  #writtenRef = 0; // frames with a higher ref have not been written yet
  /** @type {Map<number, Call>} */
  #calls = new Map();
  /** @type {Map<number, Receiver>} */
  #receivers = new Map();

  /**
   * @param {Owner} owner
   * @param {Platform} platform
   */
  constructor(owner, platform) {
    this.#owner = owner;
    this.#platform = platform;
  }

  /**
   * @param {Dial} dial
   * @param {AbortSignal} signal
   */
  async open(dial, signal) {
    signal.addEventListener("abort", () => this.end(textOf(signal.reason)));
    this.#link = await dial({ data: (data) => this.#read(data), lost: (reason, error) => this.end(reason, error) }, signal);
    this.write(HELLO);
    const error = await this.#greeted.promise;
    if (error || this.hasEnded) {
      this.#link.close();
      throw error ?? new ParleyError(UNREACHABLE, "the connection to the agent closed immediately");
    }
    this.#ticker = setInterval(() => this.#tick(), TICK);
  }

  /**
   * @param {string} reason
   * @param {ParleyError} [error] The error for open to throw.
   */
  end(reason, error) {
    if (this.hasEnded) return;
    this.hasEnded = true;
    this.#greeted.resolve(error ?? new ParleyError(UNREACHABLE, `could not start a session with the agent: ${reason}`));
    this.#link?.close();
    clearInterval(this.#ticker);
    this.#owner.sessionEnded(this, reason);
    for (const [ref, call] of this.#calls) call.answer.reject(new Lost(ref <= this.#writtenRef));
    this.#calls.clear();
    this.window.end(`the connection to the agent closed: ${reason}`);
  }

  /**
   * Detects an agent that is frozen or unreachable. Silence is counted in ticks, so that a blocked application does
   * not blame the agent.
   */
  #tick() {
    this.#checkDeadlines();
    this.window.forgetIdleLanes();
    // On a slow link, the agent's ping may be queued behind incoming data.
    if (this.#receivers.size > 0 && this.#silentTicks === 0) this.#sendHeartbeat();
    this.#silentTicks++;
    if (++this.#ticks % TICKS_TO_PROBE === 0) this.write(HELLO); // even while data is arriving, because a gateway's ping is queued behind it
    if (this.#silentTicks === TICKS_TO_GIVE_UP) this.end(`it did not respond for ${TICKS_TO_GIVE_UP} s`);
  }

  /** Fails the overdue calls of a silent agent, and sends a probe if a call will be overdue at the next tick. */
  #checkDeadlines() {
    const now = performance.now();
    const overdue = this.#hasProbed ? now : now - LATE_TIME;
    if (this.#silentTicks > 0) this.#platform.defer(() => this.#failOverdue(overdue)); // timers run before I/O, so let pending input be read
    this.#hasProbed = [...this.#calls.values()].some(({ deadline }) => deadline < now + TICK && deadline > now - LATE_TIME);
    if (this.#hasProbed) this.probe();
  }

  /** @param {number} time */
  #failOverdue(time) {
    if (this.#silentTicks === 0) return;
    for (const call of this.#calls.values()) {
      if (call.deadline >= time) continue;
      call.deadline = Infinity; // the call keeps its share of the window until the agent answers
      call.answer.reject(failure("timeout", call.fields, UNKNOWN, "the agent has not answered within the timeout; check that it is not frozen"));
    }
  }

  /** Sends a liveness probe, which the agent answers immediately. */
  probe() {
    if (this.#probedAt !== undefined) return;
    this.#probedAt = performance.now();
    this.write(HELLO);
    this.writeNow();
  }

  /** Sends a probe, and returns how long the agent has left it unanswered. */
  async silence() {
    this.probe();
    const now = performance.now();
    await new Promise((resolve) => this.#platform.defer(() => resolve(undefined))); // timers run before I/O, so let pending input be read
    return now - (this.#probedAt ?? now);
  }

  // Writing.

  /**
   * @param {Frame} fields
   * @param {number} size of the body
   * @param {boolean} quiet
   */
  hasCapacity(fields, size, quiet) {
    if (size > this.messageBytes) return false;
    return isOutsideWindow(fields) || this.window.hasCapacity(this.window.lane(fields), size, quiet);
  }

  #sendHeartbeat() {
    this.#output.append(HEARTBEAT);
    this.writeNow();
  }

  /**
   * Queues a frame. Frames from one event loop iteration are written together.
   * @param {Frame} fields
   * @param {Uint8Array} [body]
   */
  write(fields, body) {
    const before = this.#output.length;
    if (before === 0) this.#platform.defer(() => this.writeNow());
    appendFrame(this.#output, fields, body);
    this.#unprobedBytes += this.#output.length - before;
    if (this.#unprobedBytes >= PROBE_BYTES) {
      // On a slow link, the answers to these probes show that a long backlog is moving.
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
   * @param {Uint8Array | undefined} body
   * @param {number} deadline
   * @param {AbortSignal} [signal]
   */
  call(fields, body, deadline, signal) {
    const ref = ++this.#lastRef;
    this.write({ ...fields, ref }, body);
    /** @type {Deferred<Frame>} */
    const answer = new Deferred();
    const lane = isOutsideWindow(fields) ? undefined : this.window.lane(fields);
    const size = body?.length ?? 0;
    this.#calls.set(ref, { fields, answer, lane, size, deadline });
    if (lane) this.window.addCall(lane, size);
    return { ref, result: signal ? this.#cancelOnAbort(ref, fields, answer, signal) : answer.promise };
  }

  /** Fails the waits for jobs, which may never finish, and waits until all other calls have an outcome. */
  async finishCalls() {
    const calls = [...this.#calls.values()];
    for (const { fields, answer } of calls) {
      if (isOutsideWindow(fields)) answer.reject(new Lost(true));
    }
    await Promise.allSettled(calls.map(({ answer }) => answer.promise));
  }

  /**
   * @param {number} ref
   * @param {Frame} fields
   * @param {Deferred<Frame>} answer
   * @param {AbortSignal} signal
   */
  #cancelOnAbort(ref, fields, answer, signal) {
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;
    const giveUp = () => answer.reject(failure("canceled", fields, UNKNOWN, "its signal was aborted, and the agent is not responding"));
    const forget = onAbort(signal, () => {
      this.write({ type: "cancel", ref });
      timer = setTimeout(() => this.#platform.defer(giveUp), ABORT_TIME);
    });
    return answer.promise.finally(() => {
      forget();
      clearTimeout(timer);
    });
  }

  /**
   * @param {Receiver} receiver
   * @param {Frame} fields
   * @param {Uint8Array} [body]
   */
  attach(receiver, fields, body) {
    const ref = ++this.#lastRef;
    this.write({ ...fields, ref }, body);
    this.#receivers.set(ref, receiver);
    return ref;
  }

  /** @param {number} ref of a listener or subscription whose further frames are ignored */
  detach(ref) {
    this.#receivers.delete(ref);
  }

  // Quiet messages are pushes and publishes that get no individual answer. A later flush confirms them.

  /**
   * Queues a quiet message that fits the window. After a full batch it returns a promise, which lets the event loop run.
   * @param {Frame} fields
   * @param {Uint8Array} body
   * @returns {Promise<void> | undefined}
   */
  sendQuiet(fields, body) {
    this.write(fields, body);
    this.window.addQuiet(this.window.lane(fields), body.length);
    return this.#output.length < BATCH_BYTES ? undefined : new Promise((resolve) => this.#platform.defer(resolve));
  }

  /**
   * Queues a flush for one lane, and returns its ref.
   * @param {Lane} lane
   * @returns {number}
   */
  #writeFlush({ kind, node }) {
    const ref = ++this.#lastRef;
    this.write({ type: "flush", ref, kind, node: kind === "push" && node ? String(node) : undefined });
    return ref;
  }

  // Reading.

  /** @param {Uint8Array} data */
  #read(data) {
    if (this.hasEnded) return;
    this.#silentTicks = 0;
    this.#probedAt = undefined;
    this.reads++;
    try {
      this.#reader.read(data, (frame, body) => this.#dispatch(frame, body));
    } catch (e) {
      this.end(`it sent an invalid frame: ${textOf(e)}`);
    }
    this.#owner.capacityFreed();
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
      receiver.onFrame(frame, body);
    } else if (frame.type === "result" || frame.type === "fault") {
      this.#answered(frame, body);
    } else if (frame.type === "ping") {
      this.#sendHeartbeat();
    } else if (frame.type === "goodbye") {
      this.#writtenRef = 0; // the agent has started none of the unanswered calls, so they can be sent again
      this.end("it has shut down");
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
    if (call) {
      this.#calls.delete(frame.ref);
      if (call.lane) this.window.removeCall(call.lane, call.size);
      frame.body = body;
      if (frame.error) call.answer.reject(decodeError(frame.error, frame.node, body));
      else call.answer.resolve(frame);
    } else if (frame.number !== undefined) {
      this.#owner.quietFailed(decodeError(frame.error), 1);
    } else if (frame.ref === undefined) {
      this.refusal = decodeError(frame.error);
      this.#owner.report(this.refusal);
    } else {
      this.window.flushed(frame.ref, frame.error?.message);
    }
  }

  /** @param {Frame} frame */
  #welcome({ version = 0, node, instance, shared_outbox = "", limits }) {
    if (version < MIN_VERSION) {
      this.end("it is too old", tooOld());
      return;
    }
    this.version = version;
    this.node = node;
    this.instance = instance;
    this.sharedOutbox = shared_outbox;
    this.messageBytes = limits.message_bytes;
    this.window.open(limits);
    this.#greeted.resolve(undefined);
  }
}
