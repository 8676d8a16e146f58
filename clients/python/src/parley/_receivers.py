"""The base class of listeners and subscriptions, which attach to each session, queue their messages, and answer them.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Callable, Optional, Union

from ._arguments import require_plain
from ._connection import Connection
from ._errors import HANDLER_FAILED, UNREACHABLE, Error, decode_error
from ._frames import frame
from ._messages import Head, Message
from ._resuming import StoredJobs
from ._session import Frame, Session
from ._unhandled import Unhandled

Handler = Callable[[Message], object]
OnLagged = Callable[[Optional[int]], object]

CLEANUP_SECONDS = 1.0  # for cancelled handlers, and for the last flush after an exception

_COUNT_SECONDS = 2.0  # an expired drain stops waiting for the agent's count after this much silence
_RETRY_SECONDS = 0.25
_TICK_SECONDS = 1.0
_ORPHAN_TICKS = 90  # wait for a running stored job to be redelivered; an outbox waits a minute for a silent member
_ERROR_CHARACTERS = 2000
SLICE_SECONDS = 0.002  # time slice for handling messages before yielding to the event loop


class Gap:
    """A queue entry that marks missed messages. lost is their number, or None if it is unknown."""

    __slots__ = ("lost",)

    def __init__(self, lost: int | None) -> None:
        self.lost = lost


class Mark:
    """A checkpoint in a stream's queue. An agent that is shutting down waits until the consumer has reached it."""

    __slots__ = ("_head",)

    def __init__(self, seq: int, session: Session | None) -> None:
        self._head = Head({}, seq, False, session)


class Receiver:
    """The base class of Listener and Subscription. The agent's flow-control window bounds the queue."""

    _is_call = False

    def __init__(self, connection: Connection, kind: str, fields: Frame, on_lagged: OnLagged | None,
                 on_end: Callable[[Receiver, Error | None], None]) -> None:
        for name in ("slots", "limit"):
            if fields.get(name) == 0:
                raise Error("usage", f"{name} is 0; it must be at least 1")
        if fields.get("topics") == []:
            raise Error("usage", "the list of topics is empty; pass None for all topics")
        require_plain("on_lagged", on_lagged)
        self._connection = connection
        self._kind = kind
        self._fields = fields
        self._on_lagged = on_lagged
        self._on_end = on_end
        self._loop = asyncio.get_running_loop()
        self._name = f"{kind} on {fields.get('topic') or ', '.join(fields.get('topics', ['all topics']))}"
        self._has_jobs = "slots" in fields  # a job is dropped once its sender or session is gone, unless it is stored
        self._is_bound_to_node = kind == "listen" and "groups" not in fields
        self._stored = StoredJobs() if kind == "listen" and self._has_jobs else None

        self._session: Session | None = None
        self._ref = 0
        self._reply_bytes = 0  # reply size limit of the latest session
        self._has_reported_delay = False
        self._is_attached = False
        self._has_open_gap = False  # messages are being missed until the receiver reattaches or stops
        self._retry: asyncio.TimerHandle | None = None
        self._orphans_tick: asyncio.TimerHandle | None = None
        self._abandon: asyncio.TimerHandle | None = None
        self._began: asyncio.Future[None] = self._loop.create_future()
        self._ended: asyncio.Future[None] = self._loop.create_future()
        self._draining = False
        self._unhandled: Unhandled | None = None  # set once the drain's grace period has expired
        self._counting: asyncio.TimerHandle | None = None
        self._exhausted = False  # no more messages will come
        self._error: Error | None = None

        self._queue: deque[Union[Message, Gap, Mark]] = deque()
        self._received = 0
        self._is_idle = True  # the consumer needs _wake to notice the next message

    async def wait(self) -> None:
        """Wait until the listener or subscription stops. Raise the error if the agent closed it permanently."""
        self._connection.require_own_loop()
        await asyncio.shield(self._ended)
        if self._error:
            raise self._error

    def cancel(self) -> None:
        """Stop immediately. Handlers are canceled, and the senders of unanswered messages get the outcome UNKNOWN.

        This waits up to one second for handlers that ignore the cancellation.
        """
        if self._session:
            self._session.cancel(self._ref)
        self._queue.clear()
        self._interrupt(lambda head: True)
        self._exhaust(None)
        if not self._ended.done() and not self._abandon:
            self._abandon = self._loop.call_later(CLEANUP_SECONDS, self._end)

    def begin_drain(self) -> None:
        """Start draining, without waiting for it to finish."""
        if self._draining:
            return
        self._draining = True
        if not self._session:
            self._exhaust(None)
        elif self._is_attached:
            self._session.write(frame("drain", ref=self._ref))

    def _abort_drain(self) -> None:
        """Abort a drain whose grace period has expired. Cancel the handlers, and count the unhandled messages here
        and at the agent.
        """
        if self._unhandled or self._ended.done():
            return
        unhandled = Unhandled()
        unhandled.is_complete = self._exhausted
        unhandled.lost = sum(self._is_lost_silently(message) for message in self._running())
        unhandled.lanes = {message._head.lane for message in self._running()}
        self._unhandled = unhandled
        self._draining = True
        if self._session and self._is_attached:
            self._session.write(frame("drain", ref=self._ref, declined=True))
            self._await_count(-1)
        elif self._session:  # the agent cannot report its count
            self._session.cancel(self._ref)
            self._detach()
        self._interrupt(lambda head: True)
        self._discard_queue(unhandled)
        if not self._session:
            self.cancel()

    def _await_count(self, received_before: int) -> None:
        """Wait for the agent's "end" frame, for as long as messages keep arriving."""
        if self._received > received_before:
            self._counting = self._loop.call_later(_COUNT_SECONDS, self._await_count, self._received)
        else:
            self.cancel()

    def _discard_queue(self, unhandled: Unhandled) -> None:
        while self._queue:
            item = self._queue.popleft()
            if not isinstance(item, Message):
                self._reach(item)
            else:
                if not unhandled.is_taken_back(item._head.lane):
                    unhandled.lost += self._is_lost_silently(item)
                self._answer_error(item._head, "its receiver has stopped", not_now=True)  # the agent sends more only after an answer

    def _is_lost_silently(self, message: Message) -> bool:
        """Return whether the message would be lost unnoticed if it is not handled, because its sender neither reports
        nor resends it.
        """
        if self._kind == "subscribe":
            return "group" not in self._fields
        return "watch" not in self._fields and message.kind in ("push", "broadcast")

    async def _begin(self, session: Session) -> None:
        self._connection.attachments.append(self)
        try:
            self.attach(session)
            await self._began
        except BaseException:
            self._began.cancel()
            self.cancel()
            raise

    # Callbacks from Connection and Session.

    def attach(self, session: Session) -> None:
        if self._session or self._exhausted or session.ended.done():
            return
        fields = self._fields
        if "limit" in fields:
            fields = {**fields, "limit": fields["limit"] - self._received}
        if self._stored:
            fields = {**fields, **self._stored.listen_fields(fields["slots"])}
        self._ref = session.attach(self, self._kind, fields)
        self._session = session
        self._reply_bytes = session.message_bytes

    def session_ended(self, session: Session) -> None:
        # Keep this session's messages, unless they are jobs. Drop those of earlier sessions, so that one window
        # bounds the queue.
        kept = [item for item in self._queue if isinstance(item, Gap) or not self._has_jobs and item._head.session is session]
        self._queue.clear()
        self._queue.extend(kept)
        if session.refusal and not self._began.done():
            self._exhaust(session.refusal)  # this receiver's frame may be the cause, and would close the next session too
        else:
            self._lose_attachment()
        if self._has_jobs:
            self._interrupt(lambda head: head.session is session)

    def connection_closed(self) -> None:
        """Internal. There is nothing to do, because the client stops its listeners and subscriptions before it closes."""

    def on_message(self, message: Message) -> None:
        self._received += 1
        if self._stored and not message._head.is_request and self._take_repeat(self._stored, message._head):
            return
        self._queue.append(message)
        if self._unhandled:
            self._discard_queue(self._unhandled)
        elif self._is_idle:
            self._wake()

    def _take_repeat(self, stored: StoredJobs, head: Head) -> bool:
        """Handle the redelivery of a stored job that is running or has finished. Return False if the job must be
        queued.
        """
        if stored.is_abandoned(head):  # after a reconnect, the agent does not know that it is still running
            self._answer_error(head, "its worker is still running an earlier attempt", not_now=True)
            return True
        answer = stored.recall(head)
        if answer is None:
            return stored.rejoin(head)
        self._write_answer(head, *answer)
        return True

    def _await_orphans(self, ticks: int) -> None:
        """Wait for the orphaned jobs to be redelivered. The agent considers their slots free, so return the jobs that
        it sends for those slots.
        """
        for message in [item for item in self._queue if isinstance(item, Message) and item.kind == "outbox"]:
            self._queue.remove(message)
            self._answer_error(message._head, "its worker is busy with a job from before a reconnect", not_now=True)
        if ticks == 0:
            self._cancel_orphans()
        if any(message._head.session is None for message in self._running()):
            self._orphans_tick = self._loop.call_later(_TICK_SECONDS, self._await_orphans, ticks - 1)

    def _cancel_orphans(self) -> None:
        self._interrupt(lambda head: head.session is None)

    def on_frame(self, fields: Frame, body: bytes) -> None:
        kind = fields["type"]
        error = decode_error(fields["error"]) if "error" in fields else None
        if self._unhandled:
            self._count_rest(self._unhandled, fields)
        elif kind == "attached":
            self._attached(fields.get("warning"))
        elif kind == "lagged":
            self._add_gap(fields.get("lost"))
        elif kind == "mark":
            self._queue.append(Mark(fields["seq"], self._session))
            self._wake()
        elif kind == "cancel" and self._has_jobs:
            self._cancel_job(fields["seq"], fields.get("reason", ""))
        elif kind == "fault" and error and self._is_attached:
            self._connection.report(error)
        elif kind in ("end", "fault"):
            if error and error.code == UNREACHABLE and (session := self._session):
                self._lose_attachment()
                self._retry = self._loop.call_later(_RETRY_SECONDS, self.attach, session)
            else:
                self._exhaust(error)

    def _count_rest(self, unhandled: Unhandled, fields: Frame) -> None:
        if fields["type"] == "lagged" and self._kind == "listen" and self._has_jobs:
            unhandled.kept += fields["lost"]
        elif fields["type"] == "lagged":
            unhandled.lost += fields["lost"]
        elif fields["type"] == "end":
            unhandled.is_complete = "error" not in fields
            self.cancel()

    def _attached(self, warning: str | None) -> None:
        self._is_attached = True
        if self._stored:
            self._await_orphans(_ORPHAN_TICKS)
        if warning:
            self._connection.report(Error("timeout", f"{self._name}: {warning}"))
        if self._draining and self._session:
            self._session.write(frame("drain", ref=self._ref))
        if not self._began.done():
            self._began.set_result(None)
        self._close_gap()

    def _lose_attachment(self) -> None:
        reports_gaps = self._kind == "subscribe" or not self._has_jobs or self._on_lagged is not None
        if self._is_attached and reports_gaps and self._connection.is_open:
            self._has_open_gap = True
        if self._stored:
            self._stored.orphan_all()
            self._queue.clear()  # the agent has taken these jobs back
        self._detach()
        if self._draining or not self._connection.is_open or self._received >= self._fields.get("limit", float("inf")):
            self._exhaust(None)

    def _detach(self) -> None:
        if self._retry:
            self._retry.cancel()
        if self._orphans_tick:
            self._orphans_tick.cancel()
        if self._session:
            self._session.detach(self._ref)
        self._session = None
        self._is_attached = False

    def _exhaust(self, error: Error | None) -> None:
        if not self._exhausted:
            self._exhausted = True
            self._detach()
            self._cancel_orphans()
            self._connection.attachments.remove(self)
            if self._began.done():
                self._error = error
            else:
                self._began.set_exception(error or Error("canceled", f"{self._name} was closed before it started"))
            self._close_gap()
        self._wake()

    def _end(self) -> None:
        if self._abandon:
            self._abandon.cancel()
        if self._counting:
            self._counting.cancel()
        if not self._ended.done():
            self._ended.set_result(None)
            if self._unhandled and (loss := self._unhandled.error(self._name)):
                self._connection.report(loss)
            self._on_end(self, self._error)

    def _close_gap(self) -> None:
        """Report an outage once it is over. An application that reloaded its state earlier would miss later messages
        without noticing.
        """
        if not self._has_open_gap:
            return
        self._has_open_gap = False
        if self._exhausted and not self._queue:  # the consumer may never read the queue again
            self._report_gap(Gap(None))
        else:
            self._add_gap(None)

    def _add_gap(self, lost: int | None) -> None:
        last = self._queue[-1] if self._queue else None
        if isinstance(last, Gap):
            last.lost = None if last.lost is None or lost is None else last.lost + lost
        else:
            self._queue.append(Gap(lost))
            self._wake()

    def _cancel_job(self, seq: int, reason: str) -> None:
        for item in self._queue:
            if isinstance(item, Message) and item._head.seq == seq:
                self._queue.remove(item)
                self._answer_error(item._head, "it was canceled before its handler started", not_now=True)
                return
        self._interrupt(lambda head: head.seq == seq and head.session is self._session)

    # Hooks for the consumer of the queue.

    def _wake(self) -> None:
        """Wake the consumer, so that it checks the queue and _exhausted."""
        raise NotImplementedError

    def _interrupt(self, matches: Callable[[Head], bool]) -> None:
        """Cancel the work on the matching messages."""
        raise NotImplementedError

    def _running(self) -> list[Message]:
        """Return the messages whose handlers are running."""
        return []

    def _reach(self, place: Gap | Mark) -> None:
        if isinstance(place, Mark):
            self._answer(place._head, b"")
        else:
            self._report_gap(place)

    def _report_gap(self, gap: Gap) -> None:
        if self._on_lagged is None:
            count = "may have missed messages" if gap.lost is None else f"missed {gap.lost} of its messages"
            self._connection.report(Error("lagged", f"{self._name} {count}"))
            return
        try:
            self._on_lagged(gap.lost)
        except Exception as e:
            self._report_exception("on_lagged", e)

    def _report_exception(self, source: str, exception: BaseException) -> None:
        error = Error("handler_failed", f"{source} of {self._name} raised {exception!r}", HANDLER_FAILED)
        error.__cause__ = exception
        self._connection.report(error)

    def _answer(self, head: Head, body: bytes, may_wait: bool = False) -> None:
        """Send an answer immediately, because the application may block the event loop next. With may_wait, batch it
        with later frames.
        """
        session = self._session
        if head.seq is None or session is None or head.session is not session:
            return
        if len(body) <= session.message_bytes:
            session.write(b'{"type":"answer","ref":%d,"seq":%d,"size":%d}\n%b\n' % (self._ref, head.seq, len(body), body))
            if not may_wait:
                session.write_now()
            return
        problem = f"the reply of {len(body)} bytes is too large; the limit is {session.message_bytes}"
        self._answer_error(head, problem)
        self._connection.report(Error("too_large", f"{self._name}: {problem}", HANDLER_FAILED))

    def _answer_error(self, head: Head, text: str, **flags: object) -> None:
        self._finish(head, {"error": text[:_ERROR_CHARACTERS].encode(errors="replace").decode(), **flags})

    def _finish(self, head: Head, answer: Frame, result: bytes = b"") -> None:
        if self._stored:
            self._stored.finish(head, answer, result)
        self._write_answer(head, answer, result)

    def _write_answer(self, head: Head, answer: Frame, result: bytes) -> None:
        session = self._session
        if not answer:
            self._answer(head, result)
        elif head.seq is not None and session and head.session is session:
            if "delay" in answer and "attempt" not in head.fields:
                self._report_ignored_delay()
            session.write(frame("answer", ref=self._ref, seq=head.seq, **answer))
            session.write_now()

    def _report_ignored_delay(self) -> None:
        if not self._has_reported_delay:
            self._has_reported_delay = True
            problem = "the sender does not support the delay of NotNow, so its jobs are retried within 5 s"
            self._connection.report(Error("agent_too_old", f"{self._name}: {problem}"))
