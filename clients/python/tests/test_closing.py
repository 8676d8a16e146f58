"""What closing a client does to its calls."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import threading
import uuid
from concurrent.futures import Future

import parley.blocking
from agents import LIMIT, Agent, AsyncCase, BlockingCase, Gate, Machine, until, wait_for
from parley import NOT_DELIVERED, UNKNOWN

CLOSING_CALLER = """
import parley.blocking, signal, sys, threading

signal.signal(signal.SIGINT, signal.default_int_handler)
with parley.blocking.connect() as p:
    threading.Thread(target=p.send, args=["a", "job"], kwargs={"timeout": None}, daemon=True).start()
    p.listen("closing", print, group="closing")
    sys.stdin.readline()
"""


class Closing(AsyncCase):
    agent: Agent

    @classmethod
    def setUpClass(cls) -> None:
        cls.agent = Machine(cls.addClassCleanup).agent("a", "--map", "flags")

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.topic = uuid.uuid4().hex
        self.gate = Gate()
        await (await self.connect()).listen(self.topic, self.gate, slots=2)
        self.client = await self.connect()

    def ask(self, body: object = "tea", timeout: float = LIMIT) -> asyncio.Task[parley.Reply]:
        return asyncio.create_task(self.client.request("a", self.topic, body, timeout=timeout))

    async def begin_close(self) -> asyncio.Task[None]:
        closing = asyncio.create_task(self.client.close())
        await until(lambda: self.client._connection.calls.is_closed)
        return closing

    async def test_calls_that_were_sent_finish(self) -> None:
        self.gate.opened.set()
        flags = self.client.map("flags", timeout=LIMIT)
        for call in (self.client.request("a", self.topic, timeout=LIMIT), self.client.members(timeout=LIMIT), flags.list()):
            async with self.client:
                task = asyncio.ensure_future(call)
            await task

    async def test_calls_that_are_queued_finish(self) -> None:
        assert self.client._connection.session
        self.client._connection.session.window.free_bytes = 1500
        calls = [self.ask(bytes(1000)) for _ in range(3)]
        closing = await self.begin_close()
        self.gate.opened.set()
        await closing
        self.assertEqual([len(reply.body) for reply in await asyncio.gather(*calls)], [1000] * 3)

    async def test_publishes_that_are_queued_finish(self) -> None:
        assert self.client._connection.session
        self.client._connection.session.window.free_bytes = 1500
        publishes = asyncio.gather(*(self.client.publish("news", bytes(1000)) for _ in range(5)))
        await self.client.close()
        await publishes

    async def test_later_calls_and_waits_for_jobs_fail(self) -> None:
        client = self.client
        job = await client.outbox("@nobody", "job", result=True, timeout=LIMIT)
        call, waiting = self.ask(), asyncio.create_task(job.result())
        closing = await self.begin_close()
        await self.fails(waiting, "canceled", None)
        for later in (self.ask(), client.publish("news"), client.push("a", "news"), client.members(), client.listen("news", print)):
            self.assertIn("the client is closed", (await self.fails(later, "usage", NOT_DELIVERED)).message)
        self.gate.opened.set()
        await closing
        self.assertEqual((await call).text, "tea")

    async def test_handlers_finish_first_and_can_make_calls(self) -> None:
        async def relay(message: parley.Message) -> str:
            return (await self.ask("one")).text + (await self.ask("two")).text

        await self.client.listen("relay", relay)
        call = asyncio.create_task((await self.connect()).request("a", "relay", timeout=LIMIT))
        await until(lambda: self.gate.began)
        closing = asyncio.create_task(self.client.close())
        self.gate.opened.set()
        await closing
        self.assertEqual((await call).text, "onetwo")

    async def test_call_is_awaited_until_its_deadline(self) -> None:
        call = self.ask(timeout=0.2)
        await asyncio.wait_for(self.client.close(), LIMIT)
        with self.assertRaises(parley.TimeoutError):
            await call

    async def test_grace_cancellation_and_exception_cancel_calls(self) -> None:
        async def cancel_close() -> None:
            closing = await self.begin_close()
            closing.cancel()
            await asyncio.wait([closing])

        for number, leave in enumerate((self.client.close(0.01), cancel_close(), self.client.__aexit__(ValueError))):
            await self.client
            call = self.ask()
            await until(lambda: len(self.gate.began) > number)
            await leave
            await self.fails(call, "agent_unreachable", UNKNOWN)
            await until(lambda: len(self.gate.cancelled) > number)

    async def test_grace_of_serve_and_second_stop_limit_the_wait(self) -> None:
        for stops, grace in ((1, 0.01), (2, None)):
            async with self.client:
                call = self.ask()
                await until(lambda: len(self.gate.began) == stops)
                for _ in range(stops):
                    self.client.stop()
                await self.client.serve(grace)
            await self.fails(call, "agent_unreachable", UNKNOWN)


class BlockingClosing(BlockingCase):
    def hold_jobs(self) -> tuple[threading.Event, threading.Event]:
        """Listen on "job". Return an event that a running handler sets, and one that lets the handler return."""
        began, released = threading.Event(), threading.Event()
        self.addCleanup(released.set)

        def job(message: parley.Message) -> None:
            began.set()
            released.wait(2 * LIMIT)

        self.client.listen("job", job)
        return began, released

    def test_with_block_waits_for_other_threads(self) -> None:
        began, released = self.hold_jobs()
        with parley.blocking.connect() as caller:
            call: Future[object] = self.threads.submit(caller.send, "a", "job", timeout=LIMIT)
            self.assertTrue(began.wait(LIMIT))
            calls = caller._engines.current().connection.calls
            self.threads.submit(wait_for, lambda: calls.is_closed).add_done_callback(lambda _: released.set())
        self.assertEqual(self.outcome(call), "handled")

    def test_call_that_waits_for_the_agent_fails(self) -> None:
        caller = parley.blocking.connect(agent="absent", lazy=True)
        call: Future[object] = self.threads.submit(caller.send, "a", "job", timeout=None)
        wait_for(lambda: caller._engines.current().connection._waiters)
        caller.close()
        self.assertEqual(self.outcome(call), NOT_DELIVERED)

    def test_ctrl_c_interrupts_close(self) -> None:
        began, _ = self.hold_jobs()
        with subprocess.Popen([sys.executable, "-c", CLOSING_CALLER], stdin=subprocess.PIPE, stderr=subprocess.DEVNULL) as caller:
            try:
                assert caller.stdin
                self.assertTrue(began.wait(LIMIT))
                wait_for(lambda: "closing" in self.agent.run("groups", "--json"))
                caller.stdin.close()
                wait_for(lambda: "closing" not in self.agent.run("groups", "--json"))
                caller.send_signal(signal.SIGINT)
                self.assertEqual(caller.wait(LIMIT), -signal.SIGINT)
            finally:
                caller.kill()
