// Calls that the local agent answers itself, about maps, jobs and members.

import { NO_BYTES } from "./classes.js";
import { MIN_BACKOFF } from "./dialer.js";
import { NOT_DELIVERED, ParleyError, UNKNOWN, UNREACHABLE, atCaller, failure } from "./errors.js";
import { duration } from "./frames.js";
import { Lost } from "./session.js";

/**
 * @typedef {object} Query
 * @property {import("./frames.js").Frame} fields
 * @property {Uint8Array} [body]
 * @property {number} timeout
 * @property {AbortSignal} [signal]
 * @property {boolean} isRepeatable Whether to retry even if the call may have taken effect.
 * @property {(session: import("./session.js").Session) => ParleyError | undefined} [precheck] Returns an error if the
 * session cannot make the call.
 */

/**
 * Makes a call, retrying across reconnects, and returns its result.
 * @param {import("./connection.js").Connection} connection
 * @param {Query} call
 */
export async function query(connection, { fields, body, timeout, signal, isRepeatable, precheck }) {
  const deadline = performance.now() + timeout;
  while (true) {
    try {
      return await connection.withCapacity({ fields, body: body ?? NO_BYTES, timeout, signal }, deadline, false, (session) => {
        const error = precheck?.(session);
        if (error) throw error;
        return session.call({ ...fields, timeout: duration(deadline - performance.now()) }, body, deadline, signal).result;
      });
    } catch (e) {
      if (e instanceof Lost) {
        if (e.written && !isRepeatable) throw failure(UNREACHABLE, fields, UNKNOWN, "the connection to the agent closed");
      } else {
        if (!(e instanceof ParleyError)) throw e;
        if (fields.map !== undefined) e.outcome ??= NOT_DELIVERED; // a fault leaves the map unchanged
        const isOutage = e.code === UNREACHABLE || e.code === "unavailable" && fields.wait;
        if (!isOutage || performance.now() + 2 * MIN_BACKOFF >= deadline) throw atCaller(e);
        await connection.pause(MIN_BACKOFF); // the agent is stopping, or the host of its shared outbox is down
      }
    }
    if (connection.isClosing && fields.type === "job") throw failure("canceled", fields, UNKNOWN, "the client was closed");
  }
}
