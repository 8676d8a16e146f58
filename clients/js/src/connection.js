// The connection to the agent across sessions: reconnecting, waiting for send capacity, and retrying calls when that
// is safe.

import { onAbort } from "./aborts.js";
import { Dialer, MIN_BACKOFF, jittered } from "./dialer.js";
import { NOT_DELIVERED, ParleyError, UNKNOWN, UNREACHABLE, atCaller, callBack, errorLog, failure } from "./errors.js";
import { duration } from "./frames.js";
import { UsedKeys, keyScope } from "./keys.js";
import { Lost } from "./session.js";
import { Deferred, Queue, waitAtMost } from "./waiting.js";
import { laneKey } from "./window.js";

/** @typedef {import("./frames.js").Frame} Frame */
/** @typedef {import("./session.js").Session} Session */

/**
 * A listener, subscription, map watch, list or hold that is re-registered in each new session.
 * @typedef {object} Attachment
 * @property {(session: Session) => void} attach
 * @property {(session: Session) => void} sessionEnded
 * @property {() => void} [connectionClosed] Called when the connection closes permanently.
 * @property {boolean} [isCall] A caller is waiting for its result, so it does not justify a failover to another node.
 * @property {boolean} isBoundToNode Senders address this node by name, so the attachment is useless on another node.
 * @property {(error: ParleyError) => void} giveUp Stops it once the messages that have already arrived are consumed.
 */

/**
 * @typedef {object} Outgoing
 * @property {Frame} fields
 * @property {Uint8Array} body
 * @property {number} timeout
 * @property {boolean} [hasOwnTimeout] The caller has given it.
 * @property {AbortSignal} [signal]
 */

export const DEFAULT_TIMEOUT = 5000;
const SILENT = "the agent is not responding; check whether it is suspended or overloaded";

const PROBE_TIME = 1000; // an agent that does not answer a probe for this long counts as frozen
const REPLACED = "agent_replaced";
const SILENCE_TIME = 2000; // after its grace period, close stops waiting for an agent that is silent for this long
const REFUSAL_TIME = 30000; // a refusal that lasts this long is treated as permanent
const REFUSAL_GAP = 5000; // the most time counted between two refusals; a longer gap is an outage or a suspend

class Waiter {
  /** @type {Deferred<void>} */
  woken = new Deferred();
  hasLeft = false;
  /** @type {Deferred<void> | undefined} */
  passed; // resolved when this waiter and all earlier ones have left the queue
}

/** Maintains a session with an agent from open until close, and reconnects when it is lost. */
export class Connection {
  /** @type {Session | undefined} */
  session;
  /** @type {Set<Attachment>} */
  attachments = new Set();
  /** @type {Set<import("./request-all.js").Query>} */
  queries = new Set(); // those of the current session
  node = "";
  sharedOutbox = "";
  isClosing = false; // new calls are rejected; remains set after close
  isClosed = false;
  /** @type {ParleyError | undefined} */
  thrownQuietFailure; // the latest

  #platform;
  #onError;
  #onStatus;
  #takesAnyNode;
  #outage = "";
  #sendsQueuedCalls = true;
  #keys = new UsedKeys();
  /** @type {Dialer | undefined} */
  #dialer;
  /** @type {Deferred<void>} */
  #interrupted = new Deferred(); // resolved when the session is lost, or by close
  #keeper = Promise.resolve();
  #forgetExit = () => {};
  /** @type {Map<string, Queue<Waiter>>} */
  #queues = new Map(); // waiters by lane; no queue is empty
  /** @type {Set<Waiter>} */
  #waiters = new Set();
  /** @type {{first: ParleyError, count: number, outcome: import("./api.js").Outcome} | undefined} */
  #quietFailures;

  /**
   * @param {import("./session.js").Platform} platform
   * @param {import("./api.js").ConnectOptions} options
   */
  constructor(platform, { onError, onStatus, url }) {
    this.#platform = platform;
    this.#onError = onError ?? errorLog();
    this.#onStatus = onStatus;
    this.#takesAnyNode = Array.isArray(url);
  }

  /** @param {number} wait how long to try again while there is no agent */
  async open(wait) {
    const deadline = performance.now() + wait;
    await this.#dial(0, (error) => error.code === UNREACHABLE && performance.now() < deadline);
    this.#forgetExit = this.#platform.onExit(() => this.#end("the program is exiting"));
    this.#keeper = this.#keep();
  }

  /** Rejects new calls, and waits for those that were sent or are queued for a connected agent. */
  async finishCalls() {
    this.isClosing = true;
    this.#wakeAll();
    const finishSent = () => Promise.all([this.session?.finishCalls(), ...[...this.queries].map((query) => query.drain())]);
    await Promise.all([finishSent(), this.waitForQueues().then(finishSent)]);
  }

  /** Fails the calls that are still queued, but not the pushes and publishes. */
  dropQueuedCalls() {
    this.#sendsQueuedCalls = false;
    this.#wakeAll();
  }

  async close() {
    this.#end("the client was closed");
    await this.#keeper;
  }

  /** @param {string} reason */
  #end(reason) {
    this.isClosing = true;
    this.isClosed = true;
    this.#forgetExit();
    this.session?.writeNow();
    this.session?.end(reason);
    for (const attachment of this.attachments) attachment.connectionClosed?.();
    this.#dialer?.stop();
    this.#interrupted.resolve();
    this.#wakeAll();
  }

  /**
   * @param {number} delay
   * @param {(error: ParleyError) => boolean} mayRetry
   */
  #dial(delay, mayRetry) {
    this.#dialer = new Dialer(this, this.#platform, (session) => this.#adopt(session), mayRetry);
    return this.#dialer.run(delay);
  }

  /** @param {Session} session */
  #adopt(session) {
    const former = this.node || session.node;
    if (session.node !== former) this.#checkMove(session.node);
    this.session = session;
    this.node = session.node;
    this.sharedOutbox = session.sharedOutbox;
    for (const attachment of this.attachments) attachment.attach(session);
    this.capacityFreed();
    if (session.node !== former) {
      this.report(new ParleyError(REPLACED, `the client reconnected as "${session.node}"; messages for "${former}" no longer reach it`));
    }
  }

  /**
   * Throws if the application may depend on the node's name, and so must not fail over to node.
   * @param {string} node
   */
  #checkMove(node) {
    if ([...this.attachments].some((attachment) => attachment.isBoundToNode)) {
      const advice = "listen in a group, or give the agent a fixed --name";
      throw new ParleyError(REPLACED, `the agent is now "${node}", but a listener without a group must stay on "${this.node}"; ${advice}`);
    }
    // A client that only sends also depends on its node: results go to the sender's name, stored messages are ordered
    // only within one outbox, and it may listen later.
    if ([...this.attachments].every((attachment) => attachment.isCall) && !this.#takesAnyNode) {
      const advice = "give the agent a fixed --name, or pass an array as url to accept any gateway";
      throw new ParleyError("usage", `the agent at this address is now "${node}", but the client expects "${this.node}"; ${advice}`);
    }
  }

  async #keep() {
    for (await this.#interrupted.promise; !this.isClosed; await this.#interrupted.promise) {
      this.#interrupted = new Deferred();
      this.report(new ParleyError(UNREACHABLE, `${this.#outage}; reconnecting`));
      this.#reportStatus("disconnected");
      if (!this.isClosed) await this.#redial();
      if (!this.isClosed) this.#reportStatus("reconnected");
    }
  }

  #redial() {
    /** @type {Map<string, {latest: number, lasted: number}>} */
    const seen = new Map(); // by code
    return this.#dial(jittered(MIN_BACKOFF), (error) => {
      this.#outage = error.message;
      if (error.code === UNREACHABLE && !error.cause) return true; // the outage has already been reported
      const before = seen.get(error.code);
      if (!before) this.report(error);
      const latest = performance.now();
      const lasted = before ? before.lasted + Math.min(latest - before.latest, REFUSAL_GAP) : 0;
      seen.set(error.code, { latest, lasted });
      if (error.code !== UNREACHABLE && error.code !== "busy" && lasted >= REFUSAL_TIME) this.#giveUpAttachments(error);
      return true;
    });
  }

  /**
   * Stops the listeners and subscriptions that a persistent refusal keeps from reconnecting, so that serve fails.
   * @param {ParleyError} refusal
   */
  #giveUpAttachments({ code, message }) {
    const advice = code === "unauthorized" ? "; if the token changes, pass a function as token" : "";
    const error = new ParleyError(code, `the client could not reconnect for ${REFUSAL_TIME / 1000} s: ${message}${advice}`);
    for (const attachment of this.attachments) {
      if (code !== REPLACED || attachment.isBoundToNode) attachment.giveUp(error);
    }
  }

  /** @param {number} milliseconds */
  pause(milliseconds) {
    return waitAtMost(this.#interrupted.promise, milliseconds);
  }

  /**
   * Waits for a promise for as long as the agent answers probes.
   * @param {Promise<void>} promise
   */
  async waitWhileAnswering(promise) {
    while (true) {
      const session = this.session;
      const reads = session?.reads;
      session?.probe();
      if (await waitAtMost(promise, SILENCE_TIME)) return;
      await new Promise((resolve) => this.#platform.defer(() => resolve(undefined))); // timers run before I/O, so let pending input be read
      if (this.session === session && session?.reads === reads) return;
    }
  }

  // Callbacks from Session.

  /**
   * @param {Session} session
   * @param {string} reason
   */
  sessionEnded(session, reason) {
    if (session !== this.session) return;
    this.session = undefined;
    this.#outage = `the connection to the agent closed: ${reason}`;
    for (const attachment of this.attachments) attachment.sessionEnded(session);
    for (const query of this.queries) query.sessionEnded();
    this.#interrupted.resolve();
    this.#wakeAll();
  }

  capacityFreed() {
    for (const queue of this.#queues.values()) queue.first?.woken.resolve();
  }

  /** @param {ParleyError} error */
  report(error) {
    callBack(() => this.#onError(error), (e) => console.error("parley: onError threw an exception", e));
  }

  /** @param {import("./api.js").Status} status */
  #reportStatus(status) {
    callBack(() => this.#onStatus?.(status), (e) => console.error("parley: onStatus threw an exception", e));
  }

  /**
   * @param {ParleyError} error
   * @param {number} count
   */
  quietFailed(error, count) {
    this.#quietFailures ??= { first: error, count: 0, outcome: NOT_DELIVERED };
    this.#quietFailures.count += count;
    if (error.outcome !== NOT_DELIVERED) this.#quietFailures.outcome = UNKNOWN;
    this.report(error);
  }

  /** Throws if any quiet message (an unconfirmed push or publish) has failed since the last call. */
  throwQuietFailure() {
    if (!this.#quietFailures) return;
    const { first, count, outcome } = this.#quietFailures;
    this.#quietFailures = undefined;
    const message = `up to ${count} pushes and publishes failed (${outcome}); the first error: ${first.message}`;
    this.thrownQuietFailure = count === 1 ? first : new ParleyError(first.code, message, outcome);
    throw atCaller(this.thrownQuietFailure);
  }

  // Sending.

  /**
   * Calls write once a session has capacity for the message, and returns its result. Callers on one lane are served
   * in order. For a quiet message, deadline applies only while there is no session, or if the message has its own
   * timeout and the agent is frozen.
   * @template T
   * @param {Outgoing} message
   * @param {number} deadline
   * @param {boolean} quiet
   * @param {(session: Session, hasWaited: boolean) => T} write
   * @returns {T | Promise<T>}
   */
  withCapacity(message, deadline, quiet, write) {
    const isFirst = this.#queues.size === 0 || !this.#queues.has(laneKey(message.fields));
    if (isFirst && !this.isClosing && this.session?.hasCapacity(message.fields, message.body.length, quiet) && !message.signal?.aborted) {
      return write(this.session, false);
    }
    return this.#waitForCapacity(message, deadline, quiet, write);
  }

  /**
   * @template T
   * @param {Outgoing} message
   * @param {number} deadline
   * @param {boolean} quiet
   * @param {(session: Session, hasWaited: boolean) => T} write
   */
  async #waitForCapacity({ fields, body, signal, hasOwnTimeout }, deadline, quiet, write) {
    /** @type {(code: string, reason: string) => ParleyError} */
    const refusal = (code, reason) => failure(code, fields, NOT_DELIVERED, reason);
    if (this.isClosing) throw refusal("usage", "the client is closed");
    const waiter = new Waiter();
    const wake = () => waiter.woken.resolve();
    const key = laneKey(fields);
    const queue = this.#queues.get(key) ?? new Queue();
    this.#queues.set(key, queue);
    queue.push(waiter);
    this.#waiters.add(waiter);
    const forgetSignal = signal && onAbort(signal, wake);
    try {
      while (true) {
        const session = this.session;
        const left = deadline - performance.now();
        if (this.isClosing && !session || !quiet && !this.#sendsQueuedCalls) throw refusal("canceled", "the client was closed");
        if (signal?.aborted) throw refusal("canceled", "its signal was aborted");
        if (session && body.length > session.messageBytes) {
          throw refusal("too_large", `${body.length} bytes is too large; the limit is ${session.messageBytes}`);
        }
        if (left <= 0 && !session) throw refusal(UNREACHABLE, this.#outage);
        if (left <= 0 && !quiet) throw refusal("timeout", "it timed out waiting behind earlier calls to the agent");
        if (session && queue.first === waiter) {
          if (session.hasCapacity(fields, body.length, quiet)) return write(session, true);
          session.window.flushLane(session.window.lane(fields)); // if other lanes are slow, this one fills up before a flush is due
        }
        waiter.woken = new Deferred();
        if (session && hasOwnTimeout && left <= 0) {
          if (await session.silence() > PROBE_TIME) throw refusal("timeout", `the send buffer is full, and ${SILENT}`);
          await waitAtMost(waiter.woken.promise, PROBE_TIME / 2);
        } else {
          await waitAtMost(waiter.woken.promise, quiet && session && !hasOwnTimeout ? Infinity : left);
        }
      }
    } finally {
      forgetSignal?.();
      waiter.hasLeft = true;
      this.#waiters.delete(waiter);
      while (queue.first?.hasLeft) queue.shift()?.passed?.resolve();
      if (queue.first) queue.first.woken.resolve();
      else this.#queues.delete(key);
    }
  }

  #wakeAll() {
    for (const waiter of this.#waiters) waiter.woken.resolve();
  }

  /**
   * Waits until all currently queued callers have left their queues, so that a flush also covers publishes that were
   * not awaited.
   */
  async waitForQueues() {
    const passings = [];
    for (const { last } of this.#queues.values()) {
      if (!last) continue;
      last.passed ??= new Deferred();
      passings.push(last.passed.promise);
    }
    await Promise.all(passings);
  }

  /** @param {Outgoing} message */
  sendQuiet(message) {
    const { fields, body, timeout } = message;
    return this.withCapacity(message, performance.now() + timeout, true, (session) => session.sendQuiet(withTimeout(fields, timeout), body));
  }

  /**
   * Makes a call and returns its result, retrying after a lost session if that is safe.
   * @param {Outgoing} message
   */
  async call(message) {
    const { fields, body, timeout, signal } = message;
    const deadline = performance.now() + timeout;
    let instance = ""; // the agent instance that received the latest attempt
    let maybeHandledBy = ""; // the instance that received an attempt but did not answer
    const namespace = fields.type === "outbox" ? "stored" : "direct";
    const key = fields.key && !fields.idempotent ? `${namespace} ${fields.node} ${fields.key}` : "";
    for (let isRepeat = false; ; isRepeat = true) {
      try {
        /** @type {(session: Session, hasWaited: boolean) => Promise<Frame>} */
        const write = (session, hasWaited) => {
          instance = session.instance;
          const scope = key && keyScope(session, fields);
          const other = key && this.#keys.usedElsewhere(key, scope);
          if (other) {
            const reason = `its idempotency key was used on ${other}, and ${scope} does not know it; a new key may create a duplicate`;
            throw failure(REPLACED, fields, UNKNOWN, reason);
          }
          if (maybeHandledBy && !mayRepeat(fields, maybeHandledBy === instance)) {
            throw failure(UNREACHABLE, fields, UNKNOWN, "the agent has restarted, and no longer knows the idempotency key");
          }
          const left = hasWaited || isRepeat ? deadline - performance.now() : timeout;
          const { result } = session.call(withTimeout(fields, left), body, deadline, signal);
          if (key) this.#keys.track(key, scope, result);
          return result;
        };
        return await this.withCapacity(message, deadline, false, write);
      } catch (e) {
        if (e instanceof Lost) {
          if (e.written && !mayRepeat(fields, true)) throw failure(UNREACHABLE, fields, UNKNOWN, this.#outage);
          if (e.written) maybeHandledBy = instance;
        } else if (!(e instanceof ParleyError) || e.outcome !== NOT_DELIVERED) {
          throw atCaller(e);
        } else if (e.code === UNREACHABLE && performance.now() + 2 * MIN_BACKOFF < deadline) {
          await this.pause(MIN_BACKOFF); // the agent is shutting down, so wait for it to restart
        } else if (maybeHandledBy) {
          const reason = `the connection to the agent closed before the reply arrived, and the retry failed (${e.code})`;
          throw failure(e.code, fields, UNKNOWN, reason);
        } else {
          throw atCaller(e);
        }
        if (this.isClosing && !maybeHandledBy) throw failure("canceled", fields, NOT_DELIVERED, "the client was closed");
      }
    }
  }
}

/**
 * @param {Frame} fields
 * @param {boolean} sameInstance
 */
function mayRepeat(fields, sameInstance) {
  return Boolean(fields.idempotent || fields.key && (sameInstance || fields.type === "outbox"));
}

/** @type {(fields: Frame, timeout: number) => Frame} */
const withTimeout = (fields, timeout) => timeout === DEFAULT_TIMEOUT ? fields : { ...fields, timeout: duration(timeout) };
