// Long-lived map operations: lists, watches and holds. Each is sent again in every session.

import { NO_BYTES } from "./classes.js";
import { NOT_DELIVERED, ParleyError, UNKNOWN, UNREACHABLE, atCaller, decodeError, describe } from "./errors.js";
import { Deferred, LONGEST_TIMER } from "./waiting.js";

/** @typedef {import("./frames.js").Frame} Frame */
/** @typedef {import("./session.js").Session} Session */

/**
 * It is "waiting" for a session or for the next attempt, and "cancelled" until the agent has confirmed that.
 * @typedef {"waiting" | "asked" | "attached" | "cancelled" | "ended"} Phase
 */

const FROZEN_TIME = 2000; // extra time after the timeout to wait for the agent's answer
const RETRY_TIME = 250;
const TRANSIENT_CODES = [UNREACHABLE, "busy", "timeout"];

/** A map list, watch or hold. It lasts from begin until it is cancelled or permanently refused. */
export class MapOperation {
  isBoundToNode = false;
  /** @type {Phase} */
  phase = "waiting";
  /** @type {Deferred<void>} */
  ended = new Deferred();
  /** @type {ParleyError | undefined} */
  error;
  /** @type {(frame: Frame, body: Uint8Array) => void} Takes each "attached", and what follows it. */
  onContent = () => {};

  #access;
  #fields;
  #body;
  /** @type {Session | undefined} */
  #session;
  #ref = 0;
  #unrefused = 0; // attempts that the agent has not refused; each may have set a key temporarily
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #retry;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #expiry;
  /** @type {ParleyError | undefined} */
  #lastError;
  /** @type {Deferred<void> | undefined} */
  #beginning = new Deferred();

  /**
   * @param {import("./map-access.js").MapAccess} access
   * @param {string} type
   * @param {Frame} more
   * @param {Uint8Array} [body]
   */
  constructor(access, type, more, body) {
    this.#access = access;
    this.#fields = access.fields(type, more);
    this.#body = body;
    this.isCall = type === "map_list";
  }

  /** Waits until the agent has accepted the frame. */
  async begin() {
    const { connection, timeout } = this.#access;
    const deadline = performance.now() + timeout;
    try {
      await connection.withCapacity({ fields: this.#fields, body: this.#body ?? NO_BYTES, timeout }, deadline, false, (session) => {
        if (this.phase !== "waiting") return;
        connection.attachments.add(this);
        this.#expireAfter(deadline - performance.now());
        this.attach(session);
      });
    } catch (e) {
      this.cancel();
      throw e;
    }
    await this.#beginning?.promise;
    if (this.error) throw atCaller(Object.assign(this.error, { outcome: this.#unrefused > 0 ? UNKNOWN : NOT_DELIVERED }));
  }

  cancel() {
    if (!this.#session) {
      this.giveUp();
    } else if (this.phase !== "cancelled") {
      this.phase = "cancelled";
      this.#writeCancel();
    }
  }

  /** @param {number} seq */
  answer(seq) {
    if (this.phase === "attached") this.#session?.write({ type: "answer", ref: this.#ref, seq });
  }

  #writeCancel() {
    this.#session?.write({ type: "cancel", ref: this.#ref });
  }

  /** @param {number} milliseconds */
  #expireAfter(milliseconds, isOverdue = false) {
    this.#expiry = setTimeout(() => {
      if (this.phase === "asked" && !isOverdue) { // the agent applies the same timeout, and returns a better error
        this.#expireAfter(FROZEN_TIME, true);
        return;
      }
      this.#writeCancel();
      this.giveUp(this.#lastError ?? this.#failure("timeout", "the agent has not answered within the timeout"));
    }, Math.min(Math.max(milliseconds, 0), LONGEST_TIMER));
  }

  /**
   * @param {string} code
   * @param {string} reason
   */
  #failure(code, reason) {
    return new ParleyError(code, `${describe(this.#fields)}: ${reason}`);
  }

  // Callbacks from Connection and Session.

  /** @param {Session} session */
  attach(session) {
    if (this.phase !== "waiting" || session.hasEnded) return;
    this.#ref = session.attach(this, this.#fields, this.#body);
    this.#session = session;
    this.#unrefused++;
    this.phase = "asked";
  }

  /** @param {Session} session */
  sessionEnded(session) {
    if (this.phase === "cancelled") {
      this.giveUp();
    } else if (session.refusal && this.#beginning) {
      this.giveUp(session.refusal); // this operation's frame may be the cause, and would close the next session too
    } else {
      this.#lastError = this.#failure(UNREACHABLE, "the connection to the agent closed");
      this.#pause();
    }
  }

  connectionClosed() {
    this.giveUp(this.isCall || this.#beginning ? this.#failure("canceled", "the client was closed") : undefined);
  }

  onMessage() {
    throw new TypeError("a message for a map");
  }

  /**
   * @param {Frame} frame
   * @param {Uint8Array} body
   */
  onFrame(frame, body) {
    if (frame.type === "fault") this.#unrefused--;
    if (frame.type === "end" || frame.type === "fault") {
      this.#onLastFrame(frame.error && decodeError(frame.error));
    } else if (this.phase === "attached") {
      this.onContent(frame, body);
    } else if (this.phase === "asked" && frame.type === "attached") {
      this.phase = "attached";
      this.#lastError = undefined;
      // Without this, the keys that a restarted agent has yet to fetch would look deleted.
      if (this.#fields.type === "map_watch") this.#fields.again = true;
      this.#endBeginning();
      this.onContent(frame, body);
      this.#access.noteSync(frame);
    }
  }

  /** @param {ParleyError | undefined} error */
  #onLastFrame(error) {
    if (this.phase === "cancelled" || !error) {
      this.giveUp();
    } else if (!TRANSIENT_CODES.includes(error.code) || error.code === "timeout" && this.#beginning) {
      this.giveUp(error);
    } else {
      const isRepeat = this.#lastError?.code === error.code;
      this.#lastError = error;
      this.#pause();
      if (!this.#beginning && error.code !== UNREACHABLE && !isRepeat) this.#access.connection.report(error);
    }
  }

  #pause() {
    if (this.isCall && this.phase === "attached") this.#expireAfter(this.#access.timeout);
    const session = this.#session;
    this.#detach("waiting");
    if (session && !session.hasEnded) this.#retry = setTimeout(() => this.attach(session), RETRY_TIME);
  }

  /** @param {Phase} phase */
  #detach(phase) {
    clearTimeout(this.#retry);
    this.#session?.detach(this.#ref);
    this.#session = undefined;
    this.phase = phase;
  }

  #endBeginning() {
    clearTimeout(this.#expiry);
    this.#beginning?.resolve();
    this.#beginning = undefined;
  }

  /** @param {ParleyError} [error] */
  giveUp(error) {
    if (this.phase === "ended") return;
    this.#detach("ended");
    this.#access.connection.attachments.delete(this);
    this.error = error;
    this.#endBeginning();
    this.ended.resolve();
  }
}
