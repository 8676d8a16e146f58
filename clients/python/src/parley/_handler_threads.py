"""The threads in which the handlers of a blocking client run."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import queue
from collections import deque
from typing import Any

from ._arguments import require_plain
from ._handling import Outcome, reply_of
from ._listener import Listener
from ._messages import Head, Message
from ._threads import PrivateLoop, start_daemon

calling: contextvars.ContextVar[ThreadListener | None] = contextvars.ContextVar("parley handler", default=None)


class ThreadListener(Listener):
    """A listener that runs its handler in up to one thread per slot, or in greenlets under gevent.

    The threads exit when the listener stops. They are daemons, because a handler cannot be interrupted and must not
    keep the program alive after Ctrl-C. Each message is its own key in _workers.
    """

    _loop: PrivateLoop

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        require_plain("a handler of parley.blocking", self._handler)
        self._context.run(calling.set, self)
        self._threads = 0
        # A message keeps its slot while it is in either queue, so the slots bound both.
        self._started: queue.SimpleQueue[Message | None] = queue.SimpleQueue()
        self._finished: deque[tuple[Message, Outcome]] = deque()
        self._is_collecting = False  # a call of _collect is scheduled
        self._ended.add_done_callback(self._stop_threads)

    def _is_calling(self) -> bool:
        return calling.get() is self

    def _start_workers(self) -> None:
        while len(self._workers) < self._slots and (message := self._take_next()):
            self._workers[message] = message
            if self._loop.hub:
                self._loop.hub.spawn(self._handle, message)
                continue
            try:
                if self._threads < len(self._workers):
                    start_daemon("parley handler", self._work)
                    self._threads += 1
                self._started.put(message)
            except RuntimeError as e:  # the process has reached its limit of threads
                self._return_outcome(message, e)

    def _stop_threads(self, _: object) -> None:
        for _ in range(self._threads):
            self._started.put(None)

    def _collect(self) -> None:
        """Answer all finished messages in one write, and only then give their slots to other messages."""
        self._is_collecting = False
        while self._finished:
            message, outcome = self._finished.popleft()
            self._conclude(message, outcome)
            self._free_slot(message)
        if self._session:
            self._session.write_now()
        self._wake()

    def _answer(self, head: Head, body: bytes, may_wait: bool = False) -> None:
        super()._answer(head, body, may_wait=True)  # no handler can block this event loop

    # The remaining methods run in the handlers' threads.

    def _work(self) -> None:
        while message := self._started.get():
            self._handle(message)

    def _handle(self, message: Message) -> None:
        outcome: Outcome
        try:
            outcome = self._context.copy().run(self._call, message)
        except BaseException as e:
            outcome = e if isinstance(e, Exception) else RuntimeError(repr(e))
        self._return_outcome(message, outcome)

    def _call(self, message: Message) -> bytes:
        value = self._handler(message)
        if value is None:
            return b""
        if type(value) is bytes:
            return value
        if inspect.isawaitable(value) and not inspect.iscoroutine(value) and not asyncio.isfuture(value):
            raise TypeError("a handler of parley.blocking returned an awaitable, which nothing would await")
        return reply_of(message._head, value, self._encode)

    def _return_outcome(self, message: Message, outcome: Outcome) -> None:
        self._finished.append((message, outcome))
        if self._is_collecting:
            return
        self._is_collecting = not self._loop.hub  # a signal may interrupt a greenlet before the next line
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._collect)
