// Errors, and the log for errors that cannot be thrown to a caller.

import { ParleyError } from "./classes.js";

export { HANDLER_FAILED, NOT_DELIVERED, Never, NotNow, ParleyError, UNKNOWN } from "./classes.js";

/** @typedef {import("./api.js").Outcome} Outcome */
/** @typedef {import("./frames.js").Frame} Frame */

export const UNREACHABLE = "agent_unreachable";

/**
 * @param {Frame} fields
 * @returns {string}
 */
export function describe({ type, node, topic, map, id, action, to }) {
  if (type === "query") return `request to ${to === "*" ? "all nodes" : to}`;
  if (type === "job") return `${action ?? "status"} of the job ${id}`;
  if (map !== undefined) return `${type.replace("map_", "")} in the map "${map}"`;
  return node ? `${type} to ${node}` : topic ? `${type} on ${topic}` : type;
}

/**
 * Returns the error of a call, worded like those of the agent.
 * @param {string} code
 * @param {Frame} fields
 * @param {Outcome} outcome
 * @param {string} reason
 */
export function failure(code, fields, outcome, reason) {
  // An outcome would be mistaken for that of the job, which may still run.
  if (fields.type === "job") return new ParleyError(code, `${describe(fields)} failed: ${reason}`);
  return new ParleyError(code, `${describe(fields)} failed (${outcome}): ${reason}`, outcome);
}

export const tooOld = () => new ParleyError(
  "agent_too_old",
  "the agent runs Parley 0.5 or older; stop it with SIGTERM or systemctl, " +
    "and start it with the new program; upgrade a cluster through commit 7218594, " +
    "or by stopping all of its nodes",
);

/** @param {unknown} thrown */
export function textOf(thrown) {
  try {
    return String(thrown instanceof Error ? thrown.message : thrown);
  } catch {
    return "a value that cannot be converted to a string";
  }
}

/**
 * @param {any} fields
 * @param {string} [node]
 * @param {Uint8Array} [body] of the fault frame
 */
export function decodeError(fields, node, body) {
  const error = new ParleyError(fields.code ?? "internal", fields.message ?? "", fields.outcome);
  error.failed = decodeFailures(fields.receipt ?? fields.published ?? {});
  if (fields.published) error.published = decodePublished(fields.published);
  error.node = node;
  if (fields.exit_code !== undefined) {
    error.exitCode = fields.exit_code;
    error.output = body;
  }
  return error;
}

/**
 * Returns the receipt of a publish, including the empty lists that the protocol omits.
 * @param {any} published
 */
export function decodePublished(published) {
  const { nodes, groups, handled = [], complete, lacking = [], down = [], denied = [] } = published;
  return { nodes, groups, handled, complete, failed: decodeFailures(published), lacking, down, denied };
}

/** @param {any} receipt */
function decodeFailures(receipt) {
  const failures = Object.entries({ ...receipt.unreached, ...receipt.failed });
  return Object.fromEntries(failures.map(([name, f]) => [name, new ParleyError(f.code ?? "internal", f.error, f.outcome)]));
}

/**
 * @param {number | undefined} status
 * @param {string} body
 */
export function rejection(status, body) {
  try {
    const fields = JSON.parse(body);
    if (fields.code) return decodeError(fields);
  } catch {
    // A proxy or another program has answered.
  }
  const code = status === 401 ? "unauthorized" : status === 403 ? "forbidden" : UNREACHABLE;
  return new ParleyError(code, `the server is not a Parley agent, and responded with status ${status}`);
}

const LOG_BURST = 10;

/**
 * Returns the default onError. It logs at most LOG_BURST errors per second, because many pushes can fail together.
 */
export function errorLog() {
  let second = 0;
  let count = 0;
  return (/** @type {ParleyError} */ error) => {
    const now = Math.floor(performance.now() / 1000);
    count = now === second ? count + 1 : 1;
    second = now;
    if (count <= LOG_BURST) {
      console.warn("parley: %s", printable(error.message), ...(error.cause ? [error.cause] : []));
    } else if (count === LOG_BURST + 1) {
      console.warn("parley: too many errors; suppressing further ones for one second");
    }
  };
}

/**
 * Escapes control characters, which an error may quote from another program.
 * @param {string} text
 */
function printable(text) {
  return text.replace(/\p{C}/gu, (c) => `\\u{${c.codePointAt(0)?.toString(16)}}`);
}

/**
 * Replaces the error's stack, which points into the frame reader, with the stack of the awaiting caller.
 * @param {unknown} error
 */
export function atCaller(error) {
  if (error instanceof ParleyError) Error.captureStackTrace?.(error, atCaller);
  return error;
}

/**
 * @param {() => unknown} callback
 * @param {(thrown: unknown) => void} onThrow
 */
export async function callBack(callback, onThrow) {
  try {
    await callback();
  } catch (e) {
    onThrow(e);
  }
}
