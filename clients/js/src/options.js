// Checks the arguments of the client's methods, and turns them into the fields of frames.

import {
  COUNT, DATE, DELAY, FLAG, FUNCTION, GRACE, GROUP, LIMIT, NAME, RECORD, SIGNAL, TEXT, TIMEOUT, TOPICS, TTL, check, optionsOf, rejectUnknown,
} from "./checks.js";
import { encodeBody } from "./classes.js";
import { DEFAULT_TIMEOUT } from "./connection.js";
import { NOT_DELIVERED, ParleyError } from "./errors.js";
import { duration, groupName } from "./frames.js";

/** @typedef {import("./frames.js").Frame} Frame */

const FOREVER = 100 * 365 * 86400000;

/** The options that travel with a message. The agent checks which kind of message takes which. */
const MESSAGE_OPTIONS = new Map(Object.entries({
  headers: RECORD, ttl: TTL, key: NAME, owner: NAME, to: GROUP, result: FLAG, delay: DELAY, at: DATE, attempts: COUNT,
  wait: FLAG, idempotent: FLAG, once: FLAG, force: FLAG, reliable: FLAG, alive: FLAG, acked: FLAG, keep: FLAG, require: FLAG,
}));

const MAX_PARALLEL = 1024;

/** @type {import("./checks.js").Kind} */
const PARALLEL = { expected: `a whole number from 1 to ${MAX_PARALLEL}`, accepts: (value) => COUNT.accepts(value) && value <= MAX_PARALLEL };
/** @type {import("./checks.js").Kind} */
const AUDIENCE = {
  expected: 'a group such as "@workers" or "@role=web", node names, or "*" for all nodes',
  accepts(value) {
    const names = [value].flat();
    return names.length > 0 && names.every((name) => TEXT.accepts(name) && name !== "" && (names.length === 1 || !name.startsWith("@")));
  },
};

/** The fields of a message that requestAll passes on to each request. */
const QUERY_FIELDS = new Set(["type", "topic", "headers", "ttl", "key", "wait", "idempotent"]);

/**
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
  return { fields, body: encodeBody(body, encode), timeout, hasOwnTimeout: options?.timeout !== undefined, signal };
}

/**
 * @param {Frame} fields
 * @param {string} name
 * @param {unknown} value
 */
function addOption(fields, name, value) {
  const { type } = fields;
  const isUnset = value === undefined || value === null || value === false; // not "", which often comes from an unset variable
  if (isUnset || name === "confirm" && (type === "push" || type === "publish")) return;
  const kind = MESSAGE_OPTIONS.get(name);
  if (!kind) throw new ParleyError("usage", `${type} has no option "${name}"`, NOT_DELIVERED);
  check(type, name, value, kind, NOT_DELIVERED);
  if (value || kind !== FLAG) fields[name] = kind.toField ? kind.toField(value) : value;
}

/**
 * @param {string} topic
 * @param {unknown} body
 * @param {import("./api.js").RequestAllOptions | undefined} options
 * @param {import("./api.js").Encoder | undefined} encode
 * @returns {import("./connection.js").Outgoing}
 */
export function requestAllMessage(topic, body, options, encode) {
  const method = "requestAll";
  const { to, parallel, failFast, alive, ...others } = optionsOf(method, options, NOT_DELIVERED);
  const message = outgoing({ type: method, topic }, body, others, encode);
  const unknown = Object.keys(message.fields).find((name) => !QUERY_FIELDS.has(name));
  if (unknown) throw new ParleyError("usage", `${method} has no option "${unknown}"`, NOT_DELIVERED);
  const target = [check(method, "to", to, AUDIENCE, NOT_DELIVERED)].flat().join(",");
  Object.assign(message.fields, {
    type: "query",
    to: target,
    parallel: parallel === undefined || parallel === null ? undefined : check(method, "parallel", parallel, PARALLEL, NOT_DELIVERED),
    alive: Boolean(check(method, "alive", alive, FLAG, NOT_DELIVERED)),
    fail_fast: Boolean(check(method, "failFast", failFast, FLAG, NOT_DELIVERED)),
  });
  return message;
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
  if (group === "") check("subscribe", "group", group, NAME);
  return receiverFields({ type: "subscribe", topic, group: group && groupName(check("subscribe", "group", group, TEXT)), slots }, others);
}

/**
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
 * Returns the grace option. Arguments that are not options are ignored, because the method may be used as an event
 * listener.
 * @param {string} method
 * @param {import("./api.js").StopOptions | undefined} options
 */
export function graceOf(method, options) {
  const { grace = Infinity } = options ?? {};
  return Number(check(method, "grace", grace ?? 0, GRACE));
}

/**
 * @param {string} method
 * @param {import("./api.js").QueryOptions | undefined} options
 * @param {number} [defaultTimeout]
 * @param {import("./checks.js").Kind} [kind] of the timeout
 */
export function queryOptions(method, options = {}, defaultTimeout = DEFAULT_TIMEOUT, kind = TIMEOUT) {
  const { timeout = defaultTimeout, signal, ...unknown } = check(method, "options", options, RECORD);
  rejectUnknown(method, unknown);
  return { timeout: check(method, "timeout", timeout, kind), signal: signal && check(method, "signal", signal, SIGNAL) };
}
