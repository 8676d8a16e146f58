"""Opens a session with one of several addresses."""

from __future__ import annotations

import asyncio
import random
from typing import Callable, Sequence

from ._errors import UNREACHABLE, Error
from ._link import Address
from ._session import Owner, Session

MIN_BACKOFF = 0.05

_MAX_BACKOFF = 1.0
_HEAD_START = 0.25  # delay before the next address is tried
_DIAL_SECONDS = 10.0


class Dialer:
    """One attempt to get a session. Each address is retried independently, so an unresponsive one does not delay the
    others.

    adopt accepts a session, or raises Error. may_retry receives each failure, and returns whether to try that address
    again.
    """

    def __init__(self, owner: Owner, adopt: Callable[[Session], None], may_retry: Callable[[Error], bool]) -> None:
        self._owner = owner
        self._adopt = adopt
        self._may_retry = may_retry
        self._tasks: list[asyncio.Task[None]] = []
        self._errors: list[Error] = []
        self._session: Session | None = None

    async def run(self, addresses: Sequence[Address]) -> Session:
        """Return the adopted session, or raise Error once all addresses have failed."""
        for position, address in enumerate(addresses):
            self._tasks.append(asyncio.create_task(self._keep_trying(address, position * _HEAD_START), name="parley dial"))
        results = await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._session:
            return self._session
        for result in results:
            if isinstance(result, BaseException):
                raise result
        if len(self._errors) == 1:
            raise self._errors[0]
        code = next((error.code for error in self._errors if error.code != UNREACHABLE), UNREACHABLE)
        raise Error(code, "; ".join(dict.fromkeys(error.message for error in self._errors)))

    async def _keep_trying(self, address: Address, delay: float) -> None:
        await asyncio.sleep(delay)
        backoff = MIN_BACKOFF
        while not self._session:
            try:
                self._session = await self._dial(address)
            except Error as e:
                if not self._may_retry(e):
                    self._errors.append(e)
                    return
                backoff = min(2 * backoff, _MAX_BACKOFF)
                await asyncio.sleep(jittered(backoff))
        for task in self._tasks:
            if task is not asyncio.current_task():
                task.cancel()

    async def _dial(self, address: Address) -> Session:
        session = Session(self._owner)
        opening = asyncio.create_task(session.open(address))
        try:
            await asyncio.wait([opening], timeout=_DIAL_SECONDS)
            if not opening.done():
                raise address.timeout_error(_DIAL_SECONDS)
            opening.result()
            if session.ended.done():
                raise Error(UNREACHABLE, f"the connection to {address} closed immediately: {session.ended.result()}")
            self._adopt(session)
        except BaseException:
            opening.cancel()
            session.end("the client gave up")
            await asyncio.gather(opening, return_exceptions=True)
            raise
        return session


def jittered(backoff: float) -> float:
    """Shorten a backoff delay randomly, so that an agent's clients do not all reconnect at the same time."""
    return backoff * random.SystemRandom().uniform(0.5, 1)
