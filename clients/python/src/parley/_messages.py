"""The values that a program gets: messages, replies and receipts."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any


class _Body:
    __slots__ = ("body",)

    body: bytes

    @property
    def text(self) -> str:
        """The body, decoded as UTF-8."""
        return self.body.decode()

    def json(self) -> Any:
        """Return the body, parsed as JSON."""
        return json.loads(self.body)


class Reply(_Body):
    """The reply to a request. Its node is the one that replied."""

    __slots__ = ("node",)

    def __init__(self, node: str, body: bytes) -> None:
        self.node = node
        self.body = body

    def __repr__(self) -> str:
        return f"<Reply from {self.node}: {self.body[:60]!r}>"


class Head:
    """What a message frame says besides the body. Messages without a seq share equal heads."""

    __slots__ = ("_fields", "seq", "is_request", "session", "cancelled")

    def __init__(self, fields: dict[str, Any] | bytes, seq: int | None, is_request: bool, session: object) -> None:
        """fields is the frame's object "message", or the frame's whole line, which is parsed on demand."""
        self._fields = fields
        self.seq = seq
        self.is_request = is_request
        self.session = session
        self.cancelled = False

    @property
    def fields(self) -> dict[str, Any]:
        fields = self._fields
        if isinstance(fields, bytes):
            fields = dict(json.loads(fields)["message"])
            self._fields = fields
        return fields


class Message(_Body):
    """A message for a listener or a subscription."""

    __slots__ = ("_head",)

    def __init__(self, head: Head, body: bytes) -> None:
        self._head = head
        self.body = body

    @property
    def kind(self) -> str:
        """One of send, request, push, outbox, broadcast, publish and kept."""
        return str(self._head.fields["kind"])

    @property
    def sender(self) -> str:
        """The sending node; empty for an SP program."""
        return str(self._head.fields.get("from", ""))

    @property
    def proven(self) -> bool:
        """Whether a certificate proves the sender."""
        return bool(self._head.fields.get("proven"))

    @property
    def topic(self) -> str:
        """The topic as it was sent."""
        return str(self._head.fields.get("topic", ""))

    @property
    def group(self) -> str | None:
        """The group that the message was for, with its @."""
        return self._head.fields.get("group")

    @property
    def headers(self) -> dict[str, str]:
        """A copy of the headers."""
        return dict(self._head.fields.get("headers", ()))

    @property
    def id(self) -> str | None:
        """The same for each repeat of the message. A subscription has it only in a group."""
        return self._head.fields.get("id")

    @property
    def cancelled(self) -> bool:
        """Whether the work should stop, because its sender or the connection is gone."""
        return self._head.cancelled

    def __repr__(self) -> str:
        return f"<Message {self.kind} on {self.topic} from {self.sender}: {self.body[:60]!r}>"


@dataclass(frozen=True)
class Stored:
    """A message in the agent's outbox. The warning says why it may wait for long."""

    id: str
    receiver: str
    warning: str | None


@dataclass(frozen=True)
class Receipt:
    """The number of nodes that a broadcast was for and, if it was reliable, those that handled it."""

    members: int
    handled: list[str]


@dataclass(frozen=True)
class Published:
    """The numbers of nodes and groups that a publish was for and, if it was acked, those that handled it."""

    nodes: int
    groups: int
    handled: list[str]
