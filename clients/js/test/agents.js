// Helpers that run real agents. PARLEY_TEST_PROGRAM is the path of the parley command.

import assert from "node:assert/strict";
import { execFile, execFileSync, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import os from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { ParleyError, connect } from "parley-mesh";

export const LIMIT = 120000; // milliseconds after which a test counts as hung
export const TOKEN = "a-token-for-the-tests";
export const MIB = 1 << 20;

const program = process.env.PARLEY_TEST_PROGRAM;

export const randomName = () => randomBytes(4).toString("hex");

/**
 * A Machine points the environment at a new socket directory and cluster name, and owns the processes and clients
 * that it starts.
 */
export class Machine {
  dir = fs.mkdtempSync(path.join(os.tmpdir(), "js"));
  errors = [];
  #processes = [];
  #clients = [];

  constructor() {
    for (const name of Object.keys(process.env)) {
      if (/^PARLEY_(?!TEST_)/.test(name)) delete process.env[name];
    }
    Object.assign(process.env, { PARLEY_SOCKET_DIR: this.dir, PARLEY_CLUSTER: randomName(), PARLEY_PROFILE: "lan", XDG_CONFIG_HOME: this.dir });
  }

  /** Returns a machine that is cleaned up when the test finishes. */
  static of(t) {
    const machine = new Machine();
    t.after(() => machine.end());
    return machine;
  }

  spawn(command, args, options) {
    const child = spawn(command, args, options);
    child.ended = once(child, "close");
    this.#processes.push(child);
    return child;
  }

  async agent(name, ...flags) {
    const agent = new Agent(this, name, flags);
    await agent.start();
    return agent;
  }

  async connect(options) {
    const client = await connect({ onError: (error) => this.errors.push(error), ...options });
    this.#clients.push(client);
    return client;
  }

  get codes() {
    return this.errors.map((error) => error.code);
  }

  async closeClients() {
    await Promise.all(this.#clients.splice(0).map((client) => client.close({ grace: 0 })));
    this.errors = [];
  }

  async end() {
    for (const child of this.#processes) child.kill("SIGKILL");
    await Promise.all(this.#processes.map((child) => child.ended));
    await this.closeClients();
    fs.rmSync(this.dir, { recursive: true });
  }
}

/** A running "parley agent" with an outbox and a gateway. */
class Agent {
  constructor(machine, name, flags) {
    Object.assign(this, { machine, name, flags, socket: path.join(machine.dir, `${name}.sock`) });
  }

  async start() {
    const ready = path.join(this.machine.dir, randomName());
    const args = ["agent", "--name", this.name, "--bind", "127.0.0.1:0", "--http", "127.0.0.1:0",
      "--data-dir", path.join(this.machine.dir, this.name), "--ready-file", ready, ...this.flags];
    this.process = this.machine.spawn(program, args, { env: { ...process.env, PARLEY_HTTP_TOKEN: TOKEN }, stdio: "ignore" });
    await until(() => fs.existsSync(ready) || this.process.exitCode !== null);
  }

  run(...args) {
    return execFileSync(program, [...args, "--socket", this.socket], { encoding: "utf8", timeout: LIMIT });
  }

  /**
   * Unlike run, this does not block the event loop, which a client needs in order to reconnect while the agent holds
   * its job.
   */
  async listOutbox(...flags) {
    return (await promisify(execFile)(program, ["outbox", "ls", "--json", ...flags, "--socket", this.socket], { timeout: LIMIT })).stdout;
  }

  get info() {
    return JSON.parse(this.run("info", "--json"));
  }

  async kill(signal = "SIGKILL") {
    this.process.kill(signal);
    await this.process.ended;
  }

  async freeze() {
    this.process.kill("SIGSTOP");
    await until(() => execFileSync("ps", ["-o", "state=", "-p", String(this.process.pid)], { encoding: "utf8" }).startsWith("T"));
  }
}

/**
 * Starts a proxy for the agent's socket and connects a client through it. The forge function may rewrite what the
 * agent sends.
 */
export async function startProxy(t, agent, forge = (text) => text) {
  const proxy = { forge, received: 0 };
  const socket = path.join(agent.machine.dir, "proxy");
  const server = net.createServer((near) => {
    const far = net.connect(agent.socket).on("error", () => near.destroy());
    near.on("error", () => {}).on("close", () => far.destroy()).pipe(far);
    proxy.cut = () => near.destroy();
    far.on("data", (data) => {
      proxy.received += data.length;
      near.write(proxy.forge(data.toString("latin1")), "latin1");
    });
  }).listen(socket);
  t.after(() => server.close());
  await once(server, "listening");
  proxy.client = await agent.machine.connect({ socket });
  return proxy;
}

export async function until(condition) {
  const deadline = performance.now() + LIMIT;
  while (!await condition()) {
    assert.ok(performance.now() < deadline, `timed out waiting for ${condition}`);
    await sleep(5);
  }
}

/** Returns the error of a call that must fail. If code is undefined, any code is accepted. */
export async function fails(call, code, outcome) {
  const error = await call.then(() => assert.fail("it succeeded"), (thrown) => thrown);
  assert.ok(error instanceof ParleyError, error);
  assert.deepEqual([error.code, error.outcome], [code ?? error.code, outcome], error);
  return error;
}

/** A Gate provides a handler that blocks until the gate is opened. */
export class Gate {
  began = [];
  cancelled = [];

  constructor() {
    this.opened = new Promise((resolve) => {
      this.open = resolve;
    });
  }

  handler = async (message) => {
    this.began.push(message);
    await Promise.race([this.opened, once(message.signal, "abort")]);
    if (message.signal.aborted) {
      this.cancelled.push(message);
      throw message.signal.reason;
    }
    return message.body;
  };
}

export async function collect(subscription) {
  const messages = [];
  for await (const message of subscription) messages.push(message);
  return messages;
}

export const range = (count) => Array.from({ length: count }, (_, i) => i);
