"""Runs blocking functions on behalf of an event loop."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import socket
import threading
from asyncio.selector_events import BaseSelectorEventLoop
from types import FunctionType, SimpleNamespace
from typing import Any, Callable

from . import _gevent


def _without_debug_log(function: Any) -> Any:
    """Return a copy of a function of asyncio that skips logger.debug. The program's own loops keep the original."""
    names = {**function.__globals__, "logger": SimpleNamespace(debug=lambda *_: None)}
    return FunctionType(function.__code__, names, None, function.__defaults__, function.__closure__)


class _UnloggedLoop(BaseSelectorEventLoop):
    """A loop that is safe to create in a signal handler, because it does not log the name of its selector.

    logging takes locks even to check a level. Under gevent those locks are written in Python, and a signal handler
    that interrupts one cannot acquire it again.
    """

    __init__ = _without_debug_log(BaseSelectorEventLoop.__init__)


class PrivateLoop(asyncio.SelectorEventLoop, _UnloggedLoop):
    """The event loop of a blocking client. Under gevent, it uses greenlets of hub instead of helper threads."""

    def __init__(self, hub: _gevent.Hub | None) -> None:
        super().__init__(_gevent.real_selector() if hub else None)
        self.hub = hub
        self._is_woken = False

    def _write_to_self(self) -> None:
        """Wake the loop for call_soon_threadsafe, unless another thread already does. Each write releases the GIL.

        Other threads cannot rely on the main thread or its greenlets, which a signal may interrupt before the write.
        """
        if not self._is_woken:
            self._is_woken = not self.hub and threading.get_ident() != threading.main_thread().ident
            super()._write_to_self()  # type: ignore[misc]

    def _read_from_self(self) -> None:
        super()._read_from_self()  # type: ignore[misc]
        self._is_woken = False

    async def getaddrinfo(self, *args: Any, **kwargs: Any) -> Any:
        """Resolve without the default executor, which does not work under gevent or during interpreter shutdown."""
        return await call_in_thread("parley resolver", lambda: socket.getaddrinfo(*args, **kwargs))


def call_in_thread(name: str, function: Callable[[], object]) -> asyncio.Future[object]:
    """Call function in a new thread. The thread is a daemon, because it cannot be cancelled."""
    loop = asyncio.get_running_loop()
    result = loop.create_future()
    args = (contextvars.copy_context(), function, result)
    if isinstance(loop, PrivateLoop) and loop.hub:
        loop.hub.spawn(fulfil, *args)
    else:
        start_daemon(name, lambda: fulfil(*args))
    return result


def start_daemon(name: str, function: Callable[[], None]) -> threading.Thread:
    def run() -> None:
        try:
            function()
        finally:
            # If gevent patched the program while the thread ran, the thread has a new ID. Register it, or its exit
            # raises KeyError.
            threading.current_thread()

    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()
    return thread


def fulfil(context: contextvars.Context, function: Callable[[], object], result: asyncio.Future[object]) -> None:
    """Call function, and pass its value or exception to a future that belongs to another thread."""
    value = None
    exception = None
    try:
        value = context.run(function)
    except BaseException as e:
        # A future cannot carry StopIteration, and SystemExit would end the event loop.
        exception = e if isinstance(e, Exception) and not isinstance(e, StopIteration) else RuntimeError(repr(e))
    with contextlib.suppress(RuntimeError):  # the loop is closed
        result.get_loop().call_soon_threadsafe(_settle, result, value, exception)


def _settle(result: asyncio.Future[object], value: object, exception: Exception | None) -> None:
    if result.done():
        return
    if exception is None:
        result.set_result(value)
    else:
        result.set_exception(exception)
