// Makes the call of each input line, and prints its result; see caller.go.

import readline from "node:readline";
import { connect } from "parley-mesh";

const address = JSON.parse(process.argv[1]);

function make(client, { method, node, topic, body, timeout, options }) {
  if (method === "result") {
    return client.job(Buffer.from(body, "base64").toString()).result({ timeout: timeout / 1e6 });
  }
  if (options?.delay) options.delay /= 1e6;
  if (options?.ttl) options.ttl /= 1e6;
  if (options?.at) options.at = new Date(options.at);
  const target = node ? [node, topic] : [topic];
  return client[method](...target, Buffer.from(body, "base64"), { timeout: timeout / 1e6, ...options });
}

async function resultOf(client, call) {
  if (call.method !== "push" && call.method !== "publish") {
    const { node, id, body = id } = await make(client, call);
    return { node, body: body && Buffer.from(body).toString("base64") };
  }
  // A flush reports the failures of all callers, so this one has a client of its own.
  const own = await connect({ ...address, onError() {} });
  await make(own, call).then(() => own.flush()).finally(() => own.close());
  return {};
}

const client = await connect(address);
console.error("connected");
for await (const line of readline.createInterface({ input: process.stdin })) {
  const call = JSON.parse(line);
  resultOf(client, call)
    .catch(({ code = "exception", outcome, message }) => ({ code, outcome, message }))
    .then((result) => console.log(JSON.stringify({ id: call.id, ...result })));
}
await client.close();
