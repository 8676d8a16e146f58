// Gateways behind proxies that break, and agents that are replaced.

import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { test } from "node:test";
import { UNKNOWN, connect } from "parley-mesh";
import { Gate, LIMIT as timeout, Machine, TOKEN, fails, startProxy, until } from "./agents.js";

/** Starts a server that is closed when the test finishes, and returns its URL. */
async function serve(t, onConnection) {
  const server = net.createServer((socket) => onConnection(socket.on("error", () => {}))).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/** A Deployment is an agent, a proxy in front of its gateway, and a client of that proxy. */
class Deployment {
  token = TOKEN;
  dropsUploads = false;
  lastUpload;
  #sockets = [];
  #port;

  async start(t) {
    this.machine = Machine.of(t);
    this.agent = await this.machine.agent("a", "--grace", "200ms");
    this.switchTo(this.agent);
    this.url = await serve(t, (near) => this.#pass(near));
    this.client = await this.machine.connect({ url: this.url, token: async () => this.token });
    return this;
  }

  #pass(near) {
    const far = net.connect(this.#port, "127.0.0.1").on("error", () => near.destroy());
    this.#sockets.push(near);
    far.pipe(near).on("close", () => far.destroy());
    near.on("data", (data) => {
      this.lastUpload = data;
      if (!this.dropsUploads) far.write(data);
    });
  }

  switchTo(agent) {
    this.#port = Number(new URL(agent.info.http.url).port);
    this.cut();
  }

  cut() {
    this.dropsUploads = false;
    for (const socket of this.#sockets.splice(0)) socket.destroy();
  }

  async beginJob(options) {
    const gate = new Gate();
    await this.client.listen("job", { group: "workers" }, gate.handler);
    this.job = await this.client.outbox("@workers", "job", "tea", { result: true, timeout, ...options });
    await until(() => gate.began.length > 0);
    return gate;
  }

  async assertRanOnce(gate) {
    assert.equal((await this.job.result()).text, "tea");
    assert.deepEqual([gate.began.length, gate.cancelled.length], [1, 0]);
  }

  /**
   * Speeds up the clock so that a refusal appears to last for half a minute, and checks that serve fails with code.
   */
  async assertServeFails(t, code) {
    await until(() => this.machine.codes.includes(code));
    assert.deepEqual([this.client.node, this.client.connected], ["a", false]);
    const now = performance.now.bind(performance);
    t.mock.method(performance, "now", () => now() * 1000);
    const later = setTimeout;
    t.mock.method(globalThis, "setTimeout", (task, delay) => later(task, delay <= 1000 ? 10 : delay)); // shortens the delay between attempts
    await fails(this.client.serve(), code, undefined);
  }
}

test("a job outlives its connection and a lost answer", { timeout }, async (t) => {
  const d = await new Deployment().start(t);
  const gate = await d.beginJob({ once: true });
  d.cut();
  await until(() => d.machine.errors.length > 0 && d.client.connected);
  await d.client.outbox("away", "job", "", { timeout }); // once this returns, the job has been redelivered
  d.dropsUploads = true;
  d.lastUpload = undefined;
  gate.open();
  await until(() => d.lastUpload);
  d.cut();
  await d.assertRanOnce(gate);
});

test("a job outlives its agent", { timeout }, async (t) => {
  const d = await new Deployment().start(t);
  const gate = await d.beginJob();
  await d.agent.kill("SIGTERM");
  await until(() => !d.client.connected);
  gate.open();
  await d.agent.start();
  d.switchTo(d.agent);
  await d.assertRanOnce(gate);
});

test("a worker fails over to another node, but its keys and job handles do not", { timeout }, async (t) => {
  const d = await new Deployment().start(t);
  await d.client.listen("job", { group: "workers" }, () => {});
  const job = await d.client.outbox("away", "job", "", { key: "k", timeout });
  d.switchTo(await d.machine.agent("b"));
  await until(() => d.client.node === "b");
  assert.equal(await d.client.send("@workers", "job", "", { wait: true, timeout }), "b");
  await fails(d.client.outbox("away", "job", "", { key: "k" }), "agent_replaced", UNKNOWN);
  await fails(job.cancel(), "agent_replaced", undefined);
});

test("shared jobs and their keys fail over", { timeout }, async (t) => {
  const d = await new Deployment().start(t);
  const host = await d.machine.agent("host", "--outbox-at", "host");
  d.switchTo(await d.machine.agent("web", "--outbox-at", "host", "--join", host.info.addr));
  const worker = await d.machine.connect({ socket: host.socket });
  await worker.listen("job", { group: "g" }, (m) => m.body);
  const client = await d.machine.connect({ url: [d.url], token: TOKEN });
  const storeShared = () => client.outbox("@g", "job", "x", { key: "k", result: true, timeout });
  const storeLocal = () => client.outbox("away", "job", "", { key: "k", timeout });
  const send = () => client.send("@g", "job", "", { key: "k", owner: "o", wait: true, timeout });
  const job = await storeShared();
  const sharedHandles = [job, client.job(job.id)];
  const localHandles = [await storeLocal(), client.job("@g/1"), client.job("@g/1885979862345671234")];
  await send();

  d.switchTo(host);
  assert.deepEqual([(await storeShared()).id, client.node], [job.id, "host"]);
  for (const handle of sharedHandles) assert.equal((await handle.result()).text, "x");
  for (const handle of localHandles) await fails(handle.cancel(), "agent_replaced", undefined);
  await fails(storeLocal(), "agent_replaced", UNKNOWN);
  await fails(send(), "agent_replaced", UNKNOWN);

  for (const agent of [d.agent, await d.machine.agent("b", "--outbox-at", "b")]) {
    d.switchTo(agent);
    await until(() => client.node === agent.name);
    await fails(job.status(), "agent_replaced", undefined);
    await fails(storeShared(), "agent_replaced", UNKNOWN);
  }
});

test("a wait outlasts an outage of the shared outbox", { timeout }, async (t) => {
  const proxy = await startProxy(t, await Machine.of(t).agent("a"));
  const job = await proxy.client.outbox("@g", "job", "", { timeout });
  await job.cancel({ timeout });
  let faults = 3; // a real agent sends one fault per hour of an outage
  proxy.forge = (text) => text.replace(/"type":"result"/, (result) => {
    return faults-- > 0 ? '"type":"fault","error":{"code":"unavailable","message":"the host is down"}' : result;
  });
  await fails(job.status({ timeout }), "unavailable", undefined);
  assert.equal((await job.wait()).state, "cancelled");
});

test("a new job does not wait behind one from before the reconnect", { timeout }, async (t) => {
  const d = await new Deployment().start(t);
  await d.beginJob();
  const other = await d.machine.agent("b");
  d.switchTo(other);
  await until(() => d.client.node === "b");
  await d.client.outbox("@workers", "job", "", { timeout });
  await until(async () => (await other.listOutbox()).includes("before a reconnect"));
});

test("a sender fails over only with an array of URLs", { timeout }, async (t) => {
  const d = await new Deployment().start(t);
  const mover = await d.machine.connect({ url: [d.url], token: TOKEN });
  d.switchTo(await d.machine.agent("b"));
  await until(() => mover.node === "b" && (d.machine.codes.includes("usage") || d.client.node !== "a"));
  assert.deepEqual([d.client.node, d.client.connected, d.machine.codes.includes("agent_replaced")], ["a", false, true]);
  d.switchTo(d.agent);
  await until(() => d.client.connected && mover.node === "a");
});

test("serve fails at another node without a group", { timeout }, async (t) => {
  const d = await new Deployment().start(t);
  await d.client.listen("job", () => {});
  d.switchTo(await d.machine.agent("b"));
  await d.assertServeFails(t, "agent_replaced");
});

test("serve fails while the token is refused", { timeout }, async (t) => {
  const d = await new Deployment().start(t);
  await d.client.subscribe("news", () => {});
  d.token = "another-token-of-that-length";
  d.cut();
  await d.assertServeFails(t, "unauthorized");
});

test("two refusals around an outage do not count as a permanent refusal", { timeout }, async (t) => {
  const d = await new Deployment().start(t);
  const tokens = [TOKEN, "another-token-of-that-length", "another-token-of-that-length"];
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + (tokens.length === 0 ? 30000 : 0));
  const client = await d.machine.connect({ url: d.url, token: () => tokens.shift() ?? TOKEN });
  await client.listen("job", () => {});
  d.cut();
  await until(() => tokens.length === 0 && client.connected);
  await client.send("a", "job", "", { wait: true, timeout });
});

test("a silent URL delays no other, and a websocket ends with a close frame", { timeout }, async (t) => {
  const d = await new Deployment().start(t);
  await d.client.close();
  await until(() => d.lastUpload.at(-8) === 0x88);
  const later = setTimeout;
  t.mock.method(globalThis, "setTimeout", (task, delay) => later(task, delay === 10000 ? 2 * timeout : delay)); // no attempt times out
  await d.machine.connect({ url: [await serve(t, (socket) => socket.resume()), d.url], token: () => TOKEN });
});

test("a timeout error identifies the function or the gateway that hangs", { timeout }, async (t) => {
  const url = await serve(t, (socket) => socket.resume());
  const later = setTimeout;
  t.mock.method(globalThis, "setTimeout", (task, delay) => later(task, delay === 10000 ? 1 : delay));
  for (const [options, cause] of [
    [{ token: () => new Promise(() => {}) }, /^the token function did not return/],
    [{ ticket: () => new Promise(() => {}) }, /^the ticket function did not return/],
    [{ ticket: () => Promise.reject(new Error("logged out")) }, /^the ticket function threw.*logged out/],
    [{ token: () => TOKEN }, /^cannot reach a gateway at http/],
  ]) {
    assert.match((await fails(connect({ url, ...options }), "agent_unreachable", undefined)).message, cause);
  }
});

test("an upgrade needs its Sec-WebSocket-Accept", { timeout }, async (t) => {
  const url = await serve(t, (socket) => socket.resume().write("HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"));
  assert.match((await fails(connect({ url, token: TOKEN }), "agent_unreachable", undefined)).message, /Sec-WebSocket-Accept/);
});

test("errors for rejections by nginx explain the cause", { timeout }, async (t) => {
  for (const [title, code, advice] of [
    ["No required SSL certificate was sent", "bad_certificate", /client certificate/],
    ["The plain HTTP request was sent to HTTPS port", "agent_unreachable", /an https url/],
  ]) {
    const url = await serve(t, (socket) => socket.resume().end(`HTTP/1.1 400 Bad Request\r\n\r\n<title>400 ${title}</title>`));
    assert.match((await fails(connect({ url, token: TOKEN }), code, undefined)).message, advice);
  }
});
