// Handlers that ignore their timeout.

import assert from "node:assert/strict";
import { it } from "node:test";
import { LIMIT, Machine, until } from "./agents.js";

it("runs a hung job once, and fails serve when all slots are stuck", { timeout: LIMIT }, async (t) => {
  const machine = Machine.of(t);
  const agent = await machine.agent("a");
  const p = await machine.connect();
  const started = [];
  await p.listen("job", { group: "workers", slots: 2, timeout: 100 }, (m) => new Promise(() => started.push(m.text)));
  await p.outbox("@workers", "job", "first");
  await until(() => machine.codes.includes("timeout"));

  await agent.kill();
  await agent.start();
  await until(async () => started.length > 1 || (await agent.listOutbox()).includes("still running"));

  await p.outbox("@workers", "job", "second");
  await assert.rejects(p.serve(), { code: "timeout", message: /is stuck/ });
  assert.deepEqual(started, ["first", "second"]);
});
