"""The subscription that a program iterates over."""

from __future__ import annotations

import asyncio
from time import monotonic
from typing import Any, AsyncIterator, Callable

from ._arguments import Timeout, time_limit
from ._errors import Error
from ._messages import Head, Message
from ._receivers import SLICE_SECONDS, Receiver


class Subscription(Receiver):
    """A subscription that one task iterates over.

    A message is acknowledged when the loop requests the next one, or when "async with" exits without an exception.
    """

    _held: Head | None = None  # head of the application's current message, if it needs an answer
    _arrival: asyncio.Future[None] | None = None
    _deadline: float | None = None  # set only while next runs
    _slice_ends = 0.0

    def drain(self) -> None:
        """Stop accepting messages. The loop exits after the messages that the agent has already accepted, so none are lost."""
        self.begin_drain()

    async def __aenter__(self) -> Subscription:
        return self

    async def __aexit__(self, exception_type: object, *_: Any) -> None:
        if exception_type is None:
            self._release()
        self.cancel()

    def __aiter__(self) -> AsyncIterator[Message]:
        return self

    async def __anext__(self) -> Message:
        if self._held:
            self._release()
        if self._queue and monotonic() > self._slice_ends:
            await asyncio.sleep(0)  # yield, so that a long backlog does not starve the connection
            self._slice_ends = monotonic() + SLICE_SECONDS
        while True:
            if not self._queue:
                await self._wait_for_queue()
            message = self._queue.popleft()
            if isinstance(message, Message):
                if message._head.seq is not None:
                    self._held = message._head
                return message
            self._reach(message)

    async def next(self, timeout: Timeout = None) -> Message | None:
        """Return the next message, or None if the subscription has stopped.

        Raise TimeoutError if no message arrives within timeout. The subscription stays active.
        """
        if timeout is not None:
            self._deadline = self._loop.time() + time_limit("timeout", timeout)
        try:
            return await self.__anext__()
        except StopAsyncIteration:
            return None
        finally:
            self._deadline = None

    def _take_unanswered(self) -> list[Message]:
        """Take the queued messages up to the first that needs an answer. Take none if the current message still needs
        one.
        """
        taken = []
        while not self._held and self._queue and isinstance(message := self._queue[0], Message) and message._head.seq is None:
            taken.append(message)
            self._queue.popleft()
        return taken

    async def _wait_for_queue(self) -> None:
        while not self._queue:
            if self._exhausted:
                self._end()
                raise self._error or StopAsyncIteration
            if self._arrival:
                raise RuntimeError("another task is already waiting on this subscription")
            if self._deadline is not None and self._loop.time() >= self._deadline:
                raise Error("timeout", f"{self._name} received no message within the timeout, and is still active")
            self._connection.require_own_loop()
            timer = None if self._deadline is None else self._loop.call_at(self._deadline, self._wake)
            self._is_idle = True
            self._arrival = self._loop.create_future()
            try:
                await self._arrival
            finally:
                self._arrival = None
                if timer:
                    timer.cancel()

    def _release(self) -> None:
        if self._held:
            self._answer(self._held, b"")
            self._held = None

    def _wake(self) -> None:
        self._is_idle = False
        if self._arrival and not self._arrival.done():
            self._arrival.set_result(None)
        if self._exhausted and not self._queue:
            self._end()

    def _interrupt(self, matches: Callable[[Head], bool]) -> None:
        if self._held and matches(self._held):
            self._held.cancelled = True
