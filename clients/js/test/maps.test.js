// Maps: values, watches and held keys, also across broken connections.

import assert from "node:assert/strict";
import fs from "node:fs";
import path from "node:path";
import { test } from "node:test";
import { NOT_DELIVERED, UNKNOWN } from "parley-mesh";
import { LIMIT as timeout, MIB, Machine, collect, fails, range, startProxy, until } from "./agents.js";

const READY = { kind: "ready" };
const set = (key, value) => ({ kind: "set", key, value });

async function start(t) {
  const machine = Machine.of(t);
  const agent = await machine.agent("a", "--map", "flags", "--map", "online:owned");
  const client = await machine.connect();
  return { machine, agent, client, flags: client.map("flags", { timeout }), online: client.map("online", { timeout }) };
}

/** Returns a function that takes the next changes of a watch. */
function reader(watch) {
  const changes = watch[Symbol.asyncIterator]();
  return (count) => Promise.all(range(count).map(async () => (await changes.next()).value));
}

async function startPeer(agent) {
  const peer = await agent.machine.agent("b", "--map", "flags", "--join", agent.info.addr);
  await until(() => agent.run("map", "--json").includes("caught_up"));
  return peer;
}

/**
 * Returns the reader of a watch with a short timeout, so that a restarted agent waits only briefly for other nodes.
 */
async function watchImpatiently(client, name) {
  let watch;
  await until(async () => {
    watch = await client.map(name, { timeout: 100 }).watch().catch(() => undefined); // a busy machine may miss the short timeout
    return watch;
  });
  return reader(watch);
}

async function restartEmpty(agent, ...flags) {
  await agent.kill("SIGTERM");
  fs.rmSync(path.join(agent.machine.dir, agent.name), { recursive: true });
  agent.flags.push(...flags);
  await agent.start();
}

test("values round-trip through set, get and list", { timeout }, async (t) => {
  const { flags } = await start(t);
  const values = [["", 0], ["__proto__", JSON.parse('{"__proto__":1}')], ["a/1", null], ["a/2", "20"], ["ü😀", ["<\u2028>"]]];
  for (const [key, value] of [...values].reverse()) {
    await flags.set(key, value);
    assert.deepEqual(await flags.get(key), value);
  }
  assert.deepEqual([...await flags.list()], values);
  await flags.delete("a/2");
  for (const key of ["a/1", "a/2", "a/3"]) await flags.setDefault(key, 3);
  assert.deepEqual([...await flags.list("a/")], [["a/1", null], ["a/3", 3]]);
  assert.deepEqual([await flags.get("constructor"), flags.sync], [undefined, "alone"]);
});

test("invalid calls are rejected", { timeout }, async (t) => {
  const { machine, client, flags, online } = await start(t);
  for (const value of [undefined, NaN, { a: Infinity }, [undefined], { a: new Set([1]) }, Uint8Array.of(1), () => {}]) {
    await assert.rejects(flags.set("k", value), TypeError);
  }
  for (const key of [undefined, 1, "\ud800"]) await assert.rejects(flags.set(key, 1), TypeError);
  await fails(client.map("flag").get("k"), "no_such_map", NOT_DELIVERED);
  await fails(client.map("flag").watch(), "no_such_map", NOT_DELIVERED);
  await fails(flags.hold("k", 1), "usage", NOT_DELIVERED);
  await fails(flags.set("k".repeat(1025), 1), "too_large", NOT_DELIVERED);
  await fails(online.hold("k".repeat(2 * MIB), 1), "usage", NOT_DELIVERED);
  assert.deepEqual([(await flags.list()).size, machine.errors], [0, []]);
});

test("a held key", { timeout }, async (t) => {
  const { online } = await start(t);
  const take = reader(await online.watch());
  assert.deepEqual(await take(1), [READY]);
  const hold = await online.hold("ada", 1);
  assert.deepEqual(await take(1), [set("ada", 1)]);
  await hold.set(2);
  assert.deepEqual(await take(1), [set("ada", 2)]);
  await Promise.all(range(10).map((i) => hold.set(i)));
  await fails(hold.set("x".repeat(2 * MIB)), "too_large", NOT_DELIVERED);
  assert.equal(await online.get("ada"), 9);
  await hold.release();
  assert.equal(await online.get("ada"), undefined);
  await fails(hold.set(3), "usage", NOT_DELIVERED);
});

test("more holds than the window outlive the agent", { timeout }, async (t) => {
  const { machine, agent, online } = await start(t);
  await Promise.all(range(3000).map((i) => online.hold(String(i), i)));
  await agent.kill();
  await agent.start();
  assert.equal(await online.get("2999"), 2999);
  assert.deepEqual([(await online.list()).size, machine.codes], [3000, ["agent_unreachable"]]);
});

test("a watch resumes, and a write is not repeated", { timeout }, async (t) => {
  const { machine, agent, flags: direct } = await start(t);
  await startPeer(agent);
  const proxy = await startProxy(t, agent);
  const flags = proxy.client.map("flags", { timeout });
  await Promise.all([flags.set("gone", 1), flags.set("late", 1)]);
  const take = reader(await flags.watch());
  assert.deepEqual(await take(3), [set("gone", 1), set("late", 1), READY]);
  const resumed = take(3);

  proxy.forge = () => "";
  const writes = ["gone", "late"].map((key) => fails(flags.delete(key), "agent_unreachable", UNKNOWN));
  const reading = flags.get("gone");
  await until(async () => (await direct.list()).size === 0);
  await direct.set("late", 2);
  proxy.cut();
  proxy.forge = (text) => text.replaceAll('"caught_up"', '"behind"');
  await Promise.all([...writes, reading]);
  assert.ok(machine.codes.includes("lagged"));
  assert.deepEqual(await resumed, [set("late", 2), { kind: "delete", key: "gone" }, READY]);
});

test("a restart without reachable seeds deletes owned keys and keeps the others", { timeout }, async (t) => {
  const { agent, client, flags, online } = await start(t);
  await Promise.all([flags.set("far", 1), online.set("ada", 1)]);
  const peer = await startPeer(agent);
  const takeFlags = await watchImpatiently(client, "flags");
  const takeOnline = await watchImpatiently(client, "online");
  await Promise.all([takeFlags(2), takeOnline(2)]);
  await restartEmpty(agent, "--retry-join", "exec:false");
  assert.deepEqual(await takeOnline(2), [{ kind: "delete", key: "ada" }, READY]);
  await flags.set("near", 2);
  assert.deepEqual(await takeFlags(1), [set("near", 2)]);
  agent.run("join", peer.info.addr);
  assert.deepEqual(await takeFlags(2), [set("far", 1), READY]);
});

test("a restart of a sole agent deletes its keys", { timeout }, async (t) => {
  const { agent, client, flags } = await start(t);
  await flags.set("k", 1);
  const take = await watchImpatiently(client, "flags");
  await take(2);
  await restartEmpty(agent);
  assert.deepEqual(await take(2), [{ kind: "delete", key: "k" }, READY]);
});

test("a conflict is reported once", { timeout }, async (t) => {
  const { machine, agent } = await start(t);
  const proxy = await startProxy(t, agent, (text) => text.replaceAll('"alone"', '"conflict"'));
  const flags = proxy.client.map("flags", { timeout });
  await flags.set("k", 1);
  await flags.set("k", 2);
  assert.deepEqual([flags.sync, machine.codes], ["conflict", ["lagged"]]);
});

test("a hold without an answer is UNKNOWN", { timeout }, async (t) => {
  const { agent, client, online } = await start(t);
  await agent.freeze();
  await Promise.all([fails(online.hold("ada", 1), "canceled", UNKNOWN), client.close()]);
});

test("a slow watcher is bounded, and misses no key", { timeout }, async (t) => {
  const { agent, flags } = await start(t);
  const proxy = await startProxy(t, agent);
  const proxied = proxy.client.map("flags", { timeout });
  const watch = await proxied.watch();
  await Promise.all(range(150).map((i) => flags.set(String(i), "x".repeat(100000))));
  assert.equal((await flags.list()).size, 150);
  await proxied.get("other");
  assert.ok(proxy.received < 3 * MIB);
  assert.equal(new Set((await reader(watch)(151)).map(({ key }) => key)).size, 151);

  // An interrupted listing starts over, and omits keys that were deleted in between.
  proxy.forge = (text) => {
    if (!text.includes('"key":"2"')) return text;
    proxy.forge = (later) => later;
    proxy.cut();
    agent.run("map", "delete", "flags", "0");
    return "";
  };
  assert.deepEqual([...(await proxied.list()).keys()], [...(await flags.list()).keys()]);
});

test("serve fails when a hold cannot be restored", { timeout }, async (t) => {
  const { agent, client, flags, online } = await start(t);
  await online.hold("ada", 1);
  const watching = collect(await flags.watch());
  const serving = fails(client.serve(), "no_such_map", undefined);
  await agent.kill();
  agent.flags = ["--map", "flags"];
  await agent.start();
  await Promise.all([serving, watching]);
});
