"""The asyncio client."""

from __future__ import annotations

import asyncio
import functools
import math
from datetime import datetime
from typing import TYPE_CHECKING, Any, AsyncGenerator, Callable, Generator, Iterable, Literal, Mapping, Sequence, overload

from ._arguments import (
    Key, Seconds, Timeout, call_timeout, duration, group_name, job_options, message_options, require_plain, seconds, text, texts, time_limit,
)
from ._changes import Changes
from ._connection import Connection
from ._errors import Error, Published, decode_published
from ._forced_exit import limit_exit_time
from ._frames import DEFAULT_TIMEOUT, Encode, encode_body, options, plain_template, publish_template, template
from ._gateway import Gateway
from ._handler_tasks import TaskListener
from ._jobs import Job, StoredJob, stored_job
from ._link import Address, LocalAgent
from ._listener import Listener
from ._map_access import MapAccess
from ._map_operation import MapOperation
from ._maps import Map
from ._members import Member, list_members
from ._messages import Receipt, Reply
from ._query import NodeResult, Query, Target
from ._receivers import CLEANUP_SECONDS, Handler, OnLagged, Receiver
from ._session import Frame
from ._signals import stop_on_signals
from ._stuck import DEFAULT_TIMEOUT_SECONDS
from ._subscription import Subscription
from ._token import Token

if TYPE_CHECKING:
    from ssl import SSLContext


def connect(*, agent: str | None = None, socket: str | None = None, url: str | Iterable[str] | None = None, token: Token | None = None,
            ssl: SSLContext | None = None, wait: Seconds = 0, on_error: Callable[[Error], object] | None = None,
            encode: Encode | None = None) -> Client:
    """Create a client. It connects when awaited or used in "async with", and then reconnects automatically.

    The client connects to the HTTP gateway at url, to the Unix socket at socket, or to the local agent with the name
    agent. By default, it finds the local agent in the same way as the parley command. If no agent is available, it
    retries for wait seconds.

    If url is a list, the client fails over to the first gateway that responds, even if that is a different node. token
    can be a string, or a function or coroutine function that is called before each connection attempt. Use ssl to
    configure a private CA or a client certificate.

    on_error receives errors that cannot be raised to a caller, such as a failed publish or an exception in a handler.
    By default, these errors are logged.

    encode serializes each body and reply that is not bytes, a str or None. It must return bytes or a str. The default
    is JSON.
    """
    require_plain("encode", encode)
    wait = float(wait) if isinstance(wait, bool) else seconds("wait", wait)
    if url is None or url == "":
        if ssl is not None:
            raise Error("usage", "ssl requires the url of a gateway")
        return Client([LocalAgent(agent, socket)], wait, on_error, encode=encode)
    gateways = [Gateway(one, token, ssl) for one in texts("url", url)]
    if not gateways:
        raise Error("usage", "the list of URLs is empty")
    return Client(gateways, wait, on_error, takes_any_node=not isinstance(url, str), encode=encode)


class Client:
    """A connection to an agent, for use by the tasks of one event loop. Create one with connect.

    A node argument is a node name or a group, such as "@workers". A body is bytes, a str, None, or any other value,
    which is encoded as JSON. Durations are in seconds or a timedelta, and a message timeout of None or math.inf means
    one day. Options behave like the command-line flags with the same names. A failed call raises a subclass of Error.

    at must be a timezone-aware datetime. key and owner can be a str, an int or a UUID.
    """

    def __init__(self, addresses: Sequence[Address], wait: float, on_error: Callable[[Error], object] | None, takes_any_node: bool = False,
                 encode: Encode | None = None) -> None:
        self._connection = Connection(addresses, on_error, takes_any_node)
        self._unconnected_copy = functools.partial(Client, addresses, wait, on_error, takes_any_node, encode)
        self._encode = encode
        self._listener_class: type[Listener] = TaskListener
        self._wait = wait
        self._has_on_error = on_error is not None
        self._receivers: set[Receiver] = set()
        self._map_operations: set[MapOperation] = set()  # the watches and holds
        self._receiver_error: Error | None = None
        self._stops = 0
        self._stop_deadline = math.inf  # when the grace of a stopped serve expires
        self._stopped: asyncio.Event | None = None  # set only while serve runs

    def __await__(self) -> Generator[Any, None, Client]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Client:
        if not self._connection.is_open:
            await self._connection.open(self._wait)
        return self

    async def __aexit__(self, exception_type: object, *_: object) -> None:
        if exception_type is None:
            await self.close()
        else:
            await self._abort(is_failure=exception_type is not SystemExit)

    @property
    def node(self) -> str:
        """The name of the agent's node. It may change when the client reconnects."""
        return self._connection.node

    @property
    def connected(self) -> bool:
        """Whether the client is currently connected."""
        return self._connection.session is not None

    async def send(self, node: str, topic: str, body: object = None, *, timeout: Timeout = DEFAULT_TIMEOUT,
                   headers: Mapping[str, str] | None = None, wait: bool = False, ttl: Seconds | None = None,
                   key: Key | None = None, owner: Key | None = None, idempotent: bool = False) -> str:
        """Send a message, and wait until it is handled. Return the node that handled it."""
        more = None
        if headers or wait or idempotent or ttl is not None or key is not None or owner is not None:
            more = message_options(headers, ttl, key, owner, wait=wait, idempotent=idempotent)
        result, _ = await self._connection.call("send", node, topic, encode_body(body, self._encode), timeout, more)
        return str(result.get("node", node))

    async def request(self, node: str, topic: str, body: object = None, *, timeout: Timeout = DEFAULT_TIMEOUT,
                      headers: Mapping[str, str] | None = None, wait: bool = False, ttl: Seconds | None = None,
                      key: Key | None = None, owner: Key | None = None, idempotent: bool = False) -> Reply:
        """Send a message, and return the reply of its handler."""
        more = None
        if headers or wait or idempotent or ttl is not None or key is not None or owner is not None:
            more = message_options(headers, ttl, key, owner, wait=wait, idempotent=idempotent)
        result, reply = await self._connection.call("request", node, topic, encode_body(body, self._encode), timeout, more)
        return Reply(result.get("node", node), reply)

    def request_all(self, topic: str, body: object = None, *, to: Target, timeout: Timeout = DEFAULT_TIMEOUT,
                    headers: Mapping[str, str] | None = None, wait: bool = False, ttl: Seconds | None = None,
                    key: Key | None = None, idempotent: bool = False, parallel: int | None = None,
                    fail_fast: bool = False, alive: bool = False) -> AsyncGenerator[NodeResult, None]:
        """Send a request to every node of to: a group such as "@role=web", names, or "*" for all nodes, including the agent's own.

        Iterate over the result with "async for", which starts the query. It yields exactly one NodeResult for each
        node: first the nodes that are known to be unreachable, then the requests as they finish, and finally the nodes
        that were skipped. Only a failure of the whole query, such as an empty group, raises Error.

        Up to parallel requests (default: 32) run concurrently, and timeout applies to each one. If parallel is set, a node
        whose outcome is unknown keeps its slot until its handler has finished, and the query stops if the node cannot
        confirm that. With fail_fast, no request starts after a node has failed. With alive, nodes that are down are omitted.

        Leaving the loop cancels the running requests, but a handler that has started runs to its end. If you keep a
        reference to the iterator, call its aclose method.

        The agent runs the query, so the query stops if the connection breaks. The nodes that may have been asked then
        have the outcome UNKNOWN, and the others NOT_DELIVERED.
        """
        more = message_options(headers, ttl, key, wait=wait, idempotent=idempotent)
        return Query(self._connection, to, topic, encode_body(body, self._encode), timeout, more, parallel, fail_fast, alive).results()

    async def outbox(self, node: str, topic: str, body: object = None, *, timeout: Timeout = DEFAULT_TIMEOUT,
                     headers: Mapping[str, str] | None = None, ttl: Seconds | None = None, key: Key | None = None,
                     once: bool = False, force: bool = False, result: bool = False, delay: Seconds | None = None,
                     at: datetime | None = None, attempts: int | None = None) -> StoredJob:
        """Store a message in the agent's outbox, and return a handle for the job.

        The agent delivers the message when the receiver is available, and retries if the handler fails. With
        result=True, the agent keeps the handler's reply. delay or at postpones the job. After attempts failures, the
        job becomes a dead letter.
        """
        more = message_options(headers, ttl, key, once=once, force=force, result=result) | job_options(delay, at, attempts)
        answer, _ = await self._connection.call("outbox", node, topic, encode_body(body, self._encode), timeout, more)
        return stored_job(self._connection, answer)

    def job(self, id: str) -> Job:
        """Return a handle for a job that was stored on this agent, by any program. This does not contact the agent."""
        return Job(self._connection, id)

    async def members(self, *, timeout: Timeout = DEFAULT_TIMEOUT) -> list[Member]:
        """Return the nodes in the cluster, including the agent's own node."""
        return await list_members(self._connection, call_timeout(timeout))

    async def broadcast(self, topic: str, body: object = None, *, timeout: Timeout = DEFAULT_TIMEOUT,
                        headers: Mapping[str, str] | None = None, to: str | None = None, reliable: bool = False,
                        alive: bool = False) -> Receipt:
        """Send a message to all other nodes, or to every node in the group to.

        If reliable, to or headers is set, wait until all receivers have handled the message. Otherwise, queue it for
        gossip.
        """
        more = message_options(headers, reliable=reliable, alive=alive) | options(to=None if to is None else group_name(to))
        result, _ = await self._connection.call("broadcast", None, topic, encode_body(body, self._encode), timeout, more)
        receipt = result["receipt"]
        return Receipt(receipt["members"], receipt.get("handled", []))

    async def push(self, node: str, topic: str, body: object = None, *, timeout: Timeout = DEFAULT_TIMEOUT,
                   headers: Mapping[str, str] | None = None, wait: bool = False, owner: Key | None = None,
                   confirm: bool = False) -> None:
        """Queue a one-way (fire-and-forget) message. This blocks only while the send buffer is full.

        A later failure is passed to on_error and raised by flush. With confirm=True, wait until the agent has queued
        the message for the node, and raise any failure directly.
        """
        more = message_options(headers, wait=wait, owner=owner) if headers or wait or owner is not None else None
        if confirm:
            await self._connection.call("push", node, topic, encode_body(body, self._encode), timeout, more)
        else:
            await self._send_quiet("push", node, topic, encode_body(body, self._encode), timeout, more)

    @overload
    async def publish(self, topic: str, body: object = ..., *, timeout: Timeout = ..., headers: Mapping[str, str] | None = ...,
                      keep: bool = ..., acked: Literal[True], require: bool = ..., confirm: bool = ...) -> Published:
        ...

    @overload
    async def publish(self, topic: str, body: object = ..., *, timeout: Timeout = ..., headers: Mapping[str, str] | None = ...,
                      keep: bool = ..., acked: bool = ..., require: Literal[True], confirm: bool = ...) -> Published:
        ...

    @overload
    async def publish(self, topic: str, body: object = ..., *, timeout: Timeout = ..., headers: Mapping[str, str] | None = ...,
                      keep: bool = ..., acked: bool = ..., require: bool = ..., confirm: Literal[True]) -> Published:
        ...

    @overload
    async def publish(self, topic: str, body: object = ..., *, timeout: Timeout = ..., headers: Mapping[str, str] | None = ...,
                      keep: bool = ..., acked: bool = ..., require: bool = ..., confirm: bool = ...) -> Published | None:
        ...

    async def publish(self, topic: str, body: object = None, *, timeout: Timeout = DEFAULT_TIMEOUT,
                      headers: Mapping[str, str] | None = None, keep: bool = False, acked: bool = False,
                      require: bool = False, confirm: bool = False) -> Published | None:
        """Publish a message to the subscribers of a topic.

        By default, this blocks only while the send buffer is full, and a later failure is passed to on_error and raised
        by flush. With confirm or require, wait until the agent has queued the message. With acked, wait until all
        subscribers have handled it. In those cases, raise any failure directly and return a receipt.
        """
        data = body if type(body) is bytes else encode_body(body, self._encode)
        if acked or require or confirm:
            more = message_options(headers, keep=keep, acked=acked, require=require)
            result, _ = await self._connection.call("publish", None, topic, data, timeout, more)
            return decode_published(result["published"])
        if headers or keep:
            await self._send_quiet("publish", None, topic, data, timeout, message_options(headers, keep=keep))
        elif timeout != DEFAULT_TIMEOUT or not (lane := self._connection.publishes_with_capacity(len(data))):
            await self._send_quiet("publish", None, topic, data, timeout, None)
        elif lane.session.send_quiet(lane, publish_template(topic), data):
            await asyncio.sleep(0)
        return None

    async def _send_quiet(self, kind: str, node: str | None, topic: str, body: bytes, limit: Timeout, more: Frame | None) -> None:
        timeout = DEFAULT_TIMEOUT if limit is DEFAULT_TIMEOUT else call_timeout(limit)
        form = template(kind, node, topic, timeout, True, more) if more else plain_template(kind, node, topic, timeout, True)
        lane = self._connection.lane_with_capacity((kind, node), len(body))
        if lane is None:
            with self._connection.calls:
                lane = await self._connection.wait_for_capacity(
                    f"{kind} on {topic}", (kind, node), len(body), _after(timeout), quiet=True, has_own_timeout=limit is not DEFAULT_TIMEOUT,
                )
        if lane.session.send_quiet(lane, form, body):
            await asyncio.sleep(0)

    async def flush(self, timeout: Timeout = None) -> None:
        """Wait until the agent has queued all earlier pushes and publishes. Raise Error if any failed since the last flush."""
        await self._connection.flush(time_limit("timeout", timeout))

    async def listen(self, topics: str | Iterable[str] | None, handler: Handler, *, group: str | Iterable[str] = (), slots: int = 1,
                     answer: bool = True, watch: bool = False, limit: int | None = None, timeout: Seconds | None = None,
                     on_lagged: OnLagged | None = None) -> Listener:
        """Call handler for each message that is sent to this node on the given topics or patterns. None means all topics.

        The handler is a function or a coroutine function, and up to slots calls run concurrently. Its return value is
        the reply to a request or the result of a job. If it raises an exception, the message fails; see also NotNow and
        Never. Each call has its own copy of the caller's context variables.

        The handler is canceled after timeout seconds, or if the sender of anything but a query stops waiting. The default
        timeout is one hour, and math.inf disables it.

        The node is a member of each group in group while the listener is active. The listener stops after limit
        messages. With answer=False, it receives copies of all messages except requests. With watch=True, it receives
        copies of all messages, which never count as handled.

        on_lagged receives the number of missed pushes and broadcasts, or None after a reconnect. Reload any state that
        depends on them then.
        """
        if timeout is not None and seconds("timeout", timeout) <= 0:
            raise Error("usage", f"the timeout of listen is {timeout}; it must be above 0, or math.inf for no limit")
        answer = answer and not watch
        fields = options(
            topics=None if topics is None else texts("topics", topics), groups=[group_name(g) for g in texts("group", group)] or None,
            answer=answer, slots=slots if answer else None, watch=watch, limit=limit,
            timeout=timeout and duration(time_limit("timeout", timeout)),
        )
        listener = self._listener_class(self._connection, "listen", fields, on_lagged, self._receiver_ended, handler, self._encode)
        if answer:
            listener._detect_stuck(time_limit("timeout", timeout or DEFAULT_TIMEOUT_SECONDS), self._fail_serve)
        await self._begin(listener)
        return listener

    @overload
    async def subscribe(self, topic: str, handler: None = None, *, group: str | None = None, slots: int = 1,
                        limit: int | None = None, on_lagged: OnLagged | None = None) -> Subscription:
        ...

    @overload
    async def subscribe(self, topic: str, handler: Handler, *, group: str | None = None, slots: int = 1,
                        limit: int | None = None, on_lagged: OnLagged | None = None) -> Listener:
        ...

    async def subscribe(self, topic: str, handler: Handler | None = None, *, group: str | None = None, slots: int = 1,
                        limit: int | None = None, on_lagged: OnLagged | None = None) -> Subscription | Listener:
        """Subscribe to a topic or pattern. Pass a handler, or iterate over the result with "async for".

        The call returns once all publishers know of the subscription. Messages arrive one at a time, in order for each
        publisher. With group, each message goes to only one subscriber in that queue group, and up to slots messages
        are handled concurrently.

        If messages are missed, on_lagged receives their number, or None if it is unknown. Without on_lagged, the loss
        is reported to on_error.
        """
        fields = options(topic=text("topic", topic), group=None if group is None else group_name(group),
                         slots=slots if group or slots != 1 else None, limit=limit)
        receiver: Subscription | Listener
        if handler is None:
            receiver = Subscription(self._connection, "subscribe", fields, on_lagged, self._receiver_ended)
        else:
            receiver = self._listener_class(self._connection, "subscribe", fields, on_lagged, self._receiver_ended, handler, self._encode)
        await self._begin(receiver)
        return receiver

    async def _begin(self, receiver: Receiver) -> None:
        session = await self._connection.wait_for_session(receiver._name)
        self._receivers.add(receiver)
        await receiver._begin(session)

    def _receiver_ended(self, receiver: Receiver, error: Error | None) -> None:
        self._receivers.discard(receiver)
        self._note_end(error)

    def map(self, name: str, *, timeout: Seconds = DEFAULT_TIMEOUT, wait: bool = False) -> Map:
        """Return a replicated map that the agent is configured with. This does not contact the agent.

        timeout applies to each of the map's methods. With wait=True, they fail instead of using a copy that has not
        synchronized with the other nodes.
        """
        return Map(MapAccess(self._connection, name, seconds("timeout", timeout), wait), self._serve_operation)

    def _serve_operation(self, operation: MapOperation) -> None:
        def ended() -> None:
            self._map_operations.remove(operation)
            self._note_end(operation.error)

        if not operation.ended.is_set():
            self._map_operations.add(operation)
            operation.on_end = ended

    def _has_work(self) -> bool:
        return bool(self._receivers or self._map_operations)

    async def _wait_for_lasting_work(self) -> None:
        await _wait_for_end({receiver for receiver in self._receivers if isinstance(receiver, Listener)}, None)
        for hold in [operation for operation in self._map_operations if not isinstance(operation, Changes)]:
            await hold.ended.wait()

    def _fail_serve(self, error: Error) -> None:
        """Make serve drain and raise error. If serve is not running, the listener stays attached, because nothing
        would restart it.
        """
        if self._stopped and not self._stopped.is_set():
            limit_exit_time()
            self._note_end(error)

    def _note_end(self, error: Error | None) -> None:
        if error:
            self._receiver_error = error
            self._connection.report(error)
        if self._stopped and (error or not self._has_work()):
            self._stopped.set()

    async def serve(self, grace: Timeout = None) -> None:
        """Run until SIGTERM, Ctrl-C or a call to stop, and then drain gracefully.

        Running handlers are canceled when grace expires, or on a second signal or call to stop. Two signals within half
        a second count as one. The client stays open, and a later close waits for calls only within the same limits.

        This also returns when no listener, subscription, watch or held key remains, and raises the error of one that
        has failed permanently. It raises TimeoutError if all slots of a listener are occupied by handlers that have not
        returned after their timeout. Let the program exit then, so that its supervisor restarts it.
        """
        self._check_caller("serve")
        grace = time_limit("grace", grace)
        self._stopped = asyncio.Event()
        self._stop_deadline = math.inf
        loop = asyncio.get_running_loop()
        try:
            with stop_on_signals(lambda: loop.call_soon_threadsafe(self.stop)):
                if self._has_work() and not self._stops and not self._receiver_error:
                    await self._stopped.wait()
                deadline = _after(grace)
                await self.drain(grace)
                if self._stops:
                    self._stop_deadline = deadline if self._stops == 1 else _after(0)
        finally:
            self._stopped = None
            self._stops = 0
        error, self._receiver_error = self._receiver_error, None
        if error:
            raise error

    def stop(self) -> None:
        """Make serve shut down gracefully, as SIGTERM does. This is safe to call from a handler."""
        self._stops += 1
        if self._stopped:
            self._stopped.set()
        if self._stops > 1:
            for receiver in list(self._receivers):
                receiver._abort_drain()

    async def drain(self, grace: Timeout = None) -> None:
        """Gracefully stop all listeners and subscriptions, and wait for them. Watches stop, but held keys remain until close.

        Handlers that are still running after grace are canceled, and the number of unhandled messages is reported to
        on_error.
        """
        self._check_caller("drain")
        grace = time_limit("grace", grace)
        for watch in [operation for operation in self._map_operations if isinstance(operation, Changes)]:
            watch.cancel()
        receivers = set(self._receivers)
        for receiver in receivers:
            receiver.begin_drain()
        await _wait_for_end(receivers, grace)
        for receiver in receivers:
            receiver._abort_drain()
        await _wait_for_end(receivers, None)

    async def close(self, grace: Timeout = None) -> None:
        """Drain the handlers, wait for the calls that were sent to the agent or are queued for it, flush, and disconnect.

        Handlers can make calls until they have finished, and later calls fail. Subscriptions without a handler, watches,
        waits for jobs and calls that are waiting for an absent agent are canceled. A query starts no further request.

        When grace expires, the remaining handlers and calls are canceled, and flushing continues only while the agent is
        responsive. If on_error is not set, this raises the same errors as flush.
        """
        if self._connection.is_forked:
            return
        self._check_caller("close")
        grace = time_limit("grace", grace)
        deadline = _after(grace)
        try:
            self._cancel(r for r in self._receivers if isinstance(r, Subscription))
            await self.drain(grace)
            await asyncio.sleep(0)  # a task that was created just before close has not sent its call yet
            await self._connection.finish_calls(min(deadline, self._stop_deadline) - _after(0))
            if session := self._connection.session:
                await session.confirm_all(deadline - _after(0))
        finally:
            self._stop_deadline = math.inf
            self._cancel(self._receivers)
            await self._connection.close()
        if not self._has_on_error:
            self._connection.raise_quiet_failure()

    async def _abort(self, is_failure: bool) -> None:
        """Close without waiting for handlers or calls, and without raising an error that would hide the application's own.
        After a failure, flush only briefly.
        """
        if self._connection.is_forked:
            return
        try:
            self._cancel(self._receivers)
            await _wait_for_end(self._receivers, None)
            if session := self._connection.session:
                await (session.window.flush(CLEANUP_SECONDS) if is_failure else session.confirm_before_exit())
        finally:
            await self._connection.close()

    def _cancel(self, receivers: Iterable[Receiver]) -> None:
        for receiver in list(receivers):
            receiver.cancel()

    def _check_caller(self, method: str) -> None:
        self._connection.require_own_loop()
        if any(isinstance(r, Listener) and r._is_calling() for r in self._receivers):
            raise Error("usage", f"{method} would wait for the handler that calls it; call stop instead")


async def _wait_for_end(receivers: set[Receiver], timeout: float | None) -> None:
    if receivers:
        await asyncio.wait([receiver._ended for receiver in receivers], timeout=timeout)


def _after(seconds: float) -> float:
    return asyncio.get_running_loop().time() + seconds
