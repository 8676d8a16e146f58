"""Backlogs: behind a slow node, and at a client that stops."""

from __future__ import annotations

import asyncio
import math
import re

import parley
from agents import LIMIT, TOKEN, AsyncCase, Agent, Gate, Machine, until


class Backlogs(AsyncCase):
    agent: Agent

    @classmethod
    def setUpClass(cls) -> None:
        cls.agent = Machine(cls.addClassCleanup).agent("a")

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.client = await self.connect()
        self.topic = self.id().rpartition(".")[2]

    async def test_pushes_keep_their_order_across_a_stop(self) -> None:
        count, blocked, start = 400, 300, asyncio.Event()
        steps: list[int] = []

        async def handle(message: parley.Message) -> None:
            if message.kind == "push":
                steps.append(int(message.text))
                await start.wait()
                await asyncio.sleep(LIMIT if steps[-1] == blocked else 0)
                steps.append(int(message.text))

        client = await self.connect()
        await client.listen(self.topic, handle, slots=2)
        for i in range(count):
            await self.client.push("a", self.topic, str(i))
        await self.client.flush()
        start.set()
        await until(lambda: blocked in steps)
        await self.client.request("a", self.topic)  # passes the window, in the second slot
        await client.close(0)
        self.assertIn(f"(1 lost, {count - blocked - 1} kept", str(self.errors[0]))
        await self.client.listen(self.topic, handle, slots=2)
        await until(lambda: steps.count(count - 1) == 2)
        self.assertEqual(steps, [i for i in range(count) for _ in range(1 if i == blocked else 2)])

    async def test_slow_node_delays_no_other(self) -> None:
        client, body = self.client, bytes(100_000)
        await client.listen(self.topic, lambda m: None)
        stuck = asyncio.gather(
            *(client.push("late", self.topic, body, wait=True, timeout=LIMIT) for _ in range(200)),
            *(client.send("late", self.topic, wait=True, timeout=LIMIT) for _ in range(1100)),
            return_exceptions=True,
        )
        await asyncio.sleep(0)

        async def use_other_node() -> None:
            for _ in range(200):
                await client.push("a", self.topic, body)
                await client.publish(self.topic, body)
            await client.request("a", self.topic, body, timeout=LIMIT)

        try:
            await asyncio.wait_for(use_other_node(), LIMIT / 2)
            self.assertEqual(self.errors, [])
        finally:
            await client._connection.close()  # without the flush
            await stuck

    async def test_pushes_to_more_nodes_than_the_call_limit_are_all_reported(self) -> None:
        for number in range(1100):
            await self.client.push(f"no such name {number}", self.topic)
        await self.fails(self.client.flush(), None, parley.NOT_DELIVERED)
        self.assertEqual(len(self.errors), 1100)

    async def test_timeout_of_a_handler(self) -> None:
        await self.client.listen(self.topic, Gate(), timeout=0.05)
        error = await self.fails(self.client.send("a", self.topic, timeout=LIMIT), "handler_failed", parley.HANDLER_FAILED)
        self.assertIn("timeout of 50ms", str(error))
        await self.client.listen("endless", print, timeout=math.inf)
        await self.fails(self.client.listen("none", print, timeout=0), "usage", None)
        await self.fails(self.client.listen("copies", print, watch=True, timeout=1), "usage", None)

    async def backlog(self, service: parley.Client, pushes: int, publishes: int) -> Gate:
        """Return once the service's node has accepted the messages, and the handlers are blocked on the first of each
        kind.
        """
        gate, last = Gate(), Gate()
        last.opened.set()
        await service.listen(self.topic, gate)
        await service.subscribe(self.topic, gate)
        await self.client.listen("last", last)
        await self.client.subscribe("last", last)
        for _ in range(pushes):
            await self.client.push("a", self.topic)
        for _ in range(publishes):
            await self.client.publish(self.topic)
        await self.client.push("a", "last")
        await self.client.publish("last")
        await until(lambda: len(gate.began) == 2 and len(last.began) == 2)
        return gate

    async def test_stopping_client_handles_every_accepted_message(self) -> None:
        service = await self.connect()
        gate = await self.backlog(service, 60, 10_000)
        service.stop()
        serving = asyncio.create_task(service.serve())
        await service.publish("nothing", confirm=True, timeout=LIMIT)
        gate.opened.set()
        await serving
        self.assertEqual((len(gate.began), gate.cancelled, self.errors), (10_060, [], []))

    async def test_close_reports_messages_dropped_when_the_grace_expires(self) -> None:
        service = await self.connect(url=self.agent.info()["http"]["url"], token=TOKEN)
        await self.backlog(service, 60, 10_000)
        await service.close(0)
        counts = [re.findall(r"at least|\d+", text) for text in sorted(map(str, self.errors))]
        self.assertEqual(counts, [["60", "1", "59"], ["10000"]])
        kept: list[parley.Message] = []
        await self.client.listen(self.topic, kept.append)
        await until(lambda: len(kept) == 59)


class StoppingAgent(AsyncCase):
    async def test_waits_for_the_handlers_of_a_stream(self) -> None:
        agent = Machine(self.addCleanup).agent("a", "--grace", "1h")
        client = await self.connect()
        pushed: list[parley.Message] = []

        async def forward(message: parley.Message) -> None:
            await asyncio.sleep(0.02)
            await client.push("a", "next")

        await client.listen("next", pushed.append)
        await client.subscribe("news", forward)
        for _ in range(20):
            await client.publish("news")
        await client.flush()
        await asyncio.to_thread(agent.stop)
        self.assertEqual((len(pushed), agent.process.returncode), (20, 0))
