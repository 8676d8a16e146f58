"""The tasks in which the handlers of an asyncio client run."""

from __future__ import annotations

import asyncio
from time import monotonic
from typing import Any

from ._executors import Calls, calls_of_worker, track_executors, wait_for_abandoned
from ._handling import finish_run, make_runner
from ._listener import Listener
from ._receivers import SLICE_SECONDS
from ._session import Session


class TaskListener(Listener):
    """A listener that runs its handler in up to one task per slot."""

    _starting: asyncio.Task[None] | None = None  # a worker that has not run yet

    async def _begin(self, session: Session) -> None:
        if self._has_jobs:
            track_executors(self._loop, until=self._ended)
        await super()._begin(session)

    def _is_calling(self) -> bool:
        return asyncio.current_task() in self._workers

    def _cancel_worker(self, worker: asyncio.Task[None]) -> None:
        worker.cancel()

    def _start_workers(self) -> None:
        if self._starting is None and len(self._workers) < self._slots and self._find_next() is not None:
            self._starting = self._loop.create_task(self._work(), name=f"parley {self._name}")
            self._workers[self._starting] = None

    async def _work(self) -> None:
        """Handle messages until none may start or the time slice is used up.

        While messages are waiting, one more worker is always scheduled, in case this handler suspends. Handlers that
        never suspend therefore need only two tasks for a whole batch.
        """
        worker, queue, workers = self._starting, self._queue, self._workers
        assert worker
        self._starting = None
        in_executors: Calls = {}
        base = self._context.copy()
        base.run(calls_of_worker.set, in_executors)
        runner: Any = make_runner(self._handler, self._encode)
        run = runner.send
        run(None)
        slice_ends = monotonic() + SLICE_SECONDS
        try:
            while message := self._take_next():
                head = message._head
                workers[worker] = message
                if not queue:
                    self._is_idle = True
                elif self._starting is None and len(workers) < self._slots:
                    self._wake()
                context = base.copy()
                outcome = context.run(run, message)
                if type(outcome) is not bytes:
                    try:
                        outcome = await finish_run(runner, context, outcome)
                    finally:
                        if head.cancelled:  # keep the slot until the threads that the handler awaited have finished
                            await wait_for_abandoned(in_executors)
                if head.seq is not None or self._unhandled or type(outcome) is not bytes:
                    self._conclude(message, outcome)
                if head.lane:
                    self._leave_lane(head)
                if monotonic() > slice_ends:
                    self._quick_replies = 0
                    return  # let the event loop read cancellations; another worker continues
                if head.cancelled:
                    return  # the cancellation of this task must not reach another message
        except asyncio.CancelledError:
            self._answer_error(head, "the handler was cancelled")
            raise
        finally:
            self._free_slot(worker)
            self._wake()
            if self._session:
                self._session.write_now()
