"""The calls that a closing client waits for."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any, Callable, Iterator


class ActiveCalls:
    """Counts the calls that are in flight or waiting for capacity. Each call uses this as a context manager."""

    def __init__(self) -> None:
        self._count = 0
        self._finished: asyncio.Future[None] | None = None  # created by close
        self._on_close: set[Callable[[], None]] = set()
        self.is_closed = False  # new calls must fail

    def __enter__(self) -> None:
        self._count += 1

    def __exit__(self, *_: object) -> None:
        self._count -= 1
        if self._finished and not self._count:
            self._finished.set_result(None)
            self._finished = None

    @contextlib.contextmanager
    def on_close(self, wind_down: Callable[[], None]) -> Iterator[None]:
        """Call wind_down if the client closes before the block exits, so that a long call can finish early."""
        if self.is_closed:
            wind_down()
        self._on_close.add(wind_down)
        try:
            yield
        finally:
            self._on_close.remove(wind_down)

    async def close(self, session_ended: asyncio.Future[Any], timeout: float) -> None:
        """Refuse new calls, and wait until the others have finished or have lost their session."""
        self.is_closed = True
        for wind_down in self._on_close:
            wind_down()
        if self._count:
            self._finished = self._finished or session_ended.get_loop().create_future()
            await asyncio.wait([self._finished, session_ended], timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
