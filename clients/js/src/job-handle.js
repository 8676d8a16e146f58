// The handle of a stored job, at its sender's agent. commonjs/index.d.ts describes its methods.

import { WAIT_TIME } from "./checks.js";
import { Reply } from "./classes.js";
import { DEFAULT_TIMEOUT } from "./connection.js";
import { HANDLER_FAILED, ParleyError, UNREACHABLE } from "./errors.js";
import { queryOptions } from "./options.js";
import { query } from "./queries.js";

/** @typedef {import("./api.js").Job} PublicJob */
/** @typedef {import("./api.js").JobStatus} JobStatus */
/** @typedef {import("./api.js").QueryOptions} QueryOptions */
/** @typedef {import("./connection.js").Connection} Connection */
/** @typedef {import("./frames.js").Frame} Frame */

const LONGEST_WAIT = 3600000; // per call
const SHARED_JOB_BIT = 1n << 63n;
const ENDS = ["done", "failed", "cancelled"];
const METHODS = /** @type {const} */ (["status", "wait", "result", "cancel", "retry"]);

/** @implements {PublicJob} */
export class Job {
  #connection;
  #node; // another agent may have a different job with the same ID
  #sharedOutbox;

  /**
   * @param {Connection} connection
   * @param {string} id
   */
  constructor(connection, id) {
    this.#connection = connection;
    this.#node = connection.node;
    this.#sharedOutbox = isShared(id) ? connection.sharedOutbox : "";
    this.id = id;
  }

  /** @type {PublicJob["status"]} */
  status(options) {
    return this.#act(undefined, options);
  }

  /** @type {PublicJob["cancel"]} */
  cancel(options) {
    return this.#act("cancel", options);
  }

  /** @type {PublicJob["retry"]} */
  retry(options) {
    return this.#act("retry", options);
  }

  /** @type {PublicJob["wait"]} */
  async wait(options) {
    const { job } = await this.#awaitEnd({}, queryOptions("wait", options, Infinity, WAIT_TIME));
    return statusOf(job);
  }

  /** @type {PublicJob["result"]} */
  async result(options) {
    const { job, body } = await this.#awaitEnd({ result: true }, queryOptions("result", options, Infinity, WAIT_TIME));
    if (!job.has_result) throw Object.assign(whyNoResult(statusOf(job)), { node: job.member });
    return new Reply(job.member ?? job.id.slice(0, job.id.lastIndexOf("/")), body);
  }

  /**
   * @param {"cancel" | "retry" | undefined} action
   * @param {QueryOptions | undefined} options
   */
  async #act(action, options) {
    const { timeout, signal } = queryOptions(action ?? "status", options);
    const { job } = await this.#ask({ action }, timeout, signal);
    return statusOf(job);
  }

  /**
   * Returns the agent's answer once the job has finished or the timeout has expired.
   * @param {Frame} fields
   * @param {{timeout: number, signal: AbortSignal | undefined}} options
   */
  async #awaitEnd(fields, { timeout, signal }) {
    if (timeout === 0) return await this.#ask(fields, DEFAULT_TIMEOUT, signal);
    const deadline = performance.now() + timeout;
    const waiting = { ...fields, wait: true };
    while (deadline - performance.now() > 2 * LONGEST_WAIT) {
      try {
        const answer = await this.#ask(waiting, LONGEST_WAIT, signal);
        if (ENDS.includes(answer.job.state)) return answer;
      } catch (e) {
        const isOutage = e instanceof ParleyError && [UNREACHABLE, "unavailable", "timeout"].includes(e.code);
        if (!isOutage) throw e;
      }
    }
    return await this.#ask(waiting, deadline - performance.now(), signal);
  }

  /**
   * @param {Frame} more
   * @param {number} timeout
   * @param {AbortSignal | undefined} signal
   */
  #ask(more, timeout, signal) {
    return query(this.#connection, {
      fields: { type: "job", id: this.id, ...more },
      timeout,
      signal,
      isRepeatable: more.action !== "retry",
      precheck: (session) => this.#precheck(session),
    });
  }

  /** @param {import("./session.js").Session} session */
  #precheck(session) {
    const sharesOutbox = this.#sharedOutbox && this.#sharedOutbox === session.sharedOutbox;
    if (session.node === this.#node || sharesOutbox) return undefined;
    const where = this.#sharedOutbox ? "in the shared outbox of" : "on";
    const problem = `the job ${this.id} is stored ${where} the agent "${this.#node}", but the client is now connected to "${session.node}"`;
    return new ParleyError("agent_replaced", `${problem}; connect to "${this.#node}", and call job(id) there`);
  }
}

/**
 * Returns whether a shared outbox issued an ID. An agent that uses one can still have older group jobs in its local outbox.
 * @param {string} id
 */
function isShared(id) {
  const number = /^@.+\/(\d{1,20})$/.exec(id)?.[1] ?? 0;
  return (BigInt(number) & SHARED_JOB_BIT) !== 0n;
}

/**
 * Adds the job handle's methods to the result of outbox, which remains a plain object for comparisons, logs and JSON.
 * @param {Connection} connection
 * @param {import("./api.js").Stored} stored
 */
export function withHandle(connection, stored) {
  const job = new Job(connection, stored.id);
  for (const name of METHODS) Object.defineProperty(stored, name, { value: job[name].bind(job), writable: true, configurable: true });
  return /** @type {import("./api.js").Stored & PublicJob} */ (stored);
}

/**
 * @param {Frame} job
 * @returns {JobStatus}
 */
function statusOf({ id, state, reason, why, topic, attempts = 0, at, ended, member, maybe_handled = false, has_result = false }) {
  return {
    id, state, reason, why, topic, attempts, member,
    at: at && new Date(at), ended: ended && new Date(ended), maybeHandled: maybe_handled, hasResult: has_result,
  };
}

/** @param {JobStatus} status */
function whyNoResult({ id, state, reason, why }) {
  switch (state) {
    case "done":
      return new ParleyError("no_result", `the job ${id} is done, but has no result: ${why ?? "it was stored without result: true"}`);
    case "failed": {
      const outcome = reason === "failed" ? HANDLER_FAILED : undefined;
      return new ParleyError("job_failed", `the job ${id} has failed: ${why ?? reason}; call retry() to run it again`, outcome);
    }
    case "cancelled":
      return new ParleyError("job_cancelled", `the job ${id} was cancelled`);
    default:
      return new ParleyError("timeout", `the job ${id} is still ${state}; call result() again`);
  }
}
