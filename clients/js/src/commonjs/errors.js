// The error classes. ../classes.js explains why this file has no import or require.

"use strict";

class ParleyError extends Error {
  /** @override */
  name = "ParleyError"; // also in the subclasses, for programs that compare it
  /** @type {string | undefined} */
  node;
  /** @type {Record<string, ParleyError>} */
  failed = {};
  /** @type {import("./index.js").Published | undefined} */
  published;
  /** @type {number | undefined} */
  exitCode;
  /** @type {Uint8Array | undefined} */
  output;

  /**
   * @param {string} code It chooses the subclass.
   * @param {string} message
   * @param {import("./index.js").Outcome} [outcome]
   */
  constructor(code, message, outcome) {
    super(message);
    this.code = code;
    this.outcome = outcome;
    if (new.target === ParleyError) Object.setPrototypeOf(this, classOf(code).prototype);
  }
}

class AgentError extends ParleyError {}
class HandlerError extends ParleyError {}
class JobCancelledError extends ParleyError {}
class JobFailedError extends ParleyError {}
class NoReceiverError extends ParleyError {}
class NoResultError extends ParleyError {}
class NotFoundError extends ParleyError {}
class PartialError extends ParleyError {}
class RefusedError extends ParleyError {}
class TimeoutError extends ParleyError {}
class TooLargeError extends ParleyError {}
class UsageError extends ParleyError {}

/** @type {[typeof ParleyError, string[]][]} */
const CODES = [
  [AgentError, ["agent_ambiguous", "agent_replaced", "agent_too_old", "agent_unreachable", "unavailable"]],
  [HandlerError, ["handler_failed"]],
  [JobCancelledError, ["job_cancelled"]],
  [JobFailedError, ["job_failed"]],
  [NoReceiverError, ["empty_group", "no_listener", "no_service", "node_failed", "node_left", "unknown_node"]],
  [NoResultError, ["no_result"]],
  [NotFoundError, ["no_such_key", "no_such_map", "no_such_message", "no_such_path"]],
  [PartialError, ["partial"]],
  [RefusedError, ["bad_certificate", "busy", "disk_full", "forbidden", "key_reused", "refused", "unauthorized"]],
  [TimeoutError, ["no_reply", "timeout"]],
  [TooLargeError, ["too_large"]],
  [UsageError, ["usage"]],
];

/** @param {string} code */
const classOf = (code) => CODES.find(([, codes]) => codes.includes(code))?.[0] ?? ParleyError;

class NotNow extends Error {
  /**
   * @param {string} [message]
   * @param {{delay?: number, cause?: unknown}} [options]
   */
  constructor(message, options) {
    super(message, options);
    const delay = options?.delay;
    const isMisplaced = typeof options === "number" || Object(message).delay !== undefined;
    if (isMisplaced || delay !== undefined && !(Number.isFinite(delay) && delay >= 0)) {
      throw new TypeError('the delay of NotNow is a number of milliseconds, as in new NotNow("why", { delay: 30000 })');
    }
    this.delay = delay;
  }
}

class Never extends Error {}

const OUTCOMES = /** @type {const} */ ({ NOT_DELIVERED: "NOT DELIVERED", HANDLER_FAILED: "HANDLER FAILED", UNKNOWN: "UNKNOWN" });

const exported = {
  ...OUTCOMES, NotNow, Never, ParleyError,
  AgentError, HandlerError, JobCancelledError, JobFailedError, NoReceiverError, NoResultError, NotFoundError,
  PartialError, RefusedError, TimeoutError, TooLargeError, UsageError,
};
if (typeof module === "object" && typeof exports === "object") module.exports = exported;
else Reflect.set(globalThis, Symbol.for("parley-mesh/errors"), exported);
