"""Agents that are absent, old, killed, stopped or frozen."""

from __future__ import annotations

import asyncio
import contextlib
import os
from typing import Any
from unittest import mock

import parley
from agents import LIMIT, AsyncCase, Gate, Machine, until
from parley import NOT_DELIVERED, UNKNOWN

WELCOME = b'{"type":"welcome","version":8,"node":"a","instance":"1","limits":{"message_bytes":99,"calls":99,"window_bytes":999999}}\n'


class Finding(AsyncCase):
    def setUp(self) -> None:
        self.machine = Machine(self.addCleanup)

    async def test_no_agent(self) -> None:
        error = await self.fails(parley.connect(), "agent_unreachable", None)
        self.assertIn(str(self.machine.dir), str(error))
        await self.fails(parley.connect(socket=str(self.machine.dir / "none.sock")), "agent_unreachable", None)

    async def test_waiting_for_the_agent(self) -> None:
        connecting = asyncio.create_task(self.connect(wait=LIMIT))
        await asyncio.sleep(0.01)
        self.machine.agent("late")
        self.assertEqual((await connecting).node, "late")

    async def test_choice_among_agents(self) -> None:
        a, b = self.machine.agent("a"), self.machine.agent("b")
        await self.fails(parley.connect(), "agent_ambiguous", None)
        for variables in [{"PARLEY_AGENT": "b"}, {"PARLEY_AGENT": "a", "PARLEY_SOCKET": b.socket}]:
            with mock.patch.dict(os.environ, variables):
                self.assertEqual((await self.connect()).node, "b")
                self.assertEqual((await self.connect(agent="a")).node, "a")
        b.kill()  # the socket file remains
        self.assertEqual((await self.connect()).node, a.name)
        self.machine.dir.chmod(0o777)
        await self.fails(parley.connect(), "agent_unreachable", None)

    async def test_receipt_lists_a_subscriber_that_is_down(self) -> None:
        a = self.machine.agent("a", "--profile", "local")
        b = self.machine.agent("b", "--profile", "local", "--join", a.info()["addr"])
        await (await self.connect(agent="b")).subscribe("t", lambda m: None)
        client = await self.connect(agent="a")
        await client.publish("t", acked=True, timeout=LIMIT)
        b.kill()
        await until(lambda: "failed" in a.run("members"))
        self.assertEqual(await client.publish("t", confirm=True), parley.Published(0, 0, [], down=["b"]))
        error = await self.fails(client.publish("t", acked=True), "partial", NOT_DELIVERED)
        self.assertEqual(error.published, parley.Published(0, 0, [], complete=False, down=["b"]))

    async def test_client_stays_with_its_node(self) -> None:
        a = self.machine.agent("a")
        client = await self.connect()
        self.machine.agent("b")
        a.kill()
        await until(lambda: not client.connected)
        await self.fails(client.send("b", "job", timeout=0.3), "agent_unreachable", NOT_DELIVERED)

    async def test_client_refuses_another_node_at_its_address(self) -> None:
        a, b = self.machine.agent("a"), self.machine.agent("b")
        client = await self.connect(socket=a.socket)
        a.kill()
        os.replace(b.socket, a.socket)
        await until(lambda: "usage" in self.codes() or client.node != "a")
        self.assertEqual((client.node, client.connected), ("a", False))

    async def test_connect_fails_on_any_response_other_than_a_welcome(self) -> None:
        upgrade = b"HTTP/1.1 101 Switching Protocols\r\n\r\n"
        for number, (response, code) in enumerate([
            (b'HTTP/1.1 400 Bad Request\r\nContent-Length: 16\r\n\r\n{"code":"usage"}', "agent_too_old"),
            (upgrade + WELCOME.replace(b'"version":8', b'"version":6'), "agent_too_old"),
            (b'HTTP/1.1 403 Forbidden\r\nContent-Length: 18\r\n\r\n{"code":"refused"}', "refused"),
            (b"SSH-2.0\r\n", "agent_unreachable"),
            (upgrade + b"no JSON\n", "agent_unreachable"),
            (upgrade + b'{"type":"news","size":-30}\n', "agent_unreachable"),
        ]):
            async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                await reader.readuntil(b"}\n")
                writer.write(response)
                writer.close()

            path = str(self.machine.dir / str(number))
            async with await asyncio.start_unix_server(respond, path):
                await self.fails(parley.connect(socket=path), code, None)

    async def test_listener_whose_frame_ends_the_session_fails(self) -> None:
        async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(b"HTTP/1.1 101 Switching Protocols\r\n\r\n" + WELCOME)
            with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
                await reader.readuntil(b'"listen"')
                writer.write(b'{"type":"fault","error":{"code":"usage"}}\n')

        path = str(self.machine.dir / "refusing")
        async with await asyncio.start_unix_server(respond, path):
            client = await self.connect(socket=path)
            await self.fails(client.listen("job", print), "usage", None)
            await client.close()

    async def test_call_is_sent_again_after_a_goodbye(self) -> None:
        hellos: list[bytes] = []

        async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(b"HTTP/1.1 101 Switching Protocols\r\n\r\n" + WELCOME)
            with contextlib.closing(writer):
                hellos.append(await reader.readuntil(b"}\n"))
                await reader.readuntil(b"tea\n")
                writer.write(b'{"type":"goodbye"}\n' if len(hellos) == 1 else b'{"type":"result","ref":1,"outcome":"handled","size":2}\nok\n')

        path = str(self.machine.dir / "stopping")
        async with await asyncio.start_unix_server(respond, path):
            client = await self.connect(socket=path)
            self.assertEqual((await client.request("a", "job", "tea", timeout=LIMIT)).text, "ok")
            await client.close()
        self.assertIn(b'"goodbye":true', hellos[0])


class Restarts(AsyncCase):
    def setUp(self) -> None:
        self.agent = Machine(self.addCleanup).agent("a")

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.client = await self.connect()

    def ask(self, body: str, **options: Any) -> asyncio.Task[parley.Reply]:
        options = {"wait": True, "timeout": LIMIT, **options}
        return asyncio.create_task(self.client.request("a", "job", body, **options))

    async def test_outcomes_of_a_crash(self) -> None:
        gate = Gate()
        await self.client.listen("job", gate, slots=3)
        plain, keyed, idempotent = self.ask("plain"), self.ask("keyed", key="k"), self.ask("idempotent", idempotent=True)
        await until(lambda: len(gate.began) == 3)
        self.agent.kill()
        await self.fails(plain, "agent_unreachable", UNKNOWN)
        await until(lambda: len(gate.cancelled) == 3)
        gate.opened.set()
        await self.fails(self.ask("in vain", timeout=0.05), "agent_unreachable", NOT_DELIVERED)
        await self.fails(self.client.publish("news", timeout=0.05), "agent_unreachable", NOT_DELIVERED)
        waiting = self.ask("waiting")
        self.agent.start()
        await self.fails(keyed, "agent_unreachable", UNKNOWN)
        await asyncio.gather(idempotent, waiting)
        self.assertEqual(sorted(m.text for m in gate.began[3:]), ["idempotent", "waiting"])

    async def test_retried_call_never_fails_as_not_delivered(self) -> None:
        gate = Gate()
        listener = await self.client.listen("job", gate)
        call = self.ask("tea", idempotent=True, wait=False)
        await until(lambda: gate.began)
        self.agent.kill()
        listener.cancel()
        self.agent.start()
        await self.fails(call, "no_listener", UNKNOWN)

    async def test_outbox_with_a_key_is_repeated(self) -> None:
        self.agent.freeze()
        storing = asyncio.create_task(self.client.outbox("away", "job", key="k", force=True, timeout=LIMIT))
        await asyncio.sleep(0.01)
        self.agent.kill()
        self.agent.start()
        self.assertRegex((await storing).id, r"^away/\d+$")

    async def test_listeners_and_subscriptions_reattach_after_a_restart(self) -> None:
        lost: list[int | None] = []
        await self.client.listen("job", lambda m: m.body, group="workers")
        subscription = await self.client.subscribe("news", on_lagged=lost.append, limit=2)
        for number, end in enumerate([self.agent.kill, self.agent.stop]):
            await asyncio.to_thread(end)
            await until(lambda: not self.client.connected)
            self.agent.start()
            self.assertEqual((await self.client.request("@workers", "job", "tea", wait=True, timeout=LIMIT)).text, "tea")
            await self.client.publish("news", number, keep=True, confirm=True, timeout=LIMIT)
            self.assertEqual((await subscription.__anext__()).json(), number)
        self.assertEqual([m async for m in subscription], [])
        self.assertEqual(lost, [None, None])

    async def test_publisher_waits_for_window_capacity_and_flush_reports_the_loss(self) -> None:
        published = 0

        async def publish() -> None:
            nonlocal published
            for _ in range(20):
                await self.client.publish("news", bytes(1 << 20), timeout=0.01)
                published += 1

        self.agent.freeze()
        publishing = asyncio.create_task(publish())
        await until(lambda: published == 8)
        await asyncio.sleep(0.05)
        self.assertEqual((published, publishing.done()), (8, False))
        self.agent.kill()
        await self.fails(publishing, "agent_unreachable", NOT_DELIVERED)
        error = await self.fails(self.client.flush(), "agent_unreachable", UNKNOWN)
        self.assertIn("8 of", str(error))

    async def test_concurrent_flushes_all_report_the_loss(self) -> None:
        self.agent.freeze()
        await self.client.publish("news")
        flushes = [asyncio.create_task(self.client.flush()) for _ in range(2)]
        await asyncio.sleep(0)
        self.agent.kill()
        for flush in flushes:
            await self.fails(flush, "agent_unreachable", UNKNOWN)
        await self.client.flush()

    async def test_gap_is_reported_when_it_is_over(self) -> None:
        # A program reloads its state when it is notified of a gap, so no message may be missed after the
        # notification.
        was_connected: list[bool] = []
        listener = await self.client.subscribe("news", print, on_lagged=lambda _: was_connected.append(self.client.connected))
        self.agent.kill()
        await until(lambda: not self.client.connected)
        await asyncio.to_thread(self.agent.start)
        await until(lambda: bool(was_connected))
        self.assertEqual(was_connected, [True])

        self.agent.kill()
        await until(lambda: not self.client.connected)
        listener.cancel()
        self.assertEqual(was_connected, [True, False])

    async def test_failed_job_status_call_has_no_outcome(self) -> None:
        self.agent.kill()
        await until(lambda: not self.client.connected)
        error = await self.fails(self.client.job("away/1").status(timeout=0.01), "agent_unreachable", None)
        self.assertNotIn(NOT_DELIVERED, f"{error} {error!r}")

    async def test_busy_group_subscriber_is_notified_of_a_shutdown(self) -> None:
        lost: list[int | None] = []
        subscription = await self.client.subscribe("news", group="readers", on_lagged=lost.append)
        await asyncio.to_thread(self.agent.stop)
        await until(lambda: not self.client.connected)
        subscription.drain()
        self.assertEqual(([m async for m in subscription], lost), ([], [None]))

    async def test_frozen_agent(self) -> None:
        self.agent.freeze()
        with mock.patch.multiple("parley._session", FROZEN_SECONDS=0, _TICKS_TO_GIVE_UP=2):
            await self.fails(self.ask("tea", timeout=0.01), "timeout", UNKNOWN)
            await until(lambda: not self.client.connected)
        self.agent.thaw()
        await until(lambda: self.client.connected)
