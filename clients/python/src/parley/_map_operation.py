"""Long-lived map operations: lists, watches and holds. Each is sent again in every session."""

from __future__ import annotations

import asyncio
import enum
from typing import Callable

from ._errors import NOT_DELIVERED, UNKNOWN, UNREACHABLE, Error, decode_error
from ._map_access import MapAccess
from ._messages import Message
from ._session import FROZEN_SECONDS, PROBE_SECONDS, Frame, Session

_RETRY_SECONDS = 0.25
_TRANSIENT_CODES = (UNREACHABLE, "busy", "timeout")


class Phase(enum.Enum):
    WAITING = enum.auto()  # for a session, or for the next attempt
    ASKED = enum.auto()
    ATTACHED = enum.auto()
    CANCELLED = enum.auto()  # not yet confirmed by the agent
    ENDED = enum.auto()


class MapOperation:
    """A map list, watch or hold. It lasts from begin until it is cancelled or permanently refused."""

    _is_bound_to_node = False

    def __init__(self, access: MapAccess, kind: str, fields: Frame, body: bytes | None = None) -> None:
        self._access = access
        self._kind = kind
        self._fields = fields
        self._body = body
        self._is_call = kind == "map_list"
        self._loop = asyncio.get_running_loop()
        self._session: Session | None = None
        self._ref = 0
        self._unrefused = 0  # attempts that the agent has not refused; each may have set a key temporarily
        self._retry: asyncio.TimerHandle | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._last_error: Error | None = None
        self._began = asyncio.Event()  # also set when the operation ends
        self.phase = Phase.WAITING
        self.ended = asyncio.Event()
        self.error: Error | None = None
        self.on_end: Callable[[], None] = lambda: None

    async def begin(self) -> None:
        """Wait until the agent has accepted the frame, or raise Error."""
        deadline = self._loop.time() + self._access.timeout
        try:
            lane = await self._access.wait_for_capacity(self._kind, len(self._body or b""), deadline)
            if self.phase is Phase.WAITING:
                self._access.connection.attachments.append(self)
                self._expiry = self._loop.call_at(deadline, self._expire)
                self.attach(lane.session)
                await self._began.wait()
        except BaseException:
            self.cancel()
            raise
        if self.error:
            self.error.outcome = UNKNOWN if self._unrefused else NOT_DELIVERED
            raise self.error

    def cancel(self) -> None:
        if not self._session:
            self._exhaust(None)
        elif self.phase is not Phase.CANCELLED:
            self.phase = Phase.CANCELLED
            self._session.cancel(self._ref)

    def _expire(self, overdue: float = 0) -> None:
        # A responsive agent applies the same timeout and returns a better error, so wait for that.
        if self.phase is Phase.ASKED and overdue < FROZEN_SECONDS and self._session and not self._session.is_frozen:
            self._session.probe()
            self._expiry = self._loop.call_later(PROBE_SECONDS, self._expire, overdue + PROBE_SECONDS)
            return
        if self._session:
            self._session.cancel(self._ref)
        self._exhaust(self._last_error or Error("timeout", f"{self._access.describe(self._kind)}: the agent has not answered within the timeout"))

    # Callbacks from Connection and Session.

    def attach(self, session: Session) -> None:
        if self.phase is not Phase.WAITING or session.ended.done():
            return
        self._ref = session.attach(self, self._kind, {**self._access.fields(self._access.timeout), **self._fields}, self._body)
        self._session = session
        self._unrefused += 1
        self.phase = Phase.ASKED

    def session_ended(self, session: Session) -> None:
        if self.phase is Phase.CANCELLED:
            self._exhaust(None)
        elif session.refusal and not self._began.is_set():
            self._exhaust(session.refusal)  # this operation's frame may be the cause, and would close the next session too
        else:
            self._last_error = Error(UNREACHABLE, f"{self._access.describe(self._kind)}: the connection to the agent closed")
            self._pause()

    def on_message(self, message: Message) -> None:
        raise ValueError("a message for a map")

    def on_frame(self, fields: Frame, body: bytes) -> None:
        kind = fields["type"]
        if kind == "fault":
            self._unrefused -= 1
        if kind in ("end", "fault"):
            self._on_last_frame(decode_error(fields["error"]) if "error" in fields else None)
        elif self.phase is Phase.ATTACHED:
            self._on_content(fields, body)
        elif self.phase is Phase.ASKED and kind == "attached":
            self.phase = Phase.ATTACHED
            self._last_error = None
            if self._expiry:
                self._expiry.cancel()
            self._began.set()
            self._on_attached()
            self._access.note_sync(fields)

    def _on_last_frame(self, error: Error | None) -> None:
        if self.phase is Phase.CANCELLED or error is None:
            self._exhaust(None)
        elif error.code not in _TRANSIENT_CODES or error.code == "timeout" and not self._began.is_set():
            self._exhaust(error)
        else:
            is_repeat = self._last_error and self._last_error.code == error.code
            self._last_error = error
            self._pause()
            if self._began.is_set() and error.code != UNREACHABLE and not is_repeat:
                self._access.connection.report(error)

    def _pause(self) -> None:
        if self._is_call and self.phase is Phase.ATTACHED:
            self._expiry = self._loop.call_later(self._access.timeout, self._expire)
        session = self._session
        self._detach(Phase.WAITING)
        if session and not session.ended.done():
            self._retry = self._loop.call_later(_RETRY_SECONDS, self.attach, session)

    def _detach(self, phase: Phase) -> None:
        if self._retry:
            self._retry.cancel()
        if self._session:
            self._session.detach(self._ref)
        self._session = None
        self.phase = phase

    def connection_closed(self) -> None:
        has_caller = self._is_call or not self._began.is_set()
        self._exhaust(Error("canceled", f"{self._access.describe(self._kind)}: the client was closed") if has_caller else None)

    def _exhaust(self, error: Error | None) -> None:
        if self.phase is Phase.ENDED:
            return
        self._detach(Phase.ENDED)
        if self._expiry:  # begin has registered the attachment
            self._expiry.cancel()
            self._access.connection.attachments.remove(self)
        self.error = error
        self._began.set()
        self.ended.set()
        self._wake()
        self.on_end()

    # Hooks for lists and watches.

    def _on_attached(self) -> None:
        """Prepare for a new snapshot of the keys."""

    def _on_content(self, fields: Frame, body: bytes) -> None:
        """Handle an "entry" or "ready" frame."""

    def _wake(self) -> None:
        """Wake the consumer when the operation ends."""
