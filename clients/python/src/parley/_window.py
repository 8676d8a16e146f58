"""The window of a session, which its lanes share, and the flushes that free the room of quiet messages."""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Callable, Generic, Optional, Protocol, TypeVar

from ._errors import UNKNOWN, UNREACHABLE, Error

LaneKey = tuple[str, Optional[str]]  # the kind of its messages, and their node or group

PUBLISHES: LaneKey = ("publish", None)
OVERHEAD = 128  # of each message in the window, in bytes

_SPARE_CALLS = 8  # which only flushes may use
_CALLS_SHARE = 3  # a lane may have so many times the calls that are still free
_LANE_FLUSHES = 2  # under way at most
_FLUSH_DELAY = 0.05  # after which a quiet message is confirmed, in seconds
_BATCH_BYTES = 32 << 10  # after which a publisher lets the event loop run


class FlushWriter(Protocol):
    """The part of a session that its window uses."""

    def write_flush(self, key: LaneKey) -> int:
        """Queue a flush for one lane, and return its ref."""


_S = TypeVar("_S", bound=FlushWriter)


class Lane(Generic[_S]):
    """The messages of one kind for one node or group that are under way."""

    __slots__ = ("key", "session", "calls", "bytes", "sent", "confirmed", "unflushed_bytes", "check_bytes", "flushes", "waiters")

    def __init__(self, key: LaneKey, session: _S) -> None:
        self.key = key
        self.session = session
        self.calls = 0
        self.bytes = 0

        self.sent = 0  # quiet messages
        self.confirmed = 0
        self.unflushed_bytes = 0  # of the quiet messages after the last flush
        self.check_bytes = 0  # the value of unflushed_bytes beyond which Window.check_quiet is due
        self.flushes = 0
        self.waiters: deque[tuple[int, asyncio.Future[None]]] = deque()  # each for a value of confirmed


class Window(Generic[_S]):
    """What a session may have under way. A lane may hold no more bytes than are still free, so a slow node leaves room for the others."""

    def __init__(self, session: _S, limits: dict[str, int], on_doubt: Callable[[Error, int], None]) -> None:
        self._session = session
        self._on_doubt = on_doubt
        self._loop = asyncio.get_running_loop()
        self._flush_bytes = limits["window_bytes"] // 8
        self.free_calls = limits["calls"] - _SPARE_CALLS
        self.free_bytes = limits["window_bytes"] - limits["calls"] * OVERHEAD  # each call may be a flush
        self.publishes = Lane(PUBLISHES, session)
        self.lanes = {PUBLISHES: self.publishes}
        self.flushes: dict[int, tuple[Lane[_S], int, int]] = {}  # by ref: the lane, what it had sent, the bytes to free
        self._unflushed: set[Lane[_S]] = set()
        self._lack_a_call: deque[Lane[_S]] = deque()  # for their flush
        self._due: set[Lane[_S]] = set()  # their flush could not leave yet
        self._timer: asyncio.TimerHandle | None = None

    def lane(self, key: LaneKey) -> Lane[_S]:
        """Return a lane, which is valid until the event loop runs again, or while it has messages."""
        if key not in self.lanes:
            self.lanes[key] = Lane(key, self._session)
        return self.lanes[key]

    def forget_idle_lanes(self) -> None:
        self.lanes = {key: lane for key, lane in self.lanes.items() if lane.bytes or lane is self.publishes}

    def has_call_for(self, lane: Lane[_S]) -> bool:
        return lane.calls < _CALLS_SHARE * self.free_calls

    def check_quiet(self, lane: Lane[_S]) -> bool:
        """Arrange for the flush, at a lane's first quiet message after one and then for each batch. Return whether a batch is full."""
        self._unflushed.add(lane)
        batch_bytes = _BATCH_BYTES // len(self._unflushed)
        batch_is_full = lane.unflushed_bytes > batch_bytes
        lane.check_bytes = lane.unflushed_bytes + batch_bytes
        if lane.unflushed_bytes >= self._flush_bytes:
            self.flush_lane(lane)
        elif self._timer is None:
            self._timer = self._loop.call_later(_FLUSH_DELAY, self._flush_all)
        return batch_is_full

    async def flush(self, timeout: float | None = None) -> bool:
        """Wait until the quiet messages so far are confirmed, or reported as doubtful. Return False if timeout was over first."""
        confirmations = []
        for lane in self.lanes.values():
            if lane.confirmed < lane.sent:
                confirmations.append(self._loop.create_future())
                lane.waiters.append((lane.sent, confirmations[-1]))
        if confirmations:
            self._flush_all()
            await asyncio.wait(confirmations, timeout=timeout)
        return all(confirmation.done() for confirmation in confirmations)

    def _flush_all(self) -> None:
        if self._timer:
            self._timer.cancel()
            self._timer = None
        for lane in list(self._unflushed):
            self.flush_lane(lane)

    def flush_lane(self, lane: Lane[_S]) -> None:
        """Ask the agent to confirm the lane's quiet messages, now or when an earlier flush has its answer."""
        if not lane.unflushed_bytes or lane in self._due:
            return
        if lane.flushes >= _LANE_FLUSHES or self.free_calls <= -_SPARE_CALLS:
            self._due.add(lane)
            if not lane.flushes:  # so no answer of its own will bring it up again
                self._lack_a_call.append(lane)
            return
        self.flushes[self._session.write_flush(lane.key)] = (lane, lane.sent, lane.unflushed_bytes)
        self.free_calls -= 1
        self._unflushed.discard(lane)
        lane.flushes += 1
        lane.unflushed_bytes = 0
        lane.check_bytes = 0

    def flushed(self, ref: int, doubt: str | None) -> None:
        """Take the answer to a flush. With a doubt, its messages may be lost."""
        lane, sent, size = self.flushes.pop(ref)
        self.free_calls += 1
        self.free_bytes += size
        lane.bytes -= size
        lane.flushes -= 1
        self._report(_confirm(lane, sent), doubt)
        self.resume_flushes()
        self._flush_if_due(lane)

    def resume_flushes(self) -> None:
        """Send the flushes that have waited for a free call."""
        while self._lack_a_call and self.free_calls > -_SPARE_CALLS:
            self._flush_if_due(self._lack_a_call.popleft())

    def _flush_if_due(self, lane: Lane[_S]) -> None:
        if lane in self._due:
            self._due.remove(lane)
            self.flush_lane(lane)

    def end(self, doubt: str) -> None:
        """Report the quiet messages that are not confirmed."""
        if self._timer:
            self._timer.cancel()
        self._report(sum(_confirm(lane, lane.sent) for lane in self.lanes.values()), doubt)

    def _report(self, count: int, doubt: str | None) -> None:
        if count and doubt is not None:
            self._on_doubt(Error(UNREACHABLE, f"{count} of the last pushes and publishes may be lost ({UNKNOWN}): {doubt}", UNKNOWN), count)


def _confirm(lane: Lane[_S], sent: int) -> int:
    """Settle a lane's quiet messages up to number sent, and return how many were open."""
    count = max(sent - lane.confirmed, 0)
    lane.confirmed += count
    while lane.waiters and lane.waiters[0][0] <= sent:
        lane.waiters.popleft()[1].set_result(None)
    return count
