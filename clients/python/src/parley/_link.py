"""The byte stream to the agent: a unix socket or a websocket, each after an HTTP upgrade."""

from __future__ import annotations

import asyncio
import base64
import json
import os
import re
import struct
from typing import Callable, cast
from urllib.parse import urlsplit

from ._errors import UNREACHABLE, Error, decode_error
from ._find import find_agent

_READ_BYTES = 256 << 10
_RESPONSE_BYTES = 64 << 10


class Link(asyncio.BufferedProtocol):
    """A connection that is upgraded, and then passes on what it reads."""

    probe_bytes = 1 << 20  # of output, after which the session asks for a sign of life

    _transport: asyncio.Transport

    def __init__(self, on_data: Callable[[bytes], None], on_lost: Callable[[str], None]) -> None:
        self._on_data = on_data
        self._on_lost = on_lost
        self._buffer = memoryview(bytearray(_READ_BYTES))
        self._response: bytes | None = b""  # None after the upgrade

    def write(self, data: bytes) -> bool:
        """Queue data. False means that none of it has left, or ever will."""
        if self._transport.is_closing():
            return False
        self._transport.write(data)
        return not self._transport.is_closing()

    def abort(self) -> None:
        self._transport.abort()

    def disown(self) -> None:
        """Let go of the socket in a forked process, without a word to the agent or to the event loop."""
        socket = self._transport.get_extra_info("socket")
        if socket and socket.fileno() >= 0:
            with open(os.devnull, "rb") as nothing:
                os.dup2(nothing.fileno(), socket.fileno(), inheritable=False)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._transport.write(self._request().encode())

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_lost(str(exc or "the agent closed it"))

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        data = self._buffer[:nbytes].tobytes()
        if self._response is None:
            self._received(data)
            return
        self._response += data
        head, complete, rest = self._response.partition(b"\r\n\r\n")
        if complete and head.startswith(b"HTTP/1.1 101"):
            self._response = None
            self._received(rest)
        elif len(self._response) > _RESPONSE_BYTES or complete and len(rest) >= _content_length(head):
            self.abort()

    def rejection(self) -> Error | None:
        """Return the error of a response that is no upgrade."""
        if not self._response:
            return None
        head, _, body = self._response.partition(b"\r\n\r\n")
        status = head.partition(b"\r\n")[0][:80].decode("latin-1")
        if self._is_too_old(status):
            return too_old()
        try:
            fields = json.loads(body[body.index(b"{"):body.rindex(b"}") + 1])
        except ValueError:
            fields = {}
        return decode_error(fields) if "code" in fields else Error(UNREACHABLE, f"no agent answered, but something else: {status!r}")

    def _is_too_old(self, status: str) -> bool:
        return status.startswith(("HTTP/1.1 400", "HTTP/1.1 404"))

    def _request(self) -> str:
        return "GET /v1/session HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: parley\r\n\r\n"

    def _received(self, data: bytes) -> None:
        self._on_data(data)


def _content_length(head: bytes) -> int:
    found = re.search(rb"(?im)^content-length: *(\d{1,9})", head)
    return int(found[1]) if found else 1


def too_old() -> Error:
    return Error("agent_too_old", "the agent is too old for this client; upgrade it")


class WebSocket(Link):
    """A Link that carries the stream in the binary messages of RFC 6455."""

    probe_bytes = 128 << 10

    _CONTINUATION, _TEXT, _BINARY, _CLOSE, _PING, _PONG = 0, 1, 2, 8, 9, 10
    _MESSAGE_BYTES = 0xFFFF  # the most that a length of 16 bits announces

    def __init__(self, gateway: Gateway, on_data: Callable[[bytes], None], on_lost: Callable[[str], None]) -> None:
        super().__init__(on_data, on_lost)
        self._gateway = gateway
        self._input = bytearray()
        self._early = b""  # what was written before the upgrade, which must wait for it
        self._too_old = False

    def write(self, data: bytes) -> bool:
        if self._transport.is_closing():
            return False
        if self._response is not None:
            self._early += data
            return True
        for start in range(0, len(data), self._MESSAGE_BYTES):
            self._send(self._BINARY, data[start:start + self._MESSAGE_BYTES])
        return True

    def rejection(self) -> Error | None:
        return too_old() if self._too_old else super().rejection()

    def _is_too_old(self, status: str) -> bool:
        return False

    def _request(self) -> str:
        return (
            f"GET {self._gateway.path} HTTP/1.1\r\nHost: {self._gateway.host}\r\nAuthorization: Bearer {self._gateway.token}\r\n"
            "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
            f"Sec-WebSocket-Key: {base64.b64encode(os.urandom(16)).decode()}\r\n\r\n"
        )

    def _send(self, opcode: int, payload: bytes) -> None:
        size = len(payload)
        head = struct.pack("!BB", 0x80 | opcode, 0x80 | size) if size < 126 else struct.pack("!BBH", 0x80 | opcode, 0x80 | 126, size)
        mask = os.urandom(4)
        masked = int.from_bytes(payload, "big") ^ int.from_bytes((mask * (size // 4 + 1))[:size], "big")
        if not self._transport.is_closing():
            self._transport.write(head + mask + masked.to_bytes(size, "big"))

    def _received(self, data: bytes) -> None:
        if self._early:
            self.write(self._early)
            self._early = b""
        self._input += data
        while len(self._input) >= 2:
            opcode, size = self._input[0] & 0x0F, self._input[1]
            start = {126: 4, 127: 10}.get(size, 2)
            if start > 2:
                size = int.from_bytes(self._input[2:start], "big")
            if len(self._input) < start + size:
                return
            payload = bytes(self._input[start:start + size])
            del self._input[:start + size]
            if opcode in (self._BINARY, self._CONTINUATION):
                self._on_data(payload)
            elif opcode == self._PING:
                self._send(self._PONG, payload)
            elif opcode in (self._TEXT, self._CLOSE):
                # An agent without the binary form answers in text, or closes with 1003, "unsupported data".
                self._too_old = self._too_old or opcode == self._TEXT or payload[:2] == struct.pack("!H", 1003)
                self.abort()
                return


class LocalAgent:
    """Dials the unix socket. After its first success it dials only the agent of that name."""

    def __init__(self, name: str | None, path: str | None) -> None:
        self._path = path or (None if name else os.environ.get("PARLEY_SOCKET"))
        self._name = name or os.environ.get("PARLEY_AGENT")

    async def dial(self, on_data: Callable[[bytes], None], on_lost: Callable[[str], None]) -> Link:
        path = self._path
        if not path:
            self._name, path = find_agent(self._name)
        try:
            _, link = await asyncio.get_running_loop().create_unix_connection(lambda: Link(on_data, on_lost), path)
        except OSError as e:
            raise Error(UNREACHABLE, f'no agent answers at {path}: {e.strerror or e}; start one with "parley agent"') from None
        return link


class Gateway:
    """Dials the websocket of a gateway."""

    def __init__(self, url: str, token: str | None) -> None:
        self._url = urlsplit(url)
        self.token = (token or "").strip()
        if self._url.scheme not in ("http", "https", "ws", "wss") or not self._url.hostname:
            raise Error("usage", f"the url is {url!r}; write one like http://127.0.0.1:8080")
        if not re.fullmatch(r"[!-~]+", self.token):
            raise Error("usage", "a gateway needs its token, in printable ASCII")
        self.host = self._url.netloc
        self.path = self._url.path.rstrip("/") + "/v1/ws"

    async def dial(self, on_data: Callable[[bytes], None], on_lost: Callable[[str], None]) -> Link:
        secure = self._url.scheme in ("https", "wss")
        port = self._url.port or (443 if secure else 80)
        try:
            _, link = await asyncio.get_running_loop().create_connection(
                lambda: WebSocket(self, on_data, on_lost), self._url.hostname or "", port, ssl=secure or None
            )
        except OSError as e:
            raise Error(UNREACHABLE, f"no gateway answers at {self.host}: {e}") from None
        return link
