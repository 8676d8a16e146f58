"""The options, lane and calls that all operations on one map share."""

from __future__ import annotations

import asyncio
import json
import math
from typing import Any

from ._agent_calls import call_agent
from ._arguments import duration
from ._connection import Connection
from ._errors import Error
from ._frames import call_template, options
from ._session import Frame, Result, Session
from ._window import Lane


class MapAccess:
    def __init__(self, connection: Connection, name: str, timeout: float, wait: bool) -> None:
        if not 0 < timeout < math.inf:
            raise Error("usage", f"the timeout of a map is {timeout}, not a number of seconds above 0")
        self.connection = connection
        self.name = require_text("name", name)
        self.timeout = timeout
        self.sync: str | None = None
        self._wait = bool(wait)

    def describe(self, kind: str) -> str:
        return f'{kind.removeprefix("map_")} in the map "{self.name}"'

    def fields(self, timeout: float) -> Frame:
        return options(map=self.name, timeout=duration(timeout), wait=self._wait)

    def note_sync(self, answer: Frame) -> None:
        before = self.sync
        self.sync = answer.get("sync")
        if self.sync in ("behind", "conflict") and self.sync != before:
            self.connection.report(Error("lagged", f'keys of the map "{self.name}" may be missing or stale: {answer.get("warning")}'))

    def decode(self, key: str, body: bytes) -> Any:
        try:
            return json.loads(body.decode(errors="replace"))
        except (ValueError, RecursionError) as e:  # Python limits the depth, and the digits of an integer
            raise Error("too_large", f'Python cannot read the value of {key!r} in the map "{self.name}": {e}') from None

    async def wait_for_capacity(self, kind: str, size: int, deadline: float) -> Lane[Session]:
        """Wait for send capacity. All frames of a map share a lane, so they are sent in call order."""
        return await self.connection.wait_for_capacity(self.describe(kind), ("map", self.name), size, deadline, quiet=False)

    async def call(self, kind: str, key: str, body: bytes = b"", default: bool = False) -> Result:
        """Make a call. A write that may have taken effect is not repeated, since it could overwrite a later one."""
        fields = options(key=require_text("key", key), default=default)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.timeout

        def begin(lane: Lane[Session]) -> tuple[int, asyncio.Future[Result]]:
            form = call_template(kind, {**self.fields(deadline - loop.time()), **fields}, has_body=bool(body))
            return lane.session.call(lane, form, body, deadline)

        result = await call_agent(self.connection, self.describe(kind), ("map", self.name), len(body), deadline, begin, may_repeat=kind == "map_get")
        self.note_sync(result[0])
        return result


def require_text(what: str, value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"a map's {what} must be str, not {type(value).__name__}")
    return value
