"""Converts the entries of a map list or watch into Change events."""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass
from time import monotonic
from typing import Any, Literal

from ._errors import Error, decode_error
from ._frames import frame
from ._map_access import MapAccess, require_text
from ._map_operation import MapOperation, Phase
from ._receivers import SLICE_SECONDS
from ._session import Frame


@dataclass(frozen=True)
class Change:
    """An event from a map watch. Its kind is one of:

    - "set": key was set to value.
    - "delete": key was deleted.
    - "ready": the initial snapshot is complete. This event is repeated after each reconnect.
    - "unreadable": this client cannot decode the value of key, and error gives the reason.
    """

    kind: Literal["set", "delete", "ready", "unreadable"]
    key: str = ""
    value: Any = None
    error: Error | None = None


class Changes(MapOperation):
    """Queues the entries of a list or a watch. The agent's flow-control window bounds the queue, because an entry is
    acknowledged only when it is taken.
    """

    def __init__(self, access: MapAccess, kind: str, prefix: str) -> None:
        super().__init__(access, kind, {"prefix": require_text("prefix", prefix)})
        self._queue: deque[tuple[Frame, bytes]] = deque()
        self._arrival = asyncio.Event()
        self._slice_ends = 0.0
        self._known: set[str] = set()  # keys that the application believes to exist
        self.unconfirmed: set[str] = set()  # known keys that the current snapshot has not included yet

    def cancel(self) -> None:
        self._queue.clear()
        super().cancel()
        self._exhaust(None)

    async def next(self) -> Change | None:
        """Wait for the next change. After the stream has stopped, return None, or raise its error if it failed."""
        if monotonic() > self._slice_ends:
            await asyncio.sleep(0)  # yield, so that a busy consumer does not starve the client's other work
            self._slice_ends = monotonic() + SLICE_SECONDS
        while (change := self.take()) is None and self.phase is not Phase.ENDED:
            self._arrival.clear()
            await self._arrival.wait()
        if change is None and self.error:
            raise self.error
        return change

    def take(self) -> Change | None:
        while self._queue:
            fields, body = self._queue[0]
            if fields["type"] == "ready" and self.unconfirmed:  # these keys were deleted while the client was disconnected
                return self._forget(self.unconfirmed.pop())
            self._queue.popleft()
            if "seq" in fields and self._session and self.phase is Phase.ATTACHED:
                self._session.write(frame("answer", ref=self._ref, seq=fields["seq"]))
            if fields["type"] == "ready":
                return Change("ready")
            key = fields.get("key", "")
            self.unconfirmed.discard(key)
            if not fields.get("deleted"):
                return self._learn(key, fields, body)
            if key in self._known:
                return self._forget(key)
        return None

    def _learn(self, key: str, fields: Frame, body: bytes) -> Change:
        self._known.add(key)
        if "error" in fields:
            return Change("unreadable", key, error=decode_error(fields["error"]))
        try:
            return Change("set", key, self._access.decode(key, body))
        except Error as e:
            return Change("unreadable", key, error=e)

    def _forget(self, key: str) -> Change:
        self._known.remove(key)
        return Change("delete", key)

    def _on_attached(self) -> None:
        if not self._is_call:
            self._fields["again"] = True  # otherwise keys that a restarted agent has not fetched yet would look deleted
        self._queue.clear()  # the new snapshot replaces the rest of the old one
        self.unconfirmed = set(self._known)

    def _on_content(self, fields: Frame, body: bytes) -> None:
        if fields["type"] in ("entry", "ready"):
            self._queue.append((fields, body))
            self._wake()

    def _wake(self) -> None:
        self._arrival.set()
