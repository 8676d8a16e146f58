"""Tracks a listener's stored jobs across sessions."""

from __future__ import annotations

import secrets
from collections import OrderedDict
from itertools import islice
from typing import NamedTuple

from ._messages import Head
from ._session import Frame

_ANSWERS = 4096
_RESULT_BYTES = 64 << 20  # total limit; a redelivered job whose result was evicted finishes without one
_HELD = 256  # maximum number of jobs in a listen frame


class _Answer(NamedTuple):
    fields: Frame
    attempt: int | None
    sent_at: int | None  # value of _losses when the answer was sent, or None if it was not


class StoredJobs:
    """Remembers running jobs and recent answers by ID, so that a redelivered job does not run twice.

    A running job whose head has no session is an orphan: no agent waits for its answer until the job is redelivered.
    """

    def __init__(self) -> None:
        self._secret = secrets.token_hex(16)
        self._losses = 0  # times that the listener has lost its attachment
        self._running: dict[str, Head] = {}
        self._answers: OrderedDict[str, _Answer] = OrderedDict()
        self._results: OrderedDict[str, bytes] = OrderedDict()  # of the latest answers
        self._result_bytes = 0

    def listen_fields(self, slots: int) -> Frame:
        """Return the fields that make the agent redeliver this listener's jobs to it."""
        if not self._losses:
            return {"resume": self._secret}
        running = [job for job, head in self._running.items() if not head.cancelled]
        return {"resume": self._secret, "held": [*running, *islice(reversed(self._answers), slots)][:_HELD]}

    def begin(self, head: Head) -> None:
        if head.fields["kind"] == "outbox":
            self._running[head.fields["id"]] = head

    def finish(self, head: Head, answer: Frame, result: bytes = b"") -> None:
        job = head.fields.get("id", "")
        if self._running.get(job) is not head:
            return
        del self._running[job]
        if head.cancelled:
            return  # its handler may have returned with half of the work done
        self._forget(job)
        self._answers[job] = _Answer(answer, head.fields.get("attempt"), self._losses if head.session else None)
        if len(self._answers) > _ANSWERS:
            self._forget(next(iter(self._answers)))
        if head.wants_result:
            self._keep_result(job, result)

    def _keep_result(self, job: str, result: bytes) -> None:
        self._results[job] = result
        self._result_bytes += len(result)
        while self._result_bytes > _RESULT_BYTES:
            self._drop_result(next(iter(self._results)))

    def _drop_result(self, job: str) -> None:
        self._result_bytes -= len(self._results.pop(job, b""))

    def _forget(self, job: str) -> None:
        self._answers.pop(job, None)
        self._drop_result(job)

    def orphan_all(self) -> None:
        self._losses += 1
        for head in self._running.values():
            head.session = None

    def is_abandoned(self, repeat: Head) -> bool:
        """Return whether the handler of an earlier attempt was canceled and has not returned."""
        head = self._running.get(repeat.fields.get("id", ""))
        return head is not None and head.cancelled

    def rejoin(self, repeat: Head) -> bool:
        """Attach a redelivery to its orphaned job, whose handler then answers it. Return whether there is such a job.
        """
        head = self._running.get(repeat.fields.get("id", ""))
        if head is None or head.session or head.cancelled:
            return False
        head.session = repeat.session
        head.seq = repeat.seq
        head.fields["wants_result"] = repeat.wants_result  # the agent may have been upgraded
        return True

    def recall(self, repeat: Head) -> tuple[Frame, bytes] | None:
        """Return the stored answer and result for a finished job, or None if the job must run."""
        job = repeat.fields.get("id", "")
        if job not in self._answers:
            return None
        answer = self._answers[job]
        if "error" in answer.fields and self._is_next_attempt(answer, repeat):
            self._forget(job)
            return None
        self._answers[job] = answer._replace(sent_at=self._losses)
        self._answers.move_to_end(job)
        if repeat.wants_result and job not in self._results and "error" not in answer.fields:
            return {"no_result": True}, b""
        return answer.fields, self._results.get(job, b"")

    def _is_next_attempt(self, failure: _Answer, repeat: Head) -> bool:
        """Return whether repeat is a new attempt, which means that the outbox has received the failure.

        NotNow does not increase the attempt number, but such a job is always safe to run again.
        """
        if "not_now" in failure.fields:
            return True
        if failure.sent_at is None:  # the disconnect alone may have increased the attempt number
            return False
        return failure.sent_at == self._losses or failure.attempt != repeat.fields.get("attempt")
