"""The byte stream to the agent: an upgraded HTTP connection, by default over a Unix socket."""

from __future__ import annotations

import asyncio
import json
import os
import re
from typing import Callable, Protocol, cast

from ._errors import UNREACHABLE, Error, decode_error
from ._find import find_agent, permission_denied

_READ_BYTES = 256 << 10
_RESPONSE_BYTES = 64 << 10


class Address(Protocol):
    """An address at which an agent may be reached. Errors show its str()."""

    async def dial(self, on_data: Callable[[bytes], None], on_lost: Callable[[str], None]) -> Link:
        """Connect, or raise Error."""

    def timeout_error(self, seconds: float) -> Error:
        """Return the error for a connection attempt that has timed out."""


class Link(asyncio.BufferedProtocol):
    """A connection that performs an HTTP upgrade, and then passes all input to on_data."""

    probe_bytes = 1 << 20  # the session sends a liveness probe after this much output
    longest_transit = 0.0  # seconds that the largest message may take to arrive
    outlives_process = True  # data that the kernel has accepted reaches the agent even after the process exits

    _transport: asyncio.Transport

    def __init__(self, on_data: Callable[[bytes], None], on_lost: Callable[[str], None]) -> None:
        self._on_data = on_data
        self._on_lost = on_lost
        self._buffer = memoryview(bytearray(_READ_BYTES))
        self._response: bytes | None = b""  # None after the upgrade
        self.has_backlog = False  # the kernel has not accepted all written data yet

    def write(self, data: bytes) -> bool:
        """Queue data. Return False if the connection is closing, in which case none of it is sent."""
        if self._transport.is_closing():
            return False
        self._transport.write(data)
        return not self._transport.is_closing()

    def abort(self) -> None:
        self._transport.abort()

    def disown(self) -> None:
        """Release the socket in a forked child, without notifying the agent or the event loop."""
        socket = self._transport.get_extra_info("socket")
        if socket and socket.fileno() >= 0:
            with open(os.devnull, "rb") as nothing:
                os.dup2(nothing.fileno(), socket.fileno(), inheritable=False)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if self.outlives_process:
            self._transport.set_write_buffer_limits(0)
        self._transport.write(self._request().encode())

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_lost(str(exc or "closed by the agent"))

    def pause_writing(self) -> None:
        self.has_backlog = True

    def resume_writing(self) -> None:
        self.has_backlog = False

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
            self._upgraded(head, rest)
        elif len(self._response) > _RESPONSE_BYTES or complete and len(rest) >= _content_length(head):
            self.abort()

    def rejection(self) -> Error | None:
        if not self._response:
            return None
        head, _, body = self._response.partition(b"\r\n\r\n")
        status = head.partition(b"\r\n")[0][:80].decode("latin-1")
        try:
            fields = json.loads(body[body.index(b"{"):body.rindex(b"}") + 1])
        except ValueError:
            fields = {}
        return self._explain(status, body, decode_error(fields) if "code" in fields else None)

    def _explain(self, status: str, body: bytes, of_agent: Error | None) -> Error:
        if status.startswith(("HTTP/1.1 400", "HTTP/1.1 404")):
            return too_old()
        return of_agent or Error(UNREACHABLE, f"the server is not a Parley agent, and responded with {status!r}")

    def _upgraded(self, head: bytes, rest: bytes) -> None:
        self._response = None
        self._received(rest)

    def _request(self) -> str:
        return "GET /v1/session HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: parley\r\n\r\n"

    def _received(self, data: bytes) -> None:
        self._on_data(data)


def _content_length(head: bytes) -> int:
    found = re.search(rb"(?im)^content-length: *(\d{1,9})", head)
    return int(found[1]) if found else 1


def unanswered(address: Address, seconds: float) -> Error:
    return Error(UNREACHABLE, f"{address} has not answered within {seconds:.0f} s")


def too_old() -> Error:
    return Error("agent_too_old", (
        "the agent runs Parley 0.5 or older; stop it with SIGTERM or systemctl, "
        "and start it with the new program; upgrade a cluster through commit 7218594, "
        "or by stopping all of its nodes"
    ))


class LocalAgent:
    """Dials the local agent's Unix socket. Once it has found an agent, it reconnects only to one with the same name.
    """

    def __init__(self, name: str | None, path: str | None) -> None:
        self._path = path or (None if name else os.environ.get("PARLEY_SOCKET"))
        self._name = name or os.environ.get("PARLEY_AGENT")

    def __str__(self) -> str:
        return "the agent"

    def timeout_error(self, seconds: float) -> Error:
        return unanswered(self, seconds)

    async def dial(self, on_data: Callable[[bytes], None], on_lost: Callable[[str], None]) -> Link:
        path = self._path
        if not path:
            self._name, path = find_agent(self._name)
        try:
            _, link = await asyncio.get_running_loop().create_unix_connection(lambda: Link(on_data, on_lost), path)
        except PermissionError:
            raise permission_denied(path) from None
        except OSError as e:
            raise Error(UNREACHABLE, f'cannot reach an agent at {path}: {e.strerror or e}; start one with "parley agent"') from None
        return link
