// requestAll, and the exit code and output of a failed command.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, afterEach, before, beforeEach, describe, it } from "node:test";
import { HANDLER_FAILED, HandlerError, NOT_DELIVERED, NoReceiverError, TimeoutError, UNKNOWN } from "parley-mesh";
import { Gate, LIMIT, MIB, Machine, TOKEN, collect, fails, randomName, range, startProxy, until } from "./agents.js";

const timeout = LIMIT;
const BINARY = Uint8Array.from(range(MIB));
const SKIPPED = `canceled ${NOT_DELIVERED}`;
const NO_LISTENER = `no_listener ${NOT_DELIVERED}`;

let machine, agents, clients, client, topic;

/** Starts the agent a, and b, c and d with the tag role=web. */
async function startCluster() {
  machine = new Machine();
  agents = { a: await machine.agent("a") };
  const seed = agents.a.info.addr;
  for (const name of "bcd") agents[name] = await machine.agent(name, "--join", seed, "--tag", "role=web");
  const observer = await machine.connect({ agent: "a" });
  await until(async () => (await observer.members({ timeout })).filter((member) => member.tags.role).length === 3);
}

async function connectAll() {
  clients = {};
  for (const agent in agents) clients[agent] = await machine.connect({ agent });
  client = clients.a;
  topic = randomName();
}

const query = (options, body = "ok") => client.requestAll(topic, body, { to: "@role=web", timeout, ...options });

function summary({ node, reply, error }) {
  assert.equal(reply?.node, error ? undefined : node);
  return `${node} ${error ? `${error.code} ${error.outcome}` : reply.text}`;
}

const summaries = async (results) => (await collect(results)).map(summary);
const next = async (results) => summary((await results.next()).value);
const echo = (nodes) => Promise.all([...nodes].map((node) => clients[node].listen(topic, (m) => m.body)));

function gates(nodes) {
  return Promise.all([...nodes].map(async (node) => {
    const gate = new Gate();
    await clients[node].listen(topic, { slots: 2 }, gate.handler);
    return gate;
  }));
}

/** Checks that a later request is the first to arrive at a node. */
async function assertNotAsked(node, gate) {
  gate.open();
  await client.request(node, topic, "later", { timeout });
  assert.deepEqual(gate.began.map((m) => m.text), ["later"]);
}

/** Calls attempt with increasing timeouts until it returns true, because a busy machine may miss a short one. */
async function withShortTimeout(attempt) {
  for (const short of [250, 1000, 4000, 16000]) {
    if (await attempt(short).catch((e) => assert.ok(e instanceof TimeoutError, e))) return;
  }
  assert.fail("no timeout was long enough");
}

const answered = async (results) => (await collect(results)).map(({ node, reply }) => reply ? node : "-").join("");

describe("requestAll", { timeout }, () => {
  before(startCluster);
  beforeEach(connectAll);
  afterEach(() => machine.closeClients());
  after(() => machine.end());

  it("asks the cluster, a tag or a group", async () => {
    for (const each of Object.values(clients)) await each.listen(topic, (m) => m.json().n + m.headers.trace);
    const ask = (options) => summaries(query({ headers: { trace: "2" }, ttl: LIMIT, idempotent: true, ...options }, { n: "1" }));
    for (const [to, nodes] of [["*", "abcd"], ["@role=web", "bcd"]]) {
      assert.deepEqual((await ask({ to })).sort(), [...nodes].map((node) => `${node} 12`));
    }
    const waiting = ask({ to: `@${topic}`, wait: true });
    await clients.c.listen("other", { group: topic }, () => {});
    assert.deepEqual(await waiting, ["c 12"]);
  });

  it("applies the key to each node", async () => {
    let runs = 0;
    for (const node of "bcd") await clients[node].listen(topic, () => ++runs);
    const first = (await summaries(query({ key: topic }))).sort();
    assert.deepEqual([(await summaries(query({ key: topic }))).sort(), runs], [first, 3]);
  });

  it("needs a target", () => {
    for (const options of [undefined, {}, { to: undefined }, { to: null }]) {
      assert.throws(() => client.requestAll(topic, "ok", options), { code: "usage", outcome: NOT_DELIVERED, message: /"\*" for all nodes/ });
    }
  });

  it("throws if the whole query fails", async () => {
    const wrong = [
      { to: "" }, { to: [] }, { to: ["@a", "@b"] }, { to: false }, { parallel: 0 }, { parallel: 1025 }, { failFast: "no" }, { alive: "no" },
      { ttl: 0 }, { owner: "ada" },
    ];
    for (const options of wrong) assert.throws(() => query(options), { code: "usage", message: new RegExp(Object.keys(options)[0]) });
    await fails(collect(query({ to: "@nobody" })), "empty_group", NOT_DELIVERED);
    await fails(collect(query({}, new Uint8Array(MIB + 1))), "too_large", NOT_DELIVERED);
    await fails(collect(query({ signal: AbortSignal.abort() })), "canceled", NOT_DELIVERED);
  });

  it("asks named nodes in their order", async () => {
    await echo("bcd");
    for (const to of ["d,b", ["d", "b"]]) assert.deepEqual(await summaries(query({ to, parallel: 1, alive: true })), ["d ok", "b ok"]);
    await fails(collect(query({ to: ["b", "nobody"] })), "unknown_node", NOT_DELIVERED);
  });

  it("keeps the slot of a node until its command has finished", async (t) => {
    const directory = mkdtempSync(join(tmpdir(), "parley-"));
    t.after(() => rmSync(directory, { recursive: true }));
    const release = join(directory, "release");
    const line = `grep -q ok || exit 0; until [ -e ${release} ]; do sleep 0.1; done`;
    machine.spawn(process.env.PARLEY_TEST_PROGRAM, ["listen", "--socket", agents.b.socket, "--topic", topic, "--exec", line], { stdio: "ignore" });
    await client.request("b", topic, "ready?", { wait: true, timeout });
    await clients.c.listen(topic, () => String(existsSync(release)));
    const results = query({ to: "b,c", parallel: 1, timeout: 4000 });
    assert.equal(await next(results), `b timeout ${UNKNOWN}`);
    setTimeout(() => writeFileSync(release, ""), 1000);
    assert.deepEqual(await summaries(results), ["c true"]);
  });

  it("has the exit code and output of a failed command, as request does", async () => {
    const args = ["listen", "--socket", agents.b.socket, "--topic", topic, "--exec", "cat; exit 3"];
    machine.spawn(process.env.PARLEY_TEST_PROGRAM, args, { stdio: "ignore" });
    await clients.c.listen(topic, () => Promise.reject(new Error("no command")));
    await echo("d");
    for (client of [client, await machine.connect({ url: agents.a.info.http.url, token: TOKEN })]) {
      // The exit code counts toward the size limit.
      for (const body of [new Uint8Array(0), new TextEncoder().encode("text\n"), BINARY.subarray(1024)]) {
        const error = await fails(client.request("b", topic, body, { wait: true, timeout }), "handler_failed", HANDLER_FAILED);
        const { b, c, d } = Object.fromEntries((await collect(query({}, body))).map((result) => [result.node, result.error]));
        for (const e of [error, b]) assert.ok(e instanceof HandlerError && e.exitCode === 3 && Buffer.from(body).equals(e.output), e.message);
        assert.deepEqual([c.code, c.exitCode, c.output, d], ["handler_failed", undefined, undefined, undefined]);
      }
    }
  });

  it("keeps a request's slot until its result is taken", async () => {
    const [b, c, d] = await gates("bcd");
    const results = query({ parallel: 2 });
    const first = next(results);
    await until(() => b.began.length > 0 && c.began.length > 0);
    c.open();
    assert.equal(await first, "c ok");
    await assertNotAsked("d", d);
    assert.equal(await next(results), "d ok");
    b.open();
    assert.deepEqual(await summaries(results), ["b ok"]);
  });

  it("lets running requests finish with failFast", async () => {
    const [b, d] = await gates("bd");
    const results = query({ parallel: 2, failFast: true });
    assert.equal(await next(results), `c ${NO_LISTENER}`);
    b.open();
    d.open();
    assert.deepEqual(await summaries(results), ["b ok", `d ${SKIPPED}`]);
    await assertNotAsked("d", d);
  });

  it("lets started handlers finish when the loop exits", async () => {
    await echo("b");
    const [c, d] = await gates("cd");
    for await (const { node } of query({ parallel: 2, timeout: 2 * LIMIT })) {
      assert.equal(node, "b");
      await until(() => c.began.length > 0);
      break;
    }
    await assertNotAsked("d", d);
    assert.deepEqual(c.cancelled, []);
  });

  it("rejects headers that leave no room for the query's ID", async () => {
    await fails(collect(query({ headers: { h: "x".repeat(8180) } })), "usage", NOT_DELIVERED);
  });

  it("reports every node after its signal aborts", async () => {
    const [b] = await gates("b");
    const controller = new AbortController();
    const results = summaries(query({ parallel: 1, signal: controller.signal }));
    await until(() => b.began.length > 0);
    controller.abort();
    assert.deepEqual(await results, [`b canceled ${UNKNOWN}`, `c ${SKIPPED}`, `d ${SKIPPED}`]);
    assert.deepEqual(getEventListeners(controller.signal, "abort"), []);
  });

  it("reports every node if a reply cannot be decoded", async (t) => {
    await echo("bcd");
    const proxy = await startProxy(t, agents.a, (text) => text.replace('"type":"reply"', () => {
      proxy.forge = (same) => same;
      return "invalid";
    }));
    client = proxy.client;
    const lost = [`b agent_unreachable ${UNKNOWN}`, `c agent_unreachable ${NOT_DELIVERED}`, `d agent_unreachable ${NOT_DELIVERED}`];
    assert.deepEqual(await summaries(query({ parallel: 1 })), lost);
  });

  it("sends more large bodies than the window holds", async () => {
    await echo("abcd");
    for (const results of await Promise.all(range(20).map(() => collect(query({ to: "*" }, BINARY))))) {
      assert.deepEqual(results.filter(({ reply }) => reply && Buffer.compare(reply.body, BINARY) === 0).map(({ node }) => node).sort(), [..."abcd"]);
    }
  });

  it("finishes its running requests when the client closes", async () => {
    const [b] = await gates("b");
    const results = summaries(query({ parallel: 1 }));
    await until(() => b.began.length > 0);
    const closed = client.close();
    await until(() => client.members({ timeout }).then(() => false, () => true));
    b.open();
    await closed;
    assert.deepEqual(await results, ["b ok", `c ${SKIPPED}`, `d ${SKIPPED}`]);
  });

  it("runs more queries than the agent accepts concurrently", async () => {
    await echo("bcd");
    assert.deepEqual(new Set(await Promise.all(range(1100).map(() => answered(query({ parallel: 1 }))))), new Set(["bcd"]));
  });

  it("is refused by an agent of version 8, unlike other calls", async (t) => {
    await echo("b");
    ({ client } = await startProxy(t, agents.a, (text) => text.replace(/"version":\d+/, '"version":8')));
    assert.match((await fails(collect(query()), "agent_too_old", NOT_DELIVERED)).message, /restart the agent/);
    await client.request("b", topic, "ok", { timeout });
  });

  it("is sent again if the connection breaks before it has started", async (t) => {
    await echo("bcd");
    const proxy = await startProxy(t, agents.a, (text) => text.replace('"type":"attached"', () => {
      proxy.forge = (same) => same;
      return "invalid";
    }));
    client = proxy.client;
    assert.equal(await answered(query({ parallel: 1 })), "bcd");
  });
});

describe("requestAll under faults", { timeout }, () => {
  beforeEach(async () => {
    await startCluster();
    await connectAll();
  });
  afterEach(() => machine.end());

  it("reports nodes that are down first", async () => {
    await echo("b");
    for (const name of "dc") await agents[name].kill("SIGTERM");
    await until(async () => (await client.members({ timeout })).filter((member) => member.status === "left").length === 2);
    const down = [`c node_left ${NOT_DELIVERED}`, `d node_left ${NOT_DELIVERED}`];
    const results = await collect(query());
    assert.deepEqual(results.map(summary), [...down, "b ok"]);
    assert.ok(results[0].error instanceof NoReceiverError);
    assert.deepEqual(await summaries(query({ failFast: true })), [...down, `b ${SKIPPED}`]);
  });

  it("does not let a frozen node use up the time of others", async () => {
    await echo("bcd");
    await agents.b.freeze();
    await withShortTimeout(async (short) => await answered(query({ parallel: 1, timeout: short })) === "-cd");
  });

  it("reports every node if the agent dies", async () => {
    let results;
    await withShortTimeout((short) => {
      results = query({ parallel: 1, timeout: short });
      return results.next();
    });
    await agents.a.kill();
    await until(() => !client.connected);
    assert.deepEqual(await summaries(results), [`c agent_unreachable ${NOT_DELIVERED}`, `d agent_unreachable ${NOT_DELIVERED}`]);
  });

  it("reports every node if the agent freezes", async () => {
    const results = query({ parallel: 1, timeout: 3000 });
    await results.next();
    await agents.a.freeze();
    assert.deepEqual(await summaries(results), [`c agent_unreachable ${UNKNOWN}`, `d agent_unreachable ${NOT_DELIVERED}`]);
  });
});
