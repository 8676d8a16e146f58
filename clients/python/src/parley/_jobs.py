"""The handle of a stored job."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Literal

from ._agent_calls import call_agent
from ._arguments import LONGEST_CALL_SECONDS, Timeout, call_timeout, duration, text, time_limit
from ._connection import Connection
from ._errors import HANDLER_FAILED, Error, drop_outcome
from ._frames import DEFAULT_TIMEOUT, call_template, options, parse_time
from ._messages import Reply, Stored
from ._session import Frame, Result, Session
from ._window import Lane

_ENDED = ("done", "failed", "cancelled")
_CONNECT_SECONDS = 1.0  # minimum time to reach the agent, even for a shorter wait
_RETRY_SECONDS = 0.25  # retry delay while a shared outbox is unavailable


@dataclass(frozen=True)
class JobStatus:
    """The status of a job, as known to the agent that stored it."""

    id: str
    state: Literal["delayed", "waiting", "running", "done", "failed", "cancelled"]
    topic: str | None = None
    attempts: int = 0
    """The number of failed attempts."""
    reason: str | None = None
    """Why the job failed: "failed", "expired", "damaged" or "unknown"."""
    why: str | None = None
    """The latest error, or why a job that is done has no result."""
    at: datetime | None = None
    """When a delayed job is due."""
    ended: datetime | None = None
    member: str | None = None
    """The group member that has the job, or on which it failed."""
    maybe_handled: bool = False
    """Whether a handler may have done the work although the job is not done."""
    has_result: bool = False


class Job:
    """A handle for a stored job. Any client of the agent that stored the job, or of its shared outbox, can use it.

    Its methods raise NotFoundError if the agent does not know the ID.
    """

    __slots__ = ("_connection", "_node", "_shared_outbox", "__dict__")  # so that vars() of a StoredJob has only the fields of Stored

    def __init__(self, connection: Connection, id: str, node: str | None = None, shared_outbox: str = "") -> None:
        self.id = text("the job's id", id)
        self._connection = connection
        self._node = node  # the node whose agent stores the job, if known
        self._shared_outbox = shared_outbox

    def __repr__(self) -> str:
        return f"<Job {self.id}>"

    async def status(self, timeout: Timeout = DEFAULT_TIMEOUT) -> JobStatus:
        """Return the job's current status."""
        return _status(await self._ask("status", call_timeout(timeout), {}))

    async def wait(self, timeout: Timeout = None) -> JobStatus:
        """Wait until the job finishes or timeout expires, and return its status. The wait continues across agent restarts."""
        return _status(await self._wait("wait", timeout, {}))

    async def result(self, timeout: Timeout = None) -> Reply:
        """Wait for the job, and return its handler's reply. The reply's node is the node or group that the job was sent to.

        Raise TimeoutError if the job has not finished within timeout. Raise JobFailedError, JobCancelledError or
        NoResultError if it finished without a result.
        """
        answer = await self._wait("result", timeout, {"result": True})
        status = _status(answer)
        if not status.has_result:
            error = _lack_of_result(status)
            error.node = status.member
            raise error
        return Reply(status.id.rpartition("/")[0], answer[1])

    async def cancel(self, timeout: Timeout = DEFAULT_TIMEOUT) -> JobStatus:
        """Cancel the job, even if it is running, and return its new status. A job that is already done is unaffected."""
        return _status(await self._ask("cancel", call_timeout(timeout), {"action": "cancel"}))

    async def retry(self, timeout: Timeout = DEFAULT_TIMEOUT) -> JobStatus:
        """Start a failed or delayed job now, and return its new status. Raise RefusedError if the job is done or canceled."""
        return _status(await self._ask("retry", call_timeout(timeout), {"action": "retry"}))

    async def _wait(self, method: str, timeout: Timeout, fields: Frame) -> Result:
        left = time_limit("timeout", timeout)
        if not left:
            return await self._ask(method, DEFAULT_TIMEOUT, fields)
        loop = asyncio.get_running_loop()
        end = loop.time() + left
        while True:  # a single call can wait for at most a day
            try:
                answer = await self._ask(method, left, fields, waits=True)
            except Error as e:
                if e.code != "unavailable" or loop.time() + 2 * _RETRY_SECONDS >= end:
                    raise
                await asyncio.sleep(_RETRY_SECONDS)
                left = max(end - loop.time(), _RETRY_SECONDS)
                continue
            left = end - loop.time()
            if left <= 0 or answer[0]["job"]["state"] in _ENDED:
                return answer

    def _check_agent(self, session: Session) -> None:
        """Raise Error if the session's agent cannot access the job. It may have another job with the same ID."""
        if self._node in (None, session.node) or self._shared_outbox and self._shared_outbox == session.shared_outbox:
            return
        where = "in the shared outbox of" if self._shared_outbox else "on"
        problem = f'the job {self.id} is stored {where} the agent "{self._node}", not on "{session.node}"; connect to that agent'
        raise Error("agent_replaced", problem)

    async def _ask(self, method: str, timeout: float, fields: Frame, waits: bool = False) -> Result:
        loop = asyncio.get_running_loop()
        what = f"{method}() of the job {self.id}"
        end = loop.time() + timeout
        deadline = max(end, loop.time() + _CONNECT_SECONDS) if waits else end

        def begin(lane: Lane[Session]) -> tuple[int, asyncio.Future[Result]]:
            session = lane.session
            self._check_agent(session)
            if waits and self._connection.calls.is_closed:  # the client started to close while this call was queued
                raise Error("canceled", f"{what} failed: the client was closed")
            left = duration(min(end - loop.time(), LONGEST_CALL_SECONDS))
            form = call_template("job", options(id=self.id, timeout=left, wait=waits, **fields))
            return session.call_outside_window(form, deadline) if waits else session.call(lane, form, b"", deadline)

        try:
            return await call_agent(self._connection, what, ("job", None), 0, deadline, begin, may_repeat=method != "retry")
        except Error as e:
            if "action" not in fields:
                drop_outcome(e)  # NOT_DELIVERED would invite the caller to store the job again
            raise


class StoredValue(Stored):
    """A Stored that is also a job handle. It is compared, copied and pickled as a plain Stored."""

    def _plain(self) -> Stored:
        return Stored(self.id, self.receiver, self.warning)

    def __eq__(self, other: object) -> bool:
        return self._plain() == other

    def __hash__(self) -> int:
        return hash(self._plain())

    def __repr__(self) -> str:
        return repr(self._plain())

    def __reduce__(self) -> tuple[Any, ...]:
        return Stored, (self.id, self.receiver, self.warning)


class StoredJob(StoredValue, Job):
    """The result of Client.outbox. It has the fields of Stored and the methods of Job."""


def stored_job(connection: Connection, result: Frame) -> StoredJob:
    stored = result["stored"]
    job = StoredJob(stored["id"], stored["receiver"], stored.get("warning"))
    job._connection = connection
    job._node = connection.node
    job._shared_outbox = connection.shared_outbox if job.id.startswith("@") else ""
    return job


def _status(answer: Result) -> JobStatus:
    known = {name: value for name, value in answer[0]["job"].items() if name in JobStatus.__annotations__}
    for name in known.keys() & {"at", "ended"}:
        known[name] = parse_time(known[name])
    return JobStatus(**known)


def _lack_of_result(status: JobStatus) -> Error:
    job = f"the job {status.id}"
    if status.state == "done":
        return Error("no_result", f"{job} is done, but has no result: {status.why or 'it was stored without result=True'}")
    if status.state == "failed":
        outcome = HANDLER_FAILED if status.reason == "failed" else None
        return Error("job_failed", f"{job} has failed: {status.why or status.reason}; call retry() to run it again", outcome)
    if status.state == "cancelled":
        return Error("job_cancelled", f"{job} was cancelled")
    return Error("timeout", f"{job} is still {status.state}; call result() again, or use a longer timeout")
