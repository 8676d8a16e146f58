"""A member of a pool. It prints each job, and gets the result from its input, so the test records both in their true order."""

import asyncio
import itertools
import sys

import parley

numbers = itertools.count()
results = {}


async def job(message):
    number = next(numbers)
    results[number] = asyncio.get_running_loop().create_future()
    print(number, message.topic, message.body.hex())
    reply = await results[number]
    if reply == "fails":
        raise parley.NotNow("as planned")
    return bytes.fromhex(reply)


async def read_results():
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async for line in lines:
        number, reply = line.decode().split()
        result = results.pop(int(number))
        if not result.cancelled():
            result.set_result(reply)


async def main():
    reading = asyncio.create_task(read_results())
    async with parley.connect(agent=sys.argv[1]) as client:
        await client.listen(["job", "stored"], job, group="workers", slots=2)
        await client.serve()
    reading.cancel()


asyncio.run(main())
