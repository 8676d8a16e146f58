"""Maps: values, watches and held keys, also across broken connections."""

from __future__ import annotations

import asyncio
import contextlib
import math
import shutil
from typing import Any, AsyncIterator

import parley
import parley.blocking
from agents import LIMIT, TOKEN, Agent, AsyncCase, Machine, until
from parley import NOT_DELIVERED, UNKNOWN
from test_remote import Proxy

READY = ("ready", "", None)


async def take(changes: AsyncIterator[parley.Change], count: int) -> list[tuple[str, str, Any]]:
    taken = [await asyncio.wait_for(changes.__anext__(), LIMIT) for _ in range(count)]
    return [(change.kind, change.key, change.value) for change in taken]


class Maps(AsyncCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.agent = Machine(self.addCleanup).agent("a", "--map", "flags", "--map", "online:owned")
        self.client = await self.connect()
        self.flags = self.client.map("flags", timeout=LIMIT)
        self.online = self.client.map("online", timeout=LIMIT)

    async def connect_by_proxy(self, forgery: tuple[bytes, bytes] = (b"", b"")) -> parley.Client:
        self.proxy = Proxy(self.agent)
        self.proxy.forgery = forgery
        server = await asyncio.start_server(self.proxy.serve, "127.0.0.1", 0)
        self.addCleanup(server.close)
        self.addCleanup(self.proxy.cut)
        return await self.connect(url=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", token=TOKEN)

    async def start_peer(self) -> Agent:
        peer = self.agent.machine.agent("b", "--map", "flags", "--join", self.agent.info()["addr"])
        await until(lambda: "caught_up" in self.agent.run("map", "--json"))
        return peer

    async def watch_impatiently(self, name: str) -> AsyncIterator[parley.Change]:
        """Return a watch with a short timeout, so that a restarted agent waits only briefly for other nodes."""
        for _ in range(20):
            with contextlib.suppress(parley.Error):  # a busy machine may miss the short timeout
                return (await self.client.map(name, timeout=0.1).watch()).__aiter__()
        self.fail("the watch did not start")

    def restart_empty(self, *flags: str) -> None:
        self.agent.stop()
        shutil.rmtree(self.agent.machine.dir / "a")
        self.agent.flags += flags
        self.agent.start()

    async def test_values(self) -> None:
        values = {"": 0, "%d\n": "20", "a/1": None, "a/2": {"x": [False, 2 ** 70]}, "ü😀": "<\u2028>"}
        for key, value in reversed(values.items()):
            await self.flags.set(key, value)
            self.assertEqual(await self.flags.get(key, "missing"), value)
        self.assertEqual(list((await self.flags.list()).items()), list(values.items()))
        await self.flags.delete("a/2")
        for key in ("a/1", "a/2", "a/3"):
            await self.flags.set_default(key, 3)
        self.assertEqual(await self.flags.list("a/"), {"a/1": None, "a/3": 3})
        self.assertEqual((await self.flags.get("a/2", "missing"), self.flags.sync), ("missing", "alone"))

    async def test_invalid_calls_are_rejected(self) -> None:
        for value in (math.nan, [math.inf], b"bytes", {1}):
            with self.assertRaises((TypeError, ValueError)):
                await self.flags.set("k", value)
        await self.fails(self.client.map("flag").get("k"), "no_such_map", NOT_DELIVERED)
        await self.fails(self.client.map("flag").watch(), "no_such_map", NOT_DELIVERED)
        await self.fails(self.flags.hold("k", 1), "usage", NOT_DELIVERED)
        await self.fails(self.online.set_default("k", 1), "usage", NOT_DELIVERED)
        await self.fails(self.flags.set("k" * 1025, 1), "too_large", NOT_DELIVERED)
        await self.fails(self.online.hold("k" * (2 << 20), 1), "usage", NOT_DELIVERED)
        self.assertEqual((await self.flags.list(), self.errors), ({}, []))

    async def test_unreadable_value_is_not_reported_as_a_deletion(self) -> None:
        await self.flags.set("k", "good")
        flags = (await self.connect_by_proxy((b'"good"', b"[[[[[["))).map("flags", timeout=LIMIT)
        self.assertEqual(await take((await flags.watch()).__aiter__(), 2), [("unreadable", "k", None), READY])
        await self.fails(flags.list(), "too_large", None)

    async def test_conflict_is_reported_once(self) -> None:
        await self.flags.set("k", 1)
        self.agent.machine.agent("b", "--map", "flags:owned", "--join", self.agent.info()["addr"])
        await until(lambda: "conflict" in self.agent.run("map", "--json"))
        self.assertEqual([await self.flags.get("k"), await self.flags.get("k")], [1, 1])
        self.assertEqual((self.flags.sync, [e.code for e in self.errors]), ("conflict", ["lagged"]))

    async def test_held_key(self) -> None:
        changes = (await self.online.watch()).__aiter__()
        self.assertEqual(await take(changes, 1), [READY])
        async with await self.online.hold("ada", 1) as hold:
            self.assertEqual(await take(changes, 1), [("set", "ada", 1)])
            await hold.set(2)
            self.assertEqual(await take(changes, 1), [("set", "ada", 2)])
            await asyncio.gather(*(hold.set(i) for i in range(10)))
            await self.fails(hold.set("x" * (2 << 20)), "too_large", NOT_DELIVERED)
            self.assertEqual(await self.online.get("ada"), 9)
        self.assertEqual(await self.online.list(), {})
        await self.fails(hold.set(3), "usage", NOT_DELIVERED)

    async def test_more_holds_than_the_window_outlive_the_agent(self) -> None:
        await asyncio.gather(*(self.online.hold(str(i), i) for i in range(3000)))
        self.agent.kill()
        self.agent.start()
        self.assertEqual(await self.online.get("2999"), 2999)
        self.assertEqual((len(await self.online.list()), self.codes()), (3000, ["agent_unreachable"]))

    async def test_watch_resumes_and_a_write_is_not_repeated(self) -> None:
        await self.start_peer()
        flags = (await self.connect_by_proxy()).map("flags", timeout=LIMIT)
        await flags.set("gone", 1)
        await flags.set("kept", 1)
        changes = (await flags.watch()).__aiter__()
        self.assertEqual(await take(changes, 3), [("set", "gone", 1), ("set", "kept", 1), READY])
        self.proxy.drops_uploads = True
        self.proxy.last_upload = b""
        writing, reading = asyncio.create_task(flags.set("lost", 1)), asyncio.create_task(flags.get("kept"))
        await until(lambda: len(self.proxy.last_upload) > 100)
        self.proxy.cut()
        self.agent.run("map", "delete", "flags", "gone")  # blocks the event loop, so the client cannot reconnect yet
        await self.fails(writing, "agent_unreachable", UNKNOWN)
        self.assertEqual(await reading, 1)
        self.assertEqual(await take(changes, 3), [("set", "kept", 1), ("delete", "gone", None), READY])

    async def test_restart_without_reachable_seeds_deletes_only_owned_keys(self) -> None:
        await self.flags.set("far", 1)
        await self.online.set("ada", 1)
        peer = await self.start_peer()
        flags, online = await self.watch_impatiently("flags"), await self.watch_impatiently("online")
        await asyncio.gather(take(flags, 2), take(online, 2))
        self.restart_empty("--retry-join", "exec:false")
        self.assertEqual(await take(online, 2), [("delete", "ada", None), READY])
        await self.flags.set("near", 2)
        self.assertEqual(await take(flags, 1), [("set", "near", 2)])
        self.agent.run("join", peer.info()["addr"])
        self.assertEqual(await take(flags, 2), [("set", "far", 1), READY])

    async def test_restart_of_a_sole_agent_deletes_its_keys(self) -> None:
        await self.flags.set("k", 1)
        flags = await self.watch_impatiently("flags")
        await take(flags, 2)
        self.restart_empty()
        self.assertEqual(await take(flags, 2), [("delete", "k", None), READY])

    async def test_copy_that_is_behind_is_reported(self) -> None:
        flags = (await self.connect_by_proxy((b'"a","sync":"alone"', b'"","sync":"behind"'))).map("flags", timeout=LIMIT)
        await flags.watch()
        self.assertEqual((flags.sync, self.codes()), ("behind", ["lagged"]))

    async def test_hold_without_an_answer_is_unknown(self) -> None:
        self.agent.freeze()
        holding = asyncio.create_task(self.online.hold("ada", 1))
        await asyncio.sleep(0)
        await self.client.close()
        await self.fails(holding, "canceled", UNKNOWN)

    async def test_slow_watcher_is_bounded_and_misses_no_key(self) -> None:
        watch = await self.flags.watch()
        values = {str(i): "x" * 100_000 for i in range(150)}
        await asyncio.gather(*(self.flags.set(key, value) for key, value in values.items()))
        self.assertTrue(await self.flags.list() == values)
        self.assertLess(len(watch._changes._queue), 30)
        self.assertEqual({key for kind, key, _ in await take(watch.__aiter__(), 151) if kind == "set"}, set(values))

    async def test_serve_fails_when_a_hold_cannot_be_restored(self) -> None:
        await self.online.hold("ada", 1)
        watch = await self.flags.watch("none")
        serving = asyncio.create_task(self.client.serve())
        await self.flags.get("k")
        self.agent.kill()
        self.agent.flags = ("--map", "flags")
        self.agent.start()
        await self.fails(serving, "no_such_map", None)
        self.assertEqual([change async for change in watch], [])

    async def test_blocking(self) -> None:
        with parley.blocking.connect() as p:
            flags, online = p.map("flags", timeout=LIMIT), p.map("online", timeout=LIMIT)
            flags.set_default("a", 1)
            flags.set("b", 2)
            flags.delete("b")
            self.assertEqual((flags.list(), flags.get("b", 0), flags.sync), ({"a": 1}, 0, "alone"))
            with online.hold("ada", 1) as hold:
                hold.set(2)
                for _ in range(300):  # more watches than a session may have open
                    self.assertEqual(next(iter(online.watch())), parley.Change("set", "ada", 2))
            changes = iter(online.watch())
            self.assertEqual(next(changes).kind, "ready")
        self.assertEqual(list(changes), [])
