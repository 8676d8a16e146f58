// Graceful shutdown of a web server that uses the client.

import { waitAtMost } from "./waiting.js";

const IDLE_PAUSE = 50;

/** @type {import("./checks.js").Kind} */
export const SERVER = { expected: "an HTTP server, as app.listen() returns it", accepts: (value) => typeof value?.close === "function" };

/**
 * Closes a server, and waits for its requests until the grace is over or the stop is cancelled.
 * @param {import("./api.js").WebServer} server
 * @param {number} grace
 * @param {Promise<void>} cancelled
 */
export async function closeServer(server, grace, cancelled) {
  const closed = new Promise((resolve) => server.close(resolve));
  // Node would keep a connection alive after its running request has finished.
  const sweeper = setInterval(() => server.closeIdleConnections?.(), IDLE_PAUSE);
  try {
    await waitAtMost(Promise.race([closed, cancelled]), grace);
  } finally {
    clearInterval(sweeper);
  }
  server.closeAllConnections?.();
}
