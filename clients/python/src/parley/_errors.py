"""Errors, the publish receipt that they carry, and the log for errors without a caller."""

from __future__ import annotations

import builtins
import logging
import time
from dataclasses import dataclass, field
from typing import Any

NOT_DELIVERED = "NOT DELIVERED"
HANDLER_FAILED = "HANDLER FAILED"
UNKNOWN = "UNKNOWN"

UNREACHABLE = "agent_unreachable"

log = logging.getLogger("parley")


class Error(Exception):
    """The base class of errors from the agent or the client. The code attribute determines the subclass, as errno does for OSError."""

    code: str
    """A stable identifier, such as "timeout" or "no_listener"."""
    outcome: str | None
    """NOT_DELIVERED, HANDLER_FAILED or UNKNOWN. None if there was no message, or if the code is "partial"."""
    node: str | None
    """The group member that received the message."""
    failed: dict[str, Error]
    """If the code is "partial", the error for each node that failed."""
    published: Published | None
    """The receipt of a publish that failed because of its subscribers. None for other errors."""
    exit_code: int | None
    """If a request failed because its handler's command did, the command's exit code."""
    output: bytes | None
    """The standard output of that command, which may be empty. None if exit_code is None."""

    def __new__(cls, *args: Any, **kwargs: Any) -> Error:
        chosen = _CLASSES.get(args[0] if args else kwargs.get("code", ""), cls) if cls is Error else cls
        error: Error = super(Error, chosen).__new__(chosen)
        return error

    def __init__(self, code: str, message: str, outcome: str | None = None) -> None:
        self.args = (code, message, outcome)  # OSError.__init__ would parse them as errno, strerror and filename
        self.code = code
        self.message = message
        self.outcome = outcome
        self.node = None
        self.failed = {}
        self.published = None
        self.exit_code = None
        self.output = None

    def __str__(self) -> str:
        return self.message


class UsageError(Error):
    """An argument is invalid, or the client was used incorrectly."""


class AgentError(Error):
    """The client's agent is unreachable, ambiguous, too old, or has been replaced by a different node.

    The code "unavailable" means that the agent cannot reach its shared outbox.
    """


class NoReceiverError(Error):
    """The node is unknown or down, the group is empty, or there is no listener for the topic."""


class TimeoutError(Error, builtins.TimeoutError):
    """The call timed out. The outcome attribute indicates whether a handler may have run."""


class HandlerError(Error):
    """A handler ran and failed."""


class RefusedError(Error):
    """The call was rejected because of a missing permission or a limit."""


class TooLargeError(Error):
    """A body, key or value exceeds its size limit."""


class PartialError(Error):
    """The message failed on some nodes. The failed attribute has the error for each of them."""


class NotFoundError(Error):
    """The agent has no such job or map."""


class JobFailedError(Error):
    """The job failed permanently and is a dead letter."""


class JobCancelledError(Error):
    """The job was cancelled."""


class NoResultError(Error):
    """The job is done, but no result was kept."""


_CODES: dict[type[Error], list[str]] = {
    UsageError: ["usage"],
    AgentError: [UNREACHABLE, "agent_ambiguous", "agent_replaced", "agent_too_old", "unavailable"],
    NoReceiverError: ["unknown_node", "empty_group", "node_failed", "node_left", "no_listener", "no_service"],
    TimeoutError: ["timeout", "no_reply"],
    HandlerError: ["handler_failed"],
    RefusedError: ["busy", "disk_full", "forbidden", "key_reused", "refused", "unauthorized", "bad_certificate"],
    TooLargeError: ["too_large"],
    PartialError: ["partial"],
    NotFoundError: ["no_such_key", "no_such_map", "no_such_message", "no_such_path"],
    JobFailedError: ["job_failed"],
    JobCancelledError: ["job_cancelled"],
    NoResultError: ["no_result"],
}
_CLASSES = {code: cls for cls, codes in _CODES.items() for code in codes}

for _class in (Error, *_CODES):
    _class.__module__ = "parley"  # so that tracebacks show the public name


@dataclass(frozen=True)
class Published:
    """The result of a publish: the numbers of target nodes and groups and, with acked, the receivers that handled it.

    failed has an error for each receiver whose copy was dropped, and lacking lists the nodes that did not report their
    subscribers in time. complete is true if both are empty, unless no subscriber handled an acked publish. down lists
    the subscribing nodes that are listed as failed, and denied lists those that the policy excludes.
    """

    nodes: int
    groups: int
    handled: list[str]
    complete: bool = True
    failed: dict[str, Error] = field(default_factory=dict)
    lacking: list[str] = field(default_factory=list)
    down: list[str] = field(default_factory=list)
    denied: list[str] = field(default_factory=list)


def failure(code: str, what: str, outcome: str, reason: object) -> Error:
    """Return the error for a failed message, in the same format as the agent's errors."""
    return Error(code, f"{what} failed ({outcome}): {reason}", outcome)


def drop_outcome(error: Error) -> None:
    error.message = error.message.replace(f" failed ({error.outcome}):", " failed:", 1)
    error.outcome = None
    error.args = (error.code, error.message, None)


def decode_error(fields: dict[str, Any], node: str | None = None, body: bytes = b"") -> Error:
    """Convert a protocol error object to an Error. node and body come from its fault frame."""
    error = Error(fields.get("code", "internal"), fields.get("message", ""), fields.get("outcome"))
    error.node = node
    if "exit_code" in fields:
        error.exit_code = fields["exit_code"]
        error.output = body
    error.failed = decode_failures(fields.get("receipt") or fields.get("published") or {})
    if fields.get("published"):
        error.published = decode_published(fields["published"])
    return error


def decode_published(p: dict[str, Any]) -> Published:
    return Published(p["nodes"], p["groups"], p.get("handled", []), p["complete"], decode_failures(p),
                     p.get("lacking", []), p.get("down", []), p.get("denied", []))


def decode_failures(receipt: dict[str, Any]) -> dict[str, Error]:
    failures = {**receipt.get("unreached", {}), **receipt.get("failed", {})}
    return {name: Error(f.get("code", "internal"), f.get("error", ""), f.get("outcome")) for name, f in failures.items()}


class ErrorLog:
    """The default on_error. It logs at most BURST errors per second, because many pushes can fail together."""

    BURST = 10

    def __init__(self) -> None:
        self._second = 0
        self._count = 0

    def __call__(self, error: Error) -> None:
        second = int(time.monotonic())
        if second != self._second:
            self._second = second
            self._count = 0
        self._count += 1
        if self._count <= self.BURST:
            log.warning("parley: %s", printable(error.message), exc_info=error.__cause__)
        elif self._count == self.BURST + 1:
            log.warning("parley: too many errors; suppressing further ones for one second")


def printable(text: str) -> str:
    """Escape control characters, which an error may quote from another program."""
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)
