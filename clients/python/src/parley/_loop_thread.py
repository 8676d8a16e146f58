"""The event loop thread of a blocking client, and the calls that other threads submit to it.

Callers share no lock, because a signal handler may make a call in the middle of another, and a fork may copy a held
lock.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
from typing import Any, Callable, Coroutine, Generic, TypeVar

from . import _gevent
from ._errors import NOT_DELIVERED, UNKNOWN, Error
from ._threads import PrivateLoop, start_daemon

_T = TypeVar("_T")

_FINISH_SECONDS = 0.1
_INHERITED = "listeners, subscriptions, watches and held keys stay in the process that created them; create them after the fork"

_forks = 0

# A forked child keeps its parent's entries forever. If they were garbage collected, their tasks would modify the
# parent's selector.
_running: set[LoopThread] = set()


def this_process() -> tuple[int, int]:
    """Return an ID for this process. The pid alone is not enough, because a dead ancestor may have had the same one.
    """
    return os.getpid(), _forks


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def closed_error() -> Error:
    return Error("usage", "the client is closed", NOT_DELIVERED)


def inherited_error() -> Error:
    return Error("usage", _INHERITED, NOT_DELIVERED)


class _ThreadWaiter:
    def __init__(self) -> None:
        lock = _gevent.original("_thread", "allocate_lock")()
        lock.acquire()
        self.wait = lock.acquire
        self.wake = lock.release


class _Call(Generic[_T]):
    """A caller that waits until its task finishes or the loop stops."""

    def __init__(self) -> None:
        self.waiter: _gevent.GreenletWaiter | _ThreadWaiter = _gevent.GreenletWaiter() if _gevent.may_switch() else _ThreadWaiter()
        self.task: asyncio.Task[_T] | None = None


class LoopThread:
    def __init__(self, hub: _gevent.Hub | None) -> None:
        self._loop = PrivateLoop(hub or (_gevent.Hub() if _gevent.is_active() else None))
        self._process = this_process()
        self._calls: set[_Call[Any]] = set()  # each is woken once, by the loop's thread
        self._thread: threading.Thread | None = None
        self._get_ident = _gevent.original("_thread", "get_ident")
        self._ident = None
        self.is_stopped = False
        _running.add(self)
        if self._loop.hub:
            _gevent.start_real_thread(self._serve)
        else:
            self._thread = start_daemon("parley", self._serve)

    @property
    def is_forked(self) -> bool:
        """Whether this process is a fork, which lacks the thread."""
        return this_process() != self._process

    @property
    def is_current(self) -> bool:
        return bool(self._get_ident() == self._ident)

    @property
    def hub(self) -> _gevent.Hub | None:
        return self._loop.hub

    def _serve(self) -> None:
        self._ident = self._get_ident()
        try:
            self._loop.run_forever()
            self._loop.run_until_complete(_finish_tasks())
        finally:
            self.is_stopped = True
            self._loop.close()
            self._ident = None
            _running.remove(self)
            while self._calls:
                self._calls.pop().waiter.wake()

    def run(self, work: Coroutine[Any, Any, _T], if_stopped: Callable[[], _T] | None = None) -> _T:
        """Run work in the loop, and wait for its result. An exception in the calling thread, such as
        KeyboardInterrupt, cancels it.

        If the loop stops first, return if_stopped(), or raise Error if that is None.
        """
        if self.is_forked:
            work.close()
            raise inherited_error()
        if self.is_current:
            work.close()
            raise Error("usage", "on_error, on_lagged and token cannot use the blocking client", NOT_DELIVERED)
        call: _Call[_T] = _Call()
        if not self.is_stopped:
            self._wait(call, lambda: self._begin(call, work))
        if call.task is None:
            work.close()
        elif call.task.done() and not call.task.cancelled():
            return call.task.result()
        if if_stopped:
            return if_stopped()
        raise Error("canceled", f"the client was closed during the call ({UNKNOWN})", UNKNOWN) if call.task else closed_error()

    def _wait(self, call: _Call[_T], begin: Callable[[], None]) -> None:
        if self._loop.hub is None and _gevent.is_active():  # gevent patched the program after it had connected
            self._loop.hub = _gevent.Hub()
        try:
            self._calls.add(call)
            self.soon(begin)
            if self in _running:  # the thread has not exited yet, so it will wake the call
                call.waiter.wait()
        except BaseException:
            self.soon(lambda: self._cancel(call))
            raise

    def _cancel(self, call: _Call[_T]) -> None:
        if call.task:
            call.task.cancel()
        else:
            self._calls.discard(call)

    def _begin(self, call: _Call[_T], work: Coroutine[Any, Any, _T]) -> None:
        def finish(task: asyncio.Task[_T]) -> None:
            self._calls.remove(call)
            call.waiter.wake()

        if not self.is_stopped:
            call.task = self._loop.create_task(work)
            call.task.add_done_callback(finish)

    def soon(self, function: Callable[[], object]) -> None:
        """Schedule function in the loop. Do nothing if the loop has closed or belongs to another process."""
        if not self.is_forked:
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(function)

    def callback(self, function: Callable[[_T], object]) -> Callable[[_T], None]:
        """Wrap an application callback so that the loop can call it. Under gevent, it runs in a greenlet."""
        def call(value: _T) -> None:
            if self.hub:
                self.hub.spawn(function, value)
            else:
                function(value)

        return call

    def stop(self) -> None:
        """Stop the loop. When called from another thread, wait until the loop's thread has exited."""
        if self.is_current:
            if not self.is_stopped:
                self.is_stopped = True
                self._loop.stop()
        elif self in _running:
            self._wait(_Call[None](), self.stop)
            if self._thread:
                self._thread.join(_FINISH_SECONDS)  # a signal handler may have interrupted another join


async def _finish_tasks() -> None:
    if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        _, pending = await asyncio.wait(tasks, timeout=_FINISH_SECONDS)
        for task in pending:
            task.cancel()
        await asyncio.wait(tasks, timeout=_FINISH_SECONDS)
