"""request_all in both clients, and the exit code and output of a failed command."""

from __future__ import annotations

import asyncio
import contextlib
import pathlib
import pickle
import secrets
import subprocess
import tempfile
from typing import Any, AsyncIterator, Callable
from unittest import mock

import parley
from agents import LIMIT, TOKEN, Agent, AsyncCase, Gate, Machine, until, wait_for
from parley import HANDLER_FAILED, NOT_DELIVERED, UNKNOWN, NodeResult

MIB = 1 << 20
BINARY = bytes(range(256)) * (MIB // 256)
SKIPPED = ("canceled", NOT_DELIVERED)
MAYBE_ASKED = ("agent_unreachable", UNKNOWN)
NOT_ASKED = ("agent_unreachable", NOT_DELIVERED)
TIMEOUTS = (0.25, 1, 4, 16)  # a busy machine may miss a short timeout, so a test tries longer ones


def start_cluster(cleanup: Callable[..., None]) -> dict[str, Agent]:
    """Start the agent a, and b, c and d with the tag role=web."""
    machine = Machine(cleanup)
    agents = {"a": machine.agent("a")}
    seed = agents["a"].info()["addr"]
    for name in "bcd":
        agents[name] = machine.agent(name, "--join", seed, "--tag", "role=web")
    with parley.blocking.connect(agent="a") as client:
        wait_for(lambda: sum("role" in member.tags for member in client.members(timeout=LIMIT)) == 3)
    return agents


def summary(result: NodeResult) -> tuple[str, object]:
    if result.error:
        assert result.reply is None
        return result.node, (result.error.code, result.error.outcome)
    assert result.reply and result.reply.node == result.node
    return result.node, result.reply.text


async def collect(results: AsyncIterator[NodeResult]) -> list[NodeResult]:
    return [result async for result in results]


async def summaries(results: AsyncIterator[NodeResult]) -> list[tuple[str, object]]:
    return [summary(result) async for result in results]


class QueryCase(AsyncCase):
    agents: dict[str, Agent]

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.clients = {name: await self.connect(agent=name) for name in self.agents}
        self.client = self.clients["a"]
        self.topic = secrets.token_hex(4)

    def query(self, body: object = "ok", **options: Any) -> AsyncIterator[NodeResult]:
        options = {"to": "@role=web", "timeout": LIMIT, **options}
        return self.client.request_all(self.topic, body, **options)

    async def echo(self, nodes: str) -> None:
        for node in nodes:
            await self.clients[node].listen(self.topic, lambda m: m.body)

    def listen_with_command(self, node: str, line: str) -> None:
        agent = self.agents[node]
        command = [agent.machine.program, "listen", "--socket", agent.socket, "--topic", self.topic, "--exec", line]
        listener = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(listener.wait)
        self.addCleanup(listener.kill)

    async def gates(self, nodes: str) -> list[Gate]:
        gates = [Gate() for _ in nodes]
        for node, gate in zip(nodes, gates):
            await self.clients[node].listen(self.topic, gate, slots=2)
        return gates

    async def assert_not_asked(self, node: str, gate: Gate) -> None:
        """Check that a later request is the first to arrive at a node."""
        gate.opened.set()
        await self.client.request(node, self.topic, "later", timeout=LIMIT)
        self.assertEqual([m.text for m in gate.began], ["later"])


class Queries(QueryCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.agents = start_cluster(cls.addClassCleanup)

    async def test_cluster_tag_and_group(self) -> None:
        for client in self.clients.values():
            await client.listen(self.topic, lambda m: m.json()["n"] + m.headers["trace"])
        options: dict[str, Any] = {"body": {"n": "1"}, "headers": {"trace": "2"}, "ttl": LIMIT, "idempotent": True}
        for to, nodes in [("*", "abcd"), ("@role=web", "bcd")]:
            self.assertEqual(sorted(await summaries(self.query(to=to, **options))), [(node, "12") for node in nodes])
        waiting = asyncio.create_task(summaries(self.query(to="@" + self.topic, wait=True, **options)))
        await self.clients["c"].listen("other", print, group=self.topic)
        self.assertEqual(await waiting, [("c", "12")])

    async def test_names_are_asked_in_their_order(self) -> None:
        await self.echo("bcd")
        for to in ["d,b", ["d", "b"]]:
            self.assertEqual(await summaries(self.query(to=to, parallel=1, alive=True)), [("d", "ok"), ("b", "ok")])
        await self.fails(collect(self.query(to=["b", "nobody"])), "unknown_node", NOT_DELIVERED)

    async def test_node_keeps_its_slot_until_its_command_has_finished(self) -> None:
        with tempfile.TemporaryDirectory() as directory:
            started, release = pathlib.Path(directory, "started"), pathlib.Path(directory, "release")
            self.listen_with_command("b", f"grep -q ok || exit 0; touch {started}; until [ -e {release} ]; do sleep 0.1; done")
            await self.client.request("b", self.topic, "ready?", wait=True, timeout=LIMIT)
            await self.clients["c"].listen(self.topic, lambda m: str(release.exists()))
            results = self.query(to="b,c", parallel=1, timeout=4)
            self.assertEqual(summary(await results.__anext__()), ("b", ("timeout", UNKNOWN)))
            await until(started.exists)
            asyncio.get_running_loop().call_later(1, release.touch)
            self.assertEqual(await summaries(results), [("c", "True")])

    async def test_key_applies_to_each_node(self) -> None:
        runs: list[parley.Message] = []
        for node in "bcd":
            await self.clients[node].listen(self.topic, runs.append)
        for _ in range(2):
            self.assertEqual(sorted(await summaries(self.query(key=self.topic))), [(node, "") for node in "bcd"])
        self.assertEqual(len(runs), 3)

    async def test_query_needs_a_target(self) -> None:
        blocking = parley.blocking.connect(agent="a", lazy=True)
        self.addCleanup(blocking.close)
        clients: list[Any] = [self.client, blocking]
        for client in clients:
            with self.subTest(client=type(client).__module__):
                self.assertRaisesRegex(parley.UsageError, r'"\*" for all nodes', client.request_all, self.topic, to=None)
                self.assertRaisesRegex(TypeError, "required keyword-only argument: 'to'", client.request_all, self.topic)

    async def test_failures_of_the_whole_query(self) -> None:
        wrong: list[tuple[str, Any]] = [
            ("to", ""), ("to", []), ("to", ["@a", "@b"]), ("alive", "no"),
            ("to", False), ("parallel", 0), ("parallel", 1025), ("parallel", 1.5), ("fail_fast", "no"), ("ttl", 0),
        ]
        for name, value in wrong:
            with self.assertRaisesRegex(parley.UsageError, name):
                self.query(**{name: value})
        self.assertRaises(TypeError, self.query, owner="ada")
        await self.fails(collect(self.query(to="@nobody")), "empty_group", NOT_DELIVERED)
        await self.fails(collect(self.query(BINARY + b"!")), "too_large", NOT_DELIVERED)

    async def test_failed_command(self) -> None:
        self.listen_with_command("b", "cat; exit 3")
        await self.clients["c"].listen(self.topic, lambda m: 1 / 0)
        await self.echo("d")
        for self.client in (self.client, await self.connect(url=self.agents["a"].info()["http"]["url"], token=TOKEN)):
            for body in (b"", b"text\n", BINARY[1024:]):  # the exit code counts toward the limit of 1 MiB
                error = await self.fails(self.client.request("b", self.topic, body, wait=True, timeout=LIMIT), "handler_failed", HANDLER_FAILED)
                errors = {r.node: r.error for r in await collect(self.query(body)) if r.error}
                for e in (error, errors["b"], pickle.loads(pickle.dumps(error))):
                    self.assertEqual((type(e), e.exit_code, e.output == body), (parley.HandlerError, 3, True))
                self.assertEqual((sorted(errors), errors["c"].exit_code, errors["c"].output), (["b", "c"], None, None))

    async def test_request_keeps_its_slot_until_its_result_is_taken(self) -> None:
        b, c, d = await self.gates("bcd")
        results = self.query(parallel=2)
        first = asyncio.ensure_future(results.__anext__())
        await until(lambda: b.began and c.began)
        c.opened.set()
        self.assertEqual(summary(await first), ("c", "ok"))
        await self.assert_not_asked("d", d)
        self.assertEqual(summary(await results.__anext__()), ("d", "ok"))
        b.opened.set()
        self.assertEqual(await summaries(results), [("b", "ok")])

    async def test_fail_fast_lets_running_requests_finish(self) -> None:
        b, d = await self.gates("bd")
        results = self.query(parallel=2, fail_fast=True)
        self.assertEqual(summary(await results.__anext__()), ("c", ("no_listener", NOT_DELIVERED)))
        b.opened.set()
        d.opened.set()
        self.assertEqual(await summaries(results), [("b", "ok"), ("d", SKIPPED)])
        await self.assert_not_asked("d", d)

    async def test_leaving_the_loop(self) -> None:
        await self.echo("b")
        c, d = await self.gates("cd")
        async for _ in self.query(parallel=2, timeout=None):
            await until(lambda: c.began)
            break
        await self.assert_not_asked("d", d)
        self.assertFalse(c.cancelled)

    async def test_close_lets_running_requests_finish(self) -> None:
        b, c, d = await self.gates("bcd")
        results = self.query(parallel=2)
        first = asyncio.ensure_future(results.__anext__())
        await until(lambda: b.began and c.began)
        closing = asyncio.create_task(self.client.close())
        await until(lambda: self.client._connection.calls.is_closed)
        b.opened.set()
        self.assertEqual(summary(await first), ("b", "ok"))
        c.opened.set()
        await asyncio.wait_for(closing, LIMIT)
        self.assertEqual(await summaries(results), [("c", "ok"), ("d", SKIPPED)])
        await self.fails(collect(self.query()), "usage", NOT_DELIVERED)

    async def test_grace_of_close_expires(self) -> None:
        gate, = await self.gates("b")
        results = asyncio.create_task(summaries(self.query(parallel=1)))
        await until(lambda: gate.began)
        await self.client.close(0)
        self.assertEqual(await results, [("b", MAYBE_ASKED), ("c", NOT_ASKED), ("d", NOT_ASKED)])

    async def test_blocking_loop_closes_its_client(self) -> None:
        await self.echo("bcd")

        def close_early() -> list[tuple[str, object]]:
            results = []
            with parley.blocking.connect(agent="a") as client:
                unstarted = client.request_all(self.topic, to="*")
                for result in client.request_all(self.topic, "ok", to="@role=web", parallel=1, timeout=LIMIT):
                    results.append(summary(result))
                    client.close()
            self.assertRaisesRegex(parley.UsageError, "closed", list, unstarted)
            return results

        self.assertEqual(await asyncio.to_thread(close_early), [("b", "ok"), ("c", SKIPPED), ("d", SKIPPED)])

    async def test_agent_without_queries(self) -> None:
        assert self.client._connection.session
        self.client._connection.session.version = 8
        await self.fails(collect(self.query()), "agent_too_old", NOT_DELIVERED)

    async def test_blocking_client(self) -> None:
        await self.echo("b")
        c, d = await self.gates("cd")
        client = parley.blocking.connect(agent="a")
        self.addCleanup(client.close)

        def leave_early() -> None:
            for _ in client.request_all(self.topic, to="@role=web", parallel=2, timeout=None):
                wait_for(lambda: c.began)
                break

        await asyncio.to_thread(leave_early)
        await self.assert_not_asked("d", d)
        self.assertFalse(c.cancelled)
        c.opened.set()
        results = await asyncio.to_thread(lambda: [summary(r) for r in client.request_all(self.topic, [1], to="*", parallel=1, timeout=LIMIT)])
        self.assertEqual(results, [("a", ("no_listener", NOT_DELIVERED)), ("b", "[1]"), ("c", "[1]"), ("d", "[1]")])
        self.assertRaises(parley.UsageError, client.request_all, self.topic, to="")
        self.assertRaises(parley.UsageError, list, client.request_all(self.topic, to="*", headers={f"h{i}": "x" for i in range(16)}))
        self.assertRaises(parley.NoReceiverError, list, client.request_all(self.topic, to="@nobody", timeout=LIMIT))

    async def test_queries_beyond_the_agents_limit_wait(self) -> None:
        await self.echo("b")
        for result, in await asyncio.gather(*(collect(self.query(BINARY, to="b")) for _ in range(20))):
            self.assertTrue(result.reply and result.reply.body == BINARY)


class Faults(QueryCase):
    def setUp(self) -> None:
        self.agents = start_cluster(self.addCleanup)

    async def test_nodes_that_are_down(self) -> None:
        await self.echo("b")
        for name in "dc":
            await asyncio.to_thread(self.agents[name].stop)
        await until(lambda: self.agents["a"].run("members", "--json").count('"left"') == 2)
        down = [(node, ("node_left", NOT_DELIVERED)) for node in "cd"]
        results = await collect(self.query())
        self.assertEqual([summary(r) for r in results], [*down, ("b", "ok")])
        self.assertIsInstance(results[0].error, parley.NoReceiverError)
        self.assertEqual(await summaries(self.query(fail_fast=True)), [*down, ("b", SKIPPED)])

    async def test_frozen_node_does_not_use_up_the_time_of_others(self) -> None:
        await self.echo("bcd")
        self.agents["b"].freeze()
        for timeout in TIMEOUTS:
            with contextlib.suppress(parley.TimeoutError):
                results = await collect(self.query(parallel=1, timeout=timeout))
                if [(r.node, bool(r.reply)) for r in results] == [("b", False), ("c", True), ("d", True)]:
                    return
        self.fail("c and d did not answer")

    async def test_agent_dies(self) -> None:
        await self.echo("b")
        gate, = await self.gates("c")
        unread = self.query(to="b,d", parallel=1)
        await unread.__anext__()
        running = asyncio.create_task(summaries(self.query(parallel=1)))
        await until(lambda: gate.began)
        self.agents["a"].kill()
        self.assertEqual(await running, [("b", "ok"), ("c", MAYBE_ASKED), ("d", NOT_ASKED)])
        self.assertEqual(await summaries(unread), [("d", NOT_ASKED)])

    async def test_agent_hangs(self) -> None:
        await self.echo("b")
        for timeout in TIMEOUTS:
            results = self.query(parallel=1, timeout=timeout)
            with contextlib.suppress(parley.TimeoutError):
                if (await results.__anext__()).reply:
                    break
        self.agents["a"].freeze()
        self.addCleanup(self.agents["a"].thaw)
        with mock.patch.multiple("parley._session", PROBE_SECONDS=0.001, FROZEN_SECONDS=0):
            self.assertEqual(await summaries(results), [("c", ("timeout", UNKNOWN)), ("d", ("timeout", NOT_DELIVERED))])

    async def test_query_that_has_not_started_survives_a_restart(self) -> None:
        await self.echo("b")
        session = self.client._connection.session
        self.agents["a"].freeze()
        results = asyncio.create_task(summaries(self.query(to="@" + self.topic, wait=True)))
        await until(lambda: session and session._receivers)
        self.agents["a"].kill()
        self.agents["a"].flags = ("--join", self.agents["b"].info()["addr"])
        self.agents["a"].start()
        await self.clients["b"].listen("other", print, group=self.topic)
        self.assertEqual(await results, [("b", "ok")])
