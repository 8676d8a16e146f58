"""The Python client program of the benchmark. It has the roles and arguments of load.go."""

from __future__ import annotations

import asyncio
import os
import statistics
import sys
import time

import minimal_nats
import parley

NODE, GROUP, TOPIC = "b", "@echo", "echo"
PIECE = b'{"item":"green tea","count":12},'


async def connect(protocol: str, address: str) -> parley.Client | minimal_nats.Client:
    """Connect to an agent or a server."""
    if protocol == "nats":
        return await minimal_nats.connect(address)
    return await parley.connect(socket=address)


def echo(message: parley.Message | minimal_nats.Message) -> bytes:
    """Answer a request with its body."""
    return message.body


async def serve(protocol: str, address: str) -> None:
    """Run the echo service until the process is killed."""
    client = await connect(protocol, address)
    if isinstance(client, parley.Client):
        await client.listen(TOPIC, echo, group=GROUP, slots=256)
    else:
        await client.listen(f"{NODE}.{TOPIC}", echo)
        await client.listen(f"{GROUP}.{TOPIC}", echo, group="workers")
    print("ready", flush=True)
    await asyncio.Event().wait()


async def request(protocol: str, address: str, receiver: str, size: str, seconds: str, outstanding: str) -> None:
    """Keep requests outstanding. Print their number, and their rate or the median time of a lone one."""
    client = await connect(protocol, address)
    if isinstance(client, parley.Client):
        await client.request(receiver, TOPIC, wait=True, timeout=60)
    else:
        await client.open_inbox()
    body = PIECE * (int(size) // len(PIECE))

    async def call(end: float, times: list[float]) -> None:
        while (begun := time.perf_counter()) < end:
            if (await client.request(receiver, TOPIC, body)).body != body:
                sys.exit("a wrong reply")
            times.append(time.perf_counter() - begun)

    async def measure() -> tuple[int, float]:
        times: list[float] = []
        begun = time.perf_counter()
        await asyncio.gather(*(call(begun + float(seconds), times) for _ in range(int(outstanding))))
        rate = len(times) / (time.perf_counter() - begun)
        return len(times), statistics.median(times) * 1e6 if outstanding == "1" else rate

    warm, _ = await measure()
    count, figure = await measure()
    print(warm + count, figure)


async def publish(protocol: str, address: str, other_address: str, size: str, seconds: str) -> None:
    """Publish in bursts. Print the number and the rate of the messages that arrive."""
    publisher, subscriber = await connect(protocol, address), await connect(protocol, other_address)
    topic, body = f"news{os.getpid()}", PIECE * (int(size) // len(PIECE))
    burst = min(1024, (256 << 10) // len(body))
    sent, received = 0, 0
    burst_arrived = asyncio.Event()

    def receive(message: parley.Message | minimal_nats.Message) -> None:
        nonlocal received
        if message.body != body:
            sys.exit("a wrong message")
        received += 1
        if received % burst == 0:
            burst_arrived.set()

    async def flood() -> float:
        nonlocal sent
        begun, before = time.perf_counter(), sent
        while (more := time.perf_counter() - begun < float(seconds)) or received < sent:
            if more and sent - received < 8 * burst:
                for _ in range(burst):
                    await publisher.publish(topic, body)
                sent += burst
                await asyncio.sleep(0)
            else:
                burst_arrived.clear()
                await burst_arrived.wait()
        return (sent - before) / (time.perf_counter() - begun)

    await subscriber.subscribe(topic, receive)
    await flood()
    rate = await flood()
    print(sent, rate)
    if isinstance(publisher, parley.Client):
        await publisher.close()


async def main(role: str, *args: str) -> None:
    """Run one role."""
    if role == "serve":
        await serve(*args)
    elif role == "request":
        await request(*args)
    else:
        await publish(*args)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
