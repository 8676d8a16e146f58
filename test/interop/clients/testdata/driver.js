// Follows the orders on standard input, and prints what happens. driver_test.go describes both.

import { EventEmitter, once } from "node:events";
import readline from "node:readline";
import { RefusedError, connect } from "parley-mesh";

const timeout = 120000;
const releases = new EventEmitter();
const client = await connect({ socket: process.argv[1] });

const report = (event, name = "", more = {}) => console.log(JSON.stringify({ event, name, ...more }));

async function handle({ text: name, body, signal }) {
  report("started", name);
  if (name.startsWith("held")) {
    await once(releases, name, { signal }).catch((e) => {
      report("canceled", name);
      throw e;
    });
  }
  return body;
}

async function query(to, topic, body) {
  let replies = "";
  for await (const { reply, error } of client.requestAll(topic, body, { to, timeout })) {
    if (error) throw error;
    replies += reply.text;
  }
  return replies;
}

async function call({ do: method, name, to, topic, size, key, attempts }) {
  const body = size ? new Uint8Array(size) : name;
  try {
    let value;
    if (method === "request") value = (await client.request(to, topic, body, { wait: true, timeout })).text;
    else if (method === "query") value = await query(to, topic, body);
    else value = (await client.outbox(to, topic, body, { result: true, timeout, key, attempts })).id;
    report("result", name, { outcome: "ok", value });
  } catch (e) {
    report("result", name, { outcome: e.outcome, value: e.message, denied: e instanceof RefusedError });
  }
}

async function follow(order) {
  if (order.do === "listen") {
    await client.listen(order.topic, { group: order.to, slots: 32 }, handle);
    report("listening", order.topic);
  } else if (order.do === "release") {
    releases.emit(order.name);
  } else if (order.do === "shutdown") {
    report("closing");
    await client.close();
    report("closed");
  } else {
    await call(order);
  }
}

for await (const line of readline.createInterface({ input: process.stdin })) follow(JSON.parse(line));
