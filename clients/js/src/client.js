// The client. commonjs/index.d.ts describes its methods.

import { FUNCTION, LIMIT, TEXT, TIME, TIMEOUT, check, optionsOf, rejectUnknown } from "./checks.js";
import { NO_BYTES, Reply } from "./classes.js";
import { Connection, DEFAULT_TIMEOUT } from "./connection.js";
import { HANDLER, Listener, Subscription } from "./consumers.js";
import { NOT_DELIVERED, ParleyError, UNKNOWN, atCaller, decodePublished } from "./errors.js";
import { Job, withHandle } from "./job-handle.js";
import { MapAccess } from "./map-access.js";
import { SharedMap } from "./maps.js";
import { graceOf, listenFields, outgoing, queryOptions, requestAllMessage, subscribeFields } from "./options.js";
import { query } from "./queries.js";
import { Receiver } from "./receivers.js";
import { requestAll } from "./request-all.js";
import { Deferred, waitAtMost } from "./waiting.js";
import { SERVER, closeServer } from "./web-server.js";

/** @typedef {import("./api.js").Client} PublicClient */
/** @typedef {Omit<PublicClient, symbol>} NamedMembers */
/** @typedef {import("./api.js").Handler} Handler */
/** @typedef {import("./frames.js").Frame} Frame */
/** @typedef {import("./session.js").Platform} Platform */

// If the runtime lacks Symbol.asyncDispose, compilers use the registered symbol instead. tsc cannot type-check this
// fallback.
const ASYNC_DISPOSE = Symbol.asyncDispose ?? Symbol.for("Symbol.asyncDispose");

/**
 * @param {Platform} platform
 * @param {import("./api.js").ConnectOptions} options
 * @returns {Promise<PublicClient>}
 */
export async function openClient(platform, { agent, socket, url, token, ticket, tls, wait = 0, encode, onError, onStatus, ...unknown }) {
  rejectUnknown("connect", unknown);
  check("connect", "wait", wait, TIME);
  for (const [name, callback] of Object.entries({ ticket, encode, onError, onStatus })) {
    if (callback) check("connect", name, callback, FUNCTION);
  }
  if (url && (agent || socket) || !url && (token || ticket || tls)) {
    throw new ParleyError("usage", "connect accepts either a url with a token or ticket, or an agent or socket");
  }
  const connection = new Connection(platform, { onError, onStatus, url });
  try {
    await connection.open(wait);
  } catch (e) {
    throw atCaller(e);
  }
  return /** @type {Client & PublicClient} */ (new Client(platform, connection, { encode, onError }));
}

/** @implements {NamedMembers} */
class Client {
  #platform;
  #connection;
  #encode;
  #hasOnError;
  /** @type {Map<Receiver, Listener | Subscription>} */
  #receivers = new Map();
  /** @type {Map<import("./map-operation.js").MapOperation, import("./api.js").Watch | undefined>} */
  #mapOperations = new Map(); // the watches and holds
  /** @type {ParleyError | undefined} */
  #receiverError;
  #hasServer = false;
  #stops = 0;
  /** @type {Deferred<void> | undefined} */
  #stopped; // set once serve is called
  /** @type {Deferred<void>} */
  #cancelled = new Deferred(); // resolved by a second stop
  /** @type {Deferred<void>} */
  #closed = new Deferred();

  /**
   * @param {Platform} platform
   * @param {Connection} connection
   * @param {import("./api.js").ConnectOptions} options
   */
  constructor(platform, connection, { encode, onError }) {
    this.#platform = platform;
    this.#connection = connection;
    this.#encode = encode || undefined;
    this.#hasOnError = onError !== undefined;
  }

  get node() {
    return this.#connection.node;
  }

  get connected() {
    return this.#connection.session !== undefined;
  }

  get closed() {
    return this.#closed.promise;
  }

  /** @type {PublicClient["send"]} */
  async send(node, topic, body, options) {
    const result = await this.#connection.call(outgoing({ type: "send", node, topic }, body, options, this.#encode));
    return result.node ?? node;
  }

  /** @type {PublicClient["request"]} */
  async request(node, topic, body, options) {
    const result = await this.#connection.call(outgoing({ type: "request", node, topic }, body, options, this.#encode));
    return new Reply(result.node ?? node, result.body);
  }

  /** @type {PublicClient["requestAll"]} */
  requestAll(topic, body, options) {
    return requestAll(this.#connection, requestAllMessage(topic, body, options, this.#encode));
  }

  /** @type {PublicClient["outbox"]} */
  async outbox(node, topic, body, options) {
    const { stored } = await this.#connection.call(outgoing({ type: "outbox", node, topic }, body, options, this.#encode));
    return withHandle(this.#connection, stored);
  }

  /** @type {PublicClient["job"]} */
  job(id) {
    return new Job(this.#connection, check("job", "id", id, TEXT));
  }

  /** @type {PublicClient["members"]} */
  async members(options) {
    const { members } = await query(this.#connection, {
      fields: { type: "members" },
      ...queryOptions("members", options),
      isRepeatable: true,
    });
    return members.map(memberOf);
  }

  /** @type {PublicClient["broadcast"]} */
  async broadcast(topic, body, options) {
    const { receipt } = await this.#connection.call(outgoing({ type: "broadcast", topic }, body, options, this.#encode));
    return { members: receipt.members, handled: receipt.handled ?? [] };
  }

  /** @type {PublicClient["push"]} */
  async push(node, topic, body, options) {
    const message = outgoing({ type: "push", node, topic }, body, options, this.#encode);
    await (options?.confirm ? this.#connection.call(message) : this.#connection.sendQuiet(message));
  }

  /**
   * @param {string} topic
   * @param {unknown} [body]
   * @param {import("./api.js").PublishOptions} [options]
   * @returns {Promise<any>}
   */
  async publish(topic, body, options) {
    const message = outgoing({ type: "publish", topic }, body, options, this.#encode);
    if (!options?.confirm && !options?.acked && !options?.require) return this.#connection.sendQuiet(message);
    const { published } = await this.#connection.call(message);
    return decodePublished(published);
  }

  /** @param {{timeout?: number}} [options] */
  async flush(options) {
    const timeout = check("flush", "timeout", options?.timeout ?? Infinity, LIMIT);
    const connection = this.#connection;
    const thrownBefore = connection.thrownQuietFailure;
    if (!await waitAtMost(this.#confirmAll(), timeout)) {
      const problem = "the agent has not confirmed all pushes and publishes yet; they are still queued, so call flush again";
      throw new ParleyError("timeout", `flush failed (${UNKNOWN}): ${problem}`, UNKNOWN);
    }
    connection.throwQuietFailure();
    if (connection.thrownQuietFailure !== thrownBefore) throw connection.thrownQuietFailure; // thrown by a concurrent flush
  }

  async #confirmAll() {
    await this.#connection.waitForQueues();
    await this.#connection.session?.window.flush();
  }

  /**
   * @param {string | string[] | null} topics
   * @param {import("./api.js").ListenOptions | Handler} options
   * @param {Handler} [handler]
   * @returns {Promise<Listener>}
   */
  async listen(topics, options, handler) {
    if (typeof options === "function" && handler === undefined) return await this.listen(topics, {}, options);
    if (typeof options === "function" || typeof handler !== "function") {
      throw new ParleyError("usage", "the last argument of listen must be the handler");
    }
    const given = optionsOf("listen", options);
    return /** @type {Listener} */ (await this.#begin(listenFields(topics, given), given.onLagged, handler));
  }

  /**
   * @param {string} topic
   * @param {import("./api.js").SubscribeOptions | Handler} [options]
   * @param {Handler} [handler]
   * @returns {Promise<any>}
   */
  async subscribe(topic, options = {}, handler = undefined) {
    if (typeof options === "function" && handler === undefined) return await this.subscribe(topic, {}, options);
    if (typeof options === "function") throw new ParleyError("usage", "the options of subscribe must come before the handler");
    const given = optionsOf("subscribe", options);
    return await this.#begin(subscribeFields(topic, given), given.onLagged, handler);
  }

  /**
   * @param {Frame} fields
   * @param {((lost: number | undefined) => void) | undefined} onLagged
   * @param {Handler | undefined} handler
   */
  async #begin(fields, onLagged, handler) {
    if (handler) check(fields.type, "handler", handler, HANDLER);
    const connection = this.#connection;
    const receiver = new Receiver({
      connection, fields, onLagged, platform: this.#platform, onEnd: (ended, error) => this.#receiverEnded(ended, error),
      onAllStuck: (error) => this.#failServe(error),
    });
    const settings = { slots: fields.slots ?? 1, encode: this.#encode, inOwnContext: this.#platform.captureContext() };
    const consumer = handler ? new Listener(receiver, handler, settings) : new Subscription(receiver);
    const attaching = { fields, body: NO_BYTES, timeout: DEFAULT_TIMEOUT };
    try {
      await connection.withCapacity(attaching, performance.now() + DEFAULT_TIMEOUT, true, (session) => {
        const beginning = receiver.begin(session);
        this.#receivers.set(receiver, consumer);
        return beginning;
      });
    } catch (e) {
      throw atCaller(e);
    }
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
    check("map", "timeout", timeout, TIMEOUT, NOT_DELIVERED);
    return new SharedMap(new MapAccess(this.#connection, this.#platform, { name, timeout, wait }), async (operation, watch) => {
      this.#mapOperations.set(operation, watch);
      await operation.ended.promise;
      this.#mapOperations.delete(operation);
      this.#noteEnd(operation.error);
    });
  }

  get #hasWork() {
    return this.#receivers.size > 0 || this.#mapOperations.size > 0 || this.#hasServer;
  }

  /** @param {ParleyError | undefined} error */
  #noteEnd(error) {
    if (error) {
      this.#receiverError = error;
      this.#connection.report(error);
    }
    if (error || !this.#hasWork) this.#stopped?.resolve();
  }

  /**
   * Makes serve drain and reject. If serve is not running, the listener stays attached, because nothing would restart
   * it.
   * @param {ParleyError} error
   */
  #failServe(error) {
    if (this.#stopped && !this.#receiverError) this.#noteEnd(error);
  }

  /** @type {PublicClient["serve"]} */
  async serve(options) {
    const grace = graceOf("serve", options);
    const server = options?.server && check("serve", "server", options.server, SERVER);
    if (server) this.#hasServer = true;
    this.#stopped ??= new Deferred();
    const restoreSignals = this.#platform.onStopSignal(() => this.stop());
    let deadline;
    try {
      if (this.#hasWork && this.#stops === 0 && !this.#receiverError) await Promise.race([this.#stopped.promise, this.closed]);
      deadline = performance.now() + grace;
      await Promise.all([this.drain({ grace }), server && closeServer(server, grace, this.#cancelled.promise)]);
    } finally {
      restoreSignals();
    }
    await this.#close(0, deadline);
    if (this.#receiverError) throw this.#receiverError;
  }

  stop() {
    this.#stops++;
    this.#stopped?.resolve();
    if (this.#stops > 1) this.#cancelled.resolve();
  }

  /** @type {PublicClient["drain"]} */
  async drain(options) {
    const grace = graceOf("drain", options);
    for (const watch of this.#mapOperations.values()) watch?.cancel();
    const receivers = [...this.#receivers.keys()];
    const allEnded = Promise.all(receivers.map((receiver) => receiver.ended.promise));
    for (const receiver of receivers) receiver.beginDrain();
    await waitAtMost(Promise.race([allEnded, this.#cancelled.promise]), grace);
    await Promise.all(receivers.map((receiver) => receiver.abortDrain()));
    for (const receiver of receivers) this.#receivers.delete(receiver);
  }

  /** @type {PublicClient["close"]} */
  async close(options) {
    const grace = graceOf("close", options);
    await this.#close(grace, performance.now() + grace);
  }

  [ASYNC_DISPOSE]() {
    return this.close({});
  }

  /**
   * @param {number} grace Time for the handlers to finish.
   * @param {number} deadline After this, calls are canceled, and the flush continues only while the agent responds.
   */
  async #close(grace, deadline) {
    for (const [receiver, consumer] of this.#receivers) {
      if (consumer instanceof Subscription) {
        receiver.inProgress.clear();
        receiver.cancel();
      }
    }
    try {
      await this.drain({ grace });
      const confirmed = this.#confirmAll();
      const finished = Promise.all([confirmed, this.#connection.finishCalls()]);
      await waitAtMost(Promise.race([finished, this.#cancelled.promise]), Math.max(deadline - performance.now(), 0));
      this.#connection.dropQueuedCalls();
      await this.#connection.waitWhileAnswering(confirmed);
    } finally {
      await this.#connection.close();
      this.#closed.resolve();
    }
    if (!this.#hasOnError) this.#connection.throwQuietFailure();
  }
}

/** @type {(fields: Frame) => import("./api.js").Member} */
function memberOf({ name, addr, status, tags, since, self = false, leaf = false }) {
  return { name, addr, status, tags, since: new Date(since), self, leaf };
}
