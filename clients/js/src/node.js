// The entry point for Node, which reaches a local agent at its unix socket, or a gateway.

import { AsyncResource } from "node:async_hooks";
import { randomBytes } from "node:crypto";
import http from "node:http";
import https from "node:https";
import { createSecureContext } from "node:tls";
import { certificateError, proxyRejection } from "./certificates.js";
import { optionsOf } from "./checks.js";
import { openClient } from "./client.js";
import { ParleyError, UNREACHABLE, rejection, textOf, tooOld } from "./errors.js";
import { findAgent, isDenied, permissionDenied } from "./find.js";
import { ask, authorization, gatewayBases } from "./gateway.js";
import { WebSocketLink, acceptFor } from "./websocket.js";

export * from "./public.js";

/** @typedef {import("./api.js").ConnectOptions} ConnectOptions */
/** @typedef {import("./session.js").Dial} Dial */
/** @typedef {import("node:net").Socket} Socket */

const STOP_SIGNALS = ["SIGINT", "SIGTERM"];
const ECHO_TIME = 500; // a signal within this time is a duplicate: npm and timeout(1) deliver signals twice
const CLOSE_TIME = 1000; // to write a WebSocket's last bytes
const RESPONSE_CHARACTERS = 64 << 10;

/** @type {typeof import("./api.js").connect} */
export async function connect(options = {}) {
  options = optionsOf("connect", options);
  if (options.tls) checkTLS(options.tls);
  const dials = options.url ? gatewayBases(options).map((base) => dialGateway(base, options)) : [dialLocal(options)];
  return await openClient({ dials, randomBytes, defer: setImmediate, captureContext, onStopSignal, onExit }, options);
}

/** @param {object} tls */
function checkTLS(tls) {
  try {
    createSecureContext(tls);
  } catch (e) {
    throw new ParleyError("usage", `tls is invalid: ${textOf(e)}; pass the contents of the files, not their paths`);
  }
}

/**
 * Returns a Dial for the local agent. Once it has found an agent, it reconnects only to one with the same name.
 * @param {ConnectOptions} options
 * @returns {Dial}
 */
function dialLocal(options) {
  const fixedPath = options.socket || (options.agent ? undefined : process.env.PARLEY_SOCKET);
  let name = options.agent || process.env.PARLEY_AGENT;
  return async (events, signal) => {
    let socketPath = fixedPath;
    if (!socketPath) ({ name, socket: socketPath } = await findAgent(name));
    const headers = { Host: "localhost", Connection: "Upgrade", Upgrade: "parley" };
    const { socket } = await upgrade(
      http.request({ socketPath, path: "/v1/session", headers, signal, agent: false }),
      (status, body) => status === 400 || status === 404 ? tooOld() : rejection(status, body),
      (error) => isDenied(error) ? permissionDenied(String(socketPath)) :
        new ParleyError(UNREACHABLE, `cannot reach an agent at ${socketPath}: ${reasonOf(error)}; start one with "parley agent"`),
    );
    watch(socket, events.data, events.lost);
    return linkTo(socket);
  };
}

/**
 * @param {string} base
 * @param {ConnectOptions} options
 * @returns {Dial}
 */
function dialGateway(base, options) {
  return async (events, signal) => {
    const ticket = options.ticket && options.ticket.bind(options, base);
    const query = ticket ? `?ticket=${encodeURIComponent(await ask("ticket", ticket, signal))}` : "";
    const headers = {
      ...(ticket ? {} : await authorization(options.token, signal)),
      "Connection": "Upgrade",
      "Upgrade": "websocket",
      "Sec-WebSocket-Version": "13",
      "Sec-WebSocket-Key": randomBytes(16).toString("base64"),
    };
    const tls = /** @type {https.RequestOptions | undefined} */ (options.tls);
    const request = (base.startsWith("https") ? https : http).request(`${base}/v1/ws${query}`, { ...tls, headers, signal, agent: false });
    const { socket, response } = await upgrade(
      request,
      (status, body) => proxyRejection(base, status, body) ?? rejection(status, body),
      (error) => certificateError(base, error, request.socket) ??
        new ParleyError(UNREACHABLE, `cannot reach a gateway at ${base}: ${reasonOf(error)}`),
    );
    if (response.headers["sec-websocket-accept"] !== acceptFor(headers["Sec-WebSocket-Key"])) {
      socket.destroy();
      throw new ParleyError(UNREACHABLE, `${base} responded with an invalid Sec-WebSocket-Accept; check the url and its proxy`);
    }
    const link = new WebSocketLink({ ...linkTo(socket), close: () => closeAfterWrites(socket) }, events);
    watch(socket, (data) => link.read(data), events.lost);
    return link;
  };
}

/** @param {Error} error */
const reasonOf = (error) => textOf(error.cause ?? error);

/** @param {Socket} socket */
function closeAfterWrites(socket) {
  socket.end(() => socket.destroy());
  setTimeout(() => socket.destroy(), CLOSE_TIME).unref();
}

/**
 * @param {http.ClientRequest} request
 * @param {(status: number | undefined, body: string) => ParleyError} rejected
 * @param {(error: Error) => ParleyError} unanswered
 * @returns {Promise<{socket: Socket, response: http.IncomingMessage}>}
 */
function upgrade(request, rejected, unanswered) {
  return new Promise((resolve, reject) => {
    request.on("error", (error) => reject(unanswered(error)));
    request.on("response", (response) => {
      let body = "";
      response.setEncoding("utf8");
      response.on("data", (text) => {
        body += text;
        if (body.length > RESPONSE_CHARACTERS) request.destroy();
      });
      response.on("close", () => reject(rejected(response.statusCode, body)));
    });
    request.on("upgrade", (response, socket, rest) => {
      socket.setNoDelay(true);
      if (rest.length > 0) socket.unshift(rest);
      resolve({ socket, response });
    });
    request.end();
  });
}

/**
 * @param {Socket} socket
 * @param {(data: Uint8Array) => void} onData
 * @param {(reason: string) => void} onLost
 */
function watch(socket, onData, onLost) {
  // Buffer.slice does not copy, so a body would keep its whole chunk alive.
  socket.on("data", (chunk) => onData(new Uint8Array(chunk.buffer, chunk.byteOffset, chunk.length)));
  socket.on("error", (error) => onLost(error.message));
  socket.on("end", () => onLost("closed by the agent"));
  socket.on("close", () => onLost("closed by the agent"));
}

/**
 * @param {Socket} socket
 * @returns {import("./session.js").Link}
 */
function linkTo(socket) {
  return {
    write(data) {
      if (!socket.writable) return false;
      socket.write(data);
      return true;
    },
    close: () => socket.destroy(),
  };
}

/** @type {import("./session.js").Platform["captureContext"]} */
function captureContext() {
  const captured = new AsyncResource("ParleyListener");
  // enterWith changes the current resource, so each task needs a new one.
  return (task) => captured.runInAsyncScope(() => new AsyncResource("ParleyMessage").runInAsyncScope(task));
}

/** @param {() => void} stop */
function onStopSignal(stop) {
  let isServing = true;
  let awaitsEcho = false;

  function onSignal() {
    if (awaitsEcho) return;
    awaitsEcho = true;
    // Timers run before I/O, so wait one more iteration for a duplicate that was delayed by a busy handler.
    setTimeout(() => setImmediate(endEchoes), ECHO_TIME).unref();
    stop();
  }

  function endEchoes() {
    awaitsEcho = false;
    if (!isServing) restore();
  }

  function restore() {
    for (const signal of STOP_SIGNALS) process.off(signal, onSignal);
  }

  for (const signal of STOP_SIGNALS) process.on(signal, onSignal);
  return () => {
    isServing = false;
    if (!awaitsEcho) restore(); // a quick drain can finish before the duplicate signal, which must not kill the program
  };
}

/** @type {Set<() => void>} */
const exitTasks = new Set();

function runExitTasks() {
  for (const task of exitTasks) task();
}

/**
 * All clients share one listener, since Node warns of more than ten.
 * @param {() => void} task
 */
function onExit(task) {
  if (exitTasks.size === 0) process.on("exit", runExitTasks);
  exitTasks.add(task);
  return () => {
    exitTasks.delete(task);
    if (exitTasks.size === 0) process.off("exit", runExitTasks);
  };
}
