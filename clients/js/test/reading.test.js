// The readers of frames and of websocket messages, which the package does not export.

import assert from "node:assert/strict";
import { test } from "node:test";

const source = new URL("./node_modules/parley-mesh/src/", import.meta.url);
const { FrameReader } = await import(new URL("frames.js", source));
const { WebSocketLink } = await import(new URL("websocket.js", source));

/** Yields the bytes one by one, and then in two pieces with each cut. */
function* splits(bytes) {
  yield Array.from(bytes, (byte) => Uint8Array.of(byte));
  for (let cut = 0; cut < bytes.length; cut++) yield [bytes.slice(0, cut), bytes.slice(cut)];
}

test("any split of the frames", () => {
  const stream = new TextEncoder().encode('{"type":"ü","size":2}\n1\n\n\n{"type":"b","message":{"size":9}}\n{"type":"c","size":0}\n\n');
  for (const pieces of splits(stream)) {
    const reader = new FrameReader();
    const got = [];
    for (const piece of pieces) reader.read(piece, (frame, body) => got.push(`${frame.type}:${Buffer.from(body)}`));
    assert.deepEqual(got, ["ü:1\n", "b:", "c:"]);
  }
});

test("any split of the websocket messages", () => {
  const stream = Uint8Array.of(0x02, 1, 7, 0x89, 0, 0x00, 126, 0, 1, 8, 0x80, 127, 0, 0, 0, 0, 0, 0, 0, 1, 9);
  for (const pieces of splits(stream)) {
    const got = [];
    const link = new WebSocketLink({ write: (frame) => got.push(frame[0]) }, { data: (data) => got.push(...data) });
    for (const piece of pieces) link.read(piece);
    assert.deepEqual(got, [7, 0x8a, 8, 9]); // 0x8a is the pong
  }
});
