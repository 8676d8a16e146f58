"""Makes the call of each input line, and prints its result; see caller.go."""

import asyncio
import base64
import datetime
import json
import sys

import parley

ADDRESS = json.loads(sys.argv[1])


async def make(client, call):
    if call["method"] == "result":
        return await client.job(base64.b64decode(call["body"]).decode()).result(call["timeout"] / 1e9)
    options = call.get("options", {})
    for name in ("delay", "ttl"):
        if options.get(name):
            options[name] /= 1e9
    if options.get("at"):
        options["at"] = datetime.datetime.fromisoformat(options["at"].replace("Z", "+00:00"))
    target = [call["node"], call["topic"]] if "node" in call else [call["topic"]]
    method = getattr(client, call["method"])
    return await method(*target, base64.b64decode(call["body"]), timeout=call["timeout"] / 1e9, **options)


async def answer(client, call):
    result = {}
    try:
        if call["method"] in ("push", "publish"):
            # A flush reports the failures of all callers, so this one has a client of its own.
            async with parley.connect(**ADDRESS, on_error=lambda _: None) as own:
                await make(own, call)
                await own.flush()
        elif isinstance(reply := await make(client, call), parley.Reply):
            result = {"node": reply.node, "body": base64.b64encode(reply.body).decode()}
        elif call["method"] == "outbox":
            result = {"body": base64.b64encode(reply.id.encode()).decode()}
    except parley.Error as e:
        result = {"code": e.code, "outcome": e.outcome, "message": e.message}
    except Exception as e:
        result = {"code": "exception", "message": repr(e)}
    print(json.dumps({"id": call["id"], **result}))


async def main():
    calls = set()
    async with parley.connect(**ADDRESS) as client:
        print("connected", file=sys.stderr)
        while line := await asyncio.to_thread(sys.stdin.buffer.readline):
            call = asyncio.create_task(answer(client, json.loads(line)))
            calls.add(call)
            call.add_done_callback(calls.discard)


asyncio.run(main())
