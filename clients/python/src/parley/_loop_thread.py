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


class _Call(Generic[_T]):
    """A coroutine that runs in the loop while its caller waits.

    A task would cost as much as the rest of a request, so the call steps the coroutine itself. The coroutine therefore
    cannot use what needs a current task, such as asyncio.wait_for.
    """

    work: Coroutine[Any, Any, _T]
    value: _T
    error: BaseException | None = None
    is_done = False
    _must_cancel = False  # the cancellation came too late for the awaited future
    awaited: asyncio.Future[Any] | None = None  # what the coroutine last waited for

    def __init__(self, calls: set[_Call[Any]], wake: Callable[[], object]) -> None:
        self._calls = calls
        self.wake = wake

    def step(self, _: object = None) -> None:
        try:
            if self._must_cancel:
                self._must_cancel = False
                awaited = self.work.throw(asyncio.CancelledError())
            else:
                awaited = self.work.send(None)
        except StopIteration as stop:
            self.value = stop.value
            self.is_done = True
        except BaseException as e:
            self.error = e
            self.is_done = not isinstance(e, asyncio.CancelledError)
        else:
            if awaited is None:  # asyncio.sleep(0)
                awaited = asyncio.get_running_loop().create_future()
                awaited.set_result(None)
            awaited._asyncio_future_blocking = False
            awaited.add_done_callback(self.step)
            self.awaited = awaited
            return
        self._calls.remove(self)
        self.wake()

    def cancel(self) -> None:
        if self.awaited is None:
            self._calls.discard(self)
        else:
            self._must_cancel = not self.awaited.cancel()


class LoopThread:
    def __init__(self, hub: _gevent.Hub | None) -> None:
        self._loop = PrivateLoop(hub or (_gevent.Hub() if _gevent.is_active() else None))
        self._process = this_process()
        self._calls: set[_Call[Any]] = set()  # each is woken once, by the loop's thread
        self._thread: threading.Thread | None = None
        self._get_ident = _gevent.original("_thread", "get_ident")
        self._allocate_lock = _gevent.original("_thread", "allocate_lock")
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
            self._loop.run_until_complete(self._finish())
        finally:
            self.is_stopped = True
            self._loop.close()
            self._ident = None
            _running.remove(self)
            while self._calls:
                self._calls.pop().wake()

    async def _finish(self) -> None:
        """Give the remaining tasks and calls a moment to finish, and then another to react to their cancellation."""
        await self._wait_until_idle()
        for task in _other_tasks():
            task.cancel()
        for call in self._calls.copy():
            if call.awaited:
                call.cancel()
        await self._wait_until_idle()

    async def _wait_until_idle(self) -> None:
        deadline = self._loop.time() + _FINISH_SECONDS
        while self._loop.time() < deadline:
            pending = [*_other_tasks(), *(call.awaited for call in self._calls.copy() if call.awaited)]
            if not pending:
                return
            await asyncio.wait(pending, timeout=deadline - self._loop.time())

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
        wait, wake = self._new_waiter()
        call: _Call[_T] = _Call(self._calls, wake)
        call.work = work
        if not self.is_stopped:
            self._submit(call, self._begin, wait)
        if call.is_done:
            if call.error:
                raise call.error
            return call.value
        if call.awaited is None:
            work.close()
        if if_stopped:
            return if_stopped()
        raise Error("canceled", f"the client was closed during the call ({UNKNOWN})", UNKNOWN) if call.awaited else closed_error()

    def _new_waiter(self) -> tuple[Callable[[], object], Callable[[], object]]:
        """Return a function that blocks the caller, and one with which the loop's thread wakes it."""
        if _gevent.is_active():
            if self._loop.hub is None:  # gevent patched the program after it had connected
                self._loop.hub = _gevent.Hub()
            if _gevent.may_switch():
                waiter = _gevent.GreenletWaiter()
                return waiter.wait, waiter.wake
        lock = self._allocate_lock()
        lock.acquire()
        return lock.acquire, lock.release

    def _submit(self, call: _Call[_T], begin: Callable[[_Call[_T]], None], wait: Callable[[], object]) -> None:
        try:
            self._calls.add(call)
            try:
                self._loop.call_soon_threadsafe(begin, call)
            except RuntimeError:  # the loop is closed
                pass
            if self in _running:  # the thread has not exited yet, so it will wake the call
                wait()
        except BaseException:
            self.soon(call.cancel)
            raise

    def _begin(self, call: _Call[_T]) -> None:
        if not self.is_stopped:
            call.step()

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
            wait, wake = self._new_waiter()
            self._submit(_Call[None](self._calls, wake), lambda _: self.stop(), wait)  # never finishes, so the exiting thread wakes it
            if self._thread:
                self._thread.join(_FINISH_SECONDS)  # a signal handler may have interrupted another join


def _other_tasks() -> set[asyncio.Future[Any]]:
    return {task for task in asyncio.all_tasks() if task is not asyncio.current_task()}
