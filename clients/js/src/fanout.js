// The scheduler of requestAll, which sends a request to many nodes.

import { onAbort } from "./aborts.js";
import { Reply } from "./classes.js";
import { NOT_DELIVERED, ParleyError, UNKNOWN, failure } from "./errors.js";
import { query } from "./queries.js";
import { Deferred, Queue } from "./waiting.js";

/** @typedef {import("./api.js").NodeResult} NodeResult */
/** @typedef {import("./connection.js").Connection} Connection */

/**
 * @typedef {object} Plan
 * @property {import("./connection.js").Outgoing} message The request, without its type and node.
 * @property {string | undefined} to The field of the audience frame, which is undefined for all nodes.
 * @property {number} parallel
 * @property {boolean} keepsSlots Whether a node keeps its slot while its handler may still be running.
 * @property {boolean} failFast
 * @property {boolean} alive
 */

/**
 * @typedef {object} Audience
 * @property {string[]} [nodes]
 * @property {Record<string, {code?: string, outcome: import("./api.js").Outcome, error: string}>} [unreached]
 */

const QUERY_HEADER = "parley-query"; // lets a handler outlive the request's timeout
const QUERY_TOPIC = "$query"; // returns the state of that handler
const MAX_HEADERS = 16;
const MAX_HEADER_BYTES = 8192;
const POLL_INTERVAL = 250;
const MIN_POLL_TIMEOUT = 5000;

/**
 * Adds the query's ID to the headers.
 * @param {import("./frames.js").Frame} fields
 * @param {string} id
 * @returns {import("./frames.js").Frame}
 */
function withQueryHeader(fields, id) {
  const headers = { ...fields.headers, [QUERY_HEADER]: id };
  const entries = Object.entries(headers);
  const size = new TextEncoder().encode(entries.flat().join("")).length;
  if (entries.length > MAX_HEADERS || size > MAX_HEADER_BYTES) {
    throw new ParleyError("usage", "the headers leave no room for the one that marks a query; use fewer or shorter headers", NOT_DELIVERED);
  }
  return { ...fields, headers };
}

export class Fanout {
  #connection;
  #plan;
  #id = Math.random().toString(36).slice(2) + Date.now().toString(36); // unique, but not secret
  #watched = 0; // the slots of nodes whose handlers may still be running
  #sending = new AbortController(); // aborted, with the reason, when no further request may start
  #running = new AbortController(); // aborted to cancel the requests that have started
  /** @type {Queue<Promise<NodeResult | undefined>>} */
  #finished = new Queue();
  /** @type {Deferred<void>} */
  #woken = new Deferred(); // by a finished request or watch

  /**
   * @param {Connection} connection
   * @param {Plan} plan
   */
  constructor(connection, plan) {
    this.#connection = connection;
    this.#plan = { ...plan, message: { ...plan.message, fields: withQueryHeader(plan.message.fields, this.#id) } };
  }

  /**
   * Yields one result for each node: first the unreached nodes, then the requests as they finish, and finally the skipped nodes.
   * @returns {AsyncGenerator<NodeResult, void, undefined>}
   */
  async *results() {
    const { signal } = this.#plan.message;
    const forgetSignal = signal && onAbort(signal, () => this.#cancel());
    try {
      const { nodes = [], unreached = {} } = await this.#findAudience();
      for (const node of Object.keys(unreached).sort()) {
        const { code = "internal", outcome, error } = unreached[node];
        yield this.#failed(node, failure(code, { type: "request", node }, outcome, error));
      }
      const skipped = new Set(nodes);
      for await (const result of this.#requestEach(nodes)) {
        skipped.delete(result.node);
        yield result;
      }
      const reason = `not sent: ${this.#sending.signal.reason}`;
      for (const node of skipped) yield this.#failed(node, failure("canceled", { type: "request", node }, NOT_DELIVERED, reason));
    } finally {
      forgetSignal?.();
      this.#cancel();
    }
  }

  #cancel() {
    this.#sending.abort("its signal was aborted");
    this.#running.abort();
  }

  /** @returns {Promise<Audience>} */
  async #findAudience() {
    const { to, alive, message: { fields: { topic, wait }, body, timeout, signal } } = this.#plan;
    const fields = { type: "audience", to, topic, wait, alive: alive || undefined };
    /** @param {import("./session.js").Session} session */
    const precheck = (session) => {
      if (body.length > session.messageBytes) {
        return failure("too_large", fields, NOT_DELIVERED, `${body.length} bytes is too large; the limit is ${session.messageBytes}`);
      }
      return undefined;
    };
    try {
      return (await query(this.#connection, { fields, timeout, signal, isRepeatable: true, precheck })).audience;
    } catch (e) {
      if (e instanceof ParleyError) e.outcome = NOT_DELIVERED; // no request has been sent yet
      throw e;
    }
  }

  /**
   * Yields the results of the requests as they finish. A request keeps its slot until the caller asks for the next result.
   * @param {string[]} nodes
   */
  async *#requestEach(nodes) {
    let started = 0;
    let taken = 0;
    const hasMore = () => started < nodes.length && !this.#sending.signal.aborted;
    while (taken < started || hasMore()) {
      while (hasMore() && started - taken + this.#watched < this.#plan.parallel) this.#start(nodes[started++]);
      if (this.#finished.length === 0) {
        this.#woken = new Deferred();
        await this.#woken.promise;
        continue;
      }
      const result = await this.#finished.shift();
      taken++;
      if (!result) continue;
      if (this.#plan.keepsSlots && result.error?.outcome === UNKNOWN && hasMore()) this.#watch(result.node);
      yield result;
    }
  }

  /** @param {string} node */
  #start(node) {
    const request = this.#request(node);
    const finish = () => {
      this.#finished.push(request);
      this.#woken.resolve();
    };
    request.then(finish, finish);
  }

  /**
   * Keeps the slot of a node until its handler has finished, and stops the query if the node cannot confirm that.
   * @param {string} node
   */
  #watch(node) {
    this.#watched++;
    this.#awaitEnd(node)
      .catch((e) => this.#sending.abort(`the query stopped because it cannot tell whether ${node} has finished: ${e.message}`))
      .finally(() => {
        this.#watched--;
        this.#woken.resolve();
      });
  }

  /** @param {string} node */
  async #awaitEnd(node) {
    const body = new TextEncoder().encode(this.#id);
    const timeout = Math.max(this.#plan.message.timeout, MIN_POLL_TIMEOUT);
    const { signal } = this.#sending;
    while (!signal.aborted) {
      const result = await this.#connection.call({ fields: { type: "request", node, topic: QUERY_TOPIC }, body, timeout, signal });
      const state = new TextDecoder().decode(result.body);
      if (state === "succeeded" || state === "failed") return;
      if (state !== "running") throw new Error("it has no record of the handler, perhaps because it has restarted or lost its listener");
      await this.#connection.pause(POLL_INTERVAL);
    }
  }

  /**
   * Returns the result at a node, or undefined if the query stopped while the request waited for the session's window.
   * @param {string} node
   * @returns {Promise<NodeResult | undefined>}
   */
  async #request(node) {
    const { fields, body, timeout } = this.#plan.message;
    const message = { fields: { type: "request", node, ...fields }, body, timeout };
    let isSent = false;
    try {
      const result = await this.#connection.withWindow({ ...message, signal: this.#sending.signal }, (session) => {
        isSent = true;
        return this.#connection.call({ ...message, signal: this.#running.signal }, session);
      });
      return { node, reply: new Reply(result.node ?? node, result.body), error: undefined };
    } catch (e) {
      if (!(e instanceof ParleyError)) throw e;
      if (!isSent && this.#sending.signal.aborted) return undefined;
      e.outcome ??= NOT_DELIVERED; // the agent has refused the call itself, as it does while it is joining
      return this.#failed(node, e);
    }
  }

  /**
   * Returns the result for a failure. With failFast, this stops the query now, because the caller may read other results first.
   * @param {string} node
   * @param {import("./api.js").ParleyError} error
   * @returns {NodeResult}
   */
  #failed(node, error) {
    if (this.#plan.failFast) this.#sending.abort(`the query stopped after ${node} failed`);
    return { node, reply: undefined, error };
  }
}
