// The entry point for browsers, which reach a gateway with a ticket and a WebSocket.

import { openClient } from "./client.js";
import { ParleyError, UNREACHABLE, rejection, tooOld } from "./errors.js";
import { MESSAGE_BYTES, UNSUPPORTED_DATA, ask, authorization, gatewayBases } from "./gateway.js";

export * from "./public.js";

/** @type {typeof import("./api.js").connect} */
export async function connect(options = {}) {
  if (options.tls) throw new ParleyError("usage", "a page cannot set tls; install the certificates in the browser");
  return openClient({
    dials: gatewayBases(options).map((base) => async (events, signal) => {
      const ticket = await (options.ticket ? ask("ticket", options.ticket.bind(options, base), signal) : fetchTicket(base, options.token, signal));
      return openWebSocket(`${base.replace(/^http/, "ws")}/v1/ws?ticket=${encodeURIComponent(ticket)}`, events, signal);
    }),
    randomBytes: (count) => crypto.getRandomValues(new Uint8Array(count)),
    defer,
    captureContext: () => (task) => task(),
    onStopSignal: () => () => {},
    onExit: () => () => {},
  }, options);
}

/**
 * @param {string} base
 * @param {import("./api.js").ConnectOptions["token"]} token
 * @param {AbortSignal} signal
 * @returns {Promise<string>}
 */
async function fetchTicket(base, token, signal) {
  const response = await fetch(`${base}/v1/tickets`, { method: "POST", headers: await authorization(token, signal), signal }).catch(() => {
    throw new ParleyError(UNREACHABLE, `cannot reach a gateway at ${base}, or its --http-origin does not allow this page`);
  });
  if (!response.ok) throw rejection(response.status, await response.text());
  return (await response.json()).ticket;
}

/**
 * @param {string} url
 * @param {import("./session.js").LinkEvents} events
 * @param {AbortSignal} signal
 * @returns {Promise<import("./session.js").Link>}
 */
function openWebSocket(url, events, signal) {
  return new Promise((resolve, reject) => {
    if (signal.aborted) throw signal.reason;
    const socket = new WebSocket(url);
    signal.addEventListener("abort", () => {
      reject(signal.reason);
      socket.close();
    });
    socket.binaryType = "arraybuffer";
    socket.onmessage = ({ data }) => {
      if (typeof data === "string") events.lost("it sent text", tooOld());
      else events.data(new Uint8Array(data));
    };
    socket.onclose = ({ code }) => {
      reject(new ParleyError(UNREACHABLE, "the gateway did not accept the websocket"));
      events.lost(`the websocket closed with the code ${code}`, code === UNSUPPORTED_DATA ? tooOld() : undefined);
    };
    socket.onopen = () => resolve({
      write(data) {
        if (socket.readyState !== WebSocket.OPEN) return false;
        for (let start = 0; start < data.length; start += MESSAGE_BYTES) socket.send(data.subarray(start, start + MESSAGE_BYTES));
        return true;
      },
      close: () => socket.close(),
    });
  });
}

/** @type {MessageChannel | undefined} */
let channel;
/** @type {(() => void)[]} */
const deferred = [];

/**
 * Runs a task in a later event loop iteration. It avoids timers, which a hidden tab throttles to one per second.
 * @param {() => void} task
 */
function defer(task) {
  if (!channel) {
    channel = new MessageChannel();
    channel.port1.onmessage = () => deferred.shift()?.();
  }
  deferred.push(task);
  channel.port2.postMessage(null);
}
