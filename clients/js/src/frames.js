// Encodes and decodes frames.

import { NOT_DELIVERED, ParleyError } from "./errors.js";

/** @typedef {Record<string, any>} Frame */

const NEWLINE = 10;
const SMALLEST_BUFFER = 4096;
const HEAD_CHARACTERS = 400000; // a longer head could exceed the agent's line limit in UTF-8, which closes the connection

const encoder = new TextEncoder();
const decoder = new TextDecoder();

/** @type {(milliseconds: number) => string} */
export const duration = (milliseconds) => `${Math.max(1, Math.ceil(milliseconds))}ms`;

/** @type {(group: string) => string} */
export const groupName = (group) => group.startsWith("@") ? group : `@${group}`;

export class ByteBuffer {
  #bytes = new Uint8Array(0);
  length = 0;

  /** @param {Uint8Array} bytes */
  append(bytes) {
    this.#reserve(bytes.length);
    this.#bytes.set(bytes, this.length);
    this.length += bytes.length;
  }

  /** @param {string} text */
  appendText(text) {
    this.#reserve(3 * text.length);
    this.length += encoder.encodeInto(text, this.#bytes.subarray(this.length)).written ?? 0;
  }

  take() {
    const taken = this.#bytes.subarray(0, this.length);
    this.#bytes = new Uint8Array(0);
    this.length = 0;
    return taken;
  }

  /** @param {number} size */
  #reserve(size) {
    if (this.length + size > this.#bytes.length) {
      const larger = new Uint8Array(Math.max(SMALLEST_BUFFER, 2 * this.#bytes.length, this.length + size + 1));
      larger.set(this.#bytes.subarray(0, this.length));
      this.#bytes = larger;
    }
  }
}

const BODY_END = Uint8Array.of(NEWLINE);

/**
 * Appends a frame. The agent parses it faster if the type is the first field.
 * @param {ByteBuffer} output
 * @param {Frame} fields
 * @param {Uint8Array} [body]
 */
export function appendFrame(output, fields, body) {
  const head = JSON.stringify(fields);
  if (head.length > HEAD_CHARACTERS) throw new ParleyError("usage", `the names and options of this ${fields.type} are far too long`, NOT_DELIVERED);
  if (body) {
    output.appendText(`${head.slice(0, -1)},"size":${body.length}}\n`);
    output.append(body);
    output.append(BODY_END);
  } else {
    output.appendText(`${head}\n`);
  }
}

export class FrameReader {
  #partial = new ByteBuffer(); // the beginning of a frame
  #needed = 0; // the size of that frame, if its head is complete

  /**
   * @param {Uint8Array} data
   * @param {(frame: Frame, body: Uint8Array) => void} take
   */
  read(data, take) {
    if (this.#partial.length > 0) {
      this.#partial.append(data);
      if (this.#partial.length < this.#needed) return;
      data = this.#partial.take();
    }
    this.#needed = 0;
    let start = 0;
    for (let newline = data.indexOf(NEWLINE); newline >= 0; newline = data.indexOf(NEWLINE, start)) {
      let end = newline;
      if (newline > start) {
        const frame = JSON.parse(decoder.decode(data.subarray(start, newline)));
        if (frame.size !== undefined) end += 1 + frame.size;
        if (!(end >= newline)) throw new RangeError(`the size ${frame.size}`);
        if (end >= data.length) {
          this.#needed = end + 1 - start;
          break;
        }
        take(frame, data.slice(newline + 1, end));
      }
      start = end + 1;
    }
    this.#partial.append(data.subarray(start));
  }
}
