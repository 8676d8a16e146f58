// Tests of the package's exports, through both import and require.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { test } from "node:test";
import * as parley from "parley-mesh";
import { LIMIT, Machine } from "./agents.js";

const { Message, ParleyError, TimeoutError } = parley;

test("require and import return the same classes", () => {
  const required = createRequire(import.meta.url)("parley-mesh");
  assert.deepEqual({ ...required, connect: parley.connect }, { ...parley });
});

test("require works on a Node that cannot require ES modules", async (t) => {
  await Machine.of(t).agent("a");
  const flags = process.features.require_module ? ["--no-experimental-require-module"] : [];
  const source = `
    const { connect, NoReceiverError } = require("parley-mesh");
    connect().then(async (p) => {
      await p.send("nobody", "job", "", { timeout: ${LIMIT} }).catch((e) => console.log(e instanceof NoReceiverError));
      await p.close();
    });`;
  const options = { cwd: new URL(".", import.meta.url), encoding: "utf8", timeout: LIMIT };
  assert.equal(execFileSync(process.execPath, [...flags, "--input-type=commonjs", "-e", source], options), "true\n");
});

test("the code of an error chooses its class", () => {
  const error = new ParleyError("timeout", "late");
  assert.ok(error instanceof TimeoutError && error instanceof ParleyError);
  assert.equal(error.name, "ParleyError");
  assert.equal(new ParleyError("of_a_later_agent", "").constructor, ParleyError);
  class Own extends ParleyError {}
  assert.ok(new Own("timeout", "") instanceof Own);
});

test("a test can build a message", () => {
  const m = new Message({ n: 3 }, { sender: "shop", headers: { Trace: "1" } });
  assert.deepEqual([m.json(), m.sender, m.kind, m.headers, m.signal.aborted], [{ n: 3 }, "shop", "request", { trace: "1" }, false]);
  assert.ok(new Message("", { signal: AbortSignal.abort() }).signal.aborted);
  assert.throws(() => new Message("", { from: "shop" }), /no field "from"/);
  assert.throws(() => new Message("ok").json(), { name: "SyntaxError", message: /\.text/ });
});
