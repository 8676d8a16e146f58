"""Each kind of message between two agents, over the unix socket and over the gateway."""

from __future__ import annotations

import asyncio
import secrets
from typing import Any

import parley
from agents import LIMIT, TOKEN, Agent, AsyncCase, Gate, Machine, until
from parley import HANDLER_FAILED, NOT_DELIVERED, UNKNOWN

MIB = 1 << 20


class OverSocket(AsyncCase):
    agents: dict[str, Agent]

    @classmethod
    def setUpClass(cls) -> None:
        machine = Machine(cls.addClassCleanup)
        first = machine.agent("a")
        cls.agents = {"a": first, "b": machine.agent("b", "--join", first.info()["addr"])}

    def address(self, name: str) -> dict[str, Any]:
        return {"agent": name}

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.a = await self.connect(**self.address("a"))
        self.b = await self.connect(**self.address("b"))
        self.topic = secrets.token_hex(4)

    def ask(self, body: object = None, node: str = "b") -> asyncio.Task[parley.Reply]:
        return asyncio.create_task(self.a.request(node, self.topic, body, wait=True, timeout=LIMIT))

    async def test_invalid_arguments_are_rejected(self) -> None:
        await self.fails(self.b.listen([], Gate()), "usage", None)
        await self.fails(self.b.listen(self.topic, Gate(), slots=0), "usage", None)
        await self.fails(self.b.subscribe(self.topic, limit=0), "usage", None)
        await self.fails(self.b.subscribe(self.topic, on_lagged=self.b.publish), "usage", None)  # type: ignore[arg-type]
        self.assertRaises(parley.Error, parley.connect, on_error=self.b.publish)
        await self.fails(self.b.send("a", "x" * 2 * MIB), "usage", NOT_DELIVERED)
        await self.fails(self.b.subscribe("x" * 2 * MIB), "usage", NOT_DELIVERED)
        self.assertEqual(self.errors, [])

    async def test_bodies(self) -> None:
        await self.b.listen(self.topic, lambda m: m.body)
        binary = bytes(range(256)) * (MIB // 256)
        for body, want in [(None, b""), ("grün\n%d", "grün\n%d".encode()), (bytearray(b"\n"), b"\n"), (binary, binary)]:
            self.assertEqual((await self.ask(body)).body, want)
        reply = await self.ask({"tea": [1, None]})
        self.assertEqual((reply.node, reply.text, reply.json()), ("b", '{"tea":[1,null]}', {"tea": [1, None]}))
        await self.fails(self.ask(binary + b"!"), "too_large", NOT_DELIVERED)
        await self.fails(self.a.publish(self.topic, binary + b"!"), "too_large", NOT_DELIVERED)

    async def test_message_carries_its_metadata(self) -> None:
        got: list[parley.Message] = []
        await self.b.listen(self.topic + ".*", got.append, group=self.topic)
        headers = {"trace": '100% "ü"'}
        member = await self.a.send("@" + self.topic, self.topic + ".x", "tea", headers=headers, wait=True, ttl=LIMIT, timeout=LIMIT)
        m = got[0]
        self.assertEqual((member, m.kind, m.sender, m.topic, m.group), ("b", "send", "a", self.topic + ".x", "@" + self.topic))
        self.assertEqual((m.headers, m.text, m.proven, bool(m.id)), (headers, "tea", False, True))

    async def test_push_broadcast_and_outbox(self) -> None:
        got: list[parley.Message] = []
        await self.b.listen(self.topic, got.append)
        await self.ask()
        for i in range(200):
            await self.a.push("b", self.topic, str(i), timeout=LIMIT)
        await self.a.flush()
        await until(lambda: len(got) == 201)
        self.assertEqual([m.text for m in got[1:]], [str(i) for i in range(200)])
        self.assertEqual(await self.a.broadcast(self.topic, reliable=True, timeout=LIMIT), parley.Receipt(1, ["b"]))
        stored = [await self.a.outbox("b", self.topic, key=self.topic, timeout=LIMIT) for _ in range(2)]
        self.assertEqual(stored[0].id, stored[1].id)
        await until(lambda: len(got) == 203)
        self.assertEqual([m.kind for m in got[-3:]], ["push", "broadcast", "outbox"])

    async def test_empty_value_does_not_widen_the_audience(self) -> None:
        for call in (self.a.broadcast(self.topic, to=""), self.a.send("@all", self.topic, owner=""), self.a.subscribe(self.topic, group="")):
            with self.assertRaisesRegex(parley.Error, "is ''; it must be") as caught:
                await call
            self.assertEqual(caught.exception.code, "usage")

    async def test_handler_that_raises(self) -> None:
        await self.b.listen(self.topic, lambda m: 1 / m.json())
        error = await self.fails(self.ask(0), "handler_failed", HANDLER_FAILED)
        self.assertIn("ZeroDivisionError", str(error))
        self.assertIsInstance(self.errors[0].__cause__, ZeroDivisionError)
        self.assertEqual((await self.ask(2)).json(), 0.5)

    async def test_reply_that_cannot_be_sent(self) -> None:
        await self.b.listen(self.topic, lambda m: bytes(MIB + 1) if m.body else object())
        await self.fails(self.ask("large"), "handler_failed", HANDLER_FAILED)
        await self.fails(self.ask(), "handler_failed", HANDLER_FAILED)
        self.assertEqual(self.codes(), ["too_large", "handler_failed"])

    async def test_not_now_and_never(self) -> None:
        raised = [parley.Never("no such account"), parley.NotNow()]

        def handle(_: parley.Message) -> None:
            raise raised.pop()

        await self.b.listen(self.topic, handle)
        await self.a.outbox("b", self.topic, timeout=LIMIT)
        await until(lambda: not raised)
        await until(lambda: any(self.topic in line and '"failed"' in line for line in self.agents["a"].run("outbox", "ls", "--json").split("\n")))
        self.assertEqual(self.errors, [])

    async def test_slots(self) -> None:
        gate = Gate()
        await self.b.listen(self.topic, gate, group=self.topic, slots=3)
        calls = [self.ask(i, "@" + self.topic) for i in range(10)]
        await until(lambda: len(gate.began) == 3)
        await asyncio.sleep(0.05)
        self.assertEqual(len(gate.began), 3)
        gate.opened.set()
        self.assertEqual([reply.json() for reply in await asyncio.gather(*calls)], list(range(10)))

    async def test_more_calls_than_the_window(self) -> None:
        await self.b.listen(self.topic, lambda m: m.body[:8], slots=64)
        await self.ask()
        bodies = [b"%8d" % i for i in range(1500)] + [bytes(MIB)] * 20
        replies = await asyncio.gather(*map(self.ask, bodies))
        self.assertEqual([reply.body for reply in replies], [body[:8] for body in bodies])

    async def test_cancel_reaches_only_its_handler(self) -> None:
        gate = Gate()
        await self.a.listen(self.topic, gate, slots=2)
        first, second = self.ask("first", "a"), self.ask("second", "a")
        await until(lambda: len(gate.began) == 2)
        first.cancel()
        await until(lambda: gate.cancelled)
        gate.opened.set()
        self.assertEqual((await second).text, "second")
        self.assertEqual([(m.text, m.cancelled) for m in gate.cancelled], [("first", True)])
        self.assertEqual((await self.ask("third", "a")).text, "third")

    async def test_drain_finishes_the_work(self) -> None:
        gate = Gate()
        listener = await self.b.listen(self.topic, gate)
        call = self.ask("tea")
        await until(lambda: gate.began)
        draining = asyncio.create_task(listener.drain())
        await asyncio.sleep(0.05)
        self.assertFalse(draining.done())
        gate.opened.set()
        await draining
        self.assertEqual((await call).text, "tea")
        await self.fails(self.a.send("b", self.topic, timeout=LIMIT), "no_listener", NOT_DELIVERED)

    async def test_close_cancels_after_its_grace(self) -> None:
        gate = Gate()
        await self.b.listen(self.topic, gate)
        call = self.ask()
        await until(lambda: gate.began)
        await self.b.close(grace=0.01)
        self.assertEqual(len(gate.cancelled), 1)
        await self.fails(call, None, UNKNOWN)
        await self.fails(self.b.send("a", self.topic), "usage", NOT_DELIVERED)

    async def test_handler_stops_its_client(self) -> None:
        async def handle(_: parley.Message) -> None:
            with self.assertRaises(parley.Error):
                await self.b.close()
            self.b.stop()

        await self.b.listen(self.topic, handle)
        await asyncio.gather(self.b.serve(), self.ask())

    async def test_rejected_listener(self) -> None:
        with self.assertRaises(parley.Error) as caught:
            await self.b.listen(self.topic, print, slots=5000)
        self.assertEqual(caught.exception.code, "usage")

    async def test_watcher_gets_copies(self) -> None:
        copies: list[parley.Message] = []
        watcher = await self.b.listen(self.topic, copies.append, watch=True, limit=1)
        await self.b.listen(self.topic, lambda m: "real")
        self.assertEqual((await self.ask("tea")).text, "real")
        await watcher.wait()
        self.assertEqual([m.text for m in copies], ["tea"])

    async def test_stream_beyond_the_windows(self) -> None:
        count = 20_000
        subscription = await self.b.subscribe(self.topic + ".*", limit=count)
        for i in range(count):
            await self.a.publish(f"{self.topic}.{i % 2}", str(i), timeout=LIMIT)
        await self.a.flush()
        got = [(m.topic[-1], m.text) async for m in subscription]
        self.assertEqual(got, [(str(i % 2), str(i)) for i in range(count)])
        self.assertEqual(self.errors, [])

    async def test_slow_subscriber_is_notified_of_missed_messages(self) -> None:
        count, gate = 80, Gate()
        lost: list[Any] = []
        await self.a.subscribe(self.topic, gate, on_lagged=lost.append)
        for _ in range(count):
            await self.a.publish(self.topic, bytes(MIB // 2), timeout=LIMIT)
        await self.a.flush()
        gate.opened.set()
        await until(lambda: len(gate.began) + sum(lost) == count)
        self.assertTrue(lost)

    async def test_acked_publish_waits_for_the_loop(self) -> None:
        async with await self.b.subscribe(self.topic) as subscription:
            publishing = asyncio.create_task(self.a.publish(self.topic, acked=True, timeout=LIMIT))
            async for _ in subscription:
                await asyncio.sleep(0.05)
                self.assertFalse(publishing.done())
                break
        self.assertEqual(await publishing, parley.Published(1, 0, ["b"]))

    async def test_acked_publish_that_fails(self) -> None:
        await self.b.subscribe(self.topic, lambda m: 1 / 0)
        error = await self.fails(self.a.publish(self.topic, acked=True, timeout=LIMIT), "partial", None)
        self.assertEqual({node: e.outcome for node, e in error.failed.items()}, {"b": HANDLER_FAILED})

    async def test_group_of_subscribers(self) -> None:
        got: list[parley.Message] = []
        subscription = await self.b.subscribe(self.topic, group="billing")
        await self.a.subscribe(self.topic, got.append, group="@billing", slots=2)

        async def consume() -> None:
            async for message in subscription:
                got.append(message)

        consuming = asyncio.create_task(consume())
        await asyncio.gather(*(self.a.publish(self.topic, i, acked=True, timeout=LIMIT) for i in range(30)))
        subscription.drain()
        await consuming
        self.assertEqual(sorted(m.json() for m in got), list(range(30)))

    async def test_failed_quiet_messages_are_reported(self) -> None:
        for _ in range(3):
            await self.a.push("nobody", self.topic)
        error = await self.fails(self.a.flush(), "unknown_node", NOT_DELIVERED)
        self.assertIn("3 pushes", str(error))
        self.assertEqual(self.codes(), ["unknown_node"] * 3)
        await self.a.flush()
        await self.fails(self.a.push("nobody", self.topic, confirm=True), "unknown_node", NOT_DELIVERED)

        client = await parley.connect(**self.address("a"))
        with self.assertLogs("parley"):
            await client.push("nobody", self.topic)
            await self.fails(client.close(), "unknown_node", NOT_DELIVERED)


class OverGateway(OverSocket):
    urls: dict[str, str]

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.urls = {name: agent.info()["http"]["url"] for name, agent in cls.agents.items()}

    def address(self, name: str) -> dict[str, Any]:
        return {"url": self.urls[name], "token": TOKEN}

    async def test_wrong_token(self) -> None:
        await self.fails(parley.connect(url=self.urls["a"], token="another-token-of-that-length"), "unauthorized", None)
