"""The values that a program gets: messages, replies and receipts."""

from __future__ import annotations

import json
import time
from dataclasses import dataclass
from typing import Any, Mapping

from ._arguments import checked_headers, group_name
from ._frames import encode_body, options, parse_time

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
    """The reply to a request. The node attribute is the name of the node that replied."""

    __slots__ = ("node",)

    def __init__(self, node: str, body: bytes) -> None:
        self.node = node
        self.body = body

    def json(self) -> Any:
        """Return the body, parsed as JSON. An empty body returns None, because that is what the handler returned."""
        return _Body.json(self) if self.body else None

    def __repr__(self) -> str:
        return f"<Reply from {self.node}: {self.body[:60]!r}>"


class Head:
    """The metadata of a message frame. Messages without a seq share one Head if their metadata is equal."""

    __slots__ = ("_fields", "seq", "is_request", "session", "cancelled", "lane")

    def __init__(self, fields: dict[str, Any] | bytes, seq: int | None, is_request: bool, session: object) -> None:
        """fields is the frame's "message" object, or the frame's raw line, which is parsed on demand."""
        self._fields = fields
        self.seq = seq
        self.is_request = is_request
        self.session = session
        self.cancelled = False
        self.lane: int | None = None if isinstance(fields, bytes) else fields.get("lane")  # a request has none

    def __reduce__(self) -> tuple[Any, ...]:
        """Omit the session, so that a message can be pickled for another process."""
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

    def has_expired(self) -> bool:
        fields = self._fields
        if isinstance(fields, bytes):  # the session always parses a frame that has an expiry
            return False
        return "expires" in fields and time.time() > parse_time(fields["expires"]).timestamp()


class Message(_Body):
    """A message received by a listener or subscription. To test a handler, construct one with any body that send accepts."""

    __slots__ = ("_head",)

    def __init__(self, body: object = None, *, topic: str = "default", sender: str = "", kind: str = "request", group: str | None = None,
                 headers: Mapping[str, str] | None = None, id: str | None = None, attempt: int | None = None, proven: bool = False,
                 cancelled: bool = False, job_id: str | None = None) -> None:
        fields = options(kind=kind, topic=topic, group=group and group_name(group), id=id, job_id=job_id, attempt=attempt, proven=proven)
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
        """The name of the sending node, or an empty string for a plain SP program."""
        return str(self._head.fields.get("from", ""))

    @property
    def proven(self) -> bool:
        """Whether a certificate authenticates the sender."""
        return bool(self._head.fields.get("proven"))

    @property
    def topic(self) -> str:
        """The topic as it was sent."""
        return str(self._head.fields.get("topic", ""))

    @property
    def group(self) -> str | None:
        """The group that the message was sent to, including the leading @."""
        return self._head.fields.get("group")

    @property
    def headers(self) -> dict[str, str]:
        """A copy of the headers."""
        return dict(self._head.fields.get("headers", ()))

    @property
    def id(self) -> str | None:
        """An ID that stays the same when the message is redelivered. Published messages have one only in a queue group."""
        return self._head.fields.get("id")

    @property
    def job_id(self) -> str | None:
        """The ID that the producer of a stored job received.

        None for other messages, or if the sender does not report it.
        """
        return self._head.fields.get("job_id")

    @property
    def attempt(self) -> int | None:
        """The attempt number of a stored job, starting at 1. Failures and interruptions increase it, and NotNow does not.

        None for other messages, or if the sender does not report it.
        """
        return self._head.fields.get("attempt")

    @property
    def cancelled(self) -> bool:
        """Whether the handler should stop, because the sender has stopped waiting or the connection was lost."""
        return self._head.cancelled

    def __repr__(self) -> str:
        return f"<Message {self.kind} on {self.topic} from {self.sender}: {self.body[:60]!r}>"


def received(head: Head, body: bytes) -> Message:
    message = _allocate(Message)
    message._head = head
    message.body = body
    return message


@dataclass(frozen=True)
class Stored:
    """A message in the agent's outbox.

    receiver is the current status of its node or group, and is "unknown" for a mistyped name. warning describes any other
    reason for a delay, such as a missing listener.
    """

    id: str
    receiver: str
    warning: str | None


@dataclass(frozen=True)
class Receipt:
    """The result of a broadcast: the number of target nodes and, for a reliable broadcast, the nodes that handled it."""

    members: int
    handled: list[str]
