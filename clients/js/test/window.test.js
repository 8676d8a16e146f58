// The window of a session, without an agent.

import assert from "node:assert/strict";
import { test } from "node:test";

const { SendWindow } = await import(new URL("./node_modules/parley-mesh/src/window.js", import.meta.url));

test("a flush takes the slot of a finished call", (t) => {
  const flushed = [];
  const window = new SendWindow((lane) => flushed.push(lane.node), () => {});
  t.after(() => window.end("the test is over"));
  window.open({ calls: 9, window_bytes: 1 << 20 });
  const requests = window.lane({ type: "request", node: "quick" });
  window.addCall(requests, 0);
  for (const node of [..."12345678", "quick"]) { // slow nodes use up the spare calls
    const lane = window.lane({ type: "push", node });
    window.addQuiet(lane, 0);
    window.flushLane(lane);
  }
  assert.equal(flushed.at(-1), "8");
  window.removeCall(requests, 0);
  assert.equal(flushed.at(-1), "quick");
});
