"""The lifecycle of a blocking client.

It has one engine in each process that uses it, until it is closed or garbage collected, or the process exits.
"""

from __future__ import annotations

import asyncio
import atexit
import contextvars
import sys
import warnings
from typing import Any, Callable, Coroutine

from . import _gevent
from ._client import Client
from ._handler_threads import ThreadListener
from ._loop_thread import LoopThread, closed_error, this_process


class Engine:
    """An asyncio client with the thread that runs it."""

    def __init__(self, model: Client, hub: _gevent.Hub | None) -> None:
        self.loop = LoopThread(hub)
        self.client = model._unconnected_copy()
        self.client._listener_class = ThreadListener
        self.connection = self.client._connection
        self.connection.on_error = self.loop.callback(self.connection.on_error)
        self._retiring: asyncio.Task[None] | None = None
        self._exit_flush: Any = None
        # A multiprocessing child skips atexit, so flush in a finalizer. Other threads keep running after it, so the
        # client stays open.
        if "multiprocessing.util" in sys.modules and sys.modules["multiprocessing"].parent_process():
            self._exit_flush = sys.modules["multiprocessing.util"].Finalize(None, self._flush, exitpriority=0)

    def _flush(self) -> None:
        if session := self.connection.session:
            self.loop.run(session.confirm_before_exit(), if_stopped=lambda: None)

    def end(self, closing: Coroutine[Any, Any, None]) -> None:
        try:
            self.loop.run(closing, if_stopped=lambda: None)
        finally:
            self._stop()

    def retire(self, then: Callable[[], None]) -> None:
        """Close once no handler or held key remains. This does not block, because the garbage collector may call it
        in any thread.
        """
        async def close() -> None:
            await self.client._wait_for_lasting_work()
            await self.client._abort(is_failure=False)
            self._stop()
            then()

        def begin() -> None:
            self._retiring = asyncio.create_task(close(), name="parley dropped client")

        self.loop.soon(begin)

    def _stop(self) -> None:
        if self._exit_flush:
            self._exit_flush.cancel()
        self.loop.stop()


class Engines:
    """The engines of one blocking client. They hold no reference to that client, so that it can be garbage collected.
    """

    def __init__(self, model: Client) -> None:
        self.model = model  # holds the options, and never connects
        self._hub = _gevent.Hub() if _gevent.is_active() else None  # created now, because the first use may be in a thread whose hub never runs
        self._by_process: dict[tuple[int, int], Engine] = {}
        self._is_closed = False
        atexit.register(self._at_exit)

    def connect(self) -> None:
        engine = Engine(self.model, self._hub)
        self._by_process[this_process()] = engine
        try:
            engine.loop.run(engine.client.__aenter__())
        except BaseException:
            self.abort(is_failure=True)
            raise

    def existing(self) -> Engine | None:
        return self._by_process.get(this_process())

    def current(self) -> Engine:
        """Return this process's engine, creating it if necessary. A new engine connects in the background while its
        first calls wait.
        """
        if engine := self.existing():
            return engine
        if self._is_closed:
            raise closed_error()
        engine = Engine(self.model, self._hub)
        # Use an empty context, so that the connection does not retain that of the first web request.
        contextvars.Context().run(engine.loop.soon, engine.connection.open_in_background)
        # setdefault resolves a race between callers. A lock could deadlock if a signal handler interrupted its
        # holder.
        winner = self._by_process.setdefault(this_process(), engine)
        if winner is not engine or self._is_closed:
            engine.end(engine.client._abort(is_failure=True))
        return winner

    def has_only_inherited_work(self) -> bool:
        return not self.current().client._has_work() and any(e.client._has_work() for e in self._by_process.values() if e.loop.is_forked)

    def close(self, grace: float) -> None:
        self._end(lambda client: client.close(grace))

    def abort(self, is_failure: bool) -> None:
        self._end(lambda client: client._abort(is_failure))

    def drop(self) -> None:
        """Called when the blocking client is garbage collected."""
        engine = self.existing()
        if engine is None or self._is_closed:
            self._mark_closed()
            return
        engine.retire(self._mark_closed)
        if not engine.client._has_work():
            problem = "a parley client was garbage collected without close(); reuse one client, or use it in a with statement"
            warnings.warn(problem, ResourceWarning, 3)

    def _at_exit(self) -> None:
        self.abort(is_failure=hasattr(sys, "last_value"))  # an uncaught exception sets it

    def _end(self, closing: Callable[[Client], Coroutine[Any, Any, None]]) -> None:
        self._mark_closed()
        if engine := self.existing():
            engine.end(closing(engine.client))

    def _mark_closed(self) -> None:
        self._is_closed = True
        atexit.unregister(self._at_exit)
