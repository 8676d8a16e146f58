"""The three systems of the benchmark behind one interface. Each imports its own client, so a run needs only those that it measures."""
# mypy: disable-error-code=import

from __future__ import annotations

import asyncio
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from typing import Any

import parley

TOPIC, GROUP = "job", "workers"
TIMEOUT = 60  # seconds

Handler = Callable[[bytes], Awaitable[None]]


class Queue(ABC):
    """A connection to a queue of stored jobs."""

    @abstractmethod
    async def connect(self) -> None:
        """Connect to the agent or server."""

    async def create(self) -> None:
        """Create the queue, if the system needs that."""

    @abstractmethod
    async def put(self, body: bytes) -> None:
        """Store a job, and return when it is synced."""

    @abstractmethod
    async def is_empty(self) -> bool:
        """Report whether every job has been removed."""

    @abstractmethod
    async def take(self, count: int, slots: int, handler: Handler) -> None:
        """Have handler called for the next count jobs, with up to slots at once. It may return before they have come."""

    async def leave(self) -> None:
        """Get no more jobs until the next take, if the system would send them unasked."""


class Parley(Queue):
    """The outbox of an agent, and a group."""

    def __init__(self, socket: str, program: str) -> None:
        self.socket = socket
        self.program = program
        self.listener: parley.Listener | None = None

    async def connect(self) -> None:
        self.client = await parley.connect(socket=self.socket)

    async def put(self, body: bytes) -> None:
        await self.client.outbox("@" + GROUP, TOPIC, body, force=True, timeout=TIMEOUT)

    async def is_empty(self) -> bool:
        return not subprocess.check_output([self.program, "outbox", "ls", "--json", "--socket", self.socket])

    async def take(self, count: int, slots: int, handler: Handler) -> None:
        async def handle(message: parley.Message) -> None:
            await handler(message.body)

        if self.listener is None:
            self.listener = await self.client.listen(TOPIC, handle, group=GROUP, slots=slots)

    async def leave(self) -> None:
        if self.listener is not None:
            await self.listener.drain()
            self.listener = None


class JetStream(Queue):
    """A work queue with a pull consumer. The worker does not wait for its acknowledgements."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.consumer: Any = None

    async def connect(self) -> None:
        import nats
        self.client = (await nats.connect(self.url)).jetstream(timeout=TIMEOUT)

    async def create(self) -> None:
        await self.client.add_stream(name=TOPIC, subjects=[TOPIC], retention="workqueue", storage="file")

    async def put(self, body: bytes) -> None:
        await self.client.publish(TOPIC, body)

    async def is_empty(self) -> bool:
        return not (await self.client.stream_info(TOPIC)).state.messages

    async def take(self, count: int, slots: int, handler: Handler) -> None:
        async def handle(message: Any) -> None:
            await handler(message.data)
            await message.ack()

        if self.consumer is None:
            self.consumer = await self.client.pull_subscribe(TOPIC, GROUP)
        while count > 0:
            messages = await self.consumer.fetch(min(slots, count), timeout=TIMEOUT)
            await run_all([handle(message) for message in messages])
            count -= len(messages)


class Redis(Queue):
    """A stream with a consumer group. One round trip removes the finished jobs and takes the next."""

    def __init__(self, url: str) -> None:
        self.url = url

    async def connect(self) -> None:
        import redis.asyncio
        self.client = redis.asyncio.from_url(self.url)

    async def create(self) -> None:
        await self.client.xgroup_create(TOPIC, GROUP, mkstream=True)

    async def put(self, body: bytes) -> None:
        await self.client.xadd(TOPIC, {b"body": body})

    async def is_empty(self) -> bool:
        return not await self.client.xlen(TOPIC)

    async def take(self, count: int, slots: int, handler: Handler) -> None:
        pipeline = self.client.pipeline(transaction=False)
        while count > 0:
            pipeline.xreadgroup(GROUP, "worker", {TOPIC: ">"}, count=slots, block=0)
            answers = await pipeline.execute()
            [(_, entries)] = answers[-1]
            jobs = dict(entries)
            await run_all([handler(fields[b"body"]) for fields in jobs.values()])
            pipeline.xack(TOPIC, GROUP, *jobs)
            pipeline.xdel(TOPIC, *jobs)
            count -= len(jobs)
        await pipeline.execute()


async def run_all(calls: list[Awaitable[None]]) -> None:
    """Run calls at once. A single one is spared the cost of a task."""
    if len(calls) == 1:
        await calls[0]
    else:
        await asyncio.gather(*calls)


SYSTEMS: dict[str, Callable[..., Queue]] = {"parley": Parley, "shared": Parley, "jetstream": JetStream, "redis": Redis}
