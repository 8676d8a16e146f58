"""The session's reader, whose fast path for frequent frames must agree with its slow path."""

from __future__ import annotations

import asyncio
import re
from typing import Any, Callable
from unittest import mock

import parley
from parley._session import Session
from agents import AsyncCase

WELCOME = b'{"type":"welcome","version":8,"node":"a","instance":"1","limits":{"message_bytes":99,"calls":99,"window_bytes":9999}}\n'

STREAM = b"""\
{"type":"message","ref":1,"seq":7,"message":{"time":"T","kind":"request","from":"b","headers":{"x":"},\\"size\\":9}"}},"size":2}
1\n
{"size": 1, "type": "message", "ref": 1, "seq": 8, "message": {"kind": "request", "from": "b", "size": 1}, "new": true}
2

{"type":"news","size":2}
{}
{"type":"message","ref":1,"message":{"kind":"publish","from":"c"},"size":1}
3
{"type":"message","ref":1,"message":{"kind":"publish","from":"c"},"size":1}
4
{"type":"result","ref":2,"outcome":"handled","node":"w-1","size":0}

{"type":"result","ref":3,"outcome":"handled","node":"\\u00fc","size":1}
5
"""


class Reading(AsyncCase):
    async def test_any_split_of_the_stream(self) -> None:
        await self.read([bytes([byte]) for byte in STREAM])
        for cut in range(len(STREAM)):
            await self.read([STREAM[:cut], STREAM[cut:]])

    async def read(self, pieces: list[bytes]) -> None:
        feeds = []

        async def dial(on_data: Callable[[bytes], None], _: object) -> Any:
            feeds.append(on_data)
            asyncio.get_running_loop().call_soon(on_data, WELCOME)
            return mock.NonCallableMock(probe_bytes=1 << 20)

        session = Session(mock.NonCallableMock())
        await session.open(mock.NonCallableMock(dial=dial))
        got: list[parley.Message] = []
        session.attach(mock.NonCallableMock(on_message=got.append), "listen", {})
        calls = [session.call(session.window.lane(("send", "b")), b"%d %d %b", b"", 0)[1] for _ in range(2)]
        for piece in pieces:
            feeds[0](piece)
        self.assertEqual(
            [(m.sender, m.body, m._head.seq, m._head.is_request) for m in got],
            [("b", b"1\n", 7, True), ("b", b"2", 8, True), ("c", b"3", None, False), ("c", b"4", None, False)],
        )
        self.assertEqual(got[0].headers, {"x": '},"size":9}'})
        self.assertEqual([(fields["node"], body) for fields, body in (call.result() for call in calls)], [("w-1", b""), ("ü", b"5")])


class Probing(AsyncCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.written = bytearray()

        async def dial(on_data: Callable[[bytes], None], _: object) -> Any:
            self.feed = on_data
            asyncio.get_running_loop().call_soon(on_data, WELCOME)
            return mock.NonCallableMock(write=self.written.extend, probe_bytes=128 << 10)

        self.session = Session(mock.NonCallableMock())
        await self.session.open(mock.NonCallableMock(dial=dial))
        self.written.clear()

    def types(self) -> list[bytes]:
        self.session.write_now()
        return re.findall(rb'"type":"(\w+)"', self.written)

    async def test_session_with_a_backlog_requests_heartbeats(self) -> None:
        lane = self.session.window.lane(("send", "b"))
        for _ in range(4):
            self.session.call(lane, b'{"type":"send","ref":%d,"size":%d}\n%b\n', bytes(100_000), 0)
        self.assertEqual(self.types(), [b"send", b"send", b"hello"] * 2)

    async def test_client_that_only_reads_sends_heartbeats(self) -> None:
        for _ in range(30):
            self.feed(b"\n")
            self.session.tick()
        self.assertEqual(self.types(), [b"hello"] * 2)

    async def test_ping_is_answered(self) -> None:
        self.feed(b'{"type":"ping"}\n')
        self.session.write_now()
        self.assertEqual(self.written, b"\n")
