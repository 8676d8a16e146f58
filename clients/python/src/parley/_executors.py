"""Tracks executor calls that outlive their handlers.

Cancelling asyncio.to_thread or run_in_executor cancels only the wait, not the thread. asyncio cannot report when the
thread finishes, so the client wraps its event loop's run_in_executor. Calls from outside a handler pass through
unchanged.
"""

from __future__ import annotations

import asyncio
import contextvars
from concurrent.futures import Executor, Future
from typing import Any, Callable

# Maps each unfinished executor call of one worker to the future that awaits it.
Calls = dict["Future[Any]", "asyncio.Future[Any]"]

calls_of_worker: contextvars.ContextVar[Calls | None] = contextvars.ContextVar("parley executor calls", default=None)


def track_executors(loop: asyncio.AbstractEventLoop, until: asyncio.Future[None]) -> None:
    """Wrap run_in_executor until the given future is done. A loop's listeners share one wrapper, which is removed
    with the last of them.
    """
    if not hasattr(loop, "__dict__"):  # a loop written in C may not accept attributes
        return
    wrapper = vars(loop).get("run_in_executor")
    if not isinstance(wrapper, _RunInExecutor):
        wrapper = _RunInExecutor(loop)
        vars(loop)["run_in_executor"] = wrapper
    wrapper.users += 1
    until.add_done_callback(wrapper.release)


async def wait_for_abandoned(calls: Calls) -> None:
    """Wait for the calls that are still running although their caller was cancelled."""
    if abandoned := [asyncio.wrap_future(call) for call, waiting in calls.copy().items() if waiting.cancelled()]:
        await asyncio.gather(*abandoned, return_exceptions=True)


class _RunInExecutor:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._original = loop.run_in_executor
        self._was_wrapped = "run_in_executor" in vars(loop)  # by another library
        self.users = 0

    def release(self, _: object) -> None:
        self.users -= 1
        attributes = vars(self._loop)
        if self.users or attributes.get("run_in_executor") is not self:
            return
        if self._was_wrapped:
            attributes["run_in_executor"] = self._original
        else:
            del attributes["run_in_executor"]

    def __call__(self, executor: Executor | None, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        calls = calls_of_worker.get()
        if calls is None:
            return self._original(executor, func, *args)
        if executor is not None:
            call = executor.submit(func, *args)
            waiting = asyncio.wrap_future(call, loop=self._loop)
        else:
            call = Future()  # mirrors the default executor's future, which is private
            waiting = self._original(None, _run_mirrored, call, func, args)
            waiting.add_done_callback(lambda _: call.cancel())  # has no effect once the call has started
        calls[call] = waiting
        call.add_done_callback(calls.pop)
        return waiting


def _run_mirrored(call: Future[Any], function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
    if not call.set_running_or_notify_cancel():
        return None
    try:
        return function(*args)
    finally:
        call.set_result(None)
