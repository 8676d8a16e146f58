"""Detects stuck handlers, which keep running after their timeout although they were canceled."""

from __future__ import annotations

import asyncio
from typing import Callable

from ._messages import Head

TIMEOUT_REASON = "it exceeded its listener's timeout of "  # how the reason in the agent's cancel frame starts
DEFAULT_TIMEOUT_SECONDS = 3600.0
_STOP_SECONDS = 6.0  # for a handler to return after its timeout; the agent waits equally long
_CHECK_SECONDS = 1.0


class StuckHandlers:
    """Tracks the canceled handlers of a listener, and periodically calls on_stuck with the number that are stuck."""

    def __init__(self, timeout: float, on_stuck: Callable[[int], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._timeout = timeout
        self._on_stuck = on_stuck
        self._deadlines: dict[Head, float] = {}
        self._timer: asyncio.TimerHandle | None = None

    def cancelled(self, head: Head) -> None:
        """Give the handler a full timeout, because one that cannot be interrupted may still be making progress."""
        self._deadlines.setdefault(head, self._loop.time() + self._timeout + _STOP_SECONDS)
        if not self._timer:
            self._timer = self._loop.call_later(_CHECK_SECONDS, self._check)

    def timed_out(self, head: Head) -> None:
        self._deadlines[head] = self._loop.time() + _STOP_SECONDS

    def returned(self, head: Head) -> None:
        self._deadlines.pop(head, None)

    def close(self) -> None:
        if self._timer:
            self._timer.cancel()

    def _check(self) -> None:
        self._timer = self._loop.call_later(_CHECK_SECONDS, self._check) if self._deadlines else None
        if stuck := sum(deadline <= self._loop.time() for deadline in self._deadlines.values()):
            self._on_stuck(stuck)
