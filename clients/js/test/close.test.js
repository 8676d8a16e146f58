// What close does to the client's own calls.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NOT_DELIVERED, UNKNOWN } from "parley-mesh";
import { Gate, LIMIT, MIB, Machine, fails, range, until } from "./agents.js";

const timeout = LIMIT;
const CALLS = 20; // more than the window holds

/** Returns a client whose large requests are partly running and partly queued. */
async function startCalls(t) {
  const machine = Machine.of(t);
  await machine.agent("a");
  const [client, service] = [await machine.connect(), await machine.connect()];
  const gate = new Gate();
  await service.listen("job", { slots: CALLS }, gate.handler);
  const calls = range(CALLS).map(() => client.request("a", "job", new Uint8Array(MIB), { timeout }));
  await until(() => gate.began.length > 0);
  return { client, gate, calls };
}

test("close waits for sent and queued calls, but not for jobs", { timeout }, async (t) => {
  const { client, gate, calls } = await startCalls(t);
  const job = await client.outbox("a", "job", "", { delay: 3600000, timeout });
  const waiting = fails(job.wait(), "canceled", undefined);
  const closed = client[Symbol.asyncDispose ?? Symbol.for("Symbol.asyncDispose")]();
  await waiting;
  await fails(client.send("a", "job"), "usage", NOT_DELIVERED);
  await fails(client.publish("news"), "usage", NOT_DELIVERED);
  gate.open();
  await Promise.all([closed, ...calls]);
  assert.deepEqual(gate.cancelled, []);
});

test("the grace of close cancels sent and queued calls", { timeout }, async (t) => {
  const { client, calls } = await startCalls(t);
  const outcomes = Promise.all(calls.map((call) => call.catch((e) => e.outcome)));
  await client.close({ grace: 10 });
  assert.deepEqual(new Set(await outcomes), new Set([UNKNOWN, NOT_DELIVERED]));
});
