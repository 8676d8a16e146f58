// A minimal RFC 6455 client for binary messages. Node has a built-in WebSocket only from version 22.

import { createHash, randomFillSync } from "node:crypto";
import { tooOld } from "./errors.js";
import { ByteBuffer } from "./frames.js";
import { MESSAGE_BYTES, UNSUPPORTED_DATA } from "./gateway.js";

/** @typedef {import("./session.js").Link} Link */
/** @typedef {import("./session.js").LinkEvents} LinkEvents */

const CONTINUATION = 0;
const TEXT = 1;
const BINARY = 2;
const CLOSE = 8;
const PING = 9;
const PONG = 10;

const NORMAL_CLOSURE = Uint8Array.of(1000 >> 8, 1000 & 0xff);
const ACCEPT_SUFFIX = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"; // RFC 6455, section 1.3

/** @param {string} key */
export const acceptFor = (key) => createHash("sha1").update(key + ACCEPT_SUFFIX).digest("base64");

/** Carries a byte stream over an upgraded connection. */
export class WebSocketLink {
  #link;
  #events;
  #partial = new ByteBuffer(); // the beginning of a websocket frame
  #needed = 0;

  /**
   * @param {Link} link
   * @param {LinkEvents} events
   */
  constructor(link, events) {
    this.#link = link;
    this.#events = events;
  }

  /** @param {Uint8Array} data */
  write(data) {
    const isWritten = this.#send(BINARY, data.subarray(0, MESSAGE_BYTES));
    for (let start = MESSAGE_BYTES; start < data.length; start += MESSAGE_BYTES) this.#send(BINARY, data.subarray(start, start + MESSAGE_BYTES));
    return isWritten;
  }

  close() {
    this.#send(CLOSE, NORMAL_CLOSURE);
    this.#link.close();
  }

  /** @param {Uint8Array} data from the connection */
  read(data) {
    this.#partial.append(data);
    if (this.#partial.length < this.#needed) return;
    let rest = this.#partial.take();
    while (true) {
      const { start, end } = payloadRange(rest);
      this.#needed = end;
      if (rest.length < end) break;
      this.#received(rest[0] & 0x0f, rest.subarray(start, end));
      rest = rest.subarray(end);
    }
    this.#partial.append(rest);
  }

  /**
   * @param {number} opcode
   * @param {Uint8Array} payload
   */
  #received(opcode, payload) {
    if (opcode === BINARY || opcode === CONTINUATION) {
      this.#events.data(payload);
    } else if (opcode === PING) {
      this.#send(PONG, payload);
    } else if (opcode === TEXT) {
      this.#events.lost("it sent text", tooOld());
    } else if (opcode === CLOSE) {
      const code = payload[0] << 8 | payload[1];
      this.#events.lost(`the websocket closed with the code ${code}`, code === UNSUPPORTED_DATA ? tooOld() : undefined);
    }
  }

  /**
   * @param {number} opcode
   * @param {Uint8Array} payload
   */
  #send(opcode, payload) {
    const size = payload.length;
    const head = size < 126 ? [0x80 | opcode, 0x80 | size] : [0x80 | opcode, 0x80 | 126, size >> 8, size & 0xff];
    const mask = randomFillSync(new Uint8Array(4));
    const start = head.length + mask.length;
    const frame = new Uint8Array(start + size);
    frame.set(head);
    frame.set(mask, head.length);
    for (let i = 0; i < size; i++) frame[start + i] = payload[i] ^ mask[i & 3];
    return this.#link.write(frame);
  }
}

/**
 * Returns where the payload of the first websocket frame lies. If the length is incomplete, the end is beyond the bytes.
 * @param {Uint8Array} bytes
 */
function payloadRange(bytes) {
  const short = bytes[1] ?? 0;
  const start = short === 127 ? 10 : short === 126 ? 4 : 2;
  if (bytes.length < start) return { start, end: start };
  const size = start === 2 ? short : bytes.subarray(2, start).reduce((sum, byte) => 256 * sum + byte, 0);
  return { start, end: start + size };
}
