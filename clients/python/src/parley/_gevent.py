"""Support for gevent, which turns threads into greenlets.

asyncio tracks one running loop per OS thread, so a loop in a greenlet would appear to run in all other greenlets too.
The client's loop therefore gets a real thread, while callers, handlers and callbacks remain greenlets of the
application's hub.
"""

from __future__ import annotations

import selectors
import sys
from typing import Any, Callable

_KEEP_AWAKE_SECONDS = 3600


def _gevent() -> Any:
    return sys.modules["gevent"]


def is_active() -> bool:
    """Return whether gevent has patched threading. This can change, because gunicorn patches after --preload has
    imported the application.
    """
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def original(module: str, name: str) -> Any:
    return _gevent().monkey.get_original(module, name) if is_active() else getattr(sys.modules[module], name)


def real_selector() -> selectors.BaseSelector:
    """Return a selector that needs no hub."""
    if sys.platform == "win32":
        return selectors.DefaultSelector()

    class Selector(selectors.PollSelector):
        _selector_cls = original("select", "poll")

    return Selector()


def start_real_thread(function: Callable[[], None]) -> None:
    def run() -> None:
        try:
            function()
        finally:
            _gevent().get_hub().destroy(destroy_loop=True)  # a patched socket creates a hub, which holds file descriptors

    original("_thread", "start_new_thread")(run, ())


def may_switch() -> bool:
    """Return whether the caller can let other greenlets run. A signal handler may be called in the hub, which cannot."""
    return _gevent().getcurrent() is not _gevent().get_hub()


class Hub:
    """The gevent hub of the thread that creates this object."""

    def __init__(self) -> None:
        self._loop = _gevent().get_hub().loop

    def spawn(self, function: Callable[..., object], *args: object) -> None:
        """Start a greenlet in the hub. This is safe to call from any thread."""
        self._loop.run_callback_threadsafe(_gevent().spawn, function, *args)


class GreenletWaiter:
    """Lets one greenlet wait for a real thread."""

    def __init__(self) -> None:
        self._loop = _gevent().get_hub().loop
        self._event = __import__("gevent.event").event.Event()  # before Python 3.11, import_module takes a lock even for a loaded module

    def wait(self) -> None:
        while not self._event.wait(_KEEP_AWAKE_SECONDS):  # without a timer, an idle hub reports a deadlock
            pass

    def wake(self) -> None:
        self._loop.run_callback_threadsafe(self._event.set)
