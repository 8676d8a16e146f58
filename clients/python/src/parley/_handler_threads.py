"""The threads in which the handlers of a blocking client run."""

from __future__ import annotations

import asyncio
import contextvars
import functools
import inspect
import queue
from typing import Callable

from ._arguments import require_function, require_plain
from ._frames import Encode
from ._handling import reply_of
from ._loop_thread import LoopThread
from ._messages import Message
from ._receivers import Handler
from ._threads import call_in_thread, fulfil, start_daemon

calling: contextvars.ContextVar[HandlerThreads | None] = contextvars.ContextVar("parley handler", default=None)


class HandlerThreads:
    """Runs a blocking handler for the event loop, in at most one thread per slot (or in greenlets under gevent).

    The threads are daemons, because a handler cannot be interrupted and must not keep the program alive after Ctrl-C.
    """

    def __init__(self, loop: LoopThread, handler: Handler, encode: Encode | None) -> None:
        require_function("the handler", handler)
        require_plain("a handler of parley.blocking", handler)
        self.loop = loop
        self._handler = handler
        self._encode = encode
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._threads = 0
        self._running = 0

    async def handle(self, message: Message) -> object:
        self._running += 1
        try:
            result = self._begin(functools.partial(self._call, message))
            try:
                return await asyncio.shield(result)
            except asyncio.CancelledError:
                return await result  # the message keeps its slot until the handler returns
        finally:
            self._running -= 1

    def _begin(self, call: Callable[[], object]) -> asyncio.Future[object]:
        if self.loop.hub:
            return call_in_thread("parley handler", call)
        if self._running > self._threads:
            start_daemon("parley handler", self._work)
            self._threads += 1
        result = asyncio.get_running_loop().create_future()
        self._jobs.put(functools.partial(fulfil, contextvars.copy_context(), call, result))
        return result

    def _work(self) -> None:
        while job := self._jobs.get():
            job()

    def _call(self, message: Message) -> object:
        calling.set(self)
        value = self._handler(message)
        if value is None or type(value) is bytes:
            return value
        if inspect.isawaitable(value) and not inspect.iscoroutine(value) and not asyncio.isfuture(value):
            raise TypeError("a handler of parley.blocking returned an awaitable, which nothing would await")
        return reply_of(message._head, value, self._encode)

    def stop(self) -> None:
        for _ in range(self._threads):
            self._jobs.put(None)
