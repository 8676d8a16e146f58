// Reports the results of a query, which the agent schedules.

import { onAbort } from "./aborts.js";
import { Reply } from "./classes.js";
import { MIN_BACKOFF, jittered } from "./dialer.js";
import { NOT_DELIVERED, UNKNOWN, UNREACHABLE, atCaller, decodeError, failure } from "./errors.js";
import { duration } from "./frames.js";
import { Deferred, LONGEST_TIMER, Queue } from "./waiting.js";

/** @typedef {import("./connection.js").Connection} Connection */
/** @typedef {import("./connection.js").Outgoing} Outgoing */
/** @typedef {import("./frames.js").Frame} Frame */
/** @typedef {import("./session.js").Session} Session */

const QUERY_VERSION = 9; // the first protocol version with the query frame
const MAX_BACKOFF = 250;
const PROBE_TIME = 2000; // how long the agent of a silent query has to answer a probe
const ABORT_TIME = 500; // how long an aborted query waits for its outcomes

/**
 * Yields one result for each node. A query that the agent has not accepted yet is sent again until its timeout.
 * @param {Connection} connection
 * @param {Outgoing} message
 * @returns {AsyncGenerator<import("./api.js").NodeResult, void, undefined>}
 */
export async function* requestAll(connection, message) {
  const deadline = performance.now() + message.timeout;
  for (let backoff = MIN_BACKOFF; ; backoff = Math.min(2 * backoff, MAX_BACKOFF)) {
    const query = await connection.withCapacity(message, deadline, false, (session) => new Query(connection, session, message));
    const { error, window_full: isWindowFull, ...attached } = await query.response.promise;
    if (!error) return yield* query.results(attached);
    const mayResend = isWindowFull || error.code === UNREACHABLE;
    if (!mayResend || performance.now() + 2 * backoff >= deadline) throw atCaller(Object.assign(error, { outcome: NOT_DELIVERED }));
    await connection.pause(jittered(backoff));
  }
}

/** A query in one session. The agent's limit on unanswered replies bounds its queue. */
export class Query {
  /** @type {Deferred<Frame>} */
  response = new Deferred(); // the "attached" frame, or an object with an error

  #connection;
  #session;
  #message;
  #ref;
  #forgetSignal;
  #isRunning = true;
  #mayAnswer = true;
  #loss = { code: "internal", reason: "the agent did not report this node" }; // for the nodes without a reply
  /** @type {Queue<Frame>} */
  #replies = new Queue();
  /** @type {Deferred<void>} */
  #changed = new Deferred();
  /** @type {Deferred<void>} */
  #ended = new Deferred();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #silenceTimer;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #abortTimer;

  /**
   * @param {Connection} connection
   * @param {Session} session
   * @param {Outgoing} message
   */
  constructor(connection, session, message) {
    const { fields, body, timeout, signal } = message;
    if (session.version < QUERY_VERSION) {
      const reason = "the agent is too old to run this client's queries; upgrade Parley and restart the agent";
      throw failure("agent_too_old", fields, NOT_DELIVERED, reason);
    }
    this.#connection = connection;
    this.#session = session;
    this.#message = message;
    this.#ref = session.attach(this, { ...fields, timeout: duration(timeout) }, body);
    connection.queries.add(this);
    this.#forgetSignal = signal && onAbort(signal, () => this.#abort());
    this.#probeAfter(timeout);
  }

  /**
   * Starts the query and yields its results. A node keeps its slot until the caller asks for the next result.
   * @param {Frame} attached
   */
  async *results({ audience: { nodes = [], unreached = {} }, parallel, seq }) {
    const missing = new Set([...nodes, ...Object.keys(unreached).sort()]);
    let askable = this.#answer(seq) ? parallel : 0; // the number of nodes that the agent may have asked
    try {
      for (let reply = await this.#nextReply(); reply; reply = await this.#nextReply()) {
        const { node, body, error } = reply;
        missing.delete(node);
        if (error) yield { node, reply: undefined, error: decodeError(error, undefined, body) };
        else yield { node, reply: new Reply(node, body), error: undefined };
        if (this.#answer(reply.seq)) askable++;
      }
    } finally {
      this.#abandon("canceled", "the loop has exited");
    }
    const mayBeAsked = new Set(nodes.slice(0, askable));
    const { code, reason } = this.#loss;
    for (const node of missing) {
      yield { node, reply: undefined, error: failure(code, { type: "request", node }, mayBeAsked.has(node) ? UNKNOWN : NOT_DELIVERED, reason) };
    }
  }

  async #nextReply() {
    if (this.#replies.length === 0 && this.#isRunning) {
      this.#changed = new Deferred();
      await this.#changed.promise;
    }
    return this.#replies.shift();
  }

  /**
   * Lets the agent start further requests, and returns whether it did.
   * @param {number | undefined} seq
   */
  #answer(seq) {
    if (seq === undefined || !this.#mayAnswer) return false;
    this.#session.write({ type: "answer", ref: this.#ref, seq });
    return true;
  }

  /** @param {"cancel" | "drain"} type */
  #stop(type) {
    this.#mayAnswer = false;
    if (!this.#session.hasEnded) this.#session.write({ type, ref: this.#ref });
  }

  #abort() {
    this.#stop("cancel");
    this.#abortTimer = setTimeout(() => this.#abandon("canceled", "its signal was aborted, and the agent is not responding"), ABORT_TIME);
  }

  /**
   * Detects a frozen agent. Silence alone proves nothing, because the agent may be waiting for a handler or an answer.
   * @param {number} delay
   */
  #probeAfter(delay) {
    clearTimeout(this.#silenceTimer);
    this.#silenceTimer = setTimeout(async () => {
      const isFrozen = await this.#session.silence() > PROBE_TIME;
      if (isFrozen) this.#abandon(UNREACHABLE, "the agent is not responding; check whether it is suspended or overloaded");
      else if (this.#isRunning) this.#probeAfter(PROBE_TIME / 2);
    }, Math.min(delay, LONGEST_TIMER));
  }

  /**
   * @param {string} code
   * @param {string} reason
   */
  #abandon(code, reason) {
    if (!this.#isRunning) return;
    this.#stop("cancel");
    this.#loss = { code, reason };
    this.response.resolve({ error: failure(code, this.#message.fields, NOT_DELIVERED, reason) });
    this.#end();
  }

  #end() {
    this.#isRunning = false;
    this.#mayAnswer = false;
    clearTimeout(this.#silenceTimer);
    clearTimeout(this.#abortTimer);
    this.#forgetSignal?.();
    this.#session.detach(this.#ref);
    this.#connection.queries.delete(this);
    this.#changed.resolve();
    this.#ended.resolve();
  }

  // Callbacks from Connection and Session.

  /**
   * @param {Frame} frame
   * @param {Uint8Array} body
   */
  onFrame(frame, body) {
    this.#probeAfter(this.#message.timeout);
    if (frame.type === "attached") {
      this.response.resolve(frame);
    } else if (frame.type === "reply") {
      this.#replies.push({ ...frame, body });
      this.#changed.resolve();
    } else if (frame.type === "fault") {
      this.response.resolve({ ...frame, error: decodeError(frame.error) });
      this.#end();
    } else if (frame.type === "end") {
      this.#end();
    }
  }

  onMessage() {
    throw new TypeError("a message for a query");
  }

  /** Skips the nodes that have not been asked yet, and waits for the running requests. */
  drain() {
    this.#stop("drain");
    return this.#ended.promise;
  }

  sessionEnded() {
    if (this.#connection.isClosed) this.#abandon("canceled", "the client was closed");
    else this.#abandon(UNREACHABLE, "the connection to the agent closed");
  }
}
