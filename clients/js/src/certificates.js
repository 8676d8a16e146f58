// Errors for certificates that the client or the gateway rejects, in Node.

import { ParleyError, UNREACHABLE } from "./errors.js";

/**
 * @param {string} base
 * @param {Error} error
 * @param {object | null} socket
 */
export function certificateError(base, error, socket) {
  if (/** @type {import("node:tls").TLSSocket | null} */ (socket)?.authorizationError) {
    return new ParleyError("bad_certificate", `the certificate of ${base} was rejected: ${error.message}; for a private CA, pass tls: { ca }`);
  }
  // TLS 1.2 has no specific alert for a missing certificate.
  const alert = /alert [a-z ]*(certificate|unknown ca|handshake failure)[a-z ]*/.exec(error.message);
  return alert ? clientRejected(base, alert[0]) : undefined;
}

/**
 * Returns the error for a response that reports a failure of TLS, as those of nginx do.
 * @param {string} base
 * @param {number | undefined} status
 * @param {string} body
 */
export function proxyRejection(base, status, body) {
  if (status !== 400) return undefined;
  if (body.includes("certificate")) return clientRejected(base, "status 400");
  const lacksTLS = body.includes("HTTPS") && base.startsWith("http:");
  return lacksTLS ? new ParleyError(UNREACHABLE, `${base} expects TLS; use an https url`) : undefined;
}

/**
 * @param {string} base
 * @param {string} reason
 */
function clientRejected(base, reason) {
  const problem = `${base} requires a valid client certificate (${reason}); pass a trusted certificate as tls: { cert, key }`;
  return new ParleyError("bad_certificate", problem);
}
