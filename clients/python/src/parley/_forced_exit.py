"""Keeps stuck handlers from blocking the exit of a program.

asyncio.run waits for all tasks and for the default executor, and the interpreter waits for all other executors. With a
stuck handler in one of them, the process would never exit, and its supervisor would not restart it.
"""

from __future__ import annotations

import asyncio
import functools
import os
import threading
import time
from typing import Callable

from ._threads import PrivateLoop, start_daemon

_EXIT_SECONDS = 5.0
_watchers: set[asyncio.Task[None]] = set()  # the event loop keeps only weak references


def limit_exit_time() -> None:
    """Terminate the process if its exit blocks. This has no effect until the program itself starts to exit."""
    _watch_interpreter(os.getpid())
    loop = asyncio.get_running_loop()
    if not isinstance(loop, PrivateLoop) and all(task.get_loop() is not loop for task in _watchers):
        task = loop.create_task(_watch_loop(loop), name="parley exit")
        _watchers.add(task)
        task.add_done_callback(_watchers.discard)


@functools.cache  # once per process
def _watch_interpreter(_pid: int) -> None:
    # atexit functions run too late, after the interpreter has waited for its threads.
    if register := getattr(threading, "_register_atexit", None):
        exiting = threading.Event()
        register(exiting.set)
        start_daemon("parley exit", lambda: _terminate_if_blocked(exiting, threading.main_thread().is_alive))


async def _watch_loop(loop: asyncio.AbstractEventLoop) -> None:
    exiting = threading.Event()
    start_daemon("parley exit", lambda: _terminate_if_blocked(exiting, lambda: not loop.is_closed()))
    try:
        await loop.create_future()  # asyncio.run cancels all tasks when its main coroutine has finished
    finally:
        exiting.set()


def _terminate_if_blocked(exiting: threading.Event, is_blocked: Callable[[], bool]) -> None:
    exiting.wait()
    time.sleep(_EXIT_SECONDS)
    if is_blocked():
        try:
            os.write(2, b"parley: terminating the process, because stuck handlers block its exit\n")
        finally:
            os._exit(1)
