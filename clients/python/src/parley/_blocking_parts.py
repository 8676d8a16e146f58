"""The objects that a blocking client returns. Each class forwards its calls to the asyncio class of the same name.
"""

from __future__ import annotations

import itertools
from collections import deque
from typing import Any, Callable, Coroutine, Iterator, Protocol, TypeVar

from ._arguments import Timeout, text
from ._changes import Change, Changes
from ._client import Client as AsyncClient
from ._engines import Engines
from ._frames import DEFAULT_TIMEOUT
from ._jobs import Job as AsyncJob, JobStatus, StoredValue
from ._listener import Listener as AsyncListener
from ._maps import Hold as AsyncHold, Map as AsyncMap, Watch as AsyncWatch
from ._messages import Message, Reply
from ._subscription import Subscription as AsyncSubscription

_T = TypeVar("_T")

_BATCH_CHANGES = 256  # changes that a watch fetches per thread switch


class _Owner(Protocol):
    _engines: Engines


class _Part:
    """Base class for objects that are bound to one process's event loop. The reference to the client prevents its
    garbage collection.
    """

    def __init__(self, client: _Owner) -> None:
        self._client = client
        self._loop = client._engines.current().loop


class Listener(_Part):
    """A listener or subscription that calls a handler; see parley.Listener."""

    def __init__(self, client: _Owner, listener: AsyncListener) -> None:
        super().__init__(client)
        self._listener = listener

    def wait(self) -> None:
        """Wait until the listener stops. Raise the error if the agent closed it permanently."""
        self._loop.run(self._listener.wait())

    def drain(self) -> None:
        """Stop gracefully, after handling the messages that the agent has already accepted.

        When called from one of the listener's own handlers, this returns without waiting.
        """
        self._loop.soon(self._listener.begin_drain)
        if not self._listener._is_calling():
            self.wait()

    def cancel(self) -> None:
        """Stop immediately. The senders of unanswered messages get the outcome UNKNOWN."""
        self._loop.soon(self._listener.cancel)


class Subscription(_Part):
    """A subscription to iterate over, from one thread; see parley.Subscription."""

    def __init__(self, client: _Owner, subscription: AsyncSubscription) -> None:
        super().__init__(client)
        self._subscription = subscription
        self._batch: deque[Message] = deque()  # avoids a thread switch for each message

    def drain(self) -> None:
        """Stop accepting messages. The loop exits after the messages that the agent has already accepted."""
        self._loop.soon(self._subscription.drain)

    def cancel(self) -> None:
        """Stop immediately. The senders of unanswered messages get the outcome UNKNOWN."""
        self._batch = deque()
        self._loop.soon(self._subscription.cancel)

    def __enter__(self) -> Subscription:
        return self

    def __exit__(self, exception_type: object, *_: object) -> None:
        if exception_type is None:
            self._loop.soon(self._subscription._release)
        self.cancel()

    def __iter__(self) -> Iterator[Message]:
        return self

    def __next__(self) -> Message:
        batch = self._batch
        message = batch.popleft() if batch else self.next()
        if message is None:
            raise StopIteration
        return message

    def next(self, timeout: Timeout = None) -> Message | None:
        """Return the next message, or None if the subscription has stopped.

        Raise TimeoutError if no message arrives within timeout. The subscription stays active.
        """
        batch = self._batch
        if not batch:
            batch.extend(self._loop.run(self._next_batch(timeout), if_stopped=list))
        return batch.popleft() if batch else None

    async def _next_batch(self, timeout: Timeout) -> list[Message]:
        message = await self._subscription.next(timeout)
        return [message, *self._subscription._take_unanswered()] if message else []


class Job:
    """A stored job; see parley.Job."""

    __slots__ = ("_client", "_node", "_shared_outbox", "__dict__")  # so that vars() of a StoredJob has only the fields of Stored

    def __init__(self, client: _Owner, id: str) -> None:
        self.id = text("the job's id", id)
        self._client = client
        self._node: str | None = None
        self._shared_outbox = ""

    def __repr__(self) -> str:
        return f"<Job {self.id}>"

    def _run(self, method: Callable[[AsyncJob, Timeout], Coroutine[Any, Any, _T]], timeout: Timeout) -> _T:
        engine = self._client._engines.current()
        return engine.loop.run(method(AsyncJob(engine.connection, self.id, self._node, self._shared_outbox), timeout))

    def status(self, timeout: Timeout = DEFAULT_TIMEOUT) -> JobStatus:
        """Return the job's current status. See parley.Job.status."""
        return self._run(AsyncJob.status, timeout)

    def wait(self, timeout: Timeout = None) -> JobStatus:
        """Wait until the job finishes or timeout expires, and return its status. The wait continues across agent restarts.

        See parley.Job.wait.
        """
        return self._run(AsyncJob.wait, timeout)

    def result(self, timeout: Timeout = None) -> Reply:
        """Wait for the job, and return its handler's reply. The reply's node is the node or group that the job was sent to.

        See parley.Job.result.
        """
        return self._run(AsyncJob.result, timeout)

    def cancel(self, timeout: Timeout = DEFAULT_TIMEOUT) -> JobStatus:
        """Cancel the job, even if it is running, and return its new status. A job that is already done is unaffected.

        See parley.Job.cancel.
        """
        return self._run(AsyncJob.cancel, timeout)

    def retry(self, timeout: Timeout = DEFAULT_TIMEOUT) -> JobStatus:
        """Start a failed or delayed job now, and return its new status. Raise RefusedError if the job is done or canceled.

        See parley.Job.retry.
        """
        return self._run(AsyncJob.retry, timeout)


class StoredJob(StoredValue, Job):
    """The result of Client.outbox. It has the fields of parley.Stored and the methods of Job."""


class Map:
    """A map that the agent shares with other nodes; see parley.Map."""

    def __init__(self, client: _Owner, open_map: Callable[[AsyncClient], AsyncMap]) -> None:
        self._client = client
        self._open_map = open_map
        self._map = open_map(client._engines.model)  # validates the arguments

    def _run(self, call: Callable[[AsyncMap], Coroutine[Any, Any, _T]]) -> _T:
        engine = self._client._engines.current()
        if self._map._access.connection is not engine.connection:  # first use in this process
            self._map = self._open_map(engine.client)
        return engine.loop.run(call(self._map))

    @property
    def sync(self) -> str | None:
        """The sync state in the agent's latest response: "caught_up", "alone", "behind" or "conflict". None before the first call.

        See parley.Map.sync.
        """
        return self._map.sync

    def get(self, key: str, default: object = None) -> Any:
        """Return the value of key, or default if the map has no such key."""
        return self._run(lambda shared: shared.get(key, default))

    def set(self, key: str, value: object) -> None:
        """Set a key. If several nodes write it concurrently, the last write wins. See parley.Map.set."""
        self._run(lambda shared: shared.set(key, value))

    def set_default(self, key: str, value: object) -> None:
        """Set a default value, which never overrides a set or delete of the key on any node. See parley.Map.set_default."""
        self._run(lambda shared: shared.set_default(key, value))

    def delete(self, key: str) -> None:
        """Delete a key. Deleting a missing key is not an error. See parley.Map.delete."""
        self._run(lambda shared: shared.delete(key))

    def list(self, prefix: str = "") -> dict[str, Any]:
        """Return the keys that start with prefix and their values, sorted by key. See parley.Map.list."""
        return self._run(lambda shared: shared.list(prefix))

    def watch(self, prefix: str = "") -> Watch:
        """Watch the keys that start with prefix. The watch yields a "set" for each existing key, then "ready", then each change.

        See parley.Map.watch.
        """
        return Watch(self._client, self._run(lambda shared: shared.watch(prefix)))

    def hold(self, key: str, value: object) -> Hold:
        """Set a key in an owned map for as long as the client is connected. The key is restored after each reconnect.

        See parley.Map.hold.
        """
        return Hold(self._client, self._run(lambda shared: shared.hold(key, value)))


class Watch(_Part):
    """An iterator over the changes to a map; see parley.Watch."""

    def __init__(self, client: _Owner, watch: AsyncWatch) -> None:
        super().__init__(client)
        self._watch = watch
        self._is_cancelled = False

    def cancel(self) -> None:
        """Stop the watch and exit its loop. This is safe to call from any thread."""
        self._is_cancelled = True
        self._loop.soon(self._watch.cancel)

    def __iter__(self) -> Iterator[Change]:
        changes = self._watch._claim()
        try:
            while batch := self._loop.run(self._next_batch(changes), if_stopped=list):
                for change in batch:
                    if self._is_cancelled:
                        return
                    yield change
        finally:
            self.cancel()

    async def _next_batch(self, changes: Changes) -> list[Change]:
        first = await changes.next()
        return [first, *itertools.islice(iter(changes.take, None), _BATCH_CHANGES)] if first else []


class Hold(_Part):
    """A held key; see parley.Hold."""

    def __init__(self, client: _Owner, hold: AsyncHold) -> None:
        super().__init__(client)
        self._hold = hold

    def __enter__(self) -> Hold:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def set(self, value: object) -> None:
        """Replace the value atomically. If this fails, the key keeps its previous value. See parley.Hold.set."""
        self._loop.run(self._hold.set(value))

    def release(self) -> None:
        """Delete the key, and wait up to the map's timeout for the agent to confirm. See parley.Hold.release."""
        if not self._loop.is_forked:
            self._loop.run(self._hold.release(), if_stopped=lambda: None)
