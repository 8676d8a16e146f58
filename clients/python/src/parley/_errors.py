"""Errors, and the log that gets those without a caller."""

from __future__ import annotations

import inspect
import logging
import time
from typing import Any

NOT_DELIVERED = "NOT DELIVERED"
HANDLER_FAILED = "HANDLER FAILED"
UNKNOWN = "UNKNOWN"

UNREACHABLE = "agent_unreachable"

log = logging.getLogger("parley")


class Error(Exception):
    """A failure that the agent or the client reports."""

    code: str
    """Stable, such as "timeout" or "no_listener"."""
    outcome: str | None
    """NOT_DELIVERED, HANDLER_FAILED or UNKNOWN. None if there was no message, or if the code is "partial"."""
    node: str | None
    """The member of a group that had the message."""
    failed: dict[str, Error]
    """With the code "partial": the failure at each node."""

    def __init__(self, code: str, message: str, outcome: str | None = None) -> None:
        super().__init__(code, message, outcome)
        self.code = code
        self.message = message
        self.outcome = outcome
        self.node = None
        self.failed = {}

    def __str__(self) -> str:
        return self.message


class NotNow(Exception):
    """Raised by a handler: the message fails, and an outbox tries again without counting the attempt."""


class Never(Exception):
    """Raised by a handler: the message fails, and an outbox gives it up."""


def failure(code: str, what: str, outcome: str, reason: object) -> Error:
    """Return the error of a message, worded like those of the agent."""
    return Error(code, f"{what} failed ({outcome}): {reason}", outcome)


def require_plain(name: str, function: object) -> None:
    """Refuse a coroutine function where nothing would await it."""
    if inspect.iscoroutinefunction(function):
        raise Error("usage", f"{name} must be a plain function, not a coroutine function")


def decode_error(fields: dict[str, Any], node: str | None = None) -> Error:
    """Return the Error for an error object of the protocol."""
    error = Error(fields.get("code", "internal"), fields.get("message", ""), fields.get("outcome"))
    error.node = node
    receipt = fields.get("receipt") or fields.get("published") or {}
    for name, at_node in {**receipt.get("unreached", {}), **receipt.get("failed", {})}.items():
        error.failed[name] = Error(at_node.get("code", "internal"), at_node.get("error", ""), at_node.get("outcome"))
    return error


class ErrorLog:
    """The default on_error. It logs up to BURST errors a second, since a million pushes can fail as fast as one."""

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
            log.warning("parley: further errors of this second are not logged")


def printable(text: str) -> str:
    """Escape control characters, which an error may quote from another program."""
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)
