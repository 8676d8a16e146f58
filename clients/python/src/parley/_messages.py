"""The values that a program gets: messages, replies and receipts."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Mapping

from ._arguments import checked_headers, group_name
from ._frames import encode_body, options

_allocate = object.__new__


class _Body:
    __slots__ = ("body",)

    body: bytes

    @property
    def text(self) -> str:
        """The body, decoded as UTF-8."""
        return self.body.decode()

    def json(self) -> Any:
        """Return the body, parsed as JSON."""
        try:
            return json.loads(self.body)
        except json.JSONDecodeError as e:
            raise json.JSONDecodeError(f"the body is not JSON (a str is sent as it is, so read it with .text): {e.msg}", e.doc, e.pos) from None


class Reply(_Body):
    """The reply to a request. Its node is the one that replied."""

    __slots__ = ("node",)

    def __init__(self, node: str, body: bytes) -> None:
        self.node = node
        self.body = body

    def json(self) -> Any:
        """Return the body, parsed as JSON. An empty one gives None, which is what its handler returned."""
        return _Body.json(self) if self.body else None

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

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave out the session, so that a message can go to another process."""
        return Head, (self._fields, None, self.is_request, None), (None, {"cancelled": self.cancelled})

    @property
    def fields(self) -> dict[str, Any]:
        fields = self._fields
        if isinstance(fields, bytes):
            fields = dict(json.loads(fields)["message"])
            self._fields = fields
        return fields

    @property
    def wants_result(self) -> bool:
        return bool(self.fields.get("wants_result"))


class Message(_Body):
    """A message for a listener or a subscription. A test builds one with a body as for send, and calls its handler."""

    __slots__ = ("_head",)

    def __init__(self, body: object = None, *, topic: str = "default", sender: str = "", kind: str = "request", group: str | None = None,
                 headers: Mapping[str, str] | None = None, id: str | None = None, attempt: int | None = None, proven: bool = False,
                 cancelled: bool = False) -> None:
        fields = options(kind=kind, topic=topic, group=group and group_name(group), id=id, attempt=attempt, proven=proven)
        fields["from"] = sender
        fields["headers"] = {name.lower(): value for name, value in checked_headers(headers or {}).items()}
        self._head = Head(fields, None, kind == "request", None)
        self._head.cancelled = cancelled
        self.body = encode_body(body)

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
    def attempt(self) -> int | None:
        """Of a stored job: 1, and one more after each failure other than NotNow. None for other messages, or if an agent is too old to tell."""
        return self._head.fields.get("attempt")

    @property
    def cancelled(self) -> bool:
        """Whether the work should stop, because its sender or the connection is gone."""
        return self._head.cancelled

    def __repr__(self) -> str:
        return f"<Message {self.kind} on {self.topic} from {self.sender}: {self.body[:60]!r}>"


def received(head: Head, body: bytes) -> Message:
    """Return the message of a frame."""
    message = _allocate(Message)
    message._head = head
    message.body = body
    return message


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
