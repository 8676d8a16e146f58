"""The producer and the worker of the benchmark: roles.py ROLE SYSTEM ARGUMENT...

Each line of input is an order in JSON, ["method", argument...]. It is answered with the method's result.
"""

from __future__ import annotations

import asyncio
import json
import statistics
import struct
import sys
import time
from collections import Counter
from typing import NamedTuple

from queues import SYSTEMS, TIMEOUT, Queue

# A job has 64 bytes: its number, the time of its put, and a filling. The numbers go on from round to round.
JOB = struct.Struct("Qd48s")
FILLING = b"x" * 48


class Producer:
    """Stores numbered jobs."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.stored = 0

    async def create(self) -> None:
        """Create the queue."""
        await self.queue.create()

    async def put(self, count: int, callers: int, pause: float) -> None:
        """Store count jobs. Each caller waits for the confirmation of its job, and then for pause seconds."""
        numbers = iter(range(self.stored, self.stored + count))

        async def call() -> None:
            for number in numbers:
                await self.queue.put(JOB.pack(number, time.monotonic(), FILLING))
                if pause:
                    await asyncio.sleep(pause)

        await asyncio.gather(*(call() for _ in range(callers)))
        self.stored += count

    async def await_empty(self) -> None:
        """Wait until no job is left that could come again."""
        while not await self.queue.is_empty():
            await asyncio.sleep(0.02)


class Handled(NamedTuple):
    """A job, with the times of its handler."""

    number: int
    put: float
    filling: bytes
    begun: float
    ended: float


class Worker:
    """Handles jobs, and keeps account of them."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.expected = range(0)
        self.handled: list[Handled] = []
        self.has_all = asyncio.Event()

    async def begin(self, count: int, slots: int, seconds: float) -> None:
        """Begin a round of count jobs, each of which takes some seconds."""
        self.expected = range(self.expected.stop, self.expected.stop + count)
        self.seconds = seconds
        self.has_all.clear()
        self.taking = asyncio.create_task(self.queue.take(count, slots, self._handle))

    async def _handle(self, body: bytes) -> None:
        begun = time.monotonic()
        number, put, filling = JOB.unpack(body)
        if self.seconds:
            await asyncio.sleep(self.seconds)
        self.handled.append(Handled(number, put, filling, begun, time.monotonic()))
        if len(self.handled) >= len(self.expected):
            self.has_all.set()

    async def finish(self) -> dict[str, float]:
        """Wait for the round's last job, and return the round's times."""
        try:
            await asyncio.wait_for(asyncio.gather(self.taking, self.has_all.wait()), TIMEOUT)
        except asyncio.TimeoutError:
            sys.exit(f"only {len(self.handled)} of {len(self.expected)} jobs have come")
        return {
            "first_put": min(job.put for job in self.handled),
            "first_begun": min(job.begun for job in self.handled),
            "last_ended": max(job.ended for job in self.handled),
            "median_delay": statistics.median(job.begun - job.put for job in self.handled),
        }

    async def verify(self) -> None:
        """End the program unless each job of the round has come once, and whole."""
        expected = Counter(self.expected)
        got = Counter(job.number for job in self.handled)
        damaged = [job.number for job in self.handled if job.filling != FILLING]
        if got != expected or damaged:
            sys.exit(f"jobs lost: {list(expected - got)}, repeated: {list(got - expected)}, damaged: {damaged}")
        self.handled.clear()

    async def leave(self) -> None:
        """Let the next jobs wait in the queue."""
        await self.queue.leave()


async def main(role: str, system: str, *args: str) -> None:
    """Carry out orders until the input ends."""
    queue = SYSTEMS[system](*args)
    await queue.connect()
    actor = Producer(queue) if role == "producer" else Worker(queue)
    while line := await asyncio.to_thread(sys.stdin.readline):
        method, *arguments = json.loads(line)
        print(json.dumps(await getattr(actor, method)(*arguments)), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
