// Tests of backlogs behind a slow node and at a client that stops.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { HANDLER_FAILED, NOT_DELIVERED } from "parley-mesh";
import { Gate, LIMIT, Machine, fails, range, until } from "./agents.js";

const timeout = LIMIT;

async function start(t) {
  const machine = Machine.of(t);
  await machine.agent("a");
  return { machine, client: await machine.connect() };
}

test("pushes keep their order across a stop", async (t) => {
  const { machine, client } = await start(t);
  const [count, blocked, first, never, steps] = [400, 300, new Gate(), new Gate(), []];
  const handle = async (message) => {
    if (message.kind !== "push") return;
    const number = Number(message.text);
    steps.push(number);
    await (number === blocked ? never.handler(message) : first.opened);
    await new Promise(setImmediate);
    steps.push(number);
  };
  const stopping = await machine.connect();
  await stopping.listen("job", { slots: 2 }, handle);
  for (const i of range(count)) await client.push("a", "job", String(i));
  await client.flush();
  first.open();
  await until(() => steps.includes(blocked));
  await client.request("a", "job"); // passes the window, in the second slot
  await stopping.close({ grace: 0 });
  assert.match(machine.errors[0].message, /\(1 lost, 99 kept/);
  await client.listen("job", { slots: 2 }, handle);
  await until(() => steps.length >= 2 * count - 1);
  assert.deepEqual(steps, range(count).flatMap((i) => i === blocked ? [i] : [i, i]));
});

test("a slow node delays no other", { timeout: LIMIT / 2 }, async (t) => {
  const { machine, client } = await start(t);
  const body = new Uint8Array(100000);
  await client.listen("job", () => {});
  const controllers = range(1300).map(() => new AbortController());
  Promise.allSettled(controllers.map(({ signal }, i) => {
    const options = { wait: true, timeout, signal };
    return i < 200 ? client.push("late", "job", body, options) : client.send("late", "job", "", options);
  }));
  for (let i = 0; i < 200; i++) {
    await client.push("a", "job", body);
    await client.publish("news", body);
  }
  await client.request("a", "job", body, { timeout });
  assert.deepEqual(machine.errors, []);
  for (const controller of controllers) controller.abort();
});

test("pushes to more nodes than the call limit are all reported", async (t) => {
  const { machine, client } = await start(t);
  for (const number of range(1100)) client.push(`no such name ${number}`, "job");
  await fails(client.flush(), undefined, NOT_DELIVERED);
  assert.equal(machine.errors.length, 1100);
});

test("the timeout of a handler", async (t) => {
  const { client } = await start(t);
  await client.listen("job", { timeout: 50 }, new Gate().handler);
  assert.match((await fails(client.send("a", "job", "", { timeout }), "handler_failed", HANDLER_FAILED)).message, /timeout of 50ms/);
  await client.listen("endless", { timeout: Infinity }, () => {});
  await fails(client.listen("none", { timeout: 0 }, () => {}), "usage");
});

/**
 * Returns once the node has accepted 60 pushes and 10,000 publishes, and the service's handlers are blocked on the
 * first of each.
 */
async function backlog(t) {
  const { machine, client } = await start(t);
  const service = await machine.connect();
  const gate = new Gate();
  let last = 0;
  await service.listen("job", gate.handler);
  await service.subscribe("job", gate.handler);
  await client.listen("last", () => last++);
  await client.subscribe("last", () => last++);
  for (let i = 0; i < 60; i++) await client.push("a", "job");
  for (let i = 0; i < 10000; i++) await client.publish("job");
  await client.push("a", "last");
  await client.publish("last");
  await until(() => gate.began.length === 2 && last === 2);
  return { machine, client, service, gate };
}

test("a stopping client handles every accepted message", async (t) => {
  const { machine, service, gate } = await backlog(t);
  service.stop();
  const serving = service.serve();
  await service.publish("nothing", "", { confirm: true, timeout });
  gate.open();
  await serving;
  assert.deepEqual([gate.began.length, gate.cancelled, machine.errors], [10060, [], []]);
});

test("close reports the messages that are dropped when the grace expires", async (t) => {
  const { machine, client, service } = await backlog(t);
  await service.close({ grace: 0 });
  const counts = machine.errors.map((error) => error.message).sort().map((text) => text.match(/at least|\d+/g));
  assert.deepEqual(counts, [["60", "1", "59"], ["10000"]]);
  let kept = 0;
  await client.listen("job", () => kept++);
  await until(() => kept === 59);
});

test("a stopping agent waits for the handlers of a stream", { timeout }, async (t) => {
  const machine = Machine.of(t);
  const agent = await machine.agent("a", "--grace", "1h");
  const client = await machine.connect();
  let pushed = 0;
  await client.listen("next", () => void pushed++);
  await client.subscribe("news", async () => {
    await sleep(20);
    await client.push("a", "next");
  });
  await Promise.all(range(20).map(() => client.publish("news")));
  await client.flush();
  await agent.kill("SIGTERM");
  assert.deepEqual([pushed, agent.process.exitCode], [20, 0]);
});
