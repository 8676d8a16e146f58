"""The client for programs without asyncio. Its methods are those of parley.Client, and any thread may call them.

The connection has a thread of its own, which also calls on_error and on_lagged. Those and a token function must not use the client.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import functools
import inspect
import itertools
import os
import queue
import sys
import threading
from collections import deque
from typing import TYPE_CHECKING, Any, Callable, Coroutine, Iterable, Iterator, TypeVar, overload

import parley
from ._changes import Change, Changes
from ._client import stop_on_signals
from ._connection import FORKED
from ._errors import NOT_DELIVERED, Error, require_plain
from ._frames import DEFAULT_TIMEOUT
from ._messages import Message
from ._receivers import Handler, OnLagged
from ._token import Token

if TYPE_CHECKING:
    from ssl import SSLContext

    from typing_extensions import Concatenate, ParamSpec

    _P = ParamSpec("_P")

__all__ = ["Client", "Hold", "Listener", "Map", "Subscription", "Watch", "connect"]

_T = TypeVar("_T")

_BATCH_CHANGES = 256  # that a watch takes with one change of threads

_calling = threading.local()  # its attribute "handlers" is the _HandlerThreads that the thread belongs to


def connect(*, agent: str | None = None, socket: str | None = None, url: str | Iterable[str] | None = None, token: Token | None = None,
            ssl: SSLContext | None = None, wait: float = 0, on_error: Callable[[Error], object] | None = None) -> Client:
    """Return a connected client; see parley.connect. A client that is still open when the program exits is flushed."""
    return Client(parley.connect(agent=agent, socket=socket, url=url, token=token, ssl=ssl, wait=wait, on_error=on_error))


class _LoopThread:
    """An event loop in a thread of its own."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._lock = threading.Lock()  # keeps work from being handed to a loop that has stopped
        self.is_stopped = False
        self._pid = os.getpid()
        self._thread = threading.Thread(target=self._serve, name="parley", daemon=True)
        self._thread.start()

    @property
    def is_forked(self) -> bool:
        """Whether this process is a fork, which lacks the thread."""
        return os.getpid() != self._pid

    def _serve(self) -> None:
        self._loop.run_forever()
        self._loop.run_until_complete(self._finish_tasks())
        self._loop.close()

    async def _finish_tasks(self) -> None:
        """Let the calls of other threads return their errors, and cancel those that do not."""
        if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            _, pending = await asyncio.wait(tasks, timeout=0.1)
            for task in pending:
                task.cancel()
            await asyncio.wait(tasks, timeout=0.1)

    def run(self, work: Coroutine[Any, Any, _T]) -> _T:
        """Run work in the loop, and wait for it. An exception in this thread, such as that of Ctrl-C, cancels it."""
        if self.is_forked:
            work.close()
            raise Error("usage", FORKED, NOT_DELIVERED)
        with self._lock:
            if self.is_stopped or threading.current_thread() is self._thread:
                work.close()
                problem = "the client is closed" if self.is_stopped else "on_error, on_lagged and token cannot use the blocking client"
                raise Error("usage", problem, NOT_DELIVERED)
            future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result()
        finally:
            future.cancel()

    def soon(self, function: Callable[[], object]) -> None:
        """Call function in the loop, unless that has ended. A signal handler may use it."""
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(function)

    def stop(self) -> None:
        with self._lock:
            if not self.is_stopped:
                self.is_stopped = True
                self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()


class _HandlerThreads:
    """Runs a blocking handler for the event loop, in at most one thread for each slot.

    The threads are daemons, since a handler cannot be interrupted and must not keep a program alive after Ctrl-C.
    """

    def __init__(self, loop: _LoopThread, handler: Handler) -> None:
        require_plain("a handler of parley.blocking", handler)
        self.loop = loop
        self._handler = handler
        self._jobs: queue.SimpleQueue[tuple[Message, asyncio.Future[object]] | None] = queue.SimpleQueue()
        self._threads = 0
        self._running = 0

    async def handle(self, message: Message) -> object:
        self._running += 1
        try:
            if self._running > self._threads:
                threading.Thread(target=self._work, name="parley handler", daemon=True).start()
                self._threads += 1
            result = asyncio.get_running_loop().create_future()
            self._jobs.put((message, result))
            try:
                return await asyncio.shield(result)
            except asyncio.CancelledError:
                return await result  # the message keeps its slot until the handler returns
        finally:
            self._running -= 1

    def _work(self) -> None:
        _calling.handlers = self
        while job := self._jobs.get():
            message, result = job
            try:
                value = self._handler(message)
                if inspect.iscoroutine(value):
                    value.close()
                    raise TypeError("a handler of parley.blocking returned a coroutine, which nothing would run")
                self.loop.soon(functools.partial(_settle, result, value, None))
            except BaseException as e:
                # A future cannot carry StopIteration, and SystemExit would end the event loop.
                fits = isinstance(e, Exception) and not isinstance(e, StopIteration)
                self.loop.soon(functools.partial(_settle, result, None, e if fits else RuntimeError(repr(e))))

    def stop(self) -> None:
        for _ in range(self._threads):
            self._jobs.put(None)


def _settle(result: asyncio.Future[object], value: object, exception: BaseException | None) -> None:
    if result.done():
        return
    if exception is None:
        result.set_result(value)
    else:
        result.set_exception(exception)


def _blocking(method: Callable[Concatenate[parley.Client, _P], Coroutine[Any, Any, _T]]) -> Callable[Concatenate[Client, _P], _T]:
    @functools.wraps(method)
    def call(self: Client, /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return self._loop.run(method(self._client, *args, **kwargs))

    return call


class Client:
    """A connection to an agent; see connect and parley.Client."""

    def __init__(self, client: parley.Client) -> None:
        self._client = client
        self._loop = _LoopThread()
        try:
            self._loop.run(client.__aenter__())
        except BaseException:
            self._loop.stop()
            raise
        atexit.register(self._at_exit)

    def __enter__(self) -> Client:
        return self

    def __exit__(self, exception_type: object, *_: object) -> None:
        if exception_type is None:
            self.close()
        else:
            self._end(self._client._abort(is_failure=exception_type is not SystemExit))

    @property
    def node(self) -> str:
        """The name of the agent's node."""
        return self._client.node

    @property
    def connected(self) -> bool:
        """Whether the client has a connection at this moment."""
        return self._client.connected

    send = _blocking(parley.Client.send)
    request = _blocking(parley.Client.request)
    outbox = _blocking(parley.Client.outbox)
    broadcast = _blocking(parley.Client.broadcast)
    push = _blocking(parley.Client.push)
    publish = _blocking(parley.Client.publish)
    flush = _blocking(parley.Client.flush)

    def listen(self, topics: str | Iterable[str] | None, handler: Handler, *, group: str | Iterable[str] = (), slots: int = 1,
               answer: bool = True, watch: bool = False, limit: int | None = None, timeout: float | None = None,
               on_lagged: OnLagged | None = None) -> Listener:
        """See parley.Client.listen. Handlers run in threads, which cannot be cancelled: a long one checks Message.cancelled."""
        threads = _HandlerThreads(self._loop, handler)
        return self._start(threads, self._client.listen(
            topics, threads.handle, group=group, slots=slots, answer=answer, watch=watch, limit=limit, timeout=timeout, on_lagged=on_lagged,
        ))

    @overload
    def subscribe(self, topic: str, handler: None = None, *, group: str | None = None, slots: int = 1,
                  limit: int | None = None, on_lagged: OnLagged | None = None) -> Subscription:
        ...

    @overload
    def subscribe(self, topic: str, handler: Handler, *, group: str | None = None, slots: int = 1,
                  limit: int | None = None, on_lagged: OnLagged | None = None) -> Listener:
        ...

    def subscribe(self, topic: str, handler: Handler | None = None, *, group: str | None = None, slots: int = 1,
                  limit: int | None = None, on_lagged: OnLagged | None = None) -> Subscription | Listener:
        """See parley.Client.subscribe. Without a handler, iterate with "for"."""
        if handler is None:
            subscribing = self._client.subscribe(topic, group=group, slots=slots, limit=limit, on_lagged=on_lagged)
            return Subscription(self._loop, self._loop.run(subscribing))
        threads = _HandlerThreads(self._loop, handler)
        return self._start(threads, self._client.subscribe(topic, threads.handle, group=group, slots=slots, limit=limit, on_lagged=on_lagged))

    def _start(self, threads: _HandlerThreads, beginning: Coroutine[Any, Any, parley.Listener]) -> Listener:
        async def begin() -> parley.Listener:
            listener = await beginning
            listener._ended.add_done_callback(lambda _: threads.stop())
            return listener

        return Listener(threads, self._loop.run(begin()))

    def map(self, name: str, *, timeout: float = DEFAULT_TIMEOUT, wait: bool = False) -> Map:
        """See parley.Client.map."""
        return Map(self._loop, self._client.map(name, timeout=timeout, wait=wait))

    def serve(self, grace: float | None = None) -> None:
        """See parley.Client.serve. Only the main thread gets signals."""
        self._forbid_in_handler("serve")
        with stop_on_signals(self.stop):
            self._loop.run(self._client.serve(grace))

    def stop(self) -> None:
        """Do to serve what SIGTERM does. A handler may call it."""
        self._loop.soon(self._client.stop)

    def drain(self, grace: float | None = None) -> None:
        """See parley.Client.drain."""
        self._forbid_in_handler("drain")
        self._loop.run(self._client.drain(grace))

    def close(self, grace: float | None = None) -> None:
        """See parley.Client.close."""
        self._forbid_in_handler("close")
        self._end(self._client.close(grace))

    def _at_exit(self) -> None:
        self._end(self._client._abort(is_failure=hasattr(sys, "last_value")))  # an uncaught exception sets it

    def _end(self, closing: Coroutine[Any, Any, None]) -> None:
        atexit.unregister(self._at_exit)
        if self._loop.is_stopped or self._loop.is_forked:
            closing.close()
            return
        try:
            self._loop.run(closing)
        finally:
            self._loop.stop()

    def _forbid_in_handler(self, method: str) -> None:
        handlers = getattr(_calling, "handlers", None)
        if handlers and handlers.loop is self._loop:
            raise Error("usage", f"{method} would wait for the handler that calls it; call stop instead")


class Listener:
    """A listener or subscription that calls a handler; see parley.Listener."""

    def __init__(self, threads: _HandlerThreads, listener: parley.Listener) -> None:
        self._threads = threads
        self._listener = listener

    def wait(self) -> None:
        """Wait until it has ended. Raise the error if the agent ended it for good."""
        self._threads.loop.run(self._listener.wait())

    def drain(self) -> None:
        """Handle the messages that the agent has accepted, and end. In one of its own handlers, it does not wait."""
        self._threads.loop.soon(self._listener.begin_drain)
        if getattr(_calling, "handlers", None) is not self._threads:
            self.wait()

    def cancel(self) -> None:
        """End at once. The senders of unanswered messages get UNKNOWN."""
        self._threads.loop.soon(self._listener.cancel)


class Subscription:
    """A subscription to iterate over, from one thread; see parley.Subscription."""

    def __init__(self, loop: _LoopThread, subscription: parley.Subscription) -> None:
        self._loop = loop
        self._subscription = subscription
        self._batch: deque[Message] = deque()  # saves a change of threads for each message

    def drain(self) -> None:
        """Take no new messages. The loop ends after those that the agent has accepted."""
        self._loop.soon(self._subscription.drain)

    def cancel(self) -> None:
        """End at once. The senders of unanswered messages get UNKNOWN."""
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
        if not batch and not self._loop.is_stopped:
            batch.extend(self._loop.run(self._next_batch()))
        if not batch:
            raise StopIteration
        return batch.popleft()

    async def _next_batch(self) -> list[Message]:
        async for message in self._subscription:
            return [message, *self._subscription._take_unanswered()]
        return []


class Map:
    """A map that the agent shares with other nodes; see parley.Map."""

    def __init__(self, loop: _LoopThread, shared: parley.Map) -> None:
        self._loop = loop
        self._map = shared

    @property
    def sync(self) -> str | None:
        """See parley.Map.sync."""
        return self._map.sync

    def get(self, key: str, default: object = None) -> Any:
        """Return the value of key, or default if the map has no such key."""
        return self._loop.run(self._map.get(key, default))

    def set(self, key: str, value: object) -> None:
        """See parley.Map.set."""
        self._loop.run(self._map.set(key, value))

    def set_default(self, key: str, value: object) -> None:
        """See parley.Map.set_default."""
        self._loop.run(self._map.set_default(key, value))

    def delete(self, key: str) -> None:
        """See parley.Map.delete."""
        self._loop.run(self._map.delete(key))

    def list(self, prefix: str = "") -> dict[str, Any]:
        """See parley.Map.list."""
        return self._loop.run(self._map.list(prefix))

    def watch(self, prefix: str = "") -> Watch:
        """See parley.Map.watch."""
        return Watch(self._loop, self._loop.run(self._map.watch(prefix)))

    def hold(self, key: str, value: object) -> Hold:
        """See parley.Map.hold."""
        return Hold(self._loop, self._loop.run(self._map.hold(key, value)))


class Watch:
    """The changes of a map, for one loop; see parley.Watch."""

    def __init__(self, loop: _LoopThread, watch: parley.Watch) -> None:
        self._loop = loop
        self._watch = watch
        self._is_cancelled = False

    def cancel(self) -> None:
        """End the watch and its loop, from any thread."""
        self._is_cancelled = True
        self._loop.soon(self._watch.cancel)

    def __iter__(self) -> Iterator[Change]:
        changes = self._watch._claim()
        try:
            while not self._loop.is_stopped and (batch := self._loop.run(self._next_batch(changes))):
                for change in batch:
                    if self._is_cancelled:
                        return
                    yield change
        finally:
            self.cancel()

    async def _next_batch(self, changes: Changes) -> list[Change]:
        first = await changes.next()
        return [first, *itertools.islice(iter(changes.take, None), _BATCH_CHANGES)] if first else []


class Hold:
    """A held key; see parley.Hold."""

    def __init__(self, loop: _LoopThread, hold: parley.Hold) -> None:
        self._loop = loop
        self._hold = hold

    def __enter__(self) -> Hold:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def set(self, value: object) -> None:
        """See parley.Hold.set."""
        self._loop.run(self._hold.set(value))

    def release(self) -> None:
        """See parley.Hold.release."""
        if not self._loop.is_stopped and not self._loop.is_forked:
            self._loop.run(self._hold.release())
