// Checks the arguments of the client's methods, and turns them into the fields of frames.

import { encodeBody, isOpaque } from "./classes.js";
import { DEFAULT_TIMEOUT } from "./connection.js";
import { NOT_DELIVERED, ParleyError, textOf } from "./errors.js";
import { duration, groupName } from "./frames.js";

/** @typedef {import("./frames.js").Frame} Frame */

/**
 * @typedef {object} Kind
 * @property {string} expected
 * @property {(value: any) => boolean} accepts
 * @property {(value: any) => unknown} [toField]
 */

const FOREVER = 100 * 365 * 86400000;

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
const LIMIT = { expected: `${TIMEOUT.expected}, or Infinity for no limit`, accepts: (value) => value === Infinity || TIMEOUT.accepts(value) };
/** @type {Kind} */
const TTL = { expected: TIMEOUT.expected, accepts: (value) => TIMEOUT.accepts(isText(value) ? Number(value) : value), toField: duration };
/** @type {Kind} */
const GRACE = { expected: TIME.expected, accepts: (value) => TIME.accepts(isText(value) ? Number(value) : value) };
/** @type {Kind} */
const FLAG = { expected: "true or false", accepts: (value) => value === true || !value };
/** @type {Kind} */
const COUNT = { expected: "a whole number of at least 1", accepts: (value) => Number.isInteger(value) && value > 0 };
/** @type {Kind} */
const RECORD = { expected: "a plain object", accepts: isRecord };
/** @type {Kind} */
const GROUP = { ...TEXT, toField: groupName };
/** @type {Kind} */
const TOPICS = {
  expected: "one or more strings, or null for all topics",
  accepts: (value) => value === null || value?.length > 0 && [value].flat().every(isText),
};

/** The options that travel with a message. The agent checks which kind of message takes which. */
const MESSAGE_OPTIONS = new Map(Object.entries({
  headers: RECORD, ttl: TTL, key: TEXT, owner: TEXT, to: GROUP,
  wait: FLAG, idempotent: FLAG, once: FLAG, force: FLAG, reliable: FLAG, alive: FLAG, acked: FLAG, keep: FLAG, require: FLAG,
}));

/**
 * Returns a value if it is of a kind, and throws otherwise.
 * @template T
 * @param {string} method
 * @param {string} name
 * @param {T} value
 * @param {Kind} kind
 * @param {import("./api.js").Outcome} [outcome]
 */
export function check(method, name, value, kind, outcome) {
  if (kind.accepts(value)) return value;
  const shown = isText(value) ? JSON.stringify(value) : Object(value) === value ? Object.prototype.toString.call(value) : textOf(value);
  throw new ParleyError("usage", `${method}: ${name} must be ${kind.expected}, not ${shown.slice(0, 80)}`, outcome);
}

/**
 * Returns the options of a method, which may be left out.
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

/**
 * Returns a message to send.
 * @param {Frame} fields its type, topic and perhaps node; the options are added
 * @param {unknown} body
 * @param {Record<string, any> | undefined} options
 * @param {import("./api.js").Encoder | undefined} encode
 * @returns {import("./connection.js").Outgoing}
 */
export function outgoing(fields, body, options, encode) {
  const { type } = fields;
  if ("node" in fields) check(type, "node", fields.node, TEXT, NOT_DELIVERED);
  check(type, "topic", fields.topic, TEXT, NOT_DELIVERED);
  const { timeout = DEFAULT_TIMEOUT, signal, ...others } = optionsOf(type, options, NOT_DELIVERED);
  check(type, "timeout", timeout, TIMEOUT, NOT_DELIVERED);
  if (signal) check(type, "signal", signal, SIGNAL, NOT_DELIVERED);
  for (const name in others) addOption(fields, name, others[name]);
  return { fields, body: encodeBody(body, encode), timeout, signal };
}

/**
 * @param {Frame} fields
 * @param {string} name
 * @param {unknown} value
 */
function addOption(fields, name, value) {
  const { type } = fields;
  const isUnset = value === undefined || value === null || value === false || value === "";
  if (isUnset || name === "confirm" && (type === "push" || type === "publish")) return;
  const kind = MESSAGE_OPTIONS.get(name);
  if (!kind) throw new ParleyError("usage", `${type} has no option "${name}"`, NOT_DELIVERED);
  check(type, name, value, kind, NOT_DELIVERED);
  if (value) fields[name] = kind.toField ? kind.toField(value) : value;
}

/**
 * @param {string | string[] | null} topics
 * @param {import("./api.js").ListenOptions} options
 */
export function listenFields(topics, { group = [], watch, answer = !watch, slots = answer ? 1 : undefined, timeout, ...others }) {
  check("listen", "topics", topics, TOPICS);
  if (timeout !== undefined) check("listen", "timeout", timeout, LIMIT);
  const groups = [group].flat().map((one) => groupName(check("listen", "group", one, TEXT)));
  return receiverFields({
    type: "listen", topics: topics && [topics].flat(), groups: groups.length > 0 && groups, answer, slots, watch,
    timeout: timeout && duration(Math.min(timeout, FOREVER)),
  }, others);
}

/**
 * @param {string} topic
 * @param {import("./api.js").SubscribeOptions} options
 */
export function subscribeFields(topic, { group, slots = group ? 1 : undefined, ...others }) {
  check("subscribe", "topic", topic, TEXT);
  return receiverFields({ type: "subscribe", topic, group: group && groupName(check("subscribe", "group", group, TEXT)), slots }, others);
}

/**
 * Checks what listen and subscribe share, and returns the fields that are set.
 * @param {Frame} fields
 * @param {import("./api.js").SubscribeOptions} options
 * @returns {Frame}
 */
function receiverFields(fields, { limit, onLagged, ...unknown }) {
  const { type, slots } = fields;
  rejectUnknown(type, unknown);
  if (slots !== undefined) check(type, "slots", slots, COUNT);
  if (limit !== undefined) check(type, "limit", limit, COUNT);
  if (onLagged) check(type, "onLagged", onLagged, FUNCTION);
  return Object.fromEntries(Object.entries({ ...fields, limit }).filter(([, value]) => value));
}

/**
 * Returns the grace of a stop. As the listener of an event, a method gets other arguments than options, which are ignored.
 * @param {string} method
 * @param {import("./api.js").StopOptions | undefined} options
 */
export function graceOf(method, options) {
  const { grace = Infinity } = options ?? {};
  return Number(check(method, "grace", grace ?? 0, GRACE));
}
