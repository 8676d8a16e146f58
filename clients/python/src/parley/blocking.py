"""The client for programs without asyncio. Its methods are those of parley.Client, and any thread, greenlet or signal handler may call them.

The connection has a thread of its own, which also calls on_error and on_lagged. Those and a token function must not use the client.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import weakref
from collections import deque
from typing import TYPE_CHECKING, Any, Callable, Coroutine, Iterable, Iterator, TypeVar, overload

import parley
from ._changes import Change, Changes
from ._client import stop_on_signals
from ._engines import Engine, Engines
from ._errors import Error, require_plain
from ._frames import DEFAULT_TIMEOUT
from ._handler_threads import HandlerThreads, calling
from ._loop_thread import inherited_error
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


def connect(*, agent: str | None = None, socket: str | None = None, url: str | Iterable[str] | None = None, token: Token | None = None,
            ssl: SSLContext | None = None, wait: float = 0, on_error: Callable[[Error], object] | None = None, lazy: bool = False) -> Client:
    """Return a connected client; see parley.connect. A client that is dropped, or still open when the program exits, is flushed.

    With lazy it connects on first use, so a module can make it at import. In a forked process every client does that.
    Calls then wait for the agent within their timeout.
    """
    if lazy and wait:
        raise Error("usage", "wait has no effect with lazy=True, where each call waits for the agent within its timeout; leave wait out")
    return Client(parley.connect(agent=agent, socket=socket, url=url, token=token, ssl=ssl, wait=wait, on_error=on_error), lazy)


def _blocking(method: Callable[Concatenate[parley.Client, _P], Coroutine[Any, Any, _T]],
              is_quiet: bool = False) -> Callable[Concatenate[Client, _P], _T]:
    @functools.wraps(method)
    def call(self: Client, /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        engine = self._engines.current()
        if is_quiet:
            return engine.loop.run(_hand_over(engine, method, args, kwargs))
        return engine.loop.run(method(engine.client, *args, **kwargs))

    return call


async def _hand_over(engine: Engine, method: Callable[..., Coroutine[Any, Any, _T]], args: Iterable[Any], options: dict[str, Any]) -> _T:
    """Push or publish, and wait until the message has left the process, which may end without any hook."""
    result = await method(engine.client, *args, **options)
    if session := engine.connection.session:
        await session.hand_over(options.get("timeout", DEFAULT_TIMEOUT))
    return result


def _lag_callback(engine: Engine, on_lagged: OnLagged | None) -> OnLagged | None:
    require_plain("on_lagged", on_lagged)
    return None if on_lagged is None else engine.loop.callback(on_lagged)


class Client:
    """A connection to an agent; see connect and parley.Client."""

    def __init__(self, client: parley.Client, lazy: bool = False) -> None:
        self._engines = Engines(client)
        if not lazy:
            self._engines.connect()
        weakref.finalize(self, self._engines.drop).atexit = False

    def __enter__(self) -> Client:
        return self

    def __exit__(self, exception_type: object, *_: object) -> None:
        if exception_type is None:
            self.close()
        else:
            self._engines.abort(is_failure=exception_type is not SystemExit)

    @property
    def node(self) -> str:
        """The name of the agent's node. A client that has not connected yet does so now."""
        engine = self._engines.current()
        return engine.client.node or engine.loop.run(engine.connection.wait_for_session("asking for the node's name")).node

    @property
    def connected(self) -> bool:
        """Whether the client has a connection at this moment."""
        engine = self._engines.existing()
        return engine is not None and engine.client.connected

    send = _blocking(parley.Client.send)
    request = _blocking(parley.Client.request)
    outbox = _blocking(parley.Client.outbox)
    broadcast = _blocking(parley.Client.broadcast)
    push = _blocking(parley.Client.push, is_quiet=True)
    publish = _blocking(parley.Client.publish, is_quiet=True)
    flush = _blocking(parley.Client.flush)

    def listen(self, topics: str | Iterable[str] | None, handler: Handler, *, group: str | Iterable[str] = (), slots: int = 1,
               answer: bool = True, watch: bool = False, limit: int | None = None, timeout: float | None = None,
               on_lagged: OnLagged | None = None) -> Listener:
        """See parley.Client.listen. Handlers run in threads, which cannot be cancelled: a long one checks Message.cancelled."""
        engine = self._engines.current()
        on_lagged = _lag_callback(engine, on_lagged)
        threads = HandlerThreads(engine.loop, handler)
        return self._start(threads, engine.client.listen(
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
        engine = self._engines.current()
        on_lagged = _lag_callback(engine, on_lagged)
        if handler is None:
            subscribing = engine.client.subscribe(topic, group=group, slots=slots, limit=limit, on_lagged=on_lagged)
            return Subscription(self, engine.loop.run(subscribing))
        threads = HandlerThreads(engine.loop, handler)
        return self._start(threads, engine.client.subscribe(topic, threads.handle, group=group, slots=slots, limit=limit, on_lagged=on_lagged))

    def _start(self, threads: HandlerThreads, beginning: Coroutine[Any, Any, parley.Listener]) -> Listener:
        async def begin() -> parley.Listener:
            listener = await beginning
            listener._ended.add_done_callback(lambda _: threads.stop())
            return listener

        return Listener(self, threads, threads.loop.run(begin()))

    def map(self, name: str, *, timeout: float = DEFAULT_TIMEOUT, wait: bool = False) -> Map:
        """See parley.Client.map."""
        return Map(self, lambda client: client.map(name, timeout=timeout, wait=wait))

    def serve(self, grace: float | None = None) -> None:
        """See parley.Client.serve. Only the main thread gets signals."""
        self._forbid_in_handler("serve")
        engine = self._engines.current()
        if self._engines.has_only_inherited_work():
            raise inherited_error()
        with stop_on_signals(self.stop):
            engine.loop.run(engine.client.serve(grace))

    def stop(self) -> None:
        """Do to serve what SIGTERM does. A handler may call it."""
        with contextlib.suppress(Error):  # the client is closed
            engine = self._engines.current()
            engine.loop.soon(engine.client.stop)

    def drain(self, grace: float | None = None) -> None:
        """See parley.Client.drain."""
        self._forbid_in_handler("drain")
        if engine := self._engines.existing():
            engine.loop.run(engine.client.drain(grace))

    def close(self, grace: float | None = None) -> None:
        """See parley.Client.close."""
        self._forbid_in_handler("close")
        self._engines.close(grace)

    def _forbid_in_handler(self, method: str) -> None:
        engine = self._engines.existing()
        handlers = calling.get()
        if engine and (engine.loop.is_current or handlers and handlers.loop is engine.loop):
            raise Error("usage", f"{method} would wait for the handler or callback that calls it; call stop instead")


class _Part:
    """What a client has begun in one process. It keeps that client from being collected."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._loop = client._engines.current().loop


class Listener(_Part):
    """A listener or subscription that calls a handler; see parley.Listener."""

    def __init__(self, client: Client, threads: HandlerThreads, listener: parley.Listener) -> None:
        super().__init__(client)
        self._threads = threads
        self._listener = listener

    def wait(self) -> None:
        """Wait until it has ended. Raise the error if the agent ended it for good."""
        self._loop.run(self._listener.wait())

    def drain(self) -> None:
        """Handle the messages that the agent has accepted, and end. In one of its own handlers, it does not wait."""
        self._loop.soon(self._listener.begin_drain)
        if calling.get() is not self._threads:
            self.wait()

    def cancel(self) -> None:
        """End at once. The senders of unanswered messages get UNKNOWN."""
        self._loop.soon(self._listener.cancel)


class Subscription(_Part):
    """A subscription to iterate over, from one thread; see parley.Subscription."""

    def __init__(self, client: Client, subscription: parley.Subscription) -> None:
        super().__init__(client)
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
        if not batch:
            batch.extend(self._loop.run(self._next_batch(), if_stopped=list))
        if not batch:
            raise StopIteration
        return batch.popleft()

    async def _next_batch(self) -> list[Message]:
        async for message in self._subscription:
            return [message, *self._subscription._take_unanswered()]
        return []


class Map:
    """A map that the agent shares with other nodes; see parley.Map."""

    def __init__(self, client: Client, open_map: Callable[[parley.Client], parley.Map]) -> None:
        self._client = client
        self._open_map = open_map
        self._map = open_map(client._engines.model)  # which checks the arguments

    def _run(self, call: Callable[[parley.Map], Coroutine[Any, Any, _T]]) -> _T:
        engine = self._client._engines.current()
        if self._map._access.connection is not engine.connection:  # at the first use in this process
            self._map = self._open_map(engine.client)
        return engine.loop.run(call(self._map))

    @property
    def sync(self) -> str | None:
        """See parley.Map.sync."""
        return self._map.sync

    def get(self, key: str, default: object = None) -> Any:
        """Return the value of key, or default if the map has no such key."""
        return self._run(lambda shared: shared.get(key, default))

    def set(self, key: str, value: object) -> None:
        """See parley.Map.set."""
        self._run(lambda shared: shared.set(key, value))

    def set_default(self, key: str, value: object) -> None:
        """See parley.Map.set_default."""
        self._run(lambda shared: shared.set_default(key, value))

    def delete(self, key: str) -> None:
        """See parley.Map.delete."""
        self._run(lambda shared: shared.delete(key))

    def list(self, prefix: str = "") -> dict[str, Any]:
        """See parley.Map.list."""
        return self._run(lambda shared: shared.list(prefix))

    def watch(self, prefix: str = "") -> Watch:
        """See parley.Map.watch."""
        return Watch(self._client, self._run(lambda shared: shared.watch(prefix)))

    def hold(self, key: str, value: object) -> Hold:
        """See parley.Map.hold."""
        return Hold(self._client, self._run(lambda shared: shared.hold(key, value)))


class Watch(_Part):
    """The changes of a map, for one loop; see parley.Watch."""

    def __init__(self, client: Client, watch: parley.Watch) -> None:
        super().__init__(client)
        self._watch = watch
        self._is_cancelled = False

    def cancel(self) -> None:
        """End the watch and its loop, from any thread."""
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

    def __init__(self, client: Client, hold: parley.Hold) -> None:
        super().__init__(client)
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
        if not self._loop.is_forked:
            self._loop.run(self._hold.release(), if_stopped=lambda: None)
