"""Runs a handler in its message's context, and interprets its return value or exception."""

from __future__ import annotations

import contextvars
import inspect
import types
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Awaitable, Callable, Generator, Union

from ._arguments import Seconds, seconds, wrong
from ._frames import Encode, encode_body
from ._messages import Head, Message

Outcome = Union[bytes, Exception]  # a handler's reply, or its exception
Runner = Generator[object, Any, None]

_LONGEST_DELAY_SECONDS = 10 * 365 * 86400
_NOT_RUN = (CoroutineType, GeneratorType, AsyncGeneratorType)


class NotNow(Exception):
    """Raise this in a handler to request a retry.

    The message fails, and an outbox retries it without counting an attempt. If delay is set, the retry waits that long.
    """

    delay: float | None = None

    def __init__(self, *args: object, delay: Seconds | None = None) -> None:
        super().__init__(*args)
        if delay is not None:
            self.delay = seconds("delay", delay)
            if self.delay > _LONGEST_DELAY_SECONDS:
                raise wrong("delay", delay, "ten years at most")


class Never(Exception):
    """Raise this in a handler to fail permanently. A stored job becomes a dead letter without further attempts."""


class Unencodable(Exception):
    """The handler of a stored job has done its work, but its result cannot be encoded."""


def reply_of(head: Head, value: object, encode: Encode | None) -> bytes:
    """Return the reply body for a handler's return value. Raise TypeError if value is a coroutine or generator that
    has not run.
    """
    if isinstance(value, _NOT_RUN):
        if not inspect.iscoroutine(value):
            raise TypeError("the handler returned a generator, which nothing would run; use return instead of yield")
        value.close()
        raise TypeError("the handler returned a coroutine, which nothing would run; await it in a handler of parley.connect()")
    if head.is_request:
        return encode_body(value, encode)
    if head.seq is None or not head.wants_result:
        return b""
    try:
        return encode_body(value, encode)
    except Exception as e:
        raise Unencodable(f"the result cannot be encoded: {e}") from e


@types.coroutine
def make_runner(handler: Callable[[Message], Any], encode: Encode | None) -> Runner:
    """Return a generator that runs handler on each message sent to it. It yields whatever the handler awaits, and
    then an Outcome.

    This lets each step of a handler run in its message's context, at a fraction of the cost of a task per message.
    """
    outcome: Outcome = b""
    while True:
        message = yield outcome
        try:
            value = handler(message)
            if type(value) is CoroutineType:
                value = yield from value  # type: ignore[misc]  # types.coroutine allows it
            elif value is not None and type(value) is not bytes and inspect.isawaitable(value):
                value = yield from _as_coroutine(value).__await__()
            if value is None:
                outcome = b""
            else:
                outcome = value if type(value) is bytes else reply_of(message._head, value, encode)
        except Exception as e:
            outcome = e


@types.coroutine
def finish_run(runner: Runner, context: contextvars.Context, step: object) -> Generator[Any, None, Outcome]:
    """Drive a suspended handler until it has an outcome, forwarding its awaits to the task and the task's
    cancellation to it.
    """
    throw: Callable[[BaseException], object] = runner.throw
    while not isinstance(step, (bytes, Exception)):
        thrown = None
        try:
            yield step
        except BaseException as e:
            thrown = e
        step = context.run(runner.send, None) if thrown is None else context.run(throw, thrown)
    return step


async def _as_coroutine(awaitable: Awaitable[object]) -> object:
    return await awaitable
