// Flow control for a session: the window that its lanes share, and the flushes that release the capacity used by
// quiet messages.

import { ParleyError, UNKNOWN, UNREACHABLE } from "./errors.js";
import { Queue } from "./waiting.js";

/** @typedef {import("./frames.js").Frame} Frame */

const OVERHEAD = 128; // bytes that each message costs in addition to its body
const SPARE_CALLS = 8; // calls reserved for flushes
const CALLS_SHARE = 3; // a lane may use up to this many times the number of free calls
const LANE_FLUSHES = 2; // maximum flushes in flight per lane
const FLUSH_DELAY = 50; // time until quiet messages are flushed

/** @type {(fields: Frame) => string} */
export const laneKey = ({ type, node, map }) => map === undefined ? `${type} ${node ?? ""}` : `map ${map}`; // a map's frames keep their order

/** @type {(fields: Frame) => boolean} Queries and waits for jobs can run for long, so the agent limits them separately. */
export const isOutsideWindow = ({ type, wait }) => type === "query" || type === "job" && wait;

/** The messages in flight of one kind to one node or group. */
export class Lane {
  calls = 0;
  bytes = 0;

  sent = 0; // quiet messages
  confirmed = 0;
  unflushedBytes = 0; // bytes of quiet messages since the last flush
  flushes = 0;
  flushIsDue = false; // a flush is needed, but could not be sent yet
  /** @type {{sent: number, resolve: (value: unknown) => void}[]} */
  waiters = [];

  /** @param {Frame} fields of one of its messages */
  constructor({ type, node }) {
    this.kind = type;
    this.node = node;
  }

  /**
   * Marks the quiet messages up to number sent as settled, and returns how many were still unsettled.
   * @param {number} sent
   */
  confirm(sent) {
    const count = Math.max(sent - this.confirmed, 0);
    this.confirmed += count;
    while (this.waiters[0]?.sent <= sent) this.waiters.shift()?.resolve(undefined);
    return count;
  }
}

/**
 * Limits what a session has in flight. A lane may hold no more bytes than remain free, so a slow node cannot block
 * the others.
 */
export class SendWindow {
  #writeFlush;
  #onUnconfirmed;
  #freeCalls = 0;
  #freeBytes = 0;
  #flushBytes = 0;
  /** @type {Map<string, Lane>} */
  #lanes = new Map();
  /** @type {Lane | undefined} */
  #latest; // caches the last lane, so that most messages need not build a key
  /** @type {Map<number, {lane: Lane, sent: number, bytes: number}>} */
  #flushes = new Map();
  /** @type {Queue<Lane>} */
  #awaitingCall = new Queue();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #timer;

  /**
   * @param {(lane: Lane) => number} writeFlush Returns the ref.
   * @param {(error: ParleyError, count: number) => void} onUnconfirmed
   */
  constructor(writeFlush, onUnconfirmed) {
    this.#writeFlush = writeFlush;
    this.#onUnconfirmed = onUnconfirmed;
  }

  /** @param {Frame} limits of the welcome */
  open(limits) {
    this.#freeCalls = limits.calls - SPARE_CALLS;
    this.#freeBytes = limits.window_bytes - limits.calls * OVERHEAD; // reserve space for every call to be a flush
    this.#flushBytes = limits.window_bytes / 8;
  }

  /**
   * Returns the lane for a message. An empty lane is valid only until the event loop runs again.
   * @param {Frame} fields
   */
  lane(fields) {
    const latest = this.#latest;
    if (latest && latest.kind === fields.type && latest.node === fields.node) return latest;
    const key = laneKey(fields);
    this.#latest = this.#lanes.get(key) ?? new Lane(fields);
    this.#lanes.set(key, this.#latest);
    return this.#latest;
  }

  forgetIdleLanes() {
    this.#latest = undefined;
    for (const [key, lane] of this.#lanes) {
      if (lane.bytes === 0) this.#lanes.delete(key);
    }
  }

  /**
   * @param {Lane} lane
   * @param {number} size of the body
   * @param {boolean} quiet
   */
  hasCapacity(lane, size, quiet) {
    return lane.bytes + size + OVERHEAD <= this.#freeBytes && (quiet || lane.calls < CALLS_SHARE * this.#freeCalls);
  }

  /**
   * @param {Lane} lane
   * @param {number} size of the body
   */
  addCall(lane, size) {
    this.#freeCalls--;
    this.#freeBytes -= size + OVERHEAD;
    lane.calls++;
    lane.bytes += size + OVERHEAD;
  }

  /**
   * @param {Lane} lane
   * @param {number} size of the body
   */
  removeCall(lane, size) {
    this.#freeCalls++;
    this.#freeBytes += size + OVERHEAD;
    lane.calls--;
    lane.bytes -= size + OVERHEAD;
    this.#resumeFlushes();
  }

  /**
   * @param {Lane} lane
   * @param {number} size of the body
   */
  addQuiet(lane, size) {
    this.#freeBytes -= size + OVERHEAD;
    lane.sent++;
    lane.bytes += size + OVERHEAD;
    lane.unflushedBytes += size + OVERHEAD;
    if (lane.unflushedBytes >= this.#flushBytes) {
      this.flushLane(lane);
    } else {
      this.#timer ??= setTimeout(() => this.#flushAll(), FLUSH_DELAY);
    }
  }

  /** Waits until all quiet messages so far are confirmed or reported as possibly lost. */
  async flush() {
    const open = [...this.#lanes.values()].filter((lane) => lane.confirmed < lane.sent);
    if (open.length === 0) return;
    const confirmations = open.map((lane) => new Promise((resolve) => lane.waiters.push({ sent: lane.sent, resolve })));
    this.#flushAll();
    await Promise.all(confirmations);
  }

  #flushAll() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    for (const lane of this.#lanes.values()) this.flushLane(lane);
  }

  /**
   * Asks the agent to confirm the lane's quiet messages, now or when an earlier flush has its answer.
   * @param {Lane} lane
   */
  flushLane(lane) {
    if (lane.unflushedBytes === 0 || lane.flushIsDue) return;
    if (lane.flushes >= LANE_FLUSHES || this.#freeCalls <= -SPARE_CALLS) {
      lane.flushIsDue = true;
      if (lane.flushes === 0) this.#awaitingCall.push(lane); // no flush answer will trigger a retry for this lane
      return;
    }
    this.#flushes.set(this.#writeFlush(lane), { lane, sent: lane.sent, bytes: lane.unflushedBytes });
    this.#freeCalls--;
    lane.flushes++;
    lane.unflushedBytes = 0;
  }

  /**
   * Handles the answer to a flush, and ignores any other ref. If it has an error, the flushed messages may be lost.
   * @param {number} ref
   * @param {string | undefined} problem
   */
  flushed(ref, problem) {
    const flush = this.#flushes.get(ref);
    if (!flush) return;
    const { lane, sent, bytes } = flush;
    this.#flushes.delete(ref);
    this.#freeCalls++;
    this.#freeBytes += bytes;
    lane.bytes -= bytes;
    lane.flushes--;
    this.#report(lane.confirm(sent), problem);
    this.#resumeFlushes();
    this.#flushIfDue(lane);
  }

  #resumeFlushes() {
    while (this.#awaitingCall.length > 0 && this.#freeCalls > -SPARE_CALLS) this.#flushIfDue(this.#awaitingCall.shift());
  }

  /** @param {Lane | undefined} lane */
  #flushIfDue(lane) {
    if (!lane?.flushIsDue) return;
    lane.flushIsDue = false;
    this.flushLane(lane);
  }

  /** @param {string} problem */
  end(problem) {
    clearTimeout(this.#timer);
    let count = 0;
    for (const lane of this.#lanes.values()) count += lane.confirm(lane.sent);
    this.#report(count, problem);
  }

  /**
   * @param {number} count
   * @param {string | undefined} problem
   */
  #report(count, problem) {
    if (count === 0 || problem === undefined) return;
    const message = `${count} of the last pushes and publishes may be lost (${UNKNOWN}): ${problem}`;
    this.#onUnconfirmed(new ParleyError(UNREACHABLE, message, UNKNOWN), count);
  }
}
