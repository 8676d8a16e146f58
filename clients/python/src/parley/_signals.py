"""The signals that stop serve."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import time
from types import FrameType
from typing import Any, Callable, Iterator

_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)
_ECHO_SECONDS = 0.5  # a signal within this time is a duplicate: npm and timeout(1) deliver signals twice


@contextlib.contextmanager
def stop_on_signals(stop: Callable[[], object]) -> Iterator[None]:
    """Call stop on SIGINT and SIGTERM, if this is the main thread. A forked child keeps the previous behavior."""
    pid = os.getpid()
    previous: dict[int, Any] = {}
    is_serving = True
    echoes_end = 0.0

    def restore() -> None:
        for number, handler in previous.items():
            if signal.getsignal(number) is handle:
                signal.signal(number, handler)

    def handle(number: int, frame: FrameType | None) -> None:
        nonlocal echoes_end
        is_ours = os.getpid() == pid
        if is_ours and time.monotonic() < echoes_end:
            return
        if is_ours and is_serving:
            echoes_end = time.monotonic() + _ECHO_SECONDS
            stop()
            return
        restore()
        if callable(previous[number]):
            previous[number](number, frame)
        else:
            signal.signal(number, previous[number])
            signal.raise_signal(number)

    try:
        if threading.current_thread() is threading.main_thread():
            for number in _STOP_SIGNALS:
                previous[number] = signal.signal(number, handle)
        yield
    finally:
        is_serving = False
        # A quick drain can finish before the duplicate signal, which must not kill the program. The next signal then
        # restores the handlers.
        if time.monotonic() >= echoes_end:
            restore()
