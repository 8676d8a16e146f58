"""A gateway's token, which the application may supply as a function."""

from __future__ import annotations

import asyncio
import inspect
import re
from typing import Awaitable, Callable, Union

from ._errors import UNREACHABLE, Error
from ._threads import call_in_thread

Token = Union[str, Callable[[], Union[str, Awaitable[str]]]]


class TokenSource:
    """Supplies the token for each connection attempt, one attempt at a time."""

    def __init__(self, token: Token | None) -> None:
        self._token: Token = token if callable(token) else _checked(token)
        self._call: asyncio.Future[object] | None = None  # the latest call of a synchronous token function
        self.is_awaited = False

    async def current(self) -> str:
        if isinstance(self._token, str):
            return self._token
        self.is_awaited = True
        try:
            result = self._token() if inspect.iscoroutinefunction(self._token) else await self._call_in_thread(self._token)
            token = await result if inspect.isawaitable(result) else result
        except Exception as e:
            raise Error(UNREACHABLE, f"the token function raised {e!r}") from e
        finally:
            self.is_awaited = False
        return _checked(token)

    async def _call_in_thread(self, function: Callable[[], object]) -> object:
        """Call a blocking function outside the event loop, where it would stall all timeouts.

        A thread cannot be cancelled, so the next attempt waits for the same call, unless that call belongs to the
        parent of a fork.
        """
        if self._call is None or self._call.done() or self._call.get_loop() is not asyncio.get_running_loop():
            self._call = call_in_thread("parley token", function)
        return await asyncio.shield(self._call)


def _checked(token: object) -> str:
    if not isinstance(token, str) or not re.fullmatch(r"[!-~]+", token.strip()):
        raise Error("usage", "a gateway requires a token, as a str of printable ASCII characters")
    return token.strip()
