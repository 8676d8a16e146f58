"""Argument validation and conversion to frame fields. An invalid argument raises UsageError before anything is sent.
"""

from __future__ import annotations

import inspect
import math
import uuid
from datetime import datetime, timedelta, timezone
from typing import Any, Iterable, Mapping, Optional, Union

from ._errors import NOT_DELIVERED, Error

Seconds = Union[float, timedelta]
Timeout = Optional[Seconds]
Key = Union[str, int, uuid.UUID]

LONGEST_CALL_SECONDS = 86400.0  # the longest timeout that a gateway accepts
FOREVER_SECONDS = 100 * 365 * 86400.0


def wrong(name: str, value: object, wanted: str) -> Error:
    return Error("usage", f"{name} is {value!r:.100}; it must be {wanted}", NOT_DELIVERED)


def seconds(name: str, value: Seconds) -> float:
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, bool) or not hasattr(value, "__float__") or math.isnan(value):
        raise wrong(name, value, "a number of seconds or a timedelta")
    return float(value)


def time_limit(name: str, value: Timeout) -> float:
    """Convert a timeout to seconds. None and math.inf mean no limit."""
    return FOREVER_SECONDS if value is None else max(0, min(seconds(name, value), FOREVER_SECONDS))


def call_timeout(value: Timeout) -> float:
    if isinstance(value, (int, float)) and value is not True and 0 < value < FOREVER_SECONDS:
        return value
    limit = time_limit("timeout", value)
    return LONGEST_CALL_SECONDS if limit == FOREVER_SECONDS else limit


def duration(seconds: float) -> str:
    return f"{max(1, math.ceil(seconds * 1000))}ms"


def text(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise wrong(name, value, "a str")
    return value


def texts(name: str, value: str | Iterable[str]) -> list[str]:
    if isinstance(value, str):
        return [value]
    if isinstance(value, bytes) or not isinstance(value, Iterable):
        raise wrong(name, value, "a str or a list of str")
    return [text(f"an item of {name}", item) for item in value]


def group_name(group: str) -> str:
    if not text("the group", group):
        raise wrong("the group", group, "the name of a group")
    return group if group.startswith("@") else "@" + group


def require_function(name: str, function: object) -> None:
    """Reject a non-callable, or a generator function, whose body would not run when called."""
    if not callable(function):
        raise Error("usage", f"{name} is {function!r:.100}; it must be a function")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise Error("usage", f"{name} is a generator function, so calling it would not run it; use return instead of yield")


def require_plain(name: str, function: object) -> None:
    """Like require_function, but also reject a coroutine function, which would never be awaited. None is allowed."""
    if function is not None:
        require_function(name, function)
    if inspect.iscoroutinefunction(function):
        raise Error("usage", f"{name} must be a plain function, not a coroutine function")


def checked_headers(headers: Mapping[str, str]) -> dict[str, str]:
    try:
        copy = dict(headers)
    except (TypeError, ValueError):
        raise Error("usage", f"headers must be a dict, not {type(headers).__name__}", NOT_DELIVERED) from None
    for name, value in copy.items():
        if not isinstance(name, str) or not isinstance(value, str):
            raise Error("usage", f"the name and the value of the header {name!r} must each be a str", NOT_DELIVERED)  # a value may be secret
    return copy


def message_options(headers: Mapping[str, str] | None, ttl: Seconds | None = None, key: Key | None = None, owner: Key | None = None,
                    **switches: bool) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    if headers:
        fields["headers"] = checked_headers(headers)
    if ttl is not None:
        if seconds("ttl", ttl) <= 0:
            raise wrong("ttl", ttl, "above 0, or None for no limit")
        fields["ttl"] = duration(time_limit("ttl", ttl))
    if key is not None:
        fields["key"] = _key_text("key", key)
    if owner is not None:
        fields["owner"] = _key_text("owner", owner)
    for name, value in switches.items():
        if value is True:
            fields[name] = True
        elif value:
            raise wrong(name, value, "True or False")
    return fields


def _key_text(name: str, value: Key) -> str:
    if value == "" or isinstance(value, bool) or not isinstance(value, (str, int, uuid.UUID)):
        raise wrong(name, value, "a str that is not empty, an int or a UUID")
    return value if isinstance(value, str) else str(value)


def job_options(delay: Seconds | None, at: datetime | None, attempts: int | None) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    if delay is not None and at is not None:
        raise Error("usage", "delay and at both set the job's start time; pass only one", NOT_DELIVERED)
    if delay is not None:
        wait = time_limit("delay", delay)
        fields["delay"] = duration(wait) if wait else "1ns"  # without the field, the agent would store a plain message instead of a job
    if at is not None:
        if not isinstance(at, datetime) or at.utcoffset() is None:
            raise wrong("at", at, "a datetime with a time zone, such as datetime.now(timezone.utc)")
        fields["at"] = at.astimezone(timezone.utc).isoformat()
    if attempts is not None:
        if isinstance(attempts, bool) or not isinstance(attempts, int) or attempts < 1:
            raise wrong("attempts", attempts, "an int of at least 1")
        fields["attempts"] = attempts
    return fields
