// Messages, replies and their bodies. ../classes.js explains why this file has no import or require.

"use strict";

/** @typedef {import("./index.js").Reply} PublicReply */
/** @typedef {import("./index.js").Message} PublicMessage */

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

const NO_BYTES = new Uint8Array(0);

/**
 * Returns a copy of a body as bytes, so that the caller may reuse its buffer immediately.
 * @param {unknown} body
 * @param {import("./index.js").Encoder} [encode]
 */
function encodeBody(body, encode = toJSON) {
  if (body === undefined) return NO_BYTES;
  const bytes = bytesOf(body) ?? bytesOf(encode(body));
  if (!bytes) throw new TypeError("the encode function must return a string or bytes, and cannot be async");
  return bytes;
}

/** @param {unknown} value */
function bytesOf(value) {
  if (typeof value === "string") return encoder.encode(value);
  if (value instanceof ArrayBuffer) return new Uint8Array(value.slice(0));
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength).slice();
  return undefined;
}

/** @param {unknown} body */
function toJSON(body) {
  const json = JSON.stringify(body);
  if (json === undefined) throw new TypeError(`a ${typeof body} cannot be a body`);
  if (json === "{}" && isOpaque(body)) {
    throw new TypeError(`${Object.prototype.toString.call(body)} cannot be represented as JSON, so it cannot be a body`);
  }
  return json;
}

/**
 * Returns whether JSON.stringify would drop the content of a value, such as a Promise, a Blob or a Map.
 * @param {any} value
 */
const isOpaque = (value) => value[Symbol.toStringTag] !== undefined && !value.toJSON && Object.keys(value).length === 0;

class Content {
  /** @param {Uint8Array} body */
  constructor(body) {
    this.body = body;
  }

  get text() {
    return decoder.decode(this.body);
  }

  json() {
    try {
      return JSON.parse(this.text);
    } catch (e) {
      const advice = this.body.length === 0 ? "the body is empty, as for undefined" : "a string is sent as it is, so read one with .text";
      throw new SyntaxError(`${/** @type {Error} */ (e).message}; ${advice}`);
    }
  }
}

/** @implements {PublicReply} */
class Reply extends Content {
  /**
   * @param {string} node
   * @param {Uint8Array} body
   */
  constructor(node, body) {
    super(body);
    this.node = node;
  }
}

/** @implements {PublicMessage} */
class Message extends Content {
  #source;

  /**
   * @param {any} [body]
   * @param {any} [fields]
   * @param {{signal: AbortSignal}} [delivery] of a message from the agent, whose body and fields are those of its frame
   */
  constructor(body, fields, delivery) {
    super(delivery ? body : encodeBody(body));
    const head = delivery ? fields : headOf(fields);
    this.kind = head.kind;
    this.sender = head.from ?? "";
    this.proven = head.proven ?? false;
    this.topic = head.topic ?? "";
    this.group = head.group;
    this.headers = head.headers ?? {};
    this.id = head.id;
    this.jobId = head.job_id;
    this.attempt = head.attempt;
    this.#source = delivery ?? head;
  }

  get signal() {
    return this.#source.signal;
  }
}

const FIELDS = ["kind", "sender", "proven", "topic", "group", "headers", "id", "jobId", "attempt", "signal"];

/**
 * Returns the fields of a test's message as the agent would send them.
 * @param {import("./index.js").MessageFields} [fields]
 */
function headOf(fields = {}) {
  const unknown = Object.keys(fields).find((name) => !FIELDS.includes(name));
  if (unknown) throw new TypeError(`a Message has no field "${unknown}"; it takes a body, and then an object with ${FIELDS.join(", ")}`);
  const { kind = "request", topic = "default", sender, jobId, headers = {}, signal = new AbortController().signal, ...others } = fields;
  const lowerCased = Object.entries(headers).map(([name, value]) => [name.toLowerCase(), value]);
  return { ...others, kind, topic, from: sender, job_id: jobId, headers: Object.fromEntries(lowerCased), signal };
}

const exported = { Message, Reply, NO_BYTES, encodeBody, isOpaque };
if (typeof module === "object" && typeof exports === "object") module.exports = exported;
else Reflect.set(globalThis, Symbol.for("parley-mesh/message"), exported);
