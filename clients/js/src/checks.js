// Argument validation.

import { isOpaque } from "./classes.js";
import { ParleyError, textOf } from "./errors.js";
import { duration, groupName } from "./frames.js";

/**
 * @typedef {object} Kind
 * @property {string} expected
 * @property {(value: any) => boolean} accepts
 * @property {(value: any) => unknown} [toField]
 */

/** @param {unknown} value */
const isText = (value) => typeof value === "string";

/** @type {(value: any) => boolean} */
const isRecord = (value) => typeof value === "object" && value !== null && !Array.isArray(value) && !isOpaque(value);

/** @type {Kind} */
export const TEXT = { expected: "a string", accepts: isText };
/** @type {Kind} */
export const FUNCTION = { expected: "a function", accepts: (value) => typeof value === "function" };
/** @type {Kind} */
export const SIGNAL = { expected: "an AbortSignal", accepts: (value) => typeof value.addEventListener === "function" };
/** @type {Kind} */
export const TIMEOUT = { expected: "a number of milliseconds above 0", accepts: (value) => Number.isFinite(value) && value > 0 };
/** @type {Kind} */
export const TIME = { expected: "a number of milliseconds", accepts: (value) => typeof value === "number" && !Number.isNaN(value) };
/** @type {Kind} */
export const LIMIT = { expected: `${TIMEOUT.expected}, or Infinity for no limit`, accepts: (value) => value === Infinity || TIMEOUT.accepts(value) };
/** @type {Kind} */
export const TTL = { expected: TIMEOUT.expected, accepts: (value) => TIMEOUT.accepts(isText(value) ? Number(value) : value), toField: duration };
/** @type {Kind} */
export const WAIT_TIME = { expected: "a number of milliseconds, at least 0", accepts: (value) => typeof value === "number" && value >= 0 };
/** @type {Kind} */
export const DELAY = { expected: TIME.expected, accepts: Number.isFinite, toField: (value) => value > 0 ? duration(value) : "1ns" };
/** @type {Kind} */
export const DATE = { expected: "a valid Date", accepts: (value) => Number.isFinite(value.getTime?.()), toField: (value) => value.toISOString() };
/** @type {Kind} */
export const GRACE = { expected: TIME.expected, accepts: (value) => TIME.accepts(isText(value) ? Number(value) : value) };
/** @type {Kind} */
export const FLAG = { expected: "true or false", accepts: (value) => value === true || !value };
/** @type {Kind} */
export const COUNT = { expected: "a whole number of at least 1", accepts: (value) => Number.isInteger(value) && value > 0 };
/** @type {Kind} */
export const RECORD = { expected: "a plain object", accepts: isRecord };
/** @type {Kind} */
export const NAME = { expected: "a string that is not empty", accepts: (value) => isText(value) && value !== "" };
/** @type {Kind} */
export const GROUP = { ...NAME, toField: groupName };
/** @type {Kind} */
export const TOPICS = {
  expected: "one or more strings, or null for all topics",
  accepts: (value) => value === null || value?.length > 0 && [value].flat().every(isText),
};

/**
 * @template T
 * @param {string} method
 * @param {string} name
 * @param {T} value
 * @param {Kind} kind
 * @param {import("./api.js").Outcome} [outcome]
 */
export function check(method, name, value, kind, outcome) {
  if (!kind.accepts(value)) {
    const shown = kind === RECORD ? typeOf(value) : show(value); // a record, such as the headers, may hold secrets
    throw new ParleyError("usage", `${method}: ${name} must be ${kind.expected}, not ${shown}`, outcome);
  }
  if (name === "headers") checkHeaderValues(method, /** @type {object} */ (value), outcome);
  return value;
}

/** @param {unknown} value */
function typeOf(value) {
  if (value === undefined || value === null) return String(value);
  return Object(value) === value ? Object.prototype.toString.call(value) : `a ${typeof value}`;
}

/** @param {unknown} value */
function show(value) {
  const shown = isText(value) ? JSON.stringify(value) : Object(value) === value ? typeOf(value) : textOf(value);
  return shown.slice(0, 80);
}

/**
 * Errors give the position of a header, because its name may be a token that was passed in the wrong place.
 * @param {string} method
 * @param {object} headers
 * @param {import("./api.js").Outcome} [outcome]
 */
function checkHeaderValues(method, headers, outcome) {
  const values = Object.values(headers);
  const index = values.findIndex((value) => !isText(value));
  if (index < 0) return;
  throw new ParleyError("usage", `${method}: the value of header ${index + 1} must be a string, not ${typeOf(values[index])}`, outcome);
}

/**
 * @template {object} T
 * @param {string} method
 * @param {T | undefined} options
 * @param {import("./api.js").Outcome} [outcome]
 * @returns {Partial<T>}
 */
export const optionsOf = (method, options, outcome) => options ? check(method, "options", options, RECORD, outcome) : {};

/**
 * @param {string} method
 * @param {object} unknown options
 */
export function rejectUnknown(method, unknown) {
  const [name] = Object.keys(unknown);
  if (name) throw new ParleyError("usage", `${method} has no option "${name}"`);
}
