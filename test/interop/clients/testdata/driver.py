"""Follows the orders on standard input, and prints what happens. driver_test.go describes both."""

import asyncio
import collections
import json
import sys

import parley

TIMEOUT = 120
releases = collections.defaultdict(asyncio.Event)


def report(event, name="", **more):
    print(json.dumps({"event": event, "name": name, **more}))


async def handle(message):
    name = message.text
    report("started", name)
    if name.startswith("held"):
        try:
            await releases[name].wait()
        except asyncio.CancelledError:
            report("canceled", name)
            raise
    return message.body


async def query(client, order, body):
    replies = ""
    async for result in client.request_all(order["topic"], body, to=order.get("to"), timeout=TIMEOUT):
        if result.error:
            raise result.error
        replies += result.reply.text
    return replies


async def call(client, order):
    name = order["name"]
    body = bytes(order["size"]) if "size" in order else name
    try:
        if order["do"] == "request":
            reply = await client.request(order["to"], order["topic"], body, wait=True, timeout=TIMEOUT)
            report("result", name, outcome="ok", value=reply.text)
        elif order["do"] == "query":
            report("result", name, outcome="ok", value=await query(client, order, body))
        else:
            options = {option: order[option] for option in ("key", "attempts") if option in order}
            job = await client.outbox(order["to"], order["topic"], body, result=True, timeout=TIMEOUT, **options)
            report("result", name, outcome="ok", value=job.id)
    except parley.Error as e:
        report("result", name, outcome=e.outcome, value=e.message, denied=isinstance(e, parley.RefusedError))


async def follow(client, order):
    if order["do"] == "listen":
        await client.listen(order["topic"], handle, group=order["to"], slots=32)
        report("listening", order["topic"])
    elif order["do"] == "release":
        releases[order["name"]].set()
    elif order["do"] == "shutdown":
        report("closing")
        await client.close()
        report("closed")
    else:
        await call(client, order)


async def main():
    client = await parley.connect(socket=sys.argv[1])
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    tasks = [asyncio.create_task(follow(client, json.loads(line))) async for line in lines]
    await asyncio.gather(*tasks)


asyncio.run(main())
