// Each kind of message between two agents, over the unix socket and over the gateway.

import assert from "node:assert/strict";
import { after, afterEach, before, beforeEach, describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { HANDLER_FAILED, NOT_DELIVERED, Never, NotNow, UNKNOWN, connect } from "parley-mesh";
import { Gate, LIMIT, MIB, Machine, TOKEN, collect, fails, randomName, range, until } from "./agents.js";

const timeout = LIMIT;

for (const transport of ["socket", "gateway"]) {
  describe(`over the ${transport}`, () => {
    const addresses = {};
    let machine, agentA, a, b, topic;

    before(async () => {
      machine = new Machine();
      agentA = await machine.agent("a");
      for (const agent of [agentA, await machine.agent("b", "--join", agentA.info.addr)]) {
        addresses[agent.name] = transport === "socket" ? { agent: agent.name } : { url: agent.info.http.url, token: TOKEN };
      }
    });
    beforeEach(async () => {
      a = await machine.connect(addresses.a);
      b = await machine.connect(addresses.b);
      topic = randomName();
    });
    afterEach(() => machine.closeClients());
    after(() => machine.end());

    const ask = (body, node = "b", options = {}) => a.request(node, topic, body, { wait: true, timeout, ...options });

    it("rejects invalid arguments", async () => {
      for (const topics of [[], ""]) await fails(b.listen(topics, () => {}), "usage");
      await fails(b.listen(topic, { slots: 0 }, () => {}), "usage");
      await fails(b.subscribe(topic, { limit: 0 }), "usage");
      await fails(connect({ ...addresses.a, wait: "1" }), "usage");
      for (const options of [{ timeout: "60000" }, { signal: new AbortController() }, { headers: new Map([["a", "b"]]) }]) {
        await fails(ask("", "b", options), "usage", NOT_DELIVERED);
      }
      for (const body of [Promise.resolve("tea"), new Blob(["tea"]), new Set(["tea"])]) await assert.rejects(b.publish(topic, body), TypeError);
      await fails(b.send("a", "x".repeat(2 * MIB)), "usage", NOT_DELIVERED);
      await fails(b.subscribe("x".repeat(2 * MIB)), "usage", NOT_DELIVERED);
      assert.deepEqual(machine.errors, []);
    });

    it("rejects invalid headers without printing them", async () => {
      for (const headers of ["authorization: Bearer SECRET", { tok: undefined }, { tok: null }, { SECRET: 1 }, { tok: ["SECRET"] }]) {
        const error = await fails(ask("", "b", { headers }), "usage", NOT_DELIVERED);
        assert.doesNotMatch(error.message, /SECRET/);
      }
    });

    it("fails a message whatever its handler throws", async () => {
      const thrown = [Object.create(null), Object.assign(new Error(), { message: { status: 500 } })];
      await b.listen(topic, (m) => Promise.reject(thrown[m.json()]));
      for (const i of [0, 1]) await fails(ask(i), "handler_failed", HANDLER_FAILED);
    });

    it("carries each kind of body", async () => {
      await b.listen(topic, (m) => m.body);
      const binary = Uint8Array.from(range(MIB));
      assert.equal(Buffer.compare((await ask(binary)).body, binary), 0);
      for (const [body, text] of [[undefined, ""], ["grün\n", "grün\n"], [Buffer.from("-tea-").subarray(1, 4), "tea"], [null, "null"]]) {
        assert.equal((await ask(body)).text, text);
      }
      const reply = await ask({ tea: [1] });
      assert.deepEqual([reply.node, reply.json()], ["b", { tea: [1] }]);
      await fails(ask(new ArrayBuffer(MIB + 1)), "too_large", NOT_DELIVERED);
      await fails(a.publish(topic, new ArrayBuffer(MIB + 1)), "too_large", NOT_DELIVERED);
    });

    it("passes a message's metadata to the handler", async () => {
      const got = [];
      await b.listen(`${topic}.*`, { group: topic }, (m) => got.push(m));
      const headers = { trace: '100% "ü"' };
      assert.equal(await a.send(`@${topic}`, `${topic}.x`, "tea", { headers, wait: true, ttl: LIMIT, timeout }), "b");
      const [m] = got;
      assert.deepEqual([m.kind, m.sender, m.topic, m.group, m.headers, m.text], ["send", "a", `${topic}.x`, `@${topic}`, headers, "tea"]);
    });

    it("pushes, broadcasts and stores", async () => {
      const got = [];
      await b.listen(topic, (m) => got.push(m));
      await ask();
      for (const i of range(200)) await a.push("b", topic, i, { timeout });
      await a.flush();
      await until(() => got.length === 201);
      assert.deepEqual(got.slice(1).map((m) => m.json()), range(200));
      assert.deepEqual(await a.broadcast(topic, "", { reliable: true, timeout }), { members: 1, handled: ["b"] });
      const store = () => a.outbox("b", topic, "", { key: topic, timeout });
      assert.equal((await store()).id, (await store()).id);
      await until(() => got.length === 203);
      assert.deepEqual(got.slice(-3).map((m) => m.kind), ["push", "broadcast", "outbox"]);
    });

    it("rejects an empty value that would widen the audience or drop a delay", async () => {
      const usage = { code: "usage", message: /must be .*, not ""/ };
      await assert.rejects(a.broadcast(topic, "", { to: "" }), usage);
      await assert.rejects(a.send("@all", topic, "", { owner: "" }), usage);
      await assert.rejects(a.subscribe(topic, { group: "" }, () => {}), usage);
      await assert.rejects(a.outbox("b", topic, "", { at: "" }), usage);
      await assert.rejects(a.outbox("b", topic, "", { delay: "" }), usage);
    });

    it("fails the message of a handler that throws or replies too much", async () => {
      await b.listen(topic, (m) => new Uint8Array(m.json()));
      await fails(ask("no JSON"), "handler_failed", HANDLER_FAILED);
      assert.ok(machine.errors[0].cause instanceof SyntaxError);
      await fails(ask(MIB + 1), "handler_failed", HANDLER_FAILED);
      assert.deepEqual(machine.codes, ["handler_failed", "too_large"]);
      assert.equal((await ask(3)).body.length, 3);
    });

    it("passes NotNow and Never to the outbox", async () => {
      const thrown = [new Never("no such account"), new NotNow()];
      await b.listen(topic, () => Promise.reject(thrown.pop()));
      await a.outbox("b", topic, "", { timeout });
      await until(() => thrown.length === 0);
      await until(() => agentA.run("outbox", "ls", "--json").split("\n").some((line) => line.includes(topic) && line.includes('"failed"')));
      assert.deepEqual(machine.errors, []);
    });

    it("runs as many handlers as it has slots", async () => {
      const gate = new Gate();
      await b.listen(topic, { group: topic, slots: 3 }, gate.handler);
      const calls = range(10).map((i) => ask(i, `@${topic}`));
      await until(() => gate.began.length === 3);
      await sleep(50);
      assert.equal(gate.began.length, 3);
      gate.open();
      assert.deepEqual((await Promise.all(calls)).map((reply) => reply.json()), range(10));
    });

    it("lets calls beyond the window wait", async () => {
      await b.listen(topic, { slots: 64 }, (m) => m.body.length);
      await ask();
      const sizes = [...range(1500), ...range(20).fill(MIB)];
      const replies = await Promise.all(sizes.map((size) => ask(new Uint8Array(size))));
      assert.deepEqual(replies.map((reply) => reply.json()), sizes);
    });

    it("aborts only the handler of the aborted call", async () => {
      const gate = new Gate();
      const controller = new AbortController();
      await a.listen(topic, { slots: 2 }, gate.handler);
      const [first, second] = [ask("first", "a", { signal: controller.signal }), ask("second", "a")];
      await until(() => gate.began.length === 2);
      controller.abort();
      await fails(first, "canceled", UNKNOWN);
      await until(() => gate.cancelled.length > 0);
      gate.open();
      assert.equal((await second).text, "second");
      assert.deepEqual([gate.cancelled.map((m) => m.text), machine.errors], [["first"], []]);
      await fails(ask("third", "a", { signal: controller.signal }), "canceled", NOT_DELIVERED);
    });

    it("finishes the work in a drain", async () => {
      const gate = new Gate();
      const listener = await b.listen(topic, gate.handler);
      const call = ask("tea");
      await until(() => gate.began.length > 0);
      const draining = listener.drain();
      assert.equal(await Promise.race([draining, sleep(50, "still")]), "still");
      gate.open();
      await draining;
      assert.equal((await call).text, "tea");
      await fails(a.send("b", topic, "", { timeout }), "no_listener", NOT_DELIVERED);
    });

    it("cancels after the grace of close", async () => {
      const gate = new Gate();
      await b.listen(topic, gate.handler);
      const failing = fails(ask(), undefined, UNKNOWN);
      await until(() => gate.began.length > 0);
      await b.close({ grace: 10 });
      assert.equal(gate.cancelled.length, 1);
      await failing;
      await fails(b.send("a", topic), "usage", NOT_DELIVERED);
    });

    it("lets a handler stop serve", async () => {
      await b.listen(topic, () => b.stop());
      await Promise.all([b.serve(), ask()]);
      assert.equal(b.connected, false);
    });

    it("rejects wrong options", async () => {
      for (const call of [
        () => b.listen(topic, { slots: 5000 }, () => {}),
        () => b.listen(topic, { groop: "x" }, () => {}),
        () => b.listen(topic, () => {}, { group: "x" }),
        () => b.subscribe(topic, () => {}, { group: "x" }),
        () => b.send("a", topic, "", { wiat: true }),
        () => b.send("a", topic, "", { timeout: "5s" }),
      ]) {
        await assert.rejects(call, { code: "usage" });
      }
    });

    it("gives a watcher copies", async () => {
      const copies = [];
      const watcher = await b.listen(topic, { watch: true, limit: 1 }, (m) => copies.push(m.text));
      await b.listen(topic, () => "real");
      assert.equal((await ask("tea")).text, "real");
      await watcher.wait();
      assert.deepEqual(copies, ["tea"]);
    });

    it("streams beyond the windows", async () => {
      const count = 20000;
      const subscription = await b.subscribe(`${topic}.*`, { limit: count });
      for (const i of range(count)) await a.publish(`${topic}.x`, i, { timeout });
      await a.flush();
      assert.deepEqual((await collect(subscription)).map((m) => m.json()), range(count));
      assert.deepEqual(machine.errors, []);
    });

    it("reports missed messages to a slow subscriber, including unawaited publishes", async () => {
      const gate = new Gate();
      let lost = 0;
      await a.subscribe(topic, { onLagged: (count) => (lost += count) }, gate.handler);
      range(80).forEach(() => a.publish(topic, new Uint8Array(MIB / 2), { timeout }));
      await a.flush();
      gate.open();
      await until(() => gate.began.length + lost === 80);
      assert.ok(lost > 0);
    });

    it("lets an acked publish wait for the loop", async () => {
      const subscription = await b.subscribe(topic, { limit: 1 });
      const publishing = a.publish(topic, "still", { acked: true, timeout });
      for await (const m of subscription) assert.equal(await Promise.race([publishing, sleep(50, m.text)]), "still");
      assert.deepEqual(await publishing, { nodes: 1, groups: 0, handled: ["b"], complete: true, failed: {}, lacking: [], down: [], denied: [] });
    });

    it("never reports the message of a broken loop as handled", async () => {
      const subscription = await b.subscribe(topic);
      const failing = fails(a.publish(topic, "no JSON", { acked: true, timeout }), "partial", undefined);
      await assert.rejects(async () => {
        for await (const m of subscription) m.json();
      }, SyntaxError);
      assert.equal((await failing).failed.b.outcome, UNKNOWN);
    });

    it("shares messages in a group of subscribers", async () => {
      const got = [];
      const subscription = await b.subscribe(topic, { group: "billing" });
      await a.subscribe(topic, { group: "@billing", slots: 2 }, (m) => got.push(m));
      const collecting = collect(subscription);
      await Promise.all(range(30).map((i) => a.publish(topic, i, { acked: true, timeout })));
      subscription.drain();
      got.push(...await collecting);
      assert.deepEqual(got.map((m) => m.json()).sort((x, y) => x - y), range(30));
    });

    it("reports failed quiet messages", async (t) => {
      for (const i of range(3)) await a.push("nobody", topic, i);
      assert.match((await fails(a.flush(), "unknown_node", NOT_DELIVERED)).message, /3 pushes/);
      assert.deepEqual(machine.codes, range(3).fill("unknown_node"));
      await a.flush();
      await fails(a.push("nobody", topic, "", { confirm: true }), "unknown_node", NOT_DELIVERED);

      const warn = t.mock.method(console, "warn", () => {});
      const client = await connect(addresses.a);
      await client.push("nobody", topic);
      await fails(client.close(), "unknown_node", NOT_DELIVERED);
      assert.equal(warn.mock.callCount(), 1);
    });

    if (transport === "gateway") {
      it("reports a wrong token", () => fails(connect({ ...addresses.a, token: "another-token-of-that-length" }), "unauthorized", undefined));
    }
  });
}
