"""Flow control for a session: the window that its lanes share, and the flushes that release the capacity used by
quiet messages.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Callable, Generic, Optional, Protocol, TypeVar

from ._errors import UNKNOWN, UNREACHABLE, Error

LaneKey = tuple[str, Optional[str]]  # the kind of its messages, and their node or group

PUBLISHES: LaneKey = ("publish", None)
OVERHEAD = 128  # bytes that each message costs in addition to its body

_SPARE_CALLS = 8  # calls reserved for flushes
_CALLS_SHARE = 3  # a lane may use up to this many times the number of free calls
_LANE_FLUSHES = 2  # maximum flushes in flight per lane
_FLUSH_DELAY = 0.05  # seconds until quiet messages are flushed
_BATCH_BYTES = 32 << 10  # a publisher yields to the event loop after this many bytes


class FlushWriter(Protocol):
    def write_flush(self, key: LaneKey) -> int:
        """Queue a flush for one lane, and return its ref."""


_S = TypeVar("_S", bound=FlushWriter)


class Lane(Generic[_S]):
    """The messages in flight of one kind to one node or group."""

    __slots__ = ("key", "session", "calls", "bytes", "sent", "confirmed", "unflushed_bytes", "check_bytes", "flushes", "waiters")

    def __init__(self, key: LaneKey, session: _S) -> None:
        self.key = key
        self.session = session
        self.calls = 0
        self.bytes = 0

        self.sent = 0  # quiet messages
        self.confirmed = 0
        self.unflushed_bytes = 0  # bytes of quiet messages since the last flush
        self.check_bytes = 0  # Window.check_quiet must be called once unflushed_bytes exceeds this
        self.flushes = 0
        self.waiters: deque[tuple[int, asyncio.Future[None]]] = deque()  # each waits until confirmed reaches its number


class Window(Generic[_S]):
    """Limits what a session has in flight. A lane may hold no more bytes than remain free, so a slow node cannot
    block the others.
    """

    def __init__(self, session: _S, limits: dict[str, int], on_unconfirmed: Callable[[Error, int], None]) -> None:
        self._session = session
        self._on_unconfirmed = on_unconfirmed
        self._loop = asyncio.get_running_loop()
        self._flush_bytes = limits["window_bytes"] // 8
        self.free_calls = limits["calls"] - _SPARE_CALLS
        self.free_bytes = limits["window_bytes"] - limits["calls"] * OVERHEAD  # reserve one flush per call, so that flushes fit
        self.publishes = Lane(PUBLISHES, session)
        self.lanes = {PUBLISHES: self.publishes}
        self.flushes: dict[int, tuple[Lane[_S], int, int]] = {}  # by ref: the lane, its sent count, and the bytes to release
        self._unflushed: set[Lane[_S]] = set()
        self._awaiting_call: deque[Lane[_S]] = deque()
        self._due: set[Lane[_S]] = set()  # lanes whose flush could not be sent yet
        self._timer: asyncio.TimerHandle | None = None

    def lane(self, key: LaneKey) -> Lane[_S]:
        """Return the lane for key. An empty lane is valid only until the event loop runs again."""
        if key not in self.lanes:
            self.lanes[key] = Lane(key, self._session)
        return self.lanes[key]

    def forget_idle_lanes(self) -> None:
        self.lanes = {key: lane for key, lane in self.lanes.items() if lane.bytes or lane is self.publishes}

    def has_call_for(self, lane: Lane[_S]) -> bool:
        return lane.calls < _CALLS_SHARE * self.free_calls

    def check_quiet(self, lane: Lane[_S]) -> bool:
        """Schedule a flush, and return whether a batch is full. This is called for the first quiet message after a
        flush, and then once per batch.
        """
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
        """Wait until all quiet messages so far are confirmed or reported as possibly lost. Return False on timeout.
        """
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
        """Ask the agent to confirm the lane's quiet messages, now or once an earlier flush is answered."""
        if not lane.unflushed_bytes or lane in self._due:
            return
        if lane.flushes >= _LANE_FLUSHES or self.free_calls <= -_SPARE_CALLS:
            self._due.add(lane)
            if not lane.flushes:  # no flush answer will trigger a retry for this lane
                self._awaiting_call.append(lane)
            return
        self.flushes[self._session.write_flush(lane.key)] = (lane, lane.sent, lane.unflushed_bytes)
        self.free_calls -= 1
        self._unflushed.discard(lane)
        lane.flushes += 1
        lane.unflushed_bytes = 0
        lane.check_bytes = 0

    def flushed(self, ref: int, problem: str | None) -> None:
        """Handle the answer to a flush. If it has an error, the flushed messages may be lost."""
        lane, sent, size = self.flushes.pop(ref)
        self.free_calls += 1
        self.free_bytes += size
        lane.bytes -= size
        lane.flushes -= 1
        self._report(_confirm(lane, sent), problem)
        self.resume_flushes()
        self._flush_if_due(lane)

    def resume_flushes(self) -> None:
        while self._awaiting_call and self.free_calls > -_SPARE_CALLS:
            self._flush_if_due(self._awaiting_call.popleft())

    def _flush_if_due(self, lane: Lane[_S]) -> None:
        if lane in self._due:
            self._due.remove(lane)
            self.flush_lane(lane)

    def end(self, problem: str) -> None:
        if self._timer:
            self._timer.cancel()
        self._report(sum(_confirm(lane, lane.sent) for lane in self.lanes.values()), problem)

    def _report(self, count: int, problem: str | None) -> None:
        if count and problem is not None:
            self._on_unconfirmed(Error(UNREACHABLE, f"{count} of the last pushes and publishes may be lost ({UNKNOWN}): {problem}", UNKNOWN), count)


def _confirm(lane: Lane[_S], sent: int) -> int:
    """Mark a lane's quiet messages up to number sent as settled, and return how many were still unsettled."""
    count = max(sent - lane.confirmed, 0)
    lane.confirmed += count
    while lane.waiters and lane.waiters[0][0] <= sent:
        lane.waiters.popleft()[1].set_result(None)
    return count
