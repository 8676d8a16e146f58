"""Queries, which send a request to many nodes. The agent schedules the requests, and the client reports their results."""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass
from typing import Any, AsyncGenerator, Sequence, Union

from ._arguments import Timeout, call_timeout, duration, text, wrong
from ._connection import Connection
from ._dialer import MIN_BACKOFF
from ._errors import NOT_DELIVERED, UNKNOWN, UNREACHABLE, Error, decode_error, failure
from ._frames import frame, options
from ._messages import Message, Reply
from ._session import SILENT, Frame, Result, Session

Target = Union[str, Sequence[str]]

_MAX_PARALLEL = 1024
_QUERY_VERSION = 9  # the first protocol version with the query frame


def _target(to: Target) -> str:
    """Return the "to" field of the query frame. The agent validates the names."""
    given = [to] if isinstance(to, str) else to
    names = [text("to", name) for name in given] if isinstance(given, (list, tuple)) else []
    if not names or "" in names or len(names) > 1 and any(name.startswith("@") for name in names):
        raise wrong("to", to, 'a group such as "@workers" or "@role=web", node names, or "*" for all nodes')
    return ",".join(names)


@dataclass(frozen=True)
class NodeResult:
    """The result of request_all at one node. Exactly one of reply and error is None."""

    node: str
    reply: Reply | None
    error: Error | None


class Query:
    """One run of request_all. The constructor validates the arguments in any thread, and the methods run in the event loop."""

    _changed: asyncio.Event  # created in the event loop, because Python 3.9 binds it to the current one

    def __init__(self, connection: Connection, to: Target, topic: str, body: bytes, timeout: Timeout, fields: Frame,
                 parallel: int | None, fail_fast: bool, alive: bool) -> None:
        target = _target(to)
        if parallel is not None and (isinstance(parallel, bool) or not isinstance(parallel, int) or not 1 <= parallel <= _MAX_PARALLEL):
            raise wrong("parallel", parallel, f"an int from 1 to {_MAX_PARALLEL}")
        for name, switch in (("fail_fast", fail_fast), ("alive", alive)):
            if switch and switch is not True:
                raise wrong(name, switch, "True or False")
        self._connection = connection
        self._what = "request to " + ("all nodes" if target == "*" else target)
        self._body = body
        self._timeout = call_timeout(timeout)
        self._fields = options(to=target, topic=text("topic", topic), timeout=duration(self._timeout), parallel=parallel,
                               fail_fast=fail_fast or None, alive=alive or None, **fields)

        self._receiving: asyncio.Task[None] | None = None
        self._session: Session | None = None  # set while the agent has the query
        self._ref = 0
        self._arrival: asyncio.Future[Any] | None = None  # resolved by the next frame
        self._askable = 0  # the number of nodes that the agent may have asked
        self._held_seq: int | None = None  # of the result that the application is processing
        # The agent's slots bound the bodies in both queues.
        self._frames: deque[Result] = deque()
        self._results: deque[tuple[NodeResult, int | None]] = deque()

    async def results(self) -> AsyncGenerator[NodeResult, None]:
        try:
            while result := await self.next():
                yield result
        finally:
            self.cancel()

    async def next(self) -> NodeResult | None:
        """Return the next result, or None after the last. The node of the previous result keeps its slot until this call."""
        if not self._receiving:
            self._changed = asyncio.Event()
            self._receiving = asyncio.create_task(self._receive(), name="parley query")
            self._receiving.add_done_callback(lambda _: self._changed.set())
        self._grant(self._held_seq, 1)
        while not self._results and not self._receiving.done():
            self._changed.clear()
            await self._changed.wait()
        return self.take()

    def take(self) -> NodeResult | None:
        """Return a result that has already arrived. If none is left, the query must have finished."""
        if self._results:
            result, self._held_seq = self._results.popleft()
            return result
        if not self._receiving:
            raise failure("usage", self._what, NOT_DELIVERED, "the client is closed")
        self._receiving.result()  # raises the failure of the whole query
        return None

    def cancel(self) -> None:
        """Cancel the running requests. The caller must not call next afterwards."""
        if self._receiving:
            self._receiving.cancel()

    def _grant(self, seq: int | None, slots: int) -> None:
        """Answer seq, which lets the agent ask as many more nodes as there are slots."""
        if seq and self._session and not self._session.ended.done() and not self._connection.calls.is_closed:
            self._session.write(frame("answer", ref=self._ref, seq=seq))
            self._askable += slots

    def _drain(self) -> None:
        if self._session:
            self._session.write(frame("drain", ref=self._ref))

    def _detach(self) -> None:
        if self._session:
            self._session.cancel(self._ref)  # has no effect on a query that has finished
            self._session.detach(self._ref)
            self._session = None

    async def _receive(self) -> None:
        """Run the query without waiting for the application, whose loop may close the client and thus wait for the query."""
        calls = self._connection.calls
        try:
            with calls:
                session, attached = await self._open()
                self._grant(attached["seq"], attached["parallel"])
                with calls.on_close(self._drain):
                    await self._receive_replies(session, attached["audience"])
        finally:
            self._detach()

    async def _open(self) -> tuple[Session, Frame]:
        """Send the query until an agent accepts it. That is safe, because no request starts before "attached" is answered."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout
        while True:
            session = (await self._connection.wait_for_capacity(self._what, ("query", None), 0, deadline, quiet=True)).session
            if session.version < _QUERY_VERSION:
                raise failure("agent_too_old", self._what, NOT_DELIVERED, "the agent is too old to run queries; upgrade Parley and restart the agent")
            if len(self._body) > session.message_bytes:
                raise failure("too_large", self._what, NOT_DELIVERED, f"{len(self._body)} bytes is too large; the limit is {session.message_bytes}")
            self._ref = session.attach(self, "query", self._fields, self._body)
            self._session = session
            try:
                fields, _ = await self._next_frame(session)
            except Error as e:
                error, is_full = failure(e.code, self._what, NOT_DELIVERED, e), False
            else:
                if fields["type"] == "attached":
                    return session, fields
                error, is_full = decode_error({**fields["error"], "outcome": NOT_DELIVERED}), "window_full" in fields
            self._detach()
            if not is_full and error.code != UNREACHABLE or loop.time() + 2 * MIN_BACKOFF >= deadline:
                raise error
            await asyncio.wait([session.ended], timeout=MIN_BACKOFF)

    async def _receive_replies(self, session: Session, audience: Frame) -> None:
        nodes = audience.get("nodes", [])
        missing = dict.fromkeys([*sorted(audience.get("unreached", ())), *nodes])
        try:
            while missing:
                fields, body = await self._next_frame(session)
                del missing[fields["node"]]
                self._results.append((_node_result(fields, body), fields.get("seq")))
                self._changed.set()
        except Error as e:
            maybe_asked = set(nodes[:self._askable])
            for node in missing:
                error = failure(e.code, f"request to {node}", UNKNOWN if node in maybe_asked else NOT_DELIVERED, e)
                self._results.append((NodeResult(node, None, error), None))

    async def _next_frame(self, session: Session) -> Result:
        """Return the agent's next frame. Raise Error if the session closes or the agent hangs."""
        if not self._frames:
            self._arrival = session.ended.get_loop().create_future()
            done, _ = await asyncio.wait([self._arrival, session.ended], timeout=self._timeout, return_when=asyncio.FIRST_COMPLETED)
            # A healthy query is silent for longer while it waits for a handler or for the application.
            if not done and not await session.wait_while_alive(self._arrival):
                raise Error("timeout", SILENT)
        if not self._frames:
            raise Error(UNREACHABLE, f"the connection to the agent closed: {session.ended.result()}")
        return self._frames.popleft()

    # Callbacks from Session.

    def on_message(self, message: Message) -> None:
        raise ValueError("a message for a query")

    def on_frame(self, fields: Frame, body: bytes) -> None:
        if fields["type"] in ("attached", "fault", "reply"):
            self._frames.append((fields, body))
            if self._arrival and not self._arrival.done():
                self._arrival.set_result(None)


def _node_result(fields: Frame, body: bytes) -> NodeResult:
    node = fields["node"]
    if "error" in fields:
        return NodeResult(node, None, decode_error(fields["error"], body=body))
    return NodeResult(node, Reply(node, body), None)
