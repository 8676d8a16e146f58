// The entry point for Node, which reaches a local agent at its unix socket, or a gateway.

import { randomBytes } from "node:crypto";
import http from "node:http";
import https from "node:https";
import { openClient } from "./client.js";
import { ParleyError, UNREACHABLE, rejection, textOf, tooOld } from "./errors.js";
import { findAgent } from "./find.js";
import { authorization, gatewayBase } from "./gateway.js";
import { WebSocketLink } from "./websocket.js";

export { HANDLER_FAILED, NOT_DELIVERED, Never, NotNow, ParleyError, UNKNOWN } from "./errors.js";

/** @typedef {import("./api.js").ConnectOptions} ConnectOptions */
/** @typedef {import("./session.js").Platform["dial"]} Dial */
/** @typedef {import("node:stream").Duplex} Socket */

const STOP_SIGNALS = ["SIGINT", "SIGTERM"];
const ECHO_TIME = 500; // in which a further signal is the same stop: npm and timeout(1) deliver one twice
const RESPONSE_CHARACTERS = 64 << 10;

/** @type {typeof import("./api.js").connect} */
export async function connect(options = {}) {
  return openClient({ dial: options.url ? dialGateway(options) : dialLocal(options), defer: setImmediate, onStopSignal, onExit }, options);
}

/**
 * After its first success, the returned function dials only the agent of that name.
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
    const socket = await upgrade(
      http.request({ socketPath, path: "/v1/session", headers, signal, agent: false }),
      (status, body) => status === 400 || status === 404 ? tooOld() : rejection(status, body),
      (reason) => `no agent answers at ${socketPath}: ${reason}; start one with "parley agent"`,
    );
    watch(socket, events.data, events.lost);
    return linkTo(socket);
  };
}

/**
 * @param {ConnectOptions} options
 * @returns {Dial}
 */
function dialGateway(options) {
  const base = gatewayBase(options);
  return async (events, signal) => {
    const query = options.ticket ? `?ticket=${encodeURIComponent(await options.ticket())}` : "";
    const headers = {
      ...(options.ticket ? {} : authorization(options.token)),
      "Connection": "Upgrade",
      "Upgrade": "websocket",
      "Sec-WebSocket-Version": "13",
      "Sec-WebSocket-Key": randomBytes(16).toString("base64"),
    };
    const request = (base.startsWith("https") ? https : http).request(`${base}/v1/ws${query}`, { headers, signal, agent: false });
    const socket = await upgrade(request, rejection, (reason) => `no gateway answers at ${base}: ${reason}`);
    const link = new WebSocketLink(linkTo(socket), events);
    watch(socket, (data) => link.read(data), events.lost);
    return link;
  };
}

/**
 * Sends a request, and returns its upgraded connection.
 * @param {http.ClientRequest} request
 * @param {(status: number | undefined, body: string) => ParleyError} rejected
 * @param {(reason: string) => string} unanswered
 * @returns {Promise<Socket>}
 */
function upgrade(request, rejected, unanswered) {
  return new Promise((resolve, reject) => {
    request.on("error", (error) => reject(new ParleyError(UNREACHABLE, unanswered(textOf(error.cause ?? error)))));
    request.on("response", (response) => {
      let body = "";
      response.setEncoding("utf8");
      response.on("data", (text) => {
        body += text;
        if (body.length > RESPONSE_CHARACTERS) request.destroy();
      });
      response.on("close", () => reject(rejected(response.statusCode, body)));
    });
    request.on("upgrade", (_, socket, rest) => {
      socket.setNoDelay(true);
      if (rest.length > 0) socket.unshift(rest);
      resolve(socket);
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
  // The slice of a Buffer is no copy, so a body would keep its whole chunk alive.
  socket.on("data", (chunk) => onData(new Uint8Array(chunk.buffer, chunk.byteOffset, chunk.length)));
  socket.on("error", (error) => onLost(error.message));
  socket.on("end", () => onLost("the agent closed it"));
  socket.on("close", () => onLost("the agent closed it"));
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

/** @param {() => void} stop */
function onStopSignal(stop) {
  let isServing = true;
  let awaitsEcho = false;

  function onSignal() {
    if (awaitsEcho) return;
    awaitsEcho = true;
    // Timers run before input, so an echo that has waited behind a busy handler gets one more turn.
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
    if (!awaitsEcho) restore(); // a quick drain is over before the echo, which must not end the program while it closes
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
