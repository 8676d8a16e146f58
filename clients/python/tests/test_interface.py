"""What a Python programmer expects of the client: error classes, checked arguments, encoding, contexts and deadlines."""

from __future__ import annotations

import asyncio
import contextvars
import json
import math
import pickle
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Any, AsyncIterator, Awaitable, Callable, Iterator
from unittest import mock

import parley
from agents import LIMIT, Agent, AsyncCase, Machine, until
from parley import HANDLER_FAILED, NOT_DELIVERED, UNKNOWN
from parley._frames import parse_time

user = contextvars.ContextVar("user", default="nobody")


class Values(unittest.TestCase):
    def test_code_selects_the_class(self) -> None:
        for code, cls in [("timeout", parley.TimeoutError), ("no_listener", parley.NoReceiverError), ("of_tomorrow", parley.Error)]:
            error = parley.Error(code, "text", UNKNOWN)
            error.node = "b"
            for e in [error, pickle.loads(pickle.dumps(error))]:
                self.assertEqual((type(e), e.args, str(e), e.node), (cls, (code, "text", UNKNOWN), "text", "b"))
        self.assertIsInstance(parley.Error(code="timeout", message=""), TimeoutError)

    def test_message_can_be_constructed_and_pickled(self) -> None:
        built = parley.Message({"n": 3}, topic="square", sender="b", group="math", headers={"Trace": "1"}, attempt=2, cancelled=True)
        m = pickle.loads(pickle.dumps(built))
        self.assertEqual((m.json(), m.topic, m.sender, m.group), ({"n": 3}, "square", "b", "@math"))
        self.assertEqual((m.headers, m.attempt, m.cancelled, m.id), ({"trace": "1"}, 2, True, None))

    def test_reply_that_is_not_json(self) -> None:
        self.assertIsNone(parley.Reply("b", b"").json())
        self.assertRaisesRegex(json.JSONDecodeError, r"\.text", parley.Reply("b", b"ok").json)

    def test_agent_timestamps_are_parsed(self) -> None:
        for rest, microsecond in [("09:30:00Z", 0), ("09:30:00.1Z", 100000), ("10:30:00.123456789+01:00", 123456)]:
            self.assertEqual(parse_time("2026-03-01T" + rest), datetime(2026, 3, 1, 9, 30, 0, microsecond, timezone.utc))


class Interface(AsyncCase):
    agent: Agent

    @classmethod
    def setUpClass(cls) -> None:
        cls.agent = Machine(cls.addClassCleanup).agent("a")

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.client = await self.connect()
        self.topic = uuid.uuid4().hex

    def ask(self, body: object = None) -> asyncio.Task[parley.Reply]:
        return asyncio.create_task(self.client.request("a", self.topic, body, timeout=LIMIT))

    def blocking(self, **options: Any) -> parley.blocking.Client:
        client = parley.blocking.connect(on_error=self.errors.append, **options)
        self.addCleanup(client.close)
        return client

    async def test_wrong_arguments(self) -> None:
        wrong: list[tuple[str, Any]] = [
            ("ttl", 0), ("key", 0.0), ("timeout", "5"), ("timeout", math.nan), ("headers", {"n": 1}), ("once", "no"), ("topic", None),
            ("node", None), ("attempts", 0), ("delay", "1h"), ("at", datetime(2030, 1, 1)),
        ]
        for name, value in wrong:
            arguments: dict[str, Any] = {"node": "a", "topic": self.topic, name: value}
            error = await self.fails(self.client.outbox(**arguments), "usage", NOT_DELIVERED)
            self.assertIn(name.rstrip("s"), error.message)

    async def test_arguments_in_other_types(self) -> None:
        got: list[parley.Message] = []
        await self.client.listen(self.topic, got.append, timeout=timedelta(hours=1))
        for timeout in (None, math.inf, timedelta(seconds=LIMIT)):
            await self.client.send("a", self.topic, "zero", key=0, timeout=timeout)
            await self.client.send("a", self.topic, "uuid", key=uuid.UUID(self.topic), timeout=timeout)
            self.assertEqual((await self.client.publish(self.topic, confirm=True, timeout=timeout)).nodes, 0)
        self.assertEqual([m.text for m in pickle.loads(pickle.dumps(got))], ["zero", "uuid"])

    async def test_encode(self) -> None:
        threads = set()

        def encode(value: object) -> str:
            threads.add(threading.current_thread().name)
            return json.dumps(value, default=str)

        with self.assertRaisesRegex(TypeError, "encode="):
            await self.ask(Decimal(1))
        self.client = await self.connect(encode=encode)
        blocking = self.blocking(encode=encode)
        blocking.listen(self.topic, lambda m: Decimal(m.json()) * 2, limit=2)
        self.assertEqual(blocking.request("a", self.topic, Decimal(1), timeout=LIMIT).json(), "2")
        self.assertEqual(blocking.request("a", self.topic, body=Decimal(2), timeout=LIMIT).json(), "4")
        await self.client.listen(self.topic, lambda m: Decimal(m.json()) * 3)
        self.assertEqual((await self.ask(Decimal(1))).json(), "3")
        self.assertEqual(threads, {"MainThread", "parley handler"})

    async def test_handler_that_does_not_run(self) -> None:
        def generator(m: parley.Message) -> Iterator[None]:
            yield

        async def async_generator(m: parley.Message) -> AsyncIterator[None]:
            yield

        async def forgets_await(m: parley.Message) -> object:
            return asyncio.sleep(0)

        blocking = self.blocking()
        handler: Any
        for handler in (generator, async_generator, None):
            await self.fails(self.client.listen(self.topic, handler), "usage", None)
            self.assertRaises(parley.UsageError, blocking.listen, self.topic, handler)
        await self.client.listen(self.topic, lambda m: handler(m))
        blocking.listen("blocking", lambda m: handler(m))
        for handler in (generator, async_generator, forgets_await):
            for topic in (self.topic, "blocking"):
                await self.fails(self.client.send("a", topic, timeout=LIMIT), "handler_failed", HANDLER_FAILED)

    async def test_each_message_has_its_context(self) -> None:
        seen = []

        def plain(m: parley.Message) -> None:
            seen.append(user.get())
            user.set(m.text)

        async def suspending(m: parley.Message) -> None:
            plain(m)
            await asyncio.sleep(0)
            self.assertEqual(user.get(), m.text)

        user.set("the listener")
        await self.client.subscribe(self.topic, plain)
        await self.client.subscribe(self.topic, suspending)
        self.blocking().subscribe(self.topic, plain)
        for i in range(20):
            await self.client.publish(self.topic, i)
        await until(lambda: len(seen) == 60)
        self.assertEqual((set(seen), self.errors), ({"the listener"}, []))

    async def test_thread_keeps_its_slot(self) -> None:
        with ThreadPoolExecutor(1) as pool:
            await self.abandon_thread(asyncio.to_thread)
            await self.abandon_thread(lambda work: asyncio.wait_for(asyncio.to_thread(work), LIMIT))
            await self.abandon_thread(lambda work: asyncio.get_running_loop().run_in_executor(pool, work))

    async def test_last_listener_restores_the_event_loop(self) -> None:
        loop = asyncio.get_running_loop()
        original = loop.run_in_executor
        for listener in [await self.client.listen(self.topic + suffix, print) for suffix in "ab"]:
            self.assertNotEqual(loop.run_in_executor, original)
            await listener.drain()
        self.assertEqual(loop.run_in_executor, original)

    async def abandon_thread(self, in_thread: Callable[[Callable[[], None]], Awaitable[None]]) -> None:
        events = []
        may_end = threading.Event()

        def work() -> None:
            events.append("thread begins")
            may_end.wait(LIMIT)
            events.append("thread ends")

        async def handle(m: parley.Message) -> None:
            try:
                if m.text == "first":
                    await in_thread(work)
            finally:
                events.append(m.text)

        await self.client.listen(self.topic, handle, limit=2)
        first = self.ask("first")
        await until(lambda: events)
        first.cancel()
        await until(lambda: "first" in events)
        second = self.ask("second")
        await asyncio.wait([second], timeout=0.03)
        may_end.set()
        await second
        self.assertEqual(events, ["thread begins", "first", "thread ends", "second"])

    async def test_another_event_loop(self) -> None:
        client = self.client
        for call in (client.publish("t"), client.send("a", "t"), client.listen("t", print), client.flush(), client.close()):
            await self.fails(asyncio.to_thread(lambda: asyncio.run(call)), "usage", NOT_DELIVERED)

    async def test_closed_client_connects_again(self) -> None:
        await self.client.close()
        async with self.client:
            await self.fails(self.client.map("missing", timeout=LIMIT).get("key"), "no_such_map", NOT_DELIVERED)

    async def test_next_with_a_timeout(self) -> None:
        news = self.blocking().subscribe(self.topic, limit=1)
        self.assertRaises(parley.TimeoutError, news.next, 0.001)
        await self.client.publish(self.topic, "tea", confirm=True, timeout=LIMIT)
        self.assertEqual([m and m.text for m in (news.next(LIMIT), news.next(LIMIT))], ["tea", None])

    async def test_deadlines_while_the_agent_is_frozen(self) -> None:
        session = self.client._connection.session
        assert session
        self.agent.freeze()
        self.addCleanup(self.agent.thaw)
        with mock.patch.multiple("parley._session", PROBE_SECONDS=0.001, FROZEN_SECONDS=2 * LIMIT, _TICKS_TO_GIVE_UP=math.inf):
            call = asyncio.create_task(self.fails(self.client.send("a", self.topic, timeout=0.001), "timeout", UNKNOWN))
            while not call.done():
                session.tick()
                await asyncio.wait([call], timeout=0.005)
            await call
            await self.client.publish(self.topic)
            await self.fails(self.client.flush(0.001), "timeout", UNKNOWN)
            await asyncio.wait_for(self.client.close(0.001), LIMIT)
        self.assertIn("may be lost", self.errors[0].message)

    async def test_frozen_agent_does_not_block_a_publisher_or_exit_forever(self) -> None:
        async def fill_window() -> None:
            for _ in range(20):
                await self.client.publish(self.topic, bytes(1 << 20), timeout=0.001)

        self.agent.freeze()
        self.addCleanup(self.agent.thaw)
        with mock.patch.multiple("parley._session", PROBE_SECONDS=0.001, FROZEN_SECONDS=0, _TICKS_TO_GIVE_UP=math.inf):
            await self.fails(fill_window(), "timeout", parley.NOT_DELIVERED)
            await asyncio.wait_for(self.client.__aexit__(SystemExit), LIMIT)
        self.assertIn("may be lost", self.errors[0].message)
