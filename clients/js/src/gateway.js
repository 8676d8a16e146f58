// The addresses and the credentials of a gateway.

import { ParleyError, UNREACHABLE, textOf } from "./errors.js";

/** @typedef {import("./api.js").ConnectOptions} ConnectOptions */

/**
 * Validates the gateway options, and returns each gateway's base HTTP URL.
 * @param {ConnectOptions} options
 */
export function gatewayBases({ url = "", token, ticket, tls }) {
  const bases = [url].flat().map((one) => {
    if (!/^(http|ws)s?:\/\/[^/]/.test(one)) throw new ParleyError("usage", `the url is "${one}"; expected a URL such as http://127.0.0.1:8080`);
    if (tls && !/^(https|wss)/.test(one)) throw new ParleyError("usage", `tls requires an https url; the url is "${one}"`);
    return one.replace(/^ws/, "http").replace(/\/+$/, "");
  });
  if (bases.length === 0) throw new ParleyError("usage", "the list of URLs is empty");
  if (!ticket && typeof token !== "function") checked(token);
  return bases;
}

/** @param {unknown} token */
function checked(token) {
  if (typeof token === "string" && /^[!-~]+$/.test(token.trim())) return token.trim();
  throw new ParleyError("usage", "a gateway requires a token (as a string) or a ticket");
}

/**
 * @param {ConnectOptions["token"]} token
 * @param {AbortSignal} signal
 */
export async function authorization(token, signal) {
  return { Authorization: `Bearer ${checked(typeof token === "function" ? await ask("token", token, signal) : token)}` };
}

/**
 * Calls the application's token or ticket function, and rejects if it throws or signal aborts first. A ticket
 * function can choose the error code by throwing a ParleyError.
 * @param {"token" | "ticket"} name
 * @param {() => string | Promise<string>} supply
 * @param {AbortSignal} signal
 */
export async function ask(name, supply, signal) {
  try {
    return await new Promise((/** @type {(value: string) => void} */ resolve, reject) => {
      signal.addEventListener("abort", () => reject(signal.reason));
      Promise.resolve(supply()).then(resolve, reject);
    });
  } catch (cause) {
    if (name === "ticket" && cause instanceof ParleyError) throw cause;
    const problem = signal.aborted ? `did not return: ${textOf(cause)}; add a timeout to it` : `threw: ${textOf(cause)}`;
    throw Object.assign(new ParleyError(UNREACHABLE, `the ${name} function ${problem}`), { cause });
  }
}

/** The WebSocket close code of an agent that does not support binary messages. */
export const UNSUPPORTED_DATA = 1003;

/** The maximum size of an outgoing WebSocket message, which is the largest 16-bit length. */
export const MESSAGE_BYTES = 0xffff;
