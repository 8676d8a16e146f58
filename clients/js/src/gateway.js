// The addresses and the credentials of a gateway.

import { ParleyError } from "./errors.js";

/**
 * Checks the options for a gateway, and returns the HTTP address that its routes begin with.
 * @param {import("./api.js").ConnectOptions} options
 */
export function gatewayBase({ url = "", token, ticket }) {
  if (!/^(http|ws)s?:\/\/[^/]/.test(url)) throw new ParleyError("usage", `the url is "${url}"; write one like http://127.0.0.1:8080`);
  if (!ticket && !/^[!-~]+$/.test(token?.trim() ?? "")) throw new ParleyError("usage", "a gateway needs its token, or a ticket");
  return url.replace(/^ws/, "http").replace(/\/+$/, "");
}

/** @type {(token: string | undefined) => {Authorization: string}} */
export const authorization = (token) => ({ Authorization: `Bearer ${token?.trim()}` });

/** The code with which an agent without the binary form closes a websocket. */
export const UNSUPPORTED_DATA = 1003;

/** The size of a websocket message at most: what a length of 16 bits announces. */
export const MESSAGE_BYTES = 0xffff;
