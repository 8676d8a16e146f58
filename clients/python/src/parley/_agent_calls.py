"""Calls that the local agent answers itself, about maps, jobs and members."""

from __future__ import annotations

import asyncio
from typing import Callable

from ._connection import Connection
from ._dialer import MIN_BACKOFF
from ._errors import NOT_DELIVERED, UNKNOWN, UNREACHABLE, Error, failure
from ._session import Lost, Result, Session
from ._window import Lane, LaneKey


async def call_agent(connection: Connection, what: str, key: LaneKey, size: int, deadline: float,
                     begin: Callable[[Lane[Session]], tuple[int, asyncio.Future[Result]]], may_repeat: bool) -> Result:
    """Make the call that begin writes, retrying across reconnects. A call that may have taken effect is retried only
    if may_repeat is set.
    """
    loop = asyncio.get_running_loop()
    with connection.calls:
        while True:
            lane = await connection.wait_for_capacity(what, key, size, deadline, quiet=False)
            session = lane.session
            ref, answer = begin(lane)
            try:
                return await answer
            except asyncio.CancelledError:
                session.cancel(ref)
                raise
            except Lost as lost:
                if lost.written and not may_repeat:
                    raise failure(UNREACHABLE, what, UNKNOWN, f"the connection to the agent closed: {session.ended.result()}") from None
            except Error as e:
                e.outcome = e.outcome or NOT_DELIVERED  # a call that the agent rejects has no effect
                if e.code != UNREACHABLE or loop.time() + 2 * MIN_BACKOFF >= deadline:
                    raise
                await asyncio.wait([session.ended], timeout=MIN_BACKOFF)  # the agent is stopping
            if connection.calls.is_closed and key[0] == "job":
                raise Error("canceled", f"{what} failed: the client was closed", UNKNOWN)
