// Agents that are absent, old, killed, stopped or frozen, and programs that get signals.

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import path from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { NOT_DELIVERED, UNKNOWN, connect } from "parley-mesh";
import { Gate, LIMIT, MIB, Machine, TOKEN, collect, fails, range, until } from "./agents.js";

const timeout = LIMIT;

async function agentAndClient(t) {
  const machine = Machine.of(t);
  const agent = await machine.agent("a");
  const client = await machine.connect();
  const ask = (body, options) => client.request("a", "job", body, { wait: true, timeout, ...options });
  return { machine, agent, client, ask };
}

test("without an agent", async (t) => {
  const machine = Machine.of(t);
  assert.ok((await fails(connect(), "agent_unreachable")).message.includes(machine.dir));
  await fails(connect({ socket: path.join(machine.dir, "none.sock") }), "agent_unreachable");
  const [client] = await Promise.all([machine.connect({ wait: LIMIT }), machine.agent("late")]);
  assert.equal(client.node, "late");
});

test("the choice among agents", async (t) => {
  const { machine, client, agent } = await agentAndClient(t);
  const b = await machine.agent("b");
  await fails(connect(), "agent_ambiguous");
  for (const variables of [{ PARLEY_AGENT: "b" }, { PARLEY_AGENT: "a", PARLEY_SOCKET: b.socket }]) {
    Object.assign(process.env, variables);
    assert.equal((await machine.connect()).node, "b");
    assert.equal((await machine.connect({ agent: "a" })).node, "a");
    for (const name in variables) delete process.env[name];
  }
  await agent.kill(); // the socket file remains
  assert.equal((await machine.connect()).node, "b");
  await until(() => !client.connected);
  await fails(client.send("b", "job", "it stays with its node", { timeout: 300 }), "agent_unreachable", NOT_DELIVERED);
  fs.chmodSync(machine.dir, 0o777);
  await fails(connect(), "agent_unreachable");
});

test("connect fails on any response other than a welcome", async (t) => {
  const socket = path.join(Machine.of(t).dir, "other");
  const upgrade = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: parley\r\n\r\n";
  for (const [response, code] of [
    ['HTTP/1.1 400 Bad Request\r\nContent-Length: 16\r\n\r\n{"code":"usage"}', "agent_too_old"],
    [`${upgrade}{"type":"welcome","version":6}\n`, "agent_too_old"],
    ['HTTP/1.1 403 Forbidden\r\nContent-Length: 18\r\n\r\n{"code":"refused"}', "refused"],
    ["SSH-2.0\r\n", "agent_unreachable"],
    [`${upgrade}no JSON\n`, "agent_unreachable"],
    [`${upgrade}{"type":"news","size":-30}\n`, "agent_unreachable"],
  ]) {
    const server = net.createServer((peer) => peer.on("error", () => {}).once("data", () => peer.end(response))).listen(socket);
    await once(server, "listening");
    await fails(connect({ socket }), code).finally(() => new Promise((resolve) => server.close(resolve)));
  }
});

test("a listener whose frame ends the session fails", async (t) => {
  const machine = Machine.of(t);
  const socket = path.join(machine.dir, "refusing");
  const limits = { message_bytes: 99, calls: 99, window_bytes: 999999 };
  const welcome = JSON.stringify({ type: "welcome", version: 8, node: "a", instance: "1", limits });
  const server = net.createServer((peer) => peer.on("error", () => {}).on("data", (data) => {
    if (data.includes("GET")) peer.write("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: parley\r\n\r\n");
    if (data.includes("hello")) peer.write(`${welcome}\n`);
    if (data.includes("listen")) peer.end('{"type":"fault","error":{"code":"usage"}}\n');
  })).listen(socket).unref();
  await once(server, "listening");
  await fails((await machine.connect({ socket })).listen("job", () => {}), "usage");
  server.close();
});

test("a call is sent again after a goodbye", async (t) => {
  const machine = Machine.of(t);
  const socket = path.join(machine.dir, "stopping");
  const limits = { message_bytes: 99, calls: 99, window_bytes: 999999 };
  const welcome = JSON.stringify({ type: "welcome", version: 8, node: "a", instance: "1", limits });
  const answers = ['{"type":"goodbye"}\n', '{"type":"result","ref":1,"outcome":"handled","size":2}\nok\n'];
  let wantsGoodbye = false;
  const server = net.createServer((peer) => peer.on("error", () => {}).on("data", (data) => {
    if (data.includes("GET")) peer.write("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: parley\r\n\r\n");
    if (data.includes("hello")) peer.write(`${welcome}\n`);
    if (data.includes("tea\n")) peer.end(answers.shift());
    wantsGoodbye ||= data.includes('"goodbye":true');
  })).listen(socket).unref();
  await once(server, "listening");
  const client = await machine.connect({ socket });
  assert.equal((await client.request("a", "job", "tea", { timeout })).text, "ok");
  assert.ok(wantsGoodbye);
  server.close();
});

test("the outcomes of a crash", async (t) => {
  const { agent, client, ask } = await agentAndClient(t);
  const gate = new Gate();
  await client.listen("job", { slots: 3 }, gate.handler);
  const plain = fails(ask("plain"), "agent_unreachable", UNKNOWN);
  const keyed = fails(ask("keyed", { key: "k" }), "agent_unreachable", UNKNOWN);
  const idempotent = ask("idempotent", { idempotent: true });
  await until(() => gate.began.length === 3);
  await agent.kill();
  await plain;
  await until(() => gate.cancelled.length === 3);
  gate.open();
  await fails(ask("in vain", { timeout: 50 }), "agent_unreachable", NOT_DELIVERED);
  await fails(client.publish("news", "", { timeout: 50 }), "agent_unreachable", NOT_DELIVERED);
  await Promise.all([ask("waiting"), keyed, idempotent, agent.start()]);
  assert.deepEqual(gate.began.slice(3).map((m) => m.text).sort(), ["idempotent", "waiting"]);
});

test("a retried call never fails as NOT DELIVERED", async (t) => {
  const { agent, client, ask } = await agentAndClient(t);
  const gate = new Gate();
  const listener = await client.listen("job", gate.handler);
  const failing = fails(ask("tea", { idempotent: true, wait: false }), "no_listener", UNKNOWN);
  await until(() => gate.began.length > 0);
  await agent.kill();
  listener.cancel();
  await Promise.all([failing, agent.start()]);
});

test("an outbox call with a key is repeated", async (t) => {
  const { agent, client } = await agentAndClient(t);
  await agent.freeze();
  const storing = client.outbox("away", "job", "", { key: "k", force: true, timeout });
  await sleep(10);
  await agent.kill();
  await agent.start();
  assert.match((await storing).id, /^away\/\d+$/);
});

test("listeners and subscriptions reattach after a restart", async (t) => {
  const { agent, client } = await agentAndClient(t);
  const events = [];
  await client.listen("job", { group: "workers" }, (m) => m.body);
  const subscriber = await client.subscribe("news", { limit: 2, onLagged: (lost) => events.push(lost) }, (m) => events.push(m.text));
  for (const signal of ["SIGKILL", "SIGTERM"]) {
    await agent.kill(signal);
    await until(() => !client.connected);
    await agent.start();
    assert.equal((await client.request("@workers", "job", "tea", { wait: true, timeout })).text, "tea");
    await client.publish("news", signal, { keep: true, timeout });
    await until(() => events.includes(signal));
  }
  await subscriber.wait();
  assert.deepEqual(events, [undefined, "SIGKILL", undefined, "SIGTERM"]);
});

// A program reloads its state when it is notified of a gap, so no message may be missed after the notification.
test("a gap is reported when it is over", async (t) => {
  const { agent, client } = await agentAndClient(t);
  const wasConnected = [];
  const subscriber = await client.subscribe("news", { onLagged: () => wasConnected.push(client.connected) }, () => {});
  await agent.kill();
  await until(() => !client.connected);
  await agent.start();
  await until(() => wasConnected.length > 0);
  assert.deepEqual(wasConnected, [true]);

  await agent.kill();
  await until(() => !client.connected);
  subscriber.cancel();
  assert.deepEqual(wasConnected, [true, false]);
});

test("the receipt lists a subscriber that is down", async (t) => {
  const machine = Machine.of(t);
  const a = await machine.agent("a", "--profile", "local");
  const b = await machine.agent("b", "--profile", "local", "--join", a.info.addr);
  await (await machine.connect({ agent: "b" })).subscribe("t", () => {});
  const client = await machine.connect({ agent: "a" });
  await client.publish("t", "", { acked: true, timeout });
  await b.kill();
  await until(() => a.run("members").includes("failed"));
  assert.deepEqual((await client.publish("t", "", { confirm: true })).down, ["b"]);
  const error = await fails(client.publish("t", "", { acked: true }), "partial", NOT_DELIVERED);
  assert.deepEqual(error.published, { nodes: 0, groups: 0, handled: [], complete: false, failed: {}, lacking: [], down: ["b"], denied: [] });
});

test("a publisher waits for window capacity, and flush reports the loss", async (t) => {
  const { agent, client } = await agentAndClient(t);
  let published = 0;
  await agent.freeze();
  const publishing = fails((async () => {
    for (; published < 20; published++) await client.publish("news", new Uint8Array(MIB), { timeout: 10 });
  })(), "agent_unreachable", NOT_DELIVERED);
  await until(() => published === 8);
  assert.deepEqual([await Promise.race([publishing, sleep(50, "waits")]), published], ["waits", 8]);
  await agent.kill();
  await publishing;
  assert.match((await fails(client.flush(), "agent_unreachable", UNKNOWN)).message, /8 of/);
});

test("timeouts, abort signals and the grace period work while the agent is frozen", async (t) => {
  const { machine, agent, client, ask } = await agentAndClient(t);
  const publisher = await machine.connect();
  const controller = new AbortController();
  await agent.freeze();
  await publisher.publish("news");
  const aborted = ask("tea", { signal: controller.signal });
  controller.abort();
  await Promise.all([fails(ask("tea", { timeout: 10 }), "timeout", UNKNOWN), fails(aborted, "canceled", UNKNOWN), publisher.close({ grace: 0 })]);
  assert.match(machine.errors[0].message, /1 of the last .* the client was closed/);
  assert.ok(client.connected);
});

test("a frozen agent does not block a publisher or flush forever", { timeout: LIMIT }, async (t) => {
  const { agent, client } = await agentAndClient(t);
  const fillWindow = async () => {
    for (let i = 0; i < 20; i++) await client.publish("news", new Uint8Array(MIB), { timeout: 1 });
  };
  await agent.freeze();
  const now = performance.now.bind(performance);
  const later = setTimeout;
  t.mock.method(performance, "now", () => 1000 * now());
  t.mock.method(globalThis, "setTimeout", (task, delay, value) => later(task, delay / 1000, value));
  await fails(fillWindow(), "timeout", NOT_DELIVERED);
  await fails(client.flush({ timeout: 1 }), "timeout", UNKNOWN);
  await client.close({ grace: 0 });
  t.mock.restoreAll();
});

test("a client reports its connection status", async (t) => {
  const { machine, agent } = await agentAndClient(t);
  const events = [];
  const client = await machine.connect({ onStatus: (status) => events.push([status, client.connected]) });
  await agent.kill();
  await agent.start();
  await until(() => events.length === 2);
  await Promise.all([client.closed, client[Symbol.asyncDispose]()]);
  assert.deepEqual(events, [["disconnected", false], ["reconnected", true]]);
});

/** Starts a program that imports the installed package. */
function run(machine, source) {
  const cwd = path.dirname(fileURLToPath(import.meta.url));
  return machine.spawn(process.execPath, ["--input-type=module", "-e", `import { connect } from "parley-mesh"; ${source}`], { cwd });
}

const WORKER = `
const p = await connect();
await p.listen("job", { group: "workers" }, () => new Promise((resolve) => {
  process.once("SIGUSR2", resolve);
  setImmediate(console.log, "began"); // by then serve has the signals
}));
await p.serve();`;

for (const [second, outcome] of [["SIGUSR2", undefined], ["SIGINT", UNKNOWN]]) {
  test(`SIGTERM drains, and ${second} then ${outcome ? "cancels" : "ends"} the job`, async (t) => {
    const { machine, agent, client } = await agentAndClient(t);
    const worker = run(machine, WORKER);
    const call = client.send("@workers", "job", "", { wait: true, timeout }).then(() => undefined, (error) => error.outcome);
    await once(worker.stdout, "data");
    worker.kill("SIGTERM");
    await until(() => !agent.run("groups", "--json").includes("workers"));
    const repeating = setInterval(() => worker.kill(second), 100); // the first repetitions may be ignored as duplicates
    const got = await call;
    clearInterval(repeating);
    assert.equal(got, outcome);
    if (!outcome) assert.deepEqual(await worker.ended, [0, null]);
  });
}

test("two signals in quick succession count as one", async (t) => {
  const { machine, client } = await agentAndClient(t);
  const worker = run(machine, `
    const p = await connect();
    await p.listen("job", async () => {
      await new Promise(setImmediate); // by then serve has the signals
      process.emit("SIGTERM");
      process.emit("SIGTERM");
      await p.publish("news", "", { confirm: true, timeout: ${timeout} });
    });
    await p.serve();`);
  await client.send("a", "job", "", { wait: true, timeout });
  assert.deepEqual(await worker.ended, [0, null]);
});

for (const kind of ["send", "request"]) {
  test(`the answer to a ${kind} leaves before the next handler blocks`, async (t) => {
    const { machine, client, agent } = await agentAndClient(t);
    const permit = (number) => path.join(machine.dir, `permit${number}`);
    // The worker blocks its event loop until three messages are waiting, and then blocks in each handler.
    const worker = run(machine, `
      import fs from "node:fs";
      let permits = 0;
      function block() {
        while (!fs.existsSync("${permit("")}" + permits)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5);
        permits++;
      }
      const p = await connect();
      await p.listen("job", { group: "workers", slots: 3, limit: 3 }, async () => block());
      fs.writeSync(1, "listening");
      block();
      await p.serve();`);
    await once(worker.stdout, "data");
    let finished = 0;
    const calls = range(3).map(() => client[kind]("@workers", "job", "", { wait: true, timeout }).then(() => finished++));
    await until(() => /"running": ?3/.test(agent.run("groups", "--json")));
    for (const number of range(4)) {
      fs.writeFileSync(permit(number), "");
      await until(() => finished === number);
    }
    await Promise.all(calls);
  });
}

test("an exit without close prints a warning", async (t) => {
  const { machine, client } = await agentAndClient(t);
  const news = await client.subscribe("news", { limit: 3 });
  const program = run(machine, `const p = await connect(); for (const i of [0, 1, 2]) await p.publish("news", i); process.exit();`);
  assert.match(String(await once(program.stderr, "data")), /3 of the last .* may be lost/);
  assert.deepEqual((await collect(news)).map((m) => m.json()), range(3));
});

test("a client refuses another node at its address", async (t) => {
  const machine = Machine.of(t);
  const [a, b] = [await machine.agent("a"), await machine.agent("b")];
  const client = await machine.connect({ socket: a.socket });
  await a.kill();
  fs.renameSync(b.socket, a.socket);
  await until(() => machine.codes.includes("usage") || client.node !== "a");
  assert.deepEqual([client.node, client.connected], ["a", false]);
});

test("concurrent flushes all report the loss", async (t) => {
  const { agent, client } = await agentAndClient(t);
  await agent.freeze();
  await client.publish("news");
  await Promise.all([...range(2).map(() => fails(client.flush(), "agent_unreachable", UNKNOWN)), agent.kill()]);
  await client.flush();
});

test("a ticket that never arrives does not block close", { timeout }, async (t) => {
  const machine = Machine.of(t);
  const agent = await machine.agent("a");
  const { url } = agent.info.http;
  const first = await fetch(`${url}/v1/tickets?scope=members+*`, { method: "POST", headers: { Authorization: `Bearer ${TOKEN}` } });
  const tickets = [(await first.json()).ticket, new Promise(() => {})];
  const client = await machine.connect({ url, ticket: async () => tickets.shift() });
  await agent.kill();
  await until(() => tickets.length === 0);
  await client.close();
});
