"""The Python client program of the benchmark. It has the roles and arguments of load.go, and also pushes and options."""
# mypy: disable-error-code=import

from __future__ import annotations

import asyncio
import itertools
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from operator import attrgetter
from typing import Any

import parley
import parley.blocking

NODE, GROUP, TOPIC = "b", "@echo", "echo"
NEWS = f"news{os.getpid()}"  # the topic of one-way messages
PIECE = b'{"item":"green tea","count":12},'
SLOTS = 256

Send = Callable[..., Awaitable[Any]]


def with_option(send: Send, option: str) -> Send:
    """Return a send that gives each message an option. No two messages have the same header."""
    ids = itertools.count(os.getpid() << 32)
    senders: dict[str, Send] = {
        "": send,
        "header": lambda body: send(body, headers={"traceparent": f"00-4bf92f3577b34da6a3ce929d0e0e4736-{next(ids):016x}-01"}),
        "wait": partial(send, wait=True),
        "ttl": partial(send, ttl=60),
        "idempotent": partial(send, idempotent=True),
    }
    return senders[option]


class Parley:
    """A client of an agent."""

    body_of = attrgetter("body")

    async def connect(self, address: str) -> None:
        self.client = await parley.connect(socket=address)

    async def serve(self) -> None:
        await self.client.listen(TOPIC, lambda message: message.body, group=GROUP, slots=SLOTS)

    async def requester(self, receiver: str) -> Send:
        await self.client.request(receiver, TOPIC, wait=True, timeout=60)
        return partial(self.client.request, receiver, TOPIC)

    def sender(self, role: str) -> Send:
        if role == "publish":
            return partial(self.client.publish, NEWS)
        return partial(self.client.push, NODE, NEWS)

    async def receive(self, role: str, on_body: Callable[[bytes], None]) -> None:
        def handle(message: parley.Message) -> None:
            on_body(message.body)

        if role == "publish":
            await self.client.subscribe(NEWS, handle)
        elif role == "push-copy":
            await self.client.listen(NEWS, handle, answer=False)
        else:
            await self.client.listen(NEWS, handle, slots=SLOTS)


class NATS:
    """A client of a NATS server, by nats-py."""

    body_of = attrgetter("data")

    async def connect(self, address: str) -> None:
        import nats  # only a run with NATS needs it
        self.client = await nats.connect(f"nats://{address}")

    async def serve(self) -> None:
        async def echo(message: Any) -> None:
            await self.client.publish(message.reply, message.data)  # respond would also send the headers back

        await self.client.subscribe(f"{NODE}.{TOPIC}", cb=echo)
        await self.client.subscribe(f"{GROUP}.{TOPIC}", queue="workers", cb=echo)
        await self.client.flush()

    async def requester(self, receiver: str) -> Send:
        return partial(self.client.request, f"{receiver}.{TOPIC}", timeout=60)

    def sender(self, role: str) -> Send:
        return partial(self.client.publish, NEWS)

    async def receive(self, role: str, on_body: Callable[[bytes], None]) -> None:
        async def handle(message: Any) -> None:
            on_body(message.data)

        await self.client.subscribe(NEWS, cb=handle)
        await self.client.flush()
        await asyncio.sleep(0.1)  # nothing says when the other server knows


async def connect(protocol: str, address: str) -> Parley | NATS:
    """Connect to an agent or a server."""
    peer: Parley | NATS = NATS() if protocol == "nats" else Parley()
    await peer.connect(address)
    return peer


async def serve(protocol: str, address: str) -> None:
    """Run the echo service until the process is killed."""
    service = await connect(protocol, address)
    await service.serve()
    print("ready", flush=True)
    await asyncio.Event().wait()


async def request(protocol: str, address: str, receiver: str, size: str, seconds: str, outstanding: str, option: str) -> None:
    """Keep requests outstanding. Print their number, and their rate or the median time of a lone one."""
    caller = await connect(protocol, address)
    ask = with_option(await caller.requester(receiver), option)
    body_of = caller.body_of
    body = PIECE * (int(size) // len(PIECE))

    async def call(end: float, times: list[float]) -> None:
        while (begun := time.perf_counter()) < end or not times:
            if body_of(await ask(body)) != body:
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
    print(warm + count, figure, 0)
    await caller.client.close()


def request_from_threads(address: str, receiver: str, size: str, seconds: str, threads: str) -> None:
    """Make requests from threads that share a blocking client. Print their number and their rate."""
    body = PIECE * (int(size) // len(PIECE))
    with parley.blocking.connect(socket=address) as client, ThreadPoolExecutor(int(threads)) as pool:
        client.request(receiver, TOPIC, wait=True, timeout=60)

        def call(end: float) -> int:
            count = 0
            while time.perf_counter() < end or not count:
                if client.request(receiver, TOPIC, body).body != body:
                    sys.exit("a wrong reply")
                count += 1
            return count

        def measure() -> tuple[int, float]:
            begun = time.perf_counter()
            count = sum(pool.map(call, [begun + float(seconds)] * int(threads)))
            return count, count / (time.perf_counter() - begun)

        warm, _ = measure()
        count, rate = measure()
    print(warm + count, rate, 0)


async def send_one_way(role: str, protocol: str, address: str, other_address: str, size: str, seconds: str, option: str) -> None:
    """Publish or push in bursts. Print the number and the rate of the messages that arrive."""
    source, sink = await connect(protocol, address), await connect(protocol, other_address)
    send = with_option(source.sender(role), option)
    body = PIECE * (int(size) // len(PIECE))
    burst = min(1024, (256 << 10) // len(body))
    sent, received = 0, 0
    burst_arrived = asyncio.Event()

    def count(got: bytes) -> None:
        nonlocal received
        if got != body:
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
                    await send(body)
                sent += burst
                await asyncio.sleep(0)
            else:
                burst_arrived.clear()
                await burst_arrived.wait()
        return (sent - before) / (time.perf_counter() - begun)

    await sink.receive(role, count)
    await flood()
    rate = await flood()
    print(sent, rate, sent - received)
    await source.client.close()
    await sink.client.close()


async def main(role: str, *args: str) -> None:
    """Run one role."""
    if role == "serve":
        await serve(*args)
    elif role == "request":
        await request(*args)
    else:
        await send_one_way(role, *args)


if __name__ == "__main__":
    if sys.argv[-1] == "blocking":
        request_from_threads(*sys.argv[3:-1])
    else:
        asyncio.run(main(*sys.argv[1:]))
