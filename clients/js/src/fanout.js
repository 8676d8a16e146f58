// The scheduler of requestAll, which sends a request to every node of a group or of the cluster.

import { onAbort } from "./aborts.js";
import { Reply } from "./classes.js";
import { NOT_DELIVERED, ParleyError, failure } from "./errors.js";
import { QUERIES_VERSION } from "./frames.js";
import { query } from "./queries.js";
import { Deferred, Queue } from "./waiting.js";

/** @typedef {import("./api.js").NodeResult} NodeResult */
/** @typedef {import("./connection.js").Connection} Connection */

/**
 * The validated arguments of requestAll.
 * @typedef {object} Plan
 * @property {import("./connection.js").Outgoing} message The request, without its type and node.
 * @property {string | undefined} to
 * @property {number} parallel
 * @property {boolean} failFast
 */

/**
 * The nodes that a query is for.
 * @typedef {object} Audience
 * @property {string[]} [nodes]
 * @property {Record<string, {code?: string, outcome: import("./api.js").Outcome, error: string}>} [unreached]
 */

/** One run of requestAll. */
export class Fanout {
  #connection;
  #plan;
  #sending = new AbortController(); // aborted, with the reason, when no further request may start
  #running = new AbortController(); // aborted to cancel the requests that have started
  /** @type {Queue<Promise<NodeResult | undefined>>} */
  #finished = new Queue();
  /** @type {Deferred<void>} */
  #woken = new Deferred(); // by a finished request

  /**
   * @param {Connection} connection
   * @param {Plan} plan
   */
  constructor(connection, plan) {
    this.#connection = connection;
    this.#plan = plan;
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
    const { to, message: { fields: { topic, wait }, body, timeout, signal } } = this.#plan;
    const fields = { type: "audience", to, topic, wait };
    /** @param {import("./session.js").Session} session */
    const objection = (session) => {
      if (body.length <= session.messageBytes) return session.tooOldFor(QUERIES_VERSION, "requestAll()");
      return failure("too_large", fields, NOT_DELIVERED, `${body.length} bytes is too large; the limit is ${session.messageBytes}`);
    };
    try {
      return (await query(this.#connection, { fields, timeout, signal, isRepeatable: true, objection })).audience;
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
    for (let taken = 0; ; taken++) {
      while (started < nodes.length && started - taken < this.#plan.parallel && !this.#sending.signal.aborted) this.#start(nodes[started++]);
      if (taken === started) return;
      if (this.#finished.length === 0) {
        this.#woken = new Deferred();
        await this.#woken.promise;
      }
      const result = await this.#finished.shift();
      if (result) yield result;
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
