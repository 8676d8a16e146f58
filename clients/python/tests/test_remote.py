"""Gateways behind proxies that break, and agents that are replaced."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from typing import Callable
from unittest import mock
from urllib.parse import urlsplit

import parley.blocking
from agents import LIMIT, TOKEN, Agent, AsyncCase, Gate, Machine, until, wait_for
from parley import UNKNOWN


class Proxy:
    """Forwards connections to a gateway."""

    def __init__(self, agent: Agent) -> None:
        self.writers: list[asyncio.StreamWriter] = []
        self.drops_uploads = False
        self.last_upload = b""
        self.forgery = (b"", b"")
        self.switch(agent)

    def switch(self, agent: Agent) -> None:
        self.port = urlsplit(agent.info()["http"]["url"]).port
        self.cut()

    def cut(self) -> None:
        self.drops_uploads = False
        while self.writers:
            self.writers.pop().close()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.port)
            self.writers += [writer, far_writer]
            await asyncio.gather(self._copy(reader, far_writer, True), self._copy(far_reader, writer, False))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_upload: bool) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                if is_upload:
                    self.last_upload = data
                if not (is_upload and self.drops_uploads):
                    writer.write(data.replace(*self.forgery))


async def await_outbox(agent: Agent, condition: Callable[[str], bool]) -> None:
    """Poll in a thread. A command would block the event loop, which the client needs in order to reconnect while the
    agent holds its job.
    """
    await asyncio.to_thread(wait_for, lambda: condition(agent.run("outbox", "ls", "--json")))


class Remote(AsyncCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.machine = Machine(self.addCleanup)
        self.agent = self.machine.agent("a", "--grace", "200ms")
        self.proxy = Proxy(self.agent)
        server = await asyncio.start_server(self.proxy.serve, "127.0.0.1", 0)
        self.addCleanup(server.close)
        self.addCleanup(self.proxy.cut)
        self.url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        self.token = TOKEN
        self.client = await self.connect(url=self.url, token=self.current_token)

    async def current_token(self) -> str:
        return self.token

    async def begin_job(self, once: bool = False) -> Gate:
        gate = Gate()
        await self.client.listen("job", gate, group="workers")
        self.job = await self.client.outbox("@workers", "job", once=once, timeout=LIMIT)
        await until(lambda: gate.began)
        return gate

    async def assert_ran_once(self, gate: Gate) -> None:
        await await_outbox(self.agent, lambda listing: "@workers/" not in listing)
        self.assertNotIn("@workers/", self.agent.run("outbox", "ls", "--json", "--dead"))
        self.assertEqual((len(gate.began), gate.cancelled), (1, []))

    async def test_job_outlives_its_connection_and_a_lost_answer(self) -> None:
        gate = await self.begin_job(once=True)
        self.proxy.cut()
        await until(lambda: self.errors and gate.began[0]._head.session)
        self.proxy.drops_uploads = True
        self.proxy.last_upload = b""
        gate.opened.set()
        await until(lambda: self.proxy.last_upload)
        self.proxy.cut()
        await self.assert_ran_once(gate)

    async def test_job_outlives_its_agent(self) -> None:
        gate = await self.begin_job()
        await asyncio.to_thread(self.agent.stop)
        await until(lambda: not self.client.connected)
        gate.opened.set()
        self.agent.start()
        self.proxy.switch(self.agent)
        await self.assert_ran_once(gate)

    async def test_worker_fails_over_without_its_keys_and_jobs(self) -> None:
        gate = await self.begin_job()
        job = await self.client.outbox("away", "job", key="k", timeout=LIMIT)
        other = self.machine.agent("b")
        self.proxy.switch(other)
        await until(lambda: self.client.node == "b")
        await self.client.outbox("@workers", "job", timeout=LIMIT)
        await await_outbox(other, lambda listing: "before a reconnect" in listing)
        with mock.patch("parley._receivers._TICK_SECONDS", 0.001):
            await until(lambda: gate.cancelled)
        gate.opened.set()
        self.assertEqual(await self.client.send("@workers", "job", wait=True, timeout=LIMIT), "b")
        await self.fails(self.client.outbox("away", "job", key="k"), "agent_replaced", UNKNOWN)
        await self.fails(job.status(), "agent_replaced", None)

    async def test_shared_jobs_and_their_keys_fail_over(self) -> None:
        host = self.machine.agent("host", "--outbox-at", "host")
        web = self.machine.agent("web", "--outbox-at", "host", "--join", host.info()["addr"])
        worker = await self.connect(socket=host.socket)
        await worker.listen("job", lambda m: m.body, group="g")
        self.proxy.switch(web)
        client = await self.connect(url=[self.url], token=TOKEN)
        job = await client.outbox("@g", "job", "x", key="k", result=True, timeout=LIMIT)
        local = await client.outbox("away", "job", key="k", timeout=LIMIT)
        await client.send("@g", "job", key="k", owner="o", wait=True, timeout=LIMIT)
        blocking = await asyncio.to_thread(lambda: parley.blocking.connect(url=[self.url], token=TOKEN, on_error=self.errors.append))
        self.addAsyncCleanup(lambda: asyncio.to_thread(blocking.close, 0))
        blocking_job = await asyncio.to_thread(lambda: blocking.outbox("@g", "job", "y", result=True, timeout=LIMIT))

        self.proxy.switch(host)
        self.assertEqual((await asyncio.to_thread(blocking_job.result, LIMIT)).body, b"y")
        repeated = await client.outbox("@g", "job", "x", key="k", result=True, timeout=LIMIT)
        self.assertEqual((client.node, repeated.id, (await job.result(LIMIT)).body), ("host", job.id, b"x"))
        await self.fails(local.status(), "agent_replaced", None)
        await self.fails(client.outbox("away", "job", key="k"), "agent_replaced", UNKNOWN)
        await self.fails(client.send("@g", "job", key="k", owner="o"), "agent_replaced", UNKNOWN)

        other_host = self.machine.agent("b", "--outbox-at", "b")
        other_cluster = self.machine.agent("c", "--outbox-at", "host", "--cluster", "other")
        for agent in (self.agent, other_host, other_cluster):
            self.proxy.switch(agent)
            await until(lambda: client.node == agent.name)
            await self.fails(job.status(), "agent_replaced", None)
            await self.fails(client.outbox("@g", "job", "x", key="k", result=True), "agent_replaced", UNKNOWN)

    async def test_wait_outlasts_an_outage_of_the_shared_outbox(self) -> None:
        host = self.machine.agent("host", "--outbox-at", "host")
        web = self.machine.agent("web", "--outbox-at", "host", "--join", host.info()["addr"])
        client = await self.connect(socket=web.socket)
        job = await client.outbox("@g", "job", timeout=LIMIT)
        await job.cancel(LIMIT)
        host.freeze()
        with mock.patch("parley._jobs.LONGEST_CALL_SECONDS", 0.05):
            waiting = asyncio.ensure_future(job.wait())
            await self.fails(job.wait(1), "unavailable", None)
        host.thaw()
        self.assertEqual((await asyncio.wait_for(waiting, LIMIT)).state, "cancelled")

    async def test_sender_fails_over_only_with_a_list_of_urls(self) -> None:
        mover = await self.connect(url=[self.url], token=TOKEN)
        self.proxy.switch(self.machine.agent("b"))
        await until(lambda: mover.node == "b" and ("usage" in self.codes() or self.client.node != "a"))
        self.assertEqual((self.client.node, self.client.connected, self.codes().count("agent_replaced")), ("a", False, 1))
        self.proxy.switch(self.agent)
        await until(lambda: self.client.connected and mover.node == "a")

    async def test_serve_fails_at_another_node_without_a_group(self) -> None:
        await self.client.listen("job", print)
        self.proxy.switch(self.machine.agent("b"))
        await until(lambda: "agent_replaced" in self.codes())
        self.assertEqual((self.client.node, self.client.connected), ("a", False))
        with mock.patch("parley._connection._REFUSAL_SECONDS", 0):
            await self.fails(self.client.serve(), "agent_replaced", None)

    async def test_serve_fails_while_the_token_is_refused(self) -> None:
        await self.client.subscribe("news", print)
        self.token = "another-token-of-that-length"
        self.proxy.cut()
        with mock.patch("parley._connection._REFUSAL_SECONDS", 0):
            await self.fails(self.client.serve(), "unauthorized", None)
        self.token = TOKEN
        await until(lambda: self.client.connected)

    async def test_outage_between_refusals_does_not_count(self) -> None:
        tokens = [TOKEN, "another-token-of-that-length", "another-token-of-that-length"]
        client = await self.connect(url=self.url, token=lambda: tokens.pop(0) if tokens else TOKEN)
        await client.listen("job", lambda m: None)
        with mock.patch.multiple("parley._connection", _REFUSAL_SECONDS=0.03, _REFUSAL_GAP_SECONDS=0.005):
            self.proxy.cut()
            await until(lambda: not tokens and client.connected)
        await client.send("a", "job", wait=True, timeout=LIMIT)

    async def test_job_is_removed_while_its_worker_is_away(self) -> None:
        gate = await self.begin_job()
        self.proxy.cut()
        self.agent.run("outbox", "rm", self.job.id)  # blocks the event loop, so the client cannot reconnect yet
        await until(lambda: gate.cancelled)
        self.assertEqual(len(gate.began), 1)

    async def test_silent_url_delays_no_other(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent, mock.patch("parley._dialer._DIAL_SECONDS", 2 * LIMIT):
            urls = [f"http://127.0.0.1:{silent.getsockname()[1]}", self.url]
            await asyncio.wait_for(self.connect(url=urls, token=lambda: TOKEN), LIMIT)

    async def test_token_coroutine_that_hangs_is_reported(self) -> None:
        tokens: asyncio.Queue[str] = asyncio.Queue()
        tokens.put_nowait(TOKEN)
        await self.client.close()
        client = await self.connect(url=self.url, token=tokens.get)
        with mock.patch("parley._dialer._DIAL_SECONDS", 0.001):
            self.proxy.cut()
            await until(lambda: len(self.errors) > 1)
        self.assertIn("the token function has not returned", str(self.errors[1]))
        await client.close()

    async def test_token_function_that_blocks_is_reported_and_runs_once(self) -> None:
        released = threading.Event()
        self.addCleanup(released.set)
        token = mock.Mock(side_effect=lambda: released.wait(LIMIT) and TOKEN)
        client = parley.connect(url=self.url, token=lambda: token())
        with mock.patch("parley._dialer._DIAL_SECONDS", 0.001):
            for _ in range(2):
                self.assertIn("the token function has not returned", str(await self.fails(client, "agent_unreachable", None)))
        await until(lambda: token.call_count)
        self.assertEqual(token.call_count, 1)
        released.set()
        async with client:
            self.assertEqual(client.node, "a")

    async def test_handshakes(self) -> None:
        await self.client.close()
        await until(lambda: self.proxy.last_upload[-8:-6] == b"\x88\x82")  # a close frame with a status
        self.proxy.forgery = (b"-Accept: ", b"-Accept: x")
        error = await self.fails(parley.connect(url=self.url, token=TOKEN), "agent_unreachable", None)
        self.assertIn("Sec-WebSocket-Accept", str(error))
