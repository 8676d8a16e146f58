// A user's program, which tsc checks against the types of the installed package.

import { Message, NOT_DELIVERED, ParleyError, connect } from "parley-mesh";

const p = await connect({ onError: (error) => console.log(error.code) });
const listener = await p.listen("price", { group: "pricing", slots: 8 }, (m: Message) => ({ eur: m.text.length }));
const handled: string[] = (await p.publish("news", "tea", { acked: true })).handled;
for await (const m of await p.subscribe("news", { limit: 1 })) console.log(m.sender, m.signal.aborted, handled);
await p.request("@pricing", "price", { item: "tea" }).catch((e) => e instanceof ParleyError && e.outcome === NOT_DELIVERED);
// @ts-expect-error: a send cannot be acked.
await p.send("billing", "invoice", "", { acked: true });
for await (const r of p.requestAll("uptime", "", { to: "@role=web", parallel: 1, failFast: true })) {
  console.log(r.node, r.error ? r.error.exitCode ?? r.error.output?.length : r.reply.text);
}
// @ts-expect-error: a query has no owner.
p.requestAll("uptime", "", { to: "*", owner: "ada" });
// @ts-expect-error: a query needs a target.
p.requestAll("uptime", "", { parallel: 1 });
// @ts-expect-error: a query needs a target.
p.requestAll("uptime");
await listener.drain();

const limits = p.map<number>("limits");
for await (const change of await limits.watch()) if (change.kind === "set") console.log(change.key.length, change.value.toFixed());
// @ts-expect-error: the key may be missing.
(await limits.get("uploads")).toFixed();

const job = await p.outbox("@math", "square", 3, { result: true, at: new Date(), attempts: 3 });
console.log(job.receiver, (await p.job(job.id).result({ timeout: 0 })).text, (await job.wait()).ended?.getTime());
// @ts-expect-error: the time is an option.
await job.result(5000);
