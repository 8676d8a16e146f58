"""Encodes the frames that the client writes. Heads are compact and start with the type, which the agent's fast parser
requires.
"""

from __future__ import annotations

import functools
import json
import re
from datetime import datetime
from typing import Any, Callable, Union

from ._arguments import duration, text
from ._errors import NOT_DELIVERED, Error

Encode = Callable[[Any], Union[bytes, str]]

DEFAULT_TIMEOUT = 5.0

_HEAD_BYTES = 1 << 20  # the agent closes the connection if a line is much longer

_to_json = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=False).encode


def encode_body(body: object, encode: Encode | None = None) -> bytes:
    """Encode a body. Bytes are unchanged, text becomes UTF-8, and None is empty. Any other value uses encode, or JSON
    by default.
    """
    if isinstance(body, bytes):
        return body
    if isinstance(body, str):
        return body.encode()
    if isinstance(body, (bytearray, memoryview)):
        return bytes(body)
    if body is None:
        return b""
    if encode is None:
        try:
            return encode_json(body)
        except TypeError as e:
            raise TypeError(f"{e}; convert it, or pass encode= to connect()") from None
    encoded = encode(body)
    if not isinstance(encoded, (bytes, str, bytearray, memoryview)):
        raise TypeError(f"encode must return bytes or str, not {type(encoded).__name__}")
    return encode_body(encoded)


def encode_json(value: object) -> bytes:
    return _to_json(value).encode()


def parse_time(time: str) -> datetime:
    """Parse an RFC 3339 time. Before Python 3.11, fromisoformat requires three or six decimals, and rejects Z."""
    return datetime.fromisoformat(re.sub(r"\.\d+", lambda fraction: fraction[0].ljust(7, "0")[:7], time).replace("Z", "+00:00"))


def options(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None and value is not False}


def _encode_head(fields: dict[str, Any]) -> bytes:
    return _checked_head(fields["type"], _to_json(fields))


def _checked_head(kind: str, line: str) -> bytes:
    head = line.encode()
    if len(head) > _HEAD_BYTES:
        raise Error("usage", f"the names and options of this {kind} are far too long", NOT_DELIVERED)
    return head


def frame(kind: str, /, **fields: Any) -> bytes:
    return _encode_head({"type": kind, **fields}) + b"\n"


def template(kind: str, node: str | None, topic: str, timeout: float, quiet: bool, more: dict[str, Any] | None = None) -> bytes:
    """Return a message frame as a %-format for (ref, size, body), or for (size, body) if the message is quiet."""
    line = f'{{"type":"{kind}"'
    if kind not in ("publish", "broadcast"):
        line += ',"node":' + _to_json(text("node", node))
    line += ',"topic":' + _to_json(text("topic", topic))
    if timeout != DEFAULT_TIMEOUT:
        line += f',"timeout":"{duration(timeout)}"'
    if more:
        line += _members(more)
    return _checked_head(kind, line).replace(b"%", b"%%") + (b',"size":%d}\n%b\n' if quiet else b',"ref":%d,"size":%d}\n%b\n')


def _members(fields: dict[str, Any]) -> str:
    """Return fields as JSON members, each preceded by a comma. This is faster than _to_json, which sets up an encoder
    for any value but a str.
    """
    line = ""
    for name, value in fields.items():
        if value is True:
            encoded = "true"
        elif type(value) is dict:
            encoded = f"{{{_members(value)[1:]}}}"
        else:
            encoded = _to_json(value)
        line += f",{_to_json(name)}:{encoded}"
    return line


def call_template(kind: str, fields: dict[str, Any], has_body: bool = False) -> bytes:
    """Return the frame of a non-message call as a %-format for (ref, size, body). Without a body, precision 0 omits
    the last two.
    """
    head = _encode_head({"type": kind, **fields})[:-1].replace(b"%", b"%%")
    return head + (b',"ref":%d,"size":%d}\n%b\n' if has_body else b',"ref":%d}\n%.0a%.0b')


plain_template = functools.lru_cache(maxsize=1024)(template)
"""A cached version of template for messages without options, which have few distinct forms."""


@functools.lru_cache(maxsize=1024)
def publish_template(topic: str) -> bytes:
    """Return the template for a plain publish, the most frequent message. The cache is fastest with a single string
    key.
    """
    return template("publish", None, topic, DEFAULT_TIMEOUT, True)
