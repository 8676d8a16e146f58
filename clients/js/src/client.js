// The client. commonjs/index.d.ts describes its methods.

import { NO_BYTES, Reply, encodeBody, isOpaque } from "./classes.js";
import { Connection, DEFAULT_TIMEOUT } from "./connection.js";
import { NOT_DELIVERED, ParleyError } from "./errors.js";
import { duration, groupName } from "./frames.js";
import { MapAccess } from "./map-access.js";
import { SharedMap } from "./maps.js";
import { Listener, Receiver, Subscription } from "./receivers.js";
import { Deferred, waitAtMost } from "./waiting.js";

/** @typedef {import("./api.js").Client} PublicClient */
/** @typedef {import("./api.js").Handler} Handler */
/** @typedef {import("./frames.js").Frame} Frame */
/** @typedef {import("./session.js").Platform} Platform */

const FOREVER = 100 * 365 * 86400000;

/**
 * @param {Platform} platform
 * @param {import("./api.js").ConnectOptions} options
 * @returns {Promise<PublicClient>}
 */
export async function openClient(platform, { agent, socket, url, token, ticket, tls, wait = 0, onError, ...unknown }) {
  rejectUnknown("connect", unknown);
  if (typeof wait !== "number" || Number.isNaN(wait)) throw new ParleyError("usage", "the wait of connect is a number of milliseconds");
  if (url && (agent || socket) || !url && (token || ticket || tls)) {
    throw new ParleyError("usage", "connect takes a url with its token or ticket, or else an agent or a socket");
  }
  const connection = new Connection(platform, onError, Array.isArray(url));
  await connection.open(wait);
  return new Client(platform, connection, onError !== undefined);
}

/** @implements {PublicClient} */
class Client {
  #platform;
  #connection;
  #hasOnError;
  /** @type {Map<Receiver, Listener | Subscription>} */
  #receivers = new Map();
  /** @type {Map<import("./standing.js").Standing, import("./api.js").Watch | undefined>} */
  #standing = new Map(); // the watches and holds
  /** @type {ParleyError | undefined} */
  #receiverError;
  #stops = 0;
  /** @type {Deferred<void> | undefined} */
  #stopped; // of serve
  /** @type {Deferred<void>} */
  #cancelled = new Deferred(); // by a second stop

  /**
   * @param {Platform} platform
   * @param {Connection} connection
   * @param {boolean} hasOnError
   */
  constructor(platform, connection, hasOnError) {
    this.#platform = platform;
    this.#connection = connection;
    this.#hasOnError = hasOnError;
  }

  get node() {
    return this.#connection.node;
  }

  get connected() {
    return this.#connection.session !== undefined;
  }

  /** @type {PublicClient["send"]} */
  async send(node, topic, body, options) {
    const result = await this.#connection.call(outgoing({ type: "send", node, topic }, body, options));
    return result.node ?? node;
  }

  /** @type {PublicClient["request"]} */
  async request(node, topic, body, options) {
    const result = await this.#connection.call(outgoing({ type: "request", node, topic }, body, options));
    return new Reply(result.node ?? node, result.body);
  }

  /** @type {PublicClient["outbox"]} */
  async outbox(node, topic, body, options) {
    const { stored } = await this.#connection.call(outgoing({ type: "outbox", node, topic }, body, options));
    return stored;
  }

  /** @type {PublicClient["broadcast"]} */
  async broadcast(topic, body, options) {
    const { to, ...others } = options ?? {};
    const { receipt } = await this.#connection.call(outgoing({ type: "broadcast", topic, to: to && groupName(to) }, body, others));
    return { members: receipt.members, handled: receipt.handled ?? [] };
  }

  /** @type {PublicClient["push"]} */
  async push(node, topic, body, options) {
    const { confirm, ...others } = options ?? {};
    const message = outgoing({ type: "push", node, topic }, body, others);
    await (confirm ? this.#connection.call(message) : this.#connection.sendQuiet(message));
  }

  /**
   * @param {string} topic
   * @param {unknown} [body]
   * @param {import("./api.js").PublishOptions} [options]
   * @returns {Promise<any>}
   */
  async publish(topic, body, options) {
    const { confirm, ...others } = options ?? {};
    const message = outgoing({ type: "publish", topic }, body, others);
    if (!confirm && !others.acked && !others.require) return this.#connection.sendQuiet(message);
    const { published } = await this.#connection.call(message);
    return { nodes: published.nodes, groups: published.groups, handled: published.handled ?? [] };
  }

  async flush() {
    const connection = this.#connection;
    const thrownBefore = connection.thrownQuietFailure;
    await this.#confirmAll();
    connection.throwQuietFailure();
    if (connection.thrownQuietFailure !== thrownBefore) throw connection.thrownQuietFailure; // by a concurrent flush
  }

  async #confirmAll() {
    await this.#connection.waitForLines();
    await this.#connection.session?.window.flush();
  }

  /**
   * @param {string | string[] | null} topics
   * @param {import("./api.js").ListenOptions | Handler} options
   * @param {Handler} [handler]
   * @returns {Promise<Listener>}
   */
  async listen(topics, options, handler) {
    if (typeof options === "function" && handler === undefined) return this.listen(topics, {}, options);
    if (typeof options === "function" || typeof handler !== "function") throw new ParleyError("usage", "the last argument of listen is its handler");
    const { group = [], watch, answer = !watch, slots = answer ? 1 : undefined, limit, timeout, onLagged, ...unknown } = options;
    rejectUnknown("listen", unknown);
    rejectZero({ slots, limit });
    if (topics?.length === 0) throw new ParleyError("usage", "the topics are empty; null stands for all topics");
    if (timeout !== undefined && !(typeof timeout === "number" && timeout > 0)) {
      throw new ParleyError("usage", `the timeout of listen is ${timeout}; it is a number of milliseconds above 0, or Infinity for no limit`);
    }
    const groups = [group].flat().map(groupName);
    const fields = setFields({
      type: "listen", topics: topics && [topics].flat(), groups: groups.length > 0 && groups, answer, slots, watch, limit,
      timeout: timeout && duration(Math.min(timeout, FOREVER)),
    });
    return this.#begin(fields, onLagged, (receiver) => new Listener(receiver, handler, slots ?? 1));
  }

  /**
   * @param {string} topic
   * @param {import("./api.js").SubscribeOptions | Handler} [options]
   * @param {Handler} [handler]
   * @returns {Promise<any>}
   */
  async subscribe(topic, options = {}, handler = undefined) {
    if (typeof options === "function" && handler === undefined) return this.subscribe(topic, {}, options);
    if (typeof options === "function") throw new ParleyError("usage", "the options of subscribe come before its handler");
    const { group, slots = group ? 1 : undefined, limit, onLagged, ...unknown } = options;
    rejectUnknown("subscribe", unknown);
    rejectZero({ slots, limit });
    const fields = setFields({ type: "subscribe", topic, group: group && groupName(group), slots, limit });
    return this.#begin(fields, onLagged, (receiver) => handler ? new Listener(receiver, handler, slots ?? 1) : new Subscription(receiver));
  }

  /**
   * @template {Listener | Subscription} T
   * @param {Frame} fields
   * @param {((lost: number | undefined) => void) | undefined} onLagged
   * @param {(receiver: Receiver) => T} consume
   */
  async #begin(fields, onLagged, consume) {
    const connection = this.#connection;
    const receiver = new Receiver({
      connection, fields, onLagged, platform: this.#platform, onEnd: (ended, error) => this.#receiverEnded(ended, error),
    });
    const consumer = consume(receiver);
    const attaching = { fields, body: NO_BYTES, timeout: DEFAULT_TIMEOUT };
    await connection.withRoom(attaching, performance.now() + DEFAULT_TIMEOUT, true, (session) => {
      const beginning = receiver.begin(session);
      this.#receivers.set(receiver, consumer);
      return beginning;
    });
    return consumer;
  }

  /**
   * @param {Receiver} receiver
   * @param {ParleyError | undefined} error
   */
  #receiverEnded(receiver, error) {
    this.#receivers.delete(receiver);
    this.#noteEnd(error);
  }

  /**
   * @param {string} name
   * @param {import("./api.js").MapOptions} options
   */
  map(name, { timeout = DEFAULT_TIMEOUT, wait = false, ...unknown } = {}) {
    rejectUnknown("map", unknown);
    checkTimeout(timeout);
    return new SharedMap(new MapAccess(this.#connection, this.#platform, { name, timeout, wait }), async (standing, watch) => {
      this.#standing.set(standing, watch);
      await standing.ended.promise;
      this.#standing.delete(standing);
      this.#noteEnd(standing.error);
    });
  }

  get #hasWork() {
    return this.#receivers.size > 0 || this.#standing.size > 0;
  }

  /** @param {ParleyError | undefined} error */
  #noteEnd(error) {
    if (error) {
      this.#receiverError = error;
      this.#connection.report(error);
    }
    if (error || !this.#hasWork) this.#stopped?.resolve();
  }

  /** @type {PublicClient["serve"]} */
  async serve(options) {
    this.#stopped ??= new Deferred();
    const restoreSignals = this.#platform.onStopSignal(() => this.stop());
    try {
      if (this.#hasWork && this.#stops === 0 && !this.#receiverError) await this.#stopped.promise;
      await this.drain(options);
    } finally {
      restoreSignals();
    }
    await this.close({ grace: 0 });
    if (this.#receiverError) throw this.#receiverError;
  }

  stop() {
    this.#stops++;
    this.#stopped?.resolve();
    if (this.#stops > 1) this.#cancelled.resolve();
  }

  /** @type {PublicClient["drain"]} */
  async drain({ grace = Infinity } = {}) {
    for (const watch of this.#standing.values()) watch?.cancel();
    const receivers = [...this.#receivers.keys()];
    const allEnded = Promise.all(receivers.map((receiver) => receiver.ended.promise));
    for (const receiver of receivers) receiver.beginDrain();
    await waitAtMost(Promise.race([allEnded, this.#cancelled.promise]), grace);
    await Promise.all(receivers.map((receiver) => receiver.cutOff()));
    for (const receiver of receivers) this.#receivers.delete(receiver);
  }

  /** @type {PublicClient["close"]} */
  async close(options) {
    for (const [receiver, consumer] of this.#receivers) {
      if (consumer instanceof Subscription) {
        receiver.inProgress.clear();
        receiver.cancel();
      }
    }
    try {
      await this.drain(options);
      await this.#confirmAll();
    } finally {
      await this.#connection.close();
    }
    if (!this.#hasOnError) this.#connection.throwQuietFailure();
  }
}

/**
 * Returns a message to send. The agent checks the names of its options.
 * @param {Frame} fields
 * @param {unknown} body
 * @param {import("./api.js").SendOptions} [options]
 * @returns {import("./connection.js").Outgoing}
 */
function outgoing(fields, body, options) {
  const { timeout = DEFAULT_TIMEOUT, signal, ttl, ...others } = options ?? {};
  checkTimeout(timeout);
  if (signal && !signal.addEventListener) throw new ParleyError("usage", "the signal is no AbortSignal", NOT_DELIVERED);
  if (others.headers && isOpaque(others.headers)) throw new ParleyError("usage", "the headers are no plain object", NOT_DELIVERED);
  return { fields: Object.assign(fields, setFields({ ...others, ttl: ttl && duration(ttl) })), body: encodeBody(body), timeout, signal };
}

/** @param {number} timeout */
function checkTimeout(timeout) {
  if (!(Number.isFinite(timeout) && timeout > 0)) {
    throw new ParleyError("usage", `the timeout is the ${typeof timeout} ${timeout}, not a number of milliseconds above 0`, NOT_DELIVERED);
  }
}

/**
 * Returns the fields that are set.
 * @param {Frame} fields
 */
function setFields(fields) {
  /** @type {Frame} */
  const set = {};
  for (const name in fields) {
    if (fields[name]) set[name] = fields[name];
  }
  return set;
}

/**
 * @param {string} method
 * @param {object} unknown options
 */
function rejectUnknown(method, unknown) {
  const [name] = Object.keys(unknown);
  if (name) throw new ParleyError("usage", `${method} has no option "${name}"`);
}

/** @param {Record<string, number | undefined>} counts */
function rejectZero(counts) {
  for (const [name, count] of Object.entries(counts)) {
    if (count !== undefined && !count) throw new ParleyError("usage", `${name} is ${count}; it must be at least 1`);
  }
}
