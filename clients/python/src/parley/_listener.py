"""A listener or subscription that calls a handler. Its subclasses run the handler in tasks or in threads."""

from __future__ import annotations

import contextvars
from typing import Any, Callable

from ._arguments import duration, require_function
from ._connection import Connection
from ._errors import Error
from ._frames import Encode
from ._handling import Never, NotNow, Outcome, Unencodable
from ._messages import Head, Message
from ._receivers import Handler, OnLagged, Receiver
from ._session import Frame
from ._stuck import TIMEOUT_REASON, StuckHandlers

_QUICK_REPLIES = 16  # a write costs more than a quick handler, so after this many, the replies of one time slice share a write


class Listener(Receiver):
    """A listener or subscription that calls a handler."""

    def __init__(self, connection: Connection, kind: str, fields: Frame, on_lagged: OnLagged | None,
                 on_end: Callable[[Receiver, Error | None], None], handler: Handler, encode: Encode | None) -> None:
        require_function("the handler", handler)
        super().__init__(connection, kind, fields, on_lagged, on_end)
        self._handler = handler
        self._encode = encode
        self._context = contextvars.copy_context()  # each message gets a copy
        self._slots: int = fields.get("slots", 1)
        self._workers: dict[Any, Message | None] = {}  # maps each worker to its current message
        self._busy_lanes: dict[int, Head] = {}  # by lane, the running message that the others wait for
        self._quick_replies = 0  # count since a worker last exceeded its time slice
        self._stuck: StuckHandlers | None = None
        self._received_at_check = -1

    def _detect_stuck(self, timeout: float, on_all_stuck: Callable[[Error], None]) -> None:
        """Call on_all_stuck periodically while stuck handlers occupy all slots, and keep them from blocking a drain."""
        def check(count: int) -> None:
            is_quiet = self._received == self._received_at_check
            self._received_at_check = self._received
            if self._draining and is_quiet and count == len(self._workers):
                self._abort_drain()
            elif count == self._slots and not self._draining:
                problem = "every slot is occupied by a handler that has not returned after its timeout"
                on_all_stuck(Error("timeout", f"{self._name} is stuck: {problem}; restart the process, and add timeouts to the handler's calls"))

        stuck = StuckHandlers(timeout, check)
        self._stuck = stuck
        self._ended.add_done_callback(lambda _: stuck.close())

    async def drain(self) -> None:
        """Stop gracefully: leave the groups, and handle the messages that the agent has already accepted.

        When called from one of the listener's own handlers, this returns without waiting.
        """
        self.begin_drain()
        if not self._is_calling():
            await self.wait()

    def _is_calling(self) -> bool:
        """Return whether the caller is one of this listener's handlers."""
        raise NotImplementedError

    def _start_workers(self) -> None:
        """Put the free slots to work on the messages that may start."""
        raise NotImplementedError

    def _cancel_worker(self, worker: Any) -> None:
        """Interrupt a handler, if that is possible. Its message keeps the slot until it returns."""

    def _find_next(self) -> int | None:
        """Return the index of the first queue entry that is not waiting for its lane."""
        for index, item in enumerate(self._queue):
            if not isinstance(item, Message) or item._head.lane not in self._busy_lanes:
                return index
        return None

    def _leave_lane(self, head: Head) -> None:
        if head.lane and self._busy_lanes.get(head.lane) is head:
            del self._busy_lanes[head.lane]

    def _wake(self) -> None:
        self._start_workers()
        self._is_idle = self._find_next() is None
        if self._is_idle and self._exhausted and not self._workers:
            self._end()

    def _take_next(self) -> Message | None:
        """Remove the next message that may start from the queue. The caller must run the handler on it."""
        queue = self._queue
        while queue:
            index = self._find_next() if self._busy_lanes else 0
            if index is None:
                break
            message = queue[index]
            del queue[index]
            if not isinstance(message, Message):
                self._reach(message)
                continue
            head = message._head
            if head.has_expired():
                self._write_answer(head, {"expired": True}, b"")
                continue
            if head.lane:
                self._busy_lanes[head.lane] = head
            if self._stored and not head.is_request:
                self._stored.begin(head)
            return message
        return None

    def _free_slot(self, worker: object) -> None:
        if last := self._workers.pop(worker):
            self._leave_lane(last._head)
            if self._stuck:
                self._stuck.returned(last._head)

    def _running(self) -> list[Message]:
        return [message for message in self._workers.values() if message]

    def _conclude(self, message: Message, outcome: Outcome) -> None:
        head = message._head
        if not isinstance(outcome, bytes):
            self._fail(head, outcome)
            return
        if self._unhandled:  # the handler finished although the grace period had expired
            self._unhandled.lost -= self._is_lost_silently(message)
        if head.is_request:
            self._quick_replies += 1
            self._answer(head, outcome, self._quick_replies > _QUICK_REPLIES)
        elif not outcome or not head.wants_result:
            self._finish(head, {})
        elif len(outcome) <= self._reply_bytes:
            self._finish(head, {}, outcome)
        else:
            self._finish_without_result(head, f"{len(outcome)} bytes is too large; the limit is {self._reply_bytes}", None)

    def _finish_without_result(self, head: Head, problem: str, cause: BaseException | None) -> None:
        """Report a stored job as done. Reporting a failure would only repeat its work with the same result."""
        self._finish(head, {"no_result": True})
        error = Error("no_result", f"{self._name}: a job finished, but its result was dropped: {problem}")
        error.__cause__ = cause
        self._connection.report(error)

    def _fail(self, head: Head, exception: Exception) -> None:
        if isinstance(exception, Unencodable):
            self._finish_without_result(head, str(exception), exception.__cause__)
        elif isinstance(exception, NotNow):
            self._answer_error(head, str(exception) or "not now", not_now=True, **_delay_field(head, exception.delay))
        elif isinstance(exception, Never):
            self._answer_error(head, str(exception) or "never", never=True)
        else:
            self._answer_error(head, f"{type(exception).__name__}: {exception}")
            self._report_exception("the handler", exception)

    def _interrupt(self, matches: Callable[[Head], bool]) -> None:
        for worker, message in self._workers.items():
            if message and matches(message._head) and not message._head.cancelled:
                message._head.cancelled = True
                self._cancel_worker(worker)
                self._leave_lane(message._head)
                if self._stuck:
                    self._stuck.cancelled(message._head)

    def _cancel_job(self, seq: int, reason: str) -> None:
        super()._cancel_job(seq, reason)
        self._wake()  # the next message of the same lane may start
        if not self._stuck or not reason.startswith(TIMEOUT_REASON):
            return
        for message in self._running():
            if message._head.seq == seq and message._head.session is self._session:
                self._stuck.timed_out(message._head)
                self._connection.report(Error("timeout", f"{self._name}: the handler of message {message.id} was canceled: {reason}"))


def _delay_field(head: Head, delay: object) -> Frame:
    if isinstance(delay, (int, float)) and delay > 0 and head.fields["kind"] == "outbox":
        return {"delay": duration(delay)}
    return {}
