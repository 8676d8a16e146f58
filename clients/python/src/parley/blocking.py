"""The synchronous client, for programs without asyncio.

It has the same methods as parley.Client, and they are safe to call from any thread, greenlet or signal handler.

The connection runs in a background thread, which also calls on_error and on_lagged. Those callbacks and a token
function must not use the client. With gevent 21.1 or newer, a call blocks only its greenlet, and handlers and callbacks
run in greenlets.

The agent receives every push and publish that has returned, even if the process then calls os._exit or is killed. The
exception is a call that returns because its timeout expired while the agent was slow to read, which on_error reports
with the code "lagged". Use confirm=True or flush to detect failures in the agent. A program that exits without close is
flushed, and that flush gives up on an unresponsive agent after about 6 seconds.

Each call switches threads twice. Concurrent calls share some of that cost, but the asyncio client is always cheaper.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import weakref
from typing import TYPE_CHECKING, Any, Callable, Coroutine, Generator, Iterable, Literal, Mapping, TypeVar, overload

from ._arguments import Key, Seconds, Timeout, call_timeout, message_options, require_plain, time_limit
from ._blocking_parts import Hold, Job, Listener, Map, StoredJob, Subscription, Watch
from ._client import Client as AsyncClient, connect as async_connect
from ._engines import Engine, Engines
from ._errors import Error, Published
from ._frames import DEFAULT_TIMEOUT, Encode, encode_body
from ._handler_threads import calling
from ._jobs import StoredJob as AsyncStoredJob
from ._loop_thread import inherited_error
from ._query import NodeResult, Query, Target
from ._receivers import Handler, OnLagged
from ._signals import stop_on_signals
from ._token import Token

if TYPE_CHECKING:
    from ssl import SSLContext

    from typing_extensions import Concatenate, ParamSpec

    _P = ParamSpec("_P")

__all__ = ["Client", "Hold", "Job", "Listener", "Map", "StoredJob", "Subscription", "Watch", "connect"]

_T = TypeVar("_T")


def connect(*, agent: str | None = None, socket: str | None = None, url: str | Iterable[str] | None = None, token: Token | None = None,
            ssl: SSLContext | None = None, wait: Seconds = 0, on_error: Callable[[Error], object] | None = None,
            encode: Encode | None = None, lazy: bool = False) -> Client:
    """Return a connected client; see parley.connect. The client is flushed if it is garbage collected or the program exits.

    With lazy=True, the client connects on first use, so you can create it at import time. After a fork, every client
    reconnects on first use. In both cases, a call waits for the agent within its own timeout.
    """
    if lazy and wait:
        raise Error("usage", "wait has no effect with lazy=True, where each call waits for the agent within its timeout; omit wait")
    return Client(async_connect(agent=agent, socket=socket, url=url, token=token, ssl=ssl, wait=wait, on_error=on_error, encode=encode), lazy)


def _blocking(method: Callable[Concatenate[AsyncClient, _P], Coroutine[Any, Any, _T]],
              is_quiet: bool = False) -> Callable[Concatenate[Client, _P], _T]:
    names = list(inspect.signature(method).parameters)[1:]
    body_position = names.index("body") if "body" in names else len(names)

    @functools.wraps(method)
    def call(self: Client, /, *args: Any, **options: Any) -> _T:
        engine = self._engines.current()
        # Encode in the caller's thread, because an encode hook may block or use that thread's database connection.
        if len(args) == body_position + 1:
            args = (*args[:-1], encode_body(args[-1], engine.client._encode))
        elif "body" in options:
            options["body"] = encode_body(options["body"], engine.client._encode)
        return engine.loop.run(_hand_over(engine, method, args, options) if is_quiet else method(engine.client, *args, **options))

    return call


def _with_handle(outbox: Callable[Concatenate[Client, _P], AsyncStoredJob]) -> Callable[Concatenate[Client, _P], StoredJob]:
    @functools.wraps(outbox)
    def call(self: Client, /, *args: _P.args, **options: _P.kwargs) -> StoredJob:
        stored = outbox(self, *args, **options)
        job = StoredJob(stored.id, stored.receiver, stored.warning)
        job._client = self
        job._node = stored._node
        job._shared_outbox = stored._shared_outbox
        return job

    return call


async def _hand_over(engine: Engine, method: Callable[..., Coroutine[Any, Any, _T]], args: Iterable[Any], options: dict[str, Any]) -> _T:
    """Push or publish, and wait until the message would survive an exit of the process, which may happen without any
    exit hook.
    """
    result = await method(engine.client, *args, **options)
    is_confirmed = result is not None or options.get("confirm")
    if not is_confirmed and (session := engine.connection.session):
        await session.hand_over(call_timeout(options.get("timeout", DEFAULT_TIMEOUT)))
    return result


def _lag_callback(engine: Engine, on_lagged: OnLagged | None) -> OnLagged | None:
    require_plain("on_lagged", on_lagged)
    return None if on_lagged is None else engine.loop.callback(on_lagged)


class Client:
    """A connection to an agent; see connect and parley.Client."""

    def __init__(self, client: AsyncClient, lazy: bool = False) -> None:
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
        """The name of the agent's node. Reading this connects a lazy client."""
        engine = self._engines.current()
        return engine.client.node or engine.loop.run(engine.connection.wait_for_session("asking for the node's name")).node

    @property
    def connected(self) -> bool:
        """Whether the client is currently connected."""
        engine = self._engines.existing()
        return engine is not None and engine.client.connected

    send = _blocking(AsyncClient.send)
    request = _blocking(AsyncClient.request)
    outbox = _with_handle(_blocking(AsyncClient.outbox))
    broadcast = _blocking(AsyncClient.broadcast)
    push = _blocking(AsyncClient.push, is_quiet=True)
    flush = _blocking(AsyncClient.flush)
    members = _blocking(AsyncClient.members)
    _publish: Callable[..., Published | None] = _blocking(AsyncClient.publish, is_quiet=True)

    @overload
    def publish(self, topic: str, body: object = ..., *, timeout: Timeout = ..., headers: Mapping[str, str] | None = ...,
                keep: bool = ..., acked: Literal[True], require: bool = ..., confirm: bool = ...) -> Published:
        ...

    @overload
    def publish(self, topic: str, body: object = ..., *, timeout: Timeout = ..., headers: Mapping[str, str] | None = ...,
                keep: bool = ..., acked: bool = ..., require: Literal[True], confirm: bool = ...) -> Published:
        ...

    @overload
    def publish(self, topic: str, body: object = ..., *, timeout: Timeout = ..., headers: Mapping[str, str] | None = ...,
                keep: bool = ..., acked: bool = ..., require: bool = ..., confirm: Literal[True]) -> Published:
        ...

    @overload
    def publish(self, topic: str, body: object = ..., *, timeout: Timeout = ..., headers: Mapping[str, str] | None = ...,
                keep: bool = ..., acked: bool = ..., require: bool = ..., confirm: bool = ...) -> Published | None:
        ...

    def publish(self, topic: str, body: object = None, *, timeout: Timeout = DEFAULT_TIMEOUT, headers: Mapping[str, str] | None = None,
                keep: bool = False, acked: bool = False, require: bool = False, confirm: bool = False) -> Published | None:
        """Publish a message to the subscribers of a topic. See parley.Client.publish.

        This returns once the message would survive the program's exit. Through a gateway, that takes one round trip.
        """
        return self._publish(topic, body, timeout=timeout, headers=headers, keep=keep, acked=acked, require=require, confirm=confirm)

    def request_all(self, topic: str, body: object = None, *, to: Target, timeout: Timeout = DEFAULT_TIMEOUT,
                    headers: Mapping[str, str] | None = None, wait: bool = False, ttl: Seconds | None = None,
                    key: Key | None = None, idempotent: bool = False, parallel: int | None = None,
                    fail_fast: bool = False, alive: bool = False) -> Generator[NodeResult, None, None]:
        """Send a request to every node of to, or to all nodes for "*", and yield each node's result. See parley.Client.request_all.

        Iterate with "for", which starts the query. Leaving the loop cancels the running requests; if you keep a
        reference to the iterator, call its close method.
        """
        engine = self._engines.current()
        more = message_options(headers, ttl, key, wait=wait, idempotent=idempotent)
        query = Query(engine.connection, to, topic, encode_body(body, engine.client._encode), timeout, more, parallel, fail_fast, alive)
        return self._results(engine, query)

    def _results(self, engine: Engine, query: Query) -> Generator[NodeResult, None, None]:
        """Yield the results of a query. As a method, the generator keeps the client from being garbage collected."""
        def take_after_close() -> NodeResult | None:
            engine.loop.stop()  # waits until the loop's thread has stored the last results
            return query.take()

        try:
            while result := engine.loop.run(query.next(), if_stopped=take_after_close):
                yield result
        finally:
            engine.loop.soon(query.cancel)

    def job(self, id: str) -> Job:
        """Return a handle for a job that was stored on this agent, by any program. This does not contact the agent.

        See parley.Client.job.
        """
        return Job(self, id)

    def listen(self, topics: str | Iterable[str] | None, handler: Handler, *, group: str | Iterable[str] = (), slots: int = 1,
               answer: bool = True, watch: bool = False, limit: int | None = None, timeout: Seconds | None = None,
               on_lagged: OnLagged | None = None) -> Listener:
        """See parley.Client.listen. Handlers run in threads, which cannot be canceled, so a long handler should check Message.cancelled."""
        engine = self._engines.current()
        on_lagged = _lag_callback(engine, on_lagged)
        return Listener(self, engine.loop.run(engine.client.listen(
            topics, handler, group=group, slots=slots, answer=answer, watch=watch, limit=limit, timeout=timeout, on_lagged=on_lagged,
        )))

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
        return Listener(self, engine.loop.run(engine.client.subscribe(topic, handler, group=group, slots=slots, limit=limit, on_lagged=on_lagged)))

    def map(self, name: str, *, timeout: Seconds = DEFAULT_TIMEOUT, wait: bool = False) -> Map:
        """Return a replicated map that the agent is configured with. This does not contact the agent. See parley.Client.map."""
        return Map(self, lambda client: client.map(name, timeout=timeout, wait=wait))

    def serve(self, grace: Timeout = None) -> None:
        """See parley.Client.serve. Signals are handled only if this is called from the main thread."""
        self._forbid_in_handler("serve")
        engine = self._engines.current()
        if self._engines.has_only_inherited_work():
            raise inherited_error()
        with stop_on_signals(self.stop):
            engine.loop.run(engine.client.serve(grace))

    def stop(self) -> None:
        """Make serve shut down gracefully, as SIGTERM does. This is safe to call from a handler."""
        with contextlib.suppress(Error):  # the client is closed
            engine = self._engines.current()
            engine.loop.soon(engine.client.stop)

    def drain(self, grace: Timeout = None) -> None:
        """Gracefully stop all listeners and subscriptions, and wait for them. Watches stop, but held keys remain until close.

        See parley.Client.drain.
        """
        self._forbid_in_handler("drain")
        if engine := self._engines.existing():
            engine.loop.run(engine.client.drain(grace))

    def close(self, grace: Timeout = None) -> None:
        """Drain the handlers, wait for the calls that were sent to the agent or are queued for it, flush, and disconnect.

        See parley.Client.close.
        """
        self._forbid_in_handler("close")
        self._engines.close(time_limit("grace", grace))

    def _forbid_in_handler(self, method: str) -> None:
        engine = self._engines.existing()
        listener = calling.get()
        if engine and (engine.loop.is_current or listener and listener._connection is engine.connection):
            raise Error("usage", f"{method} would wait for the handler or callback that calls it; call stop instead")
