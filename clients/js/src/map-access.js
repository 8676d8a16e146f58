// The options, value encoding and calls that all operations on one map share.

import { isOpaque } from "./classes.js";
import { ParleyError } from "./errors.js";
import { duration } from "./frames.js";
import { query } from "./queries.js";

/** @typedef {import("./frames.js").Frame} Frame */

const encoder = new TextEncoder();
const decoder = new TextDecoder();

export class MapAccess {
  /** @type {import("./api.js").Sync | undefined} */
  sync;
  #name;
  #wait;

  /**
   * @param {import("./connection.js").Connection} connection
   * @param {import("./session.js").Platform} platform
   * @param {{name: string, timeout: number, wait: boolean}} options
   */
  constructor(connection, platform, { name, timeout, wait }) {
    this.connection = connection;
    this.platform = platform;
    this.timeout = timeout;
    this.#name = requireText("name", name);
    this.#wait = wait ? true : undefined;
  }

  /**
   * @param {string} type
   * @param {Frame} more
   * @returns {Frame}
   */
  fields(type, more) {
    return { type, map: this.#name, timeout: duration(this.timeout), wait: this.#wait, ...more };
  }

  /** @param {Frame} answer */
  noteSync({ sync, warning }) {
    const before = this.sync;
    this.sync = sync;
    if ((sync === "behind" || sync === "conflict") && sync !== before) {
      this.connection.report(new ParleyError("lagged", `keys of the map "${this.#name}" may be missing or stale: ${warning}`));
    }
  }

  /**
   * Makes a call. A write that may have taken effect is not repeated, since it could overwrite a later one.
   * @param {string} type
   * @param {Frame} more
   * @param {Uint8Array} [body]
   */
  async call(type, more, body) {
    requireText("key", more.key);
    const fields = this.fields(type, more);
    const isRepeatable = type === "map_get";
    const result = await query(this.connection, { fields, body, timeout: this.timeout, isRepeatable });
    this.noteSync(result);
    return result;
  }
}

/**
 * @param {string} what
 * @param {unknown} value
 */
export function requireText(what, value) {
  if (typeof value !== "string") throw new TypeError(`a map's ${what} must be a string, not ${typeof value}`);
  // UTF-8 cannot encode an unpaired surrogate, so different keys would collide.
  if (/\p{Surrogate}/u.test(value)) throw new TypeError(`the ${what} ${JSON.stringify(value)} contains an unpaired surrogate`);
  return value;
}

/**
 * Encodes a value as JSON. It throws if JSON.stringify would silently change the value, except that undefined
 * properties are omitted.
 * @param {unknown} value
 */
export function encodeValue(value) {
  const json = JSON.stringify(value, function (_, part) {
    if (part === undefined ? Array.isArray(this) : !hasJSONForm(part)) {
      const shown = typeof part === "number" ? part : Object.prototype.toString.call(part);
      throw new TypeError(`${shown} cannot be represented as JSON, so a map cannot store it`);
    }
    return part;
  });
  if (json === undefined) throw new TypeError("a map cannot store undefined; use null, or delete the key");
  return encoder.encode(json);
}

/** @param {unknown} part */
function hasJSONForm(part) {
  if (typeof part === "object") return part === null || !isOpaque(part) && !ArrayBuffer.isView(part);
  return typeof part === "string" || typeof part === "boolean" || Number.isFinite(part);
}

/** @type {(body: Uint8Array) => any} */
export const decodeValue = (body) => JSON.parse(decoder.decode(body));
