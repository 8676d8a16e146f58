"""The least that a program needs of NATS, with the calls of Parley's client. It has no timeouts, windows or reconnects."""

from __future__ import annotations

import asyncio
import os
from typing import Callable, cast

BATCH_FRAMES = 32  # after which requests and answers leave


class Message:
    """A reply or a published message."""

    __slots__ = ("body",)

    def __init__(self, body: bytes) -> None:
        self.body = body


Receiver = Callable[[list[bytes], bytes], None]


class Client(asyncio.BufferedProtocol):
    """One connection, which reads into one buffer and writes in batches, as Parley's client does."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.Transport | None = None
        self._buffer = memoryview(bytearray(256 << 10))
        self._unread = b""
        self._unwritten: list[bytes] = []
        self._receivers: dict[bytes, Receiver] = {}
        self._pong: asyncio.Future[None] = self._loop.create_future()
        self._inbox = b"in%d." % os.getpid()
        self._requests = 0
        self._replies: dict[bytes, asyncio.Future[Message]] = {}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._put(b'CONNECT {"verbose":false}\r\n')

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        data = self._unread + self._buffer[:nbytes].tobytes()
        start = 0
        while (end := data.find(b"\r\n", start)) >= 0:
            words = data[start:end].split()
            if words[0] == b"MSG":
                body_end = end + 2 + int(words[-1])
                if len(data) < body_end + 2:
                    break
                self._receivers[words[2]](words, data[end + 2:body_end])
                end = body_end
            elif words[0] == b"PING":
                self._put(b"PONG\r\n")
            elif words[0] == b"PONG":
                self._pong.set_result(None)
            start = end + 2
        self._unread = data[start:]

    async def listen(self, subject: str, handler: Callable[[Message], bytes], group: str = "") -> None:
        """Answer the requests for a subject, in a queue group if one is named."""
        def answer(words: list[bytes], body: bytes) -> None:
            reply = handler(Message(body))
            self._put(b"PUB %s %d\r\n%s\r\n" % (words[3], len(reply), reply))

        await self._subscribe(f"{subject} {group}".encode(), answer)

    async def subscribe(self, subject: str, handler: Callable[[Message], None]) -> None:
        """Call handler with each message on a subject."""
        await self._subscribe(subject.encode(), lambda _, body: handler(Message(body)))

    async def open_inbox(self) -> None:
        """Prepare for requests."""
        await self._subscribe(self._inbox + b"*", lambda words, body: self._replies.pop(words[1]).set_result(Message(body)))

    async def request(self, node: str, topic: str, body: bytes) -> Message:
        """Return the reply from the subject NODE.TOPIC."""
        self._requests += 1
        inbox = b"%s%d" % (self._inbox, self._requests)
        reply = self._replies[inbox] = self._loop.create_future()
        self._put(b"PUB %s.%s %s %d\r\n%s\r\n" % (node.encode(), topic.encode(), inbox, len(body), body))
        return await reply

    async def publish(self, subject: str, body: bytes) -> None:
        """Queue a message."""
        if not self._unwritten:
            self._loop.call_soon(self._flush)
        self._unwritten.append(b"PUB %s %d\r\n%s\r\n" % (subject.encode(), len(body), body))

    async def _subscribe(self, subject: bytes, receiver: Receiver) -> None:
        number = b"%d" % (len(self._receivers) + 1)
        self._receivers[number] = receiver
        self._pong = self._loop.create_future()
        self._put(b"SUB %s %s\r\nPING\r\n" % (subject, number))
        await self._pong
        await asyncio.sleep(0.1)  # nothing says when the other server knows

    def _put(self, frame: bytes) -> None:
        unwritten = self._unwritten
        unwritten.append(frame)
        if len(unwritten) == 1:
            self._loop.call_soon(self._flush)
        elif len(unwritten) >= BATCH_FRAMES:
            self._flush()

    def _flush(self) -> None:
        assert self._transport
        if self._unwritten:
            self._transport.write(b"".join(self._unwritten))
        self._unwritten.clear()


async def connect(address: str) -> Client:
    """Connect to the server at HOST:PORT."""
    host, port = address.split(":")
    _, client = await asyncio.get_running_loop().create_connection(Client, host, int(port))
    return client
