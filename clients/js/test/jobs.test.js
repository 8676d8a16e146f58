// Stored jobs: their options, their handles and their results.

import assert from "node:assert/strict";
import { after, afterEach, before, beforeEach, describe, it, test } from "node:test";
import { HANDLER_FAILED, NOT_DELIVERED, NotNow, ParleyError } from "parley-mesh";
import { Gate, LIMIT as timeout, MIB, Machine, fails, randomName, range, startProxy, until } from "./agents.js";

const { StoredJobs } = await import(new URL("./node_modules/parley-mesh/src/jobs.js", import.meta.url));

const HOUR = 3600000;

describe("a job", { timeout }, () => {
  let machine, agent, sender, worker, topic;

  before(async () => {
    machine = new Machine();
    agent = await machine.agent("a");
  });
  beforeEach(async () => {
    sender = await machine.connect();
    worker = await machine.connect();
    topic = randomName();
  });
  afterEach(() => machine.closeClients());
  after(() => machine.end());

  const store = (body, options) => sender.outbox(`@${topic}`, topic, body, { result: true, timeout, ...options });
  const work = (handler) => worker.listen(topic, { group: topic }, handler);

  it("gives its result to any client, by its id", async () => {
    await work((m) => m.body);
    const job = await store(9);
    const reply = await worker.job(job.id).result();
    assert.deepEqual([reply.json(), reply.node], [9, `@${topic}`]);
    assert.equal((await job.cancel({ timeout })).state, "done");
    assert.equal((await job.result({ timeout: 0 })).text, "9");
    assert.deepEqual(job, JSON.parse(JSON.stringify(job)));
    assert.equal((await (await store()).result()).text, "");
    await fails(sender.job("b/7").status({ timeout }), "no_such_message", undefined);
  });

  it("waits for its start time, and survives a timeout and an abort", async () => {
    await work(() => "early");
    const at = new Date(Date.now() + HOUR);
    const job = await store("", { at });
    const status = await job.wait({ timeout: 1 });
    assert.deepEqual([status.state, status.at], ["delayed", at]);
    await fails(job.result({ timeout: 0 }), "timeout", undefined);
    for (const signal of [AbortSignal.abort(), AbortSignal.timeout(5)]) await fails(job.result({ signal }), "canceled", undefined);
    await job.retry({ timeout });
    assert.equal((await job.result()).text, "early");
  });

  it("can be cancelled while more callers wait than the window holds", async () => {
    const job = await store("", { delay: HOUR });
    const waits = range(1100).map(() => job.wait());
    await job.cancel({ timeout });
    assert.ok((await Promise.all(waits)).every((status) => status.state === "cancelled"));
    await fails(job.result(), "job_cancelled", undefined);
  });

  it("gets a job ID even if its delay is zero or negative", async () => {
    for (const delay of [0, -1]) assert.match((await store("", { result: false, delay })).id, /\/\d{19}$/);
  });

  it("is no longer waited for by a client that closes", async () => {
    await Promise.all([fails((await store()).result(), "canceled", undefined), sender.close()]);
  });

  it("is no longer waited for by a client that closes while its agent stops", async (t) => {
    const { id } = await store();
    const { Session } = await import(new URL("./node_modules/parley-mesh/src/session.js", import.meta.url));
    const refuse = () => ({ result: Promise.reject(new ParleyError("agent_unreachable", "the agent is stopping")) });
    t.mock.method(Session.prototype, "call", refuse, { times: 1 });
    await Promise.all([fails(sender.job(id).result(), "canceled", undefined), sender.close()]);
  });

  it("shows its ID to the handler", async () => {
    await work((m) => m.jobId);
    const job = await store();
    assert.equal((await job.result()).text, job.id);
  });

  it("has its own number of attempts", async () => {
    await work((m) => Promise.reject(new Error(`bug ${m.attempt}`)));
    const { state, attempts, why } = await (await store("", { attempts: 2 })).wait();
    assert.deepEqual([state, attempts, why.includes("bug 2")], ["failed", 2, true]);
  });

  it("runs again at a retry, also after a reconnect of its worker", async (t) => {
    const proxy = await startProxy(t, agent);
    const attempts = [];
    worker = proxy.client;
    await work((m) => attempts.push(m.attempt) < 2 ? Promise.reject(new Error("a bug")) : "mended");
    const job = await store("", { attempts: 1 });
    assert.match((await fails(job.result(), "job_failed", HANDLER_FAILED)).message, /a bug/);
    proxy.cut();
    await until(() => machine.codes.includes("agent_unreachable") && worker.connected);
    await job.retry({ timeout });
    assert.deepEqual([(await job.result()).text, attempts], ["mended", [1, 1]]);
  });

  it("is delayed by NotNow", async () => {
    await work(() => Promise.reject(new NotNow("closed", { delay: HOUR })));
    const job = await store();
    await until(async () => (await job.status({ timeout })).at > Date.now() + HOUR / 2);
    assert.equal((await job.status({ timeout })).attempts, 0);
  });

  it("is done without a result that cannot be sent, or that nobody has asked for", async () => {
    const results = [new Uint8Array(MIB + 1), new Set([1]), new Set([2])];
    await work(() => results.shift());
    for (const result of [true, true, false]) await fails((await store("", { result })).result(), "no_result", undefined);
    assert.deepEqual(machine.codes, ["no_result", "no_result"]);
  });

  it("rejects wrong options", async () => {
    for (const options of [{ attempts: 0 }, { delay: NaN }, { delay: new Date() }, { at: 5000 }, { at: new Date(NaN) }]) {
      await fails(store("", options), "usage", NOT_DELIVERED);
    }
    for (const options of [0, 5000, { timeOut: 1 }]) await fails(sender.job("b/1").result(options), "usage");
    for (const args of [["why", 5000], [{ delay: 5000 }], ["why", { delay: "5s" }]]) assert.throws(() => new NotNow(...args), TypeError);
  });

  it("is retried without the delay if its sender reports no attempt", async (t) => {
    ({ client: worker } = await startProxy(t, agent, (text) => text.replace(/"attempt"/g, '"other"')));
    let runs = 0;
    await work(() => ++runs < 3 && Promise.reject(new NotNow("closed", { delay: HOUR })));
    await (await store()).wait();
    assert.deepEqual(machine.codes, ["agent_too_old"]);
  });

  it("is awaited across a restart of its agent", async () => {
    const gate = new Gate();
    await work(gate.handler);
    const result = (await store("tea")).result();
    await until(() => gate.began.length > 0);
    await agent.kill();
    gate.open();
    await agent.start();
    assert.deepEqual([(await result).text, gate.began.length], ["tea", 1]);
  });
});

test("a failure that was never sent answers a later attempt", () => {
  const jobs = new StoredJobs(new Uint8Array(1));
  const [first, second] = [1, 2].map((attempt) => ({ message: { kind: "outbox", id: "job", attempt }, session: {} }));
  jobs.begin(first);
  jobs.orphanAll();
  jobs.finish(first, { error: "bad input", never: true });
  assert.deepEqual(jobs.recall(second).answer, { error: "bad input", never: true });
  assert.equal(jobs.recall(second), undefined);
});

test("a worker repeats its latest results, and no failure of an earlier attempt", () => {
  const jobs = new StoredJobs(new Uint8Array(1));
  const delivery = (id, attempt = 1) => ({ message: { kind: "outbox", id, attempt }, wantsResult: true, session: {} });
  function run(job, answer, result) {
    jobs.begin(job);
    jobs.finish(job, answer, result);
  }
  const result = new Uint8Array(MIB);
  for (const id of range(65)) run(delivery(id), {}, result);
  run(delivery("failed"), { error: "a bug" });
  run(delivery("delayed"), { error: "closed", not_now: true, delay: "1h" });
  jobs.orphanAll();
  assert.deepEqual(jobs.recall(delivery(0)).answer, { no_result: true });
  assert.ok(jobs.recall(delivery(1)).result === result);
  assert.deepEqual([jobs.recall(delivery("failed", 2)), jobs.recall(delivery("delayed"))], [undefined, undefined]);
});
