// The classes of errors. ../classes.js says why this file neither imports nor requires.

"use strict";

class ParleyError extends Error {
  /** @override */
  name = "ParleyError"; // also in the subclasses, for programs that compare it
  /** @type {string | undefined} */
  node;
  /** @type {Record<string, ParleyError>} */
  failed = {};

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
class CancelledError extends ParleyError {}
class HandlerError extends ParleyError {}
class NoReceiverError extends ParleyError {}
class NotFoundError extends ParleyError {}
class PartialError extends ParleyError {}
class RefusedError extends ParleyError {}
class TimeoutError extends ParleyError {}
class TooLargeError extends ParleyError {}
class UsageError extends ParleyError {}

/** @type {[typeof ParleyError, string[]][]} */
const CODES = [
  [AgentError, ["agent_ambiguous", "agent_replaced", "agent_too_old", "agent_unreachable"]],
  [CancelledError, ["canceled"]],
  [HandlerError, ["handler_failed"]],
  [NoReceiverError, ["empty_group", "no_listener", "no_service", "node_failed", "node_left", "unknown_node"]],
  [NotFoundError, ["no_such_key", "no_such_map", "no_such_message", "no_such_path"]],
  [PartialError, ["partial"]],
  [RefusedError, ["bad_certificate", "busy", "disk_full", "forbidden", "key_reused", "refused", "unauthorized"]],
  [TimeoutError, ["no_reply", "timeout"]],
  [TooLargeError, ["too_large"]],
  [UsageError, ["usage"]],
];

/** @param {string} code */
const classOf = (code) => CODES.find(([, codes]) => codes.includes(code))?.[0] ?? ParleyError;

class NotNow extends Error {}

class Never extends Error {}

const OUTCOMES = /** @type {const} */ ({ NOT_DELIVERED: "NOT DELIVERED", HANDLER_FAILED: "HANDLER FAILED", UNKNOWN: "UNKNOWN" });

const exported = {
  ...OUTCOMES, NotNow, Never, ParleyError,
  AgentError, CancelledError, HandlerError, NoReceiverError, NotFoundError, PartialError, RefusedError, TimeoutError, TooLargeError, UsageError,
};
if (this === undefined) Reflect.set(globalThis, Symbol.for("parley-mesh/errors"), exported);
else module.exports = exported;
