// Tests of the client's integration with a program: invalid arguments, callbacks, asynchronous context and a web
// server.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { getEventListeners, once } from "node:events";
import http from "node:http";
import { after, afterEach, before, beforeEach, describe, it } from "node:test";
import { HANDLER_FAILED, NOT_DELIVERED, UNKNOWN, UsageError, connect } from "parley-mesh";
import { Gate, LIMIT, Machine, fails, randomName, range, until } from "./agents.js";

const timeout = LIMIT;

describe("a client", { timeout }, () => {
  let machine, p, topic;

  before(async () => {
    machine = new Machine();
    await machine.agent("a");
  });
  beforeEach(async () => {
    p = await machine.connect();
    topic = randomName();
  });
  afterEach(() => machine.closeClients());
  after(() => machine.end());

  const ask = (body, options) => p.request("a", topic, body, { timeout, ...options });

  it("rejects arguments that would have another meaning", async () => {
    await p.listen(topic, () => {});
    for (const options of [{ topic }, { node: "a" }, { type: "push" }, { size: 1 }, { ttl: 0 }, { ttl: new Date() }, { key: 0 }, { owner: 0 }]) {
      await fails(ask("", options), "usage", NOT_DELIVERED);
    }
    for (const call of [
      () => p.send("a", undefined),
      () => p.send("a", topic, "", 60000),
      () => p.listen(undefined, () => {}),
      () => p.listen(topic, { group: 7 }, () => {}),
      () => p.subscribe(topic, {}, "handler"),
      () => p.close({ grace: "5s" }),
      () => p.serve({ server: () => {} }),
      () => connect({ onError: "log" }),
    ]) {
      await assert.rejects(call, UsageError, String(call));
    }
    await ask("", { key: undefined, owner: null, wait: false, ttl: String(LIMIT) });
  });

  it("rejects a generator as a handler", async () => {
    function* plain() {
      yield "progress";
    }
    async function* later() {
      yield "progress";
    }
    for (const handler of [plain, later]) {
      await fails(p.listen(topic, handler), "usage");
      const listener = await p.listen(topic, (m) => handler(m));
      await fails(p.send("a", topic, "", { timeout }), "handler_failed", HANDLER_FAILED);
      await listener.drain();
    }
  });

  it("gives an error the stack of its caller", async () => {
    async function checkout(call) {
      await call();
    }
    const calls = [ask, () => p.listen("$", () => {}), () => p.map("none").get("key"), () => p.map("none").list(), () => connect({ agent: "b" })];
    for (const call of calls) await assert.rejects(checkout(call), { stack: /at async checkout/ });
  });

  it("gets advice in JavaScript syntax", async () => {
    await assert.rejects(p.send("nobody", topic, "", { timeout }), ({ message }) => /members\(\)/.test(message) && /wait: true/.test(message));
    const [{ name, status, self, since }] = await p.members({ timeout });
    assert.deepEqual([name, status, self, since <= new Date()], ["a", "alive", true, true]);
  });

  it("encodes bodies and replies with its hook", async () => {
    p = await machine.connect({ encode: (value) => value instanceof Set ? JSON.stringify([...value]) : undefined });
    await p.listen(topic, (m) => new Set([m.text]));
    assert.deepEqual((await ask(new Set([1]))).json(), ["[1]"]);
    assert.deepEqual((await ask("text")).json(), ["text"]);
    await assert.rejects(ask(7), /encode function must return/);
  });

  it("gives each message a copy of the context of listen", async () => {
    const user = new AsyncLocalStorage();
    await user.run("nobody", () => p.listen(topic, { slots: 4 }, async (m) => {
      const found = user.getStore();
      user.enterWith(m.text);
      await undefined;
      return [found, user.getStore()];
    }));
    const replies = await Promise.all(range(40).map((i) => ask(i)));
    assert.deepEqual(replies.map((reply) => reply.json()), range(40).map((i) => ["nobody", String(i)]));
  });

  it("counts a cancelled handler until it ends", async () => {
    const gate = new Gate();
    const controller = new AbortController();
    await p.listen(topic, (m) => gate.handler(m).catch(() => gate.opened));
    const first = fails(ask("first", { signal: controller.signal }), "canceled", UNKNOWN);
    await until(() => gate.began.length === 1);
    controller.abort();
    await first;
    await assert.rejects(ask("second", { timeout: 50 }));
    assert.equal(gate.began.length, 1);
    gate.open();
    assert.equal((await ask("third")).text, "third");
  });

  it("adds one listener to a signal of many calls", async () => {
    const controller = new AbortController();
    const { signal } = controller;
    await p.listen(topic, { slots: 20 }, new Gate().handler);
    const calls = range(20).map(() => assert.rejects(ask("", { signal }), { code: "canceled" }));
    assert.equal(getEventListeners(signal, "abort").length, 1);
    controller.abort();
    await Promise.all(calls);
    assert.equal(getEventListeners(signal, "abort").length, 0);
  });

  it("logs the rejection of an async onError", async (t) => {
    const log = t.mock.method(console, "error", () => {});
    p = await machine.connect({ onError: () => Promise.reject(new Error("no logger")) });
    await p.push("nobody", topic);
    await until(() => log.mock.callCount() === 1);
  });

  for (const stops of [1, 2]) {
    it(`${stops === 1 ? "finishes" : "cuts off"} the requests of its web server at stop number ${stops}`, async (t) => {
      const server = http.createServer().listen(0, "127.0.0.1");
      t.after(() => server.close());
      server.keepAliveTimeout = 2 * LIMIT;
      await once(server, "listening");
      const serving = p.serve({ server });
      const fetching = fetch(`http://127.0.0.1:${server.address().port}`).then((response) => response.text(), () => "cut off");
      const [, response] = await once(server, "request");
      p.stop();
      await until(() => !server.listening);
      await p.publish(topic, "", { confirm: true, timeout });
      if (stops === 1) response.end("done");
      else p.stop();
      await serving;
      assert.deepEqual([await fetching, p.connected], [stops === 1 ? "done" : "cut off", false]);
    });
  }
});
