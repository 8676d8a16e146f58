"""Queries, which send a request to many nodes. Both clients use this scheduler."""

from __future__ import annotations

import asyncio
import secrets
from collections import deque
from dataclasses import dataclass
from typing import Any, AsyncGenerator, Sequence, Union

from ._agent_calls import call_agent
from ._arguments import Timeout, call_timeout, duration, text, wrong
from ._connection import Connection
from ._errors import NOT_DELIVERED, UNKNOWN, Error, failure
from ._frames import call_template, options, template
from ._messages import Reply
from ._session import Frame, Result, Session
from ._window import Lane

Target = Union[str, Sequence[str]]

_DEFAULT_PARALLEL = 32
_MAX_PARALLEL = 1024

_QUERY_HEADER = "parley-query"  # lets a handler outlive the request's timeout
_QUERY_TOPIC = "$query"  # returns the state of that handler
_MAX_HEADERS = 16
_MAX_HEADER_BYTES = 8192
_POLL_INTERVAL = 0.25
_MIN_POLL_TIMEOUT = 5.0


def _target(to: Target) -> str | None:
    """Return the "to" field of the audience frame, which is None for all nodes. The agent validates the names."""
    if to == "*":
        return None
    given = [to] if isinstance(to, str) else to
    names = [text("to", name) for name in given] if isinstance(given, (list, tuple)) else []
    if not names or "" in names or len(names) > 1 and any(name.startswith("@") for name in names):
        raise wrong("to", to, 'a group such as "@workers" or "@role=web", node names, or "*" for all nodes')
    return ",".join(names)


def _with_query_header(fields: Frame, query_id: str) -> Frame:
    headers = {**fields.get("headers", {}), _QUERY_HEADER: query_id}
    size = sum(len(f"{name}{value}".encode(errors="replace")) for name, value in headers.items())
    if len(headers) > _MAX_HEADERS or size > _MAX_HEADER_BYTES:
        raise Error("usage", "the headers leave no room for the one that marks a query; use fewer or shorter headers", NOT_DELIVERED)
    return {**fields, "headers": headers}


@dataclass(frozen=True)
class NodeResult:
    """The result of request_all at one node. Exactly one of reply and error is None."""

    node: str
    reply: Reply | None
    error: Error | None


class Query:
    """One run of request_all. The constructor validates the arguments in any thread, and the methods run in the event loop."""

    _finished: asyncio.Queue[asyncio.Task[Any]]  # created with the audience, because Python 3.9 binds it to the current loop

    def __init__(self, connection: Connection, to: Target, topic: str, body: bytes, timeout: Timeout, fields: Frame,
                 parallel: int | None, fail_fast: bool, alive: bool) -> None:
        self._to = _target(to)
        if parallel is not None and (isinstance(parallel, bool) or not isinstance(parallel, int) or not 1 <= parallel <= _MAX_PARALLEL):
            raise wrong("parallel", parallel, f"an int from 1 to {_MAX_PARALLEL}")
        for name, switch in (("fail_fast", fail_fast), ("alive", alive)):
            if switch and switch is not True:
                raise wrong(name, switch, "True or False")
        self._timeout = call_timeout(timeout)
        template("request", "", topic, self._timeout, False, fields)  # a frame that cannot be encoded fails the whole query
        self._connection = connection
        self._topic = topic
        self._body = body
        self._id = secrets.token_hex(13)
        self._fields = _with_query_header(fields, self._id)
        self._parallel = parallel or _DEFAULT_PARALLEL
        self._keeps_slots = parallel is not None
        self._fail_fast = fail_fast
        self._alive = bool(alive)

        self._has_audience = False
        self._unreached: deque[NodeResult] = deque()
        self._pending: deque[str] = deque()  # nodes that have not been given a slot yet
        self._slots: set[asyncio.Task[NodeResult]] = set()  # the requests whose results have not been returned
        self._unsent: dict[str, asyncio.Task[NodeResult]] = {}  # requests that have a slot, but are waiting for the session's window
        self._watchers: set[asyncio.Task[None]] = set()  # each keeps the slot of a node whose handler may still be running
        self._stop_reason = ""

    async def results(self) -> AsyncGenerator[NodeResult, None]:
        try:
            while result := await self.next():
                yield result
        finally:
            self.cancel()

    async def next(self) -> NodeResult | None:
        """Return the next result, or None after the last.

        Only this method fills free slots, so a request's successor cannot start before the caller has processed its result.
        """
        if not self._has_audience:
            await self._find_audience()
        if self._unreached:
            return self._unreached.popleft()
        while self._slots or self._has_more():
            while self._has_more() and len(self._slots) + len(self._watchers) < self._parallel:
                self._start(self._pending.popleft())
            task = await self._finished.get()
            if task in self._watchers:
                self._watchers.remove(task)
                continue
            self._slots.remove(task)
            if not (task.cancelled() and task in self._unsent.values()):
                result: NodeResult = task.result()
                if self._keeps_slots and result.error and result.error.outcome == UNKNOWN and self._has_more():
                    self._watch(result.node)
                return result
        self._pending.extendleft(reversed(self._unsent))
        self._unsent.clear()
        if not self._pending:
            return None
        node = self._pending.popleft()
        return NodeResult(node, None, failure("canceled", f"request to {node}", NOT_DELIVERED, f"not sent: {self._stop_reason}"))

    def cancel(self) -> None:
        """Cancel the running requests. The caller must not call next afterwards."""
        for task in (*self._slots, *self._watchers):
            task.cancel()

    def _has_more(self) -> bool:
        return bool(self._pending) and not self._stop_reason

    async def _find_audience(self) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._timeout
        what = f"request to {self._to or 'all nodes'}"

        def begin(lane: Lane[Session]) -> tuple[int, asyncio.Future[Result]]:
            session = lane.session
            if len(self._body) > session.message_bytes:
                raise failure("too_large", what, NOT_DELIVERED, f"{len(self._body)} bytes is too large; the limit is {session.message_bytes}")
            fields = options(to=self._to, topic=self._topic, wait=self._fields.get("wait"), alive=self._alive or None,
                             timeout=duration(deadline - loop.time()))
            return session.call(lane, call_template("audience", fields), b"", deadline)

        try:
            result, _ = await call_agent(self._connection, what, ("audience", None), 0, deadline, begin, may_repeat=True)
        except Error as e:
            if e.outcome in (None, NOT_DELIVERED):
                raise
            # No request has been sent yet, whatever happened to this call.
            raise Error(e.code, e.message.replace(f"({e.outcome})", f"({NOT_DELIVERED})", 1), NOT_DELIVERED) from None
        self._has_audience = True
        self._finished = asyncio.Queue()
        self._pending.extend(result["audience"].get("nodes", ()))
        for node, cause in sorted(result["audience"].get("unreached", {}).items()):
            error = failure(cause.get("code", "internal"), f"request to {node}", cause["outcome"], cause["error"])
            self._unreached.append(self._failed(node, error))

    def _start(self, node: str) -> None:
        task = asyncio.create_task(self._request(node), name="parley query")
        task.add_done_callback(self._finished.put_nowait)
        self._slots.add(task)
        self._unsent[node] = task

    def _watch(self, node: str) -> None:
        task = asyncio.create_task(self._await_end(node), name="parley query")
        task.add_done_callback(self._finished.put_nowait)
        self._watchers.add(task)

    async def _await_end(self, node: str) -> None:
        """Wait until the handler at node has finished. Stop the query if the node cannot confirm that."""
        timeout = max(self._timeout, _MIN_POLL_TIMEOUT)
        try:
            while True:
                _, state = await self._connection.call("request", node, _QUERY_TOPIC, self._id.encode(), timeout, None)
                if state != b"running":
                    break
                await asyncio.sleep(_POLL_INTERVAL)
        except Error as e:
            cause = e.message
        else:
            if state in (b"succeeded", b"failed"):
                return
            cause = "it has no record of the handler, perhaps because it has restarted or lost its listener"
        self._stop(f"the query stopped because it cannot tell whether {node} has finished: {cause}")

    async def _request(self, node: str) -> NodeResult:
        connection = self._connection
        try:
            lane = await connection.wait_for_window(f"request to {node}", ("request", node), len(self._body), self._timeout)
            del self._unsent[node]
            result, body = await connection.call("request", node, self._topic, self._body, self._timeout, self._fields, lane)
        except Error as e:
            self._unsent.pop(node, None)
            e.outcome = e.outcome or NOT_DELIVERED  # the agent has refused the call itself, as it does while it is joining
            return self._failed(node, e.with_traceback(None))  # the traceback's reference cycle would keep a large output in memory
        return NodeResult(node, Reply(result.get("node", node), body), None)

    def _failed(self, node: str, error: Error) -> NodeResult:
        """Return the result for a failure. With fail_fast, stop the query now, because the caller may read other results first."""
        if self._fail_fast:
            self._stop(f"the query stopped after {node} failed")
        return NodeResult(node, None, error)

    def _stop(self, reason: str) -> None:
        if not self._stop_reason:
            self._stop_reason = reason
            for task in self._unsent.values():
                task.cancel()
