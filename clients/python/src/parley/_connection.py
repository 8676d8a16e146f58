"""The connection to the agent across sessions: reconnecting, waiting for send capacity, and retrying calls when that
is safe.
"""

from __future__ import annotations

import asyncio
import copy
import os
import weakref
from collections import deque
from typing import Any, Callable, Protocol, Sequence

from ._active_calls import ActiveCalls
from ._arguments import Timeout, call_timeout, require_plain
from ._dialer import MIN_BACKOFF, Dialer, jittered
from ._errors import NOT_DELIVERED, UNKNOWN, UNREACHABLE, Error, ErrorLog, failure, log
from ._frames import DEFAULT_TIMEOUT, plain_template, template
from ._keys import UsedKeys, key_scope
from ._link import Address
from ._session import PROBE_SECONDS, SILENT, Lost, Result, Session, require_loop
from ._window import OVERHEAD, Lane, LaneKey

_FORKED = "the client was created in the parent process; connect again after the fork"
_REPLACED = "agent_replaced"
_REFUSAL_SECONDS = 30.0  # a refusal that lasts this long is treated as permanent
_REFUSAL_GAP_SECONDS = 5.0  # the most time counted between two refusals; a longer gap is an outage or a suspend


class Attachment(Protocol):
    """A listener, subscription, map watch, list or hold that is re-registered in each new session."""

    _is_bound_to_node: bool  # senders address this node by name, so the attachment is useless on another node
    _is_call: bool  # a caller is waiting for its result, so it does not justify a failover to another node

    def _exhaust(self, error: Error | None) -> None:
        """Stop once the messages that have already arrived are consumed."""

    def attach(self, session: Session) -> None:
        """Register with a new session."""

    def session_ended(self, session: Session) -> None:
        """Called when the session closes. It accepts no more answers."""

    def connection_closed(self) -> None:
        """Called when the connection closes permanently."""


class Connection:
    """Maintains a session with an agent from open until close, and reconnects when it is lost."""

    def __init__(self, addresses: Sequence[Address], on_error: Callable[[Error], object] | None, takes_any_node: bool) -> None:
        require_plain("on_error", on_error)
        self._addresses = addresses
        self._takes_any_node = takes_any_node
        self._keys = UsedKeys()
        self.on_error = on_error or ErrorLog()
        self._keeper: asyncio.Task[None] | None = None
        self._waiters: dict[LaneKey, deque[asyncio.Event]] = {}  # per lane, the callers waiting for a session or capacity; no queue is empty
        self._closed = False
        self._outage = 'the client is not connected yet; await it, or use it in "async with"'
        self._first_quiet_error: Error | None = None
        self._quiet_outcome = NOT_DELIVERED
        self._quiet_failures = 0
        self._raised_quiet_error: Error | None = None
        self.calls = ActiveCalls()
        self.session: Session | None = None
        self.attachments: list[Attachment] = []
        self.node = ""
        self.shared_outbox = ""
        self.is_forked = False

    @property
    def is_open(self) -> bool:
        return self._keeper is not None and not self._closed

    def require_own_loop(self) -> None:
        if self.is_open:
            require_loop(self._loop)

    async def open(self, wait: float) -> None:
        self._loop = asyncio.get_running_loop()
        deadline = self._loop.time() + wait
        dialer = Dialer(self, self._adopt, lambda error: error.code == UNREACHABLE and self._loop.time() < deadline)
        try:
            session = await dialer.run(self._addresses)
        except BaseException:
            if self.session:  # the session was adopted just before a cancellation
                self.session.end("the client gave up")
            raise
        self._start_keeper(session)

    def open_in_background(self) -> None:
        """Connect in the background, as after a lost session. Calls wait for the agent up to their timeout."""
        self._loop = asyncio.get_running_loop()
        self._outage = "the agent has not answered yet"
        self._start_keeper(None)

    def _start_keeper(self, session: Session | None) -> None:
        self._closed = self.is_forked  # a closed client may reconnect, for example once per test of an application
        self.calls.is_closed = self._closed
        self._keeper = self._loop.create_task(self._keep(session), name="parley connection")
        _opened.add(self)

    async def finish_calls(self, timeout: float) -> None:
        """Refuse new calls, and wait for those that were sent to the agent or are queued for it. Waits for jobs fail."""
        if self.session:
            self.session.abandon_waits()
            await self.calls.close(self.session.ended, timeout)

    async def close(self) -> None:
        self._end()
        if self._keeper and not self._keeper.done():
            self._keeper.cancel()
            await asyncio.wait([self._keeper])

    def _end(self) -> None:
        self._closed = True
        self.calls.is_closed = True
        if self.session:
            self.session.write_now()
            self.session.end("the client was closed")
        for attachment in list(self.attachments):
            attachment.connection_closed()
        self._wake_all()

    def disown(self) -> None:
        """Close the connection in a forked child, whose copy of the socket would keep the listeners attached after
        the parent dies.
        """
        self.is_forked = True
        self._closed = True
        if self.session:
            self.session.disown()
            self.session = None

    def _adopt(self, session: Session) -> None:
        former = self.node or session.node
        if session.node != former:
            self._check_move(session.node)
        self.session = session
        self.node = session.node
        self.shared_outbox = session.shared_outbox
        for attachment in list(self.attachments):
            attachment.attach(session)
        self.capacity_freed()
        if session.node != former:
            self.report(Error(_REPLACED, f'the client reconnected as "{session.node}"; messages for "{former}" no longer reach it'))

    def _check_move(self, node: str) -> None:
        """Raise Error if the application may depend on the node's name, and so must not fail over to node."""
        if any(attachment._is_bound_to_node for attachment in self.attachments):
            raise Error(_REPLACED, (
                f'the agent is now "{node}", but a listener without a group must stay on "{self.node}"; '
                "listen in a group, or give the agent a fixed --name"
            ))
        # A client that only sends also depends on its node: results go to the sender's name, stored messages are
        # ordered only within one outbox, and it may listen later.
        if all(attachment._is_call for attachment in self.attachments) and not self._takes_any_node:
            raise Error("usage", (
                f'the agent at this address is now "{node}", but the client expects "{self.node}"; '
                "give the agent a fixed --name, or pass a list as url to accept any gateway"
            ))

    async def _keep(self, session: Session | None) -> None:
        try:
            session = session or await self._redial()
            while True:
                while not session.ended.done():
                    await asyncio.wait([session.ended], timeout=1)
                    session.tick()
                self.report(Error(UNREACHABLE, f"{self._outage}; reconnecting"))
                await asyncio.sleep(jittered(MIN_BACKOFF))
                session = await self._redial()
        finally:
            self._end()  # also runs if the event loop stops before close

    async def _redial(self) -> Session:
        seen: dict[str, tuple[float, float]] = {}  # per error code: when it was last seen, and how long it has lasted

        def note_failure(error: Error) -> bool:
            self._outage = error.message
            if error.code == UNREACHABLE and not error.__cause__:
                return True  # the outage has already been reported
            if error.code not in seen:
                self.report(error)
            now = self._loop.time()
            latest, lasted = seen.get(error.code, (now, 0.0))
            lasted += min(now - latest, _REFUSAL_GAP_SECONDS)
            seen[error.code] = (now, lasted)
            if error.code not in (UNREACHABLE, "busy") and lasted >= _REFUSAL_SECONDS:
                self._give_up_attachments(error)
            return True

        return await Dialer(self, self._adopt, note_failure).run(self._addresses)

    def _give_up_attachments(self, refusal: Error) -> None:
        """Stop the listeners and subscriptions that a persistent refusal keeps from reconnecting, so that serve
        fails.
        """
        advice = "; if the token changes, pass a function as token" if refusal.code == "unauthorized" else ""
        error = Error(refusal.code, f"the client could not reconnect for {_REFUSAL_SECONDS:.0f} s: {refusal}{advice}")
        for attachment in list(self.attachments):
            if refusal.code != _REPLACED or attachment._is_bound_to_node:
                attachment._exhaust(error)

    # Callbacks from Session.

    def session_ended(self, session: Session) -> None:
        if session is not self.session:
            return
        self.session = None
        self._outage = f"the connection to the agent closed: {session.ended.result()}"
        for attachment in list(self.attachments):
            attachment.session_ended(session)
        self._wake_all()

    def capacity_freed(self) -> None:
        for queue in self._waiters.values():
            queue[0].set()

    def report(self, error: Error) -> None:
        try:
            self.on_error(error)
        except Exception:
            log.exception("parley: on_error raised an exception")

    def quiet_failed(self, error: Error, count: int) -> None:
        self._first_quiet_error = self._first_quiet_error or error
        self._quiet_failures += count
        if error.outcome != NOT_DELIVERED:
            self._quiet_outcome = UNKNOWN
        self.report(error)

    def raise_quiet_failure(self) -> None:
        """Raise an error if any quiet message (an unconfirmed push or publish) has failed since the last call."""
        first, count, outcome = self._first_quiet_error, self._quiet_failures, self._quiet_outcome
        self._first_quiet_error = None
        self._quiet_failures = 0
        self._quiet_outcome = NOT_DELIVERED
        if first is None:
            return
        if count > 1:
            first = Error(first.code, f"up to {count} pushes and publishes failed ({outcome}); the first error: {first}", outcome)
        self._raised_quiet_error = first
        raise copy.copy(first)  # raise a copy, because a stored traceback would keep the client from being garbage collected

    async def flush(self, timeout: float) -> None:
        """Wait for the quiet messages, and raise their failure, even if a concurrent flush has already raised it."""
        raised_before = self._raised_quiet_error
        self.require_own_loop()
        if self.session and not await self.session.window.flush(timeout):
            problem = "the agent has not confirmed all pushes and publishes yet; they are still queued, so call flush again"
            raise failure("timeout", "flush", UNKNOWN, problem)
        self.raise_quiet_failure()
        if self._raised_quiet_error and self._raised_quiet_error is not raised_before:
            raise copy.copy(self._raised_quiet_error)

    # Sending.

    def lane_with_capacity(self, key: LaneKey, size: int, is_first: bool = False) -> Lane[Session] | None:
        """Return the lane if it has capacity for a body of that size and no other caller is queued ahead. Otherwise
        return None.
        """
        session = self.session
        if session is None or size > session.message_bytes:
            return None
        if not is_first and (self.calls.is_closed or key in self._waiters):
            return None
        window = session.window
        try:
            lane = window.lanes[key]
        except KeyError:
            lane = window.lane(key)
        return lane if lane.bytes + size + OVERHEAD <= window.free_bytes else None

    def publishes_with_capacity(self, size: int) -> Lane[Session] | None:
        """Fast path of lane_with_capacity for publishes. It avoids the lane lookup, and applies only while no caller is
        waiting.
        """
        session = self.session
        if session is None or self._waiters or size > session.message_bytes or self.calls.is_closed:
            return None
        window = session.window
        lane = window.publishes
        return lane if lane.bytes + size + OVERHEAD <= window.free_bytes else None

    async def wait_for_capacity(self, what: str, key: LaneKey, size: int, deadline: float, quiet: bool,
                                has_own_timeout: bool = False) -> Lane[Session]:
        """Wait in the lane's queue until the lane has capacity.

        For a quiet message, deadline applies only while there is no session, or if has_own_timeout is set and the
        agent is frozen.
        """
        self.require_own_loop()
        woken = asyncio.Event()
        queue = self._waiters.setdefault(key, deque())
        queue.append(woken)
        timer = None
        next_probe = deadline
        try:
            if self.is_forked:
                raise failure("usage", what, NOT_DELIVERED, _FORKED)
            if self.calls.is_closed or not self.is_open:
                raise failure("usage", what, NOT_DELIVERED, "the client is closed" if self.calls.is_closed else self._outage)
            timer = self._loop.call_at(deadline + 0.001, woken.set)
            while not self._closed:
                session = self.session
                if session and size > session.message_bytes:
                    raise failure("too_large", what, NOT_DELIVERED, f"{size} bytes is too large; the limit is {session.message_bytes}")
                if self._loop.time() >= deadline:
                    if not session:
                        raise failure(UNREACHABLE, what, NOT_DELIVERED, self._outage)
                    if not quiet:
                        raise failure("timeout", what, NOT_DELIVERED, "it timed out waiting behind earlier calls to the agent")
                    if has_own_timeout:
                        if session.is_frozen:
                            raise failure("timeout", what, NOT_DELIVERED, f"the send buffer is full, and {SILENT}")
                        if self._loop.time() >= next_probe:
                            session.probe()
                            next_probe = self._loop.time() + PROBE_SECONDS
                            timer.cancel()
                            timer = self._loop.call_at(next_probe + 0.001, woken.set)
                if session and queue[0] is woken:
                    lane = self.lane_with_capacity(key, size, is_first=True)
                    if lane and (quiet or session.window.has_call_for(lane)):
                        return lane
                    session.window.flush_lane(session.window.lane(key))  # if other lanes are slow, this one fills up before a flush is due
                woken.clear()
                await woken.wait()
            raise failure("canceled", what, NOT_DELIVERED, "the client was closed")
        finally:
            if timer:
                timer.cancel()
            queue.remove(woken)
            if queue:
                queue[0].set()
            else:
                del self._waiters[key]

    async def wait_for_session(self, what: str) -> Session:
        self.require_own_loop()
        if self.session and not self.calls.is_closed:
            return self.session
        deadline = asyncio.get_running_loop().time() + DEFAULT_TIMEOUT
        lane = await self.wait_for_capacity(what, ("listen", None), 0, deadline, quiet=True)
        return lane.session

    def _wake_all(self) -> None:
        for queue in self._waiters.values():
            for woken in queue:
                woken.set()

    async def call(self, kind: str, node: str | None, topic: str, body: bytes, limit: Timeout, more: dict[str, Any] | None) -> Result:
        """Make a call and return its result, retrying after a lost session if that is safe."""
        timeout = DEFAULT_TIMEOUT if limit is DEFAULT_TIMEOUT else call_timeout(limit)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout
        lane = self.lane_with_capacity((kind, node), len(body))
        if lane and loop is not self._loop:
            self.require_own_loop()
        maybe_handled_by = None  # the agent instance that received the call but did not answer
        namespace = "stored" if kind == "outbox" else "direct"
        key = f"{namespace} {node} {more['key']}" if more and "key" in more and "idempotent" not in more else None
        with self.calls:
            while True:
                try:
                    if lane is None or not lane.session.window.has_call_for(lane):
                        lane = await self.wait_for_capacity(_describe(kind, node, topic), (kind, node), len(body), deadline, quiet=False)
                        timeout = deadline - self._loop.time()
                        more = more or {}  # keeps this timeout out of the cache
                    session = lane.session
                    scope = key_scope(session, kind, node) if key else ""
                    if key and (other := self._keys.used_elsewhere(key, scope)):
                        reason = f"its idempotency key was used on {other}, and {scope} does not know it; a new key may create a duplicate"
                        raise failure(_REPLACED, _describe(kind, node, topic), UNKNOWN, reason)
                    if maybe_handled_by and not _may_repeat(kind, more, maybe_handled_by == session.instance):
                        raise Error(UNREACHABLE, "the agent has restarted, and no longer knows the idempotency key", NOT_DELIVERED)
                    if more is None:
                        ref, answer = session.call(lane, plain_template(kind, node, topic, timeout, False), body, deadline)
                    else:
                        ref, answer = session.call(lane, template(kind, node, topic, timeout, False, more), body, deadline)
                    try:
                        return await (self._keys.track(key, scope, answer) if key else answer)
                    except asyncio.CancelledError:
                        session.cancel(ref)
                        raise
                    except Error as e:
                        if e.code != UNREACHABLE or e.outcome != NOT_DELIVERED or self._loop.time() + 2 * MIN_BACKOFF >= deadline:
                            raise
                        # The agent is shutting down, so wait for it to restart.
                        await asyncio.wait([session.ended], timeout=MIN_BACKOFF)
                    except Lost as lost:
                        if lost.written and not _may_repeat(kind, more, True):
                            raise failure(UNREACHABLE, _describe(kind, node, topic), UNKNOWN, self._outage) from None
                        if lost.written:
                            maybe_handled_by = session.instance
                    lane = None
                except Error as e:
                    if maybe_handled_by and e.outcome == NOT_DELIVERED:
                        reason = f"the connection to the agent closed before the reply arrived, and the retry failed ({e.code})"
                        raise failure(e.code, _describe(kind, node, topic), UNKNOWN, reason) from e
                    raise


_opened: weakref.WeakSet[Connection] = weakref.WeakSet()


def _disown_all() -> None:
    for connection in _opened:
        connection.disown()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disown_all)


def _may_repeat(kind: str, more: dict[str, Any] | None, same_instance: bool) -> bool:
    if not more:
        return False
    return "idempotent" in more or "key" in more and (same_instance or kind == "outbox")


def _describe(kind: str, node: str | None, topic: str) -> str:
    return f"{kind} to {node}" if node else f"{kind} on {topic}"
