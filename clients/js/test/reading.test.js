// Tests of the unexported session, frame reader and websocket reader.

import assert from "node:assert/strict";
import { test } from "node:test";

const source = new URL("./node_modules/parley-mesh/src/", import.meta.url);
const { FrameReader } = await import(new URL("frames.js", source));
const { Session } = await import(new URL("session.js", source));
const { WebSocketLink } = await import(new URL("websocket.js", source));

/** Yields every way to split bytes for a reader: byte by byte, and then in two pieces at each offset. */
function* splits(bytes) {
  yield Array.from(bytes, (byte) => Uint8Array.of(byte));
  for (let cut = 0; cut < bytes.length; cut++) yield [bytes.slice(0, cut), bytes.slice(cut)];
}

test("frames are read at any split", () => {
  const stream = new TextEncoder().encode('{"type":"ü","size":2}\n1\n\n\n{"type":"b","message":{"size":9}}\n{"type":"c","size":0}\n\n');
  for (const pieces of splits(stream)) {
    const reader = new FrameReader();
    const got = [];
    for (const piece of pieces) reader.read(piece, (frame, body) => got.push(`${frame.type}:${Buffer.from(body)}`));
    assert.deepEqual(got, ["ü:1\n", "b:", "c:"]);
  }
});

test("websocket messages are read at any split", () => {
  const stream = Uint8Array.of(0x02, 1, 7, 0x89, 0, 0x00, 126, 0, 1, 8, 0x80, 127, 0, 0, 0, 0, 0, 0, 0, 1, 9);
  for (const pieces of splits(stream)) {
    const got = [];
    const link = new WebSocketLink({ write: (frame) => got.push(frame[0]) }, { data: (data) => got.push(...data) });
    for (const piece of pieces) link.read(piece);
    assert.deepEqual(got, [7, 0x8a, 8, 9]); // 0x8a is the pong
  }
});

/** Returns a session without an agent. The test controls its clock. */
async function openSession(t) {
  const written = [];
  const reader = new FrameReader();
  const link = { write: (data) => reader.read(data, (frame) => written.push(frame.type)), close() {} };
  const made = {};
  const dial = async (events) => {
    made.feed = (frame) => events.data(new TextEncoder().encode(`${JSON.stringify(frame)}\n`));
    made.feed({ type: "welcome", version: 8, node: "a", instance: "1", limits: { message_bytes: 99, calls: 99, window_bytes: 9999 } });
    return link;
  };
  t.mock.method(global, "setInterval", (tick) => {
    made.tick = tick;
  });
  const session = new Session({ capacityFreed() {} }, { defer: setImmediate });
  await session.open(dial, new AbortController().signal);
  const types = () => {
    session.writeNow();
    return written.slice(1);
  };
  return { session, link, types, ...made };
}

test("a session with a backlog requests heartbeats from the agent", async (t) => {
  const { session, types } = await openSession(t);
  for (let i = 0; i < 4; i++) session.call({ type: "send" }, new Uint8Array(100000), 0);
  assert.deepEqual(types(), ["send", "send", "hello", "send", "send", "hello"]);
});

test("a client that only reads sends heartbeats", async (t) => {
  const { feed, tick, types } = await openSession(t);
  for (let i = 0; i < 30; i++) {
    feed({ type: "news" });
    tick();
  }
  assert.deepEqual(types(), ["hello", "hello"]);
});

test("a program that was blocked gets the answer that has waited", async (t) => {
  const { session, feed, tick } = await openSession(t);
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const { ref, result } = session.call({ type: "send" }, new Uint8Array(0), 500);
  tick();
  now = 60000;
  tick();
  feed({ type: "result", ref, outcome: "handled" });
  assert.equal((await result).outcome, "handled");
});

for (const isFrozen of [true, false]) {
  test(`after its timeout, a call ${isFrozen ? "gives up a silent" : "awaits the outcome from an answering"} agent`, async (t) => {
    const { session, feed, tick, types } = await openSession(t);
    let now = 0;
    t.mock.method(performance, "now", () => now);
    const { ref, result } = session.call({ type: "send" }, new Uint8Array(0), 500);
    const outcome = result.catch((error) => error).then((answer) => answer.outcome);
    tick();
    assert.deepEqual(types(), ["send", "hello"]);
    if (!isFrozen) feed({ type: "welcome" });
    now = 1000;
    tick();
    await new Promise(setImmediate);
    feed({ type: "fault", ref, error: { code: "timeout", outcome: "NOT DELIVERED" } });
    assert.equal(await outcome, isFrozen ? "UNKNOWN" : "NOT DELIVERED");
  });
}

test("a ping is answered", async (t) => {
  const { session, link, feed } = await openSession(t);
  session.writeNow();
  const written = [];
  link.write = (data) => written.push(...data);
  feed({ type: "ping" });
  assert.deepEqual(written, [10]);
});
