"""The nodes that the agent knows."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from datetime import datetime

from ._agent_calls import call_agent
from ._connection import Connection
from ._frames import call_template, parse_time
from ._session import Result, Session
from ._window import Lane


@dataclass(frozen=True)
class Member:
    """A node in the cluster. status is "alive", "left" or "failed", and since is the time at which that status began."""

    name: str
    addr: str
    status: str
    since: datetime
    tags: dict[str, str]
    self: bool
    """Whether this is the agent's own node."""
    leaf: bool
    """Whether the node is a leaf, which cannot accept connections at addr."""


async def list_members(connection: Connection, timeout: float) -> list[Member]:
    deadline = asyncio.get_running_loop().time() + timeout

    def begin(lane: Lane[Session]) -> tuple[int, asyncio.Future[Result]]:
        return lane.session.call(lane, call_template("members", {}), b"", deadline)

    result, _ = await call_agent(connection, "members()", ("members", None), 0, deadline, begin, may_repeat=True)
    return [
        Member(m["name"], m["addr"], m["status"], parse_time(m["since"]), m["tags"], m.get("self", False), m.get("leaf", False))
        for m in result.get("members", ())
    ]
