"""Connects to an agent's gateway over a WebSocket, with its token and TLS."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import os
import re
import struct
from typing import TYPE_CHECKING, Callable
from urllib.parse import urlsplit

from ._errors import UNREACHABLE, Error
from ._link import Link, too_old, unanswered
from ._token import Token, TokenSource

if TYPE_CHECKING:
    from ssl import SSLContext

_ACCEPT_SUFFIX = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"  # RFC 6455, section 1.3


class Gateway:
    def __init__(self, url: str, token: Token | None, ssl: SSLContext | None) -> None:
        invalid = Error("usage", f"the url is {url!r}; expected a URL such as http://127.0.0.1:8080, or a list of URLs")
        try:
            self._url = urlsplit(url)
            is_secure = self._url.scheme in ("https", "wss")
            self._port = self._url.port or (443 if is_secure else 80)
        except ValueError:
            raise invalid from None
        if self._url.scheme not in ("http", "https", "ws", "wss") or not self._url.hostname:
            raise invalid
        if ssl is not None and not (is_secure and hasattr(ssl, "wrap_bio")):
            raise Error("usage", f"ssl must be an ssl.SSLContext, and requires an https url; the url is {url!r}")
        self._ssl = ssl or is_secure
        self._token = TokenSource(token)
        self.host = self._url.netloc
        self.path = self._url.path.rstrip("/") + "/v1/ws"

    def __str__(self) -> str:
        return f"the gateway at {self.host}"

    async def dial(self, on_data: Callable[[bytes], None], on_lost: Callable[[str], None]) -> Link:
        token = await self._token.current()
        try:
            _, link = await asyncio.get_running_loop().create_connection(
                lambda: WebSocket(self, token, on_data, on_lost), self._url.hostname or "", self._port, ssl=self._ssl
            )
        except OSError as e:
            raise self.certificate_error(e) or Error(UNREACHABLE, f"cannot reach a gateway at {self.host}: {str(e) or repr(e)}") from None
        return link

    def timeout_error(self, seconds: float) -> Error:
        if not self._token.is_awaited:
            return unanswered(self, seconds)
        error = Error(UNREACHABLE, f"the token function has not returned within {seconds:.0f} s; add a timeout to it")
        error.__cause__ = TimeoutError()  # a reconnect reports only the failures that have a cause
        return error

    def certificate_error(self, exception: Exception | None) -> Error | None:
        if problem := getattr(exception, "verify_message", None):
            advice = "for a private CA, pass ssl=ssl.create_default_context(cafile=...)"
            return Error("bad_certificate", f"the certificate of {self.host} was rejected: {problem}; {advice}")
        reason = str(getattr(exception, "reason", ""))
        # TLS 1.2 has no specific alert for a missing certificate.
        return self.client_rejected(reason) if re.search("ALERT_.*(CERTIFICATE|UNKNOWN_CA|HANDSHAKE_FAILURE)", reason) else None

    def client_rejected(self, reason: str) -> Error:
        advice = "load a trusted certificate into ssl with load_cert_chain"
        return Error("bad_certificate", f"{self.host} requires a valid client certificate ({reason}); {advice}")


class WebSocket(Link):
    """A Link that carries the stream in the binary messages of RFC 6455."""

    probe_bytes = 128 << 10
    longest_transit = 55.0
    outlives_process = False  # input arriving at a closed TCP socket resets the connection, which discards unsent output

    _CONTINUATION, _TEXT, _BINARY, _CLOSE, _PING, _PONG = 0, 1, 2, 8, 9, 10
    _NORMAL_CLOSURE, _UNSUPPORTED_DATA = struct.pack("!H", 1000), struct.pack("!H", 1003)
    _MESSAGE_BYTES = 0xFFFF  # the largest 16-bit length

    def __init__(self, gateway: Gateway, token: str, on_data: Callable[[bytes], None], on_lost: Callable[[str], None]) -> None:
        super().__init__(on_data, on_lost)
        self._gateway = gateway
        self._token = token
        self._key = base64.b64encode(os.urandom(16))
        self._input = bytearray()
        self._early = b""  # data buffered until the upgrade completes
        self._rejection: Error | None = None

    def write(self, data: bytes) -> bool:
        if self._transport.is_closing():
            return False
        if self._response is not None:
            self._early += data
            return True
        for start in range(0, len(data), self._MESSAGE_BYTES):
            self._send(self._BINARY, data[start:start + self._MESSAGE_BYTES])
        return True

    def abort(self) -> None:
        if self._response is None:
            self._send(self._CLOSE, self._NORMAL_CLOSURE)
        super().abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self._rejection = self._rejection or self._gateway.certificate_error(exc)  # TLS 1.3 rejects a client after the handshake
        super().connection_lost(exc)

    def rejection(self) -> Error | None:
        return self._rejection or super().rejection()

    def _explain(self, status: str, body: bytes, of_agent: Error | None) -> Error:
        if of_agent:
            return of_agent
        number = status.partition(" ")[2][:3]
        if number == "400" and b"certificate" in body:  # nginx completes the handshake first
            return self._gateway.client_rejected(repr(status))
        if number == "400" and b"HTTPS" in body and not self._transport.get_extra_info("sslcontext"):
            return Error(UNREACHABLE, f"{self._gateway.host} expects TLS; use an https url")
        code = {"401": "unauthorized", "403": "forbidden"}.get(number, UNREACHABLE)
        return Error(code, f"the server at {self._gateway.host} is not a Parley agent, and responded with {status!r}")

    def _upgraded(self, head: bytes, rest: bytes) -> None:
        expected = base64.b64encode(hashlib.sha1(self._key + _ACCEPT_SUFFIX, usedforsecurity=False).digest())
        if re.findall(rb"(?im)^sec-websocket-accept:[ \t]*(\S+)", head) == [expected]:
            super()._upgraded(head, rest)
            return
        self._rejection = Error(UNREACHABLE, f"{self._gateway.host} responded with an invalid Sec-WebSocket-Accept; check the url and its proxy")
        self.abort()

    def _request(self) -> str:
        return (
            f"GET {self._gateway.path} HTTP/1.1\r\nHost: {self._gateway.host}\r\nAuthorization: Bearer {self._token}\r\n"
            "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
            f"Sec-WebSocket-Key: {self._key.decode()}\r\n\r\n"
        )

    def _send(self, opcode: int, payload: bytes) -> None:
        size = len(payload)
        head = struct.pack("!BB", 0x80 | opcode, 0x80 | size) if size < 126 else struct.pack("!BBH", 0x80 | opcode, 0x80 | 126, size)
        mask = os.urandom(4)
        masked = int.from_bytes(payload, "big") ^ int.from_bytes((mask * (size // 4 + 1))[:size], "big")
        if not self._transport.is_closing():
            self._transport.write(head + mask + masked.to_bytes(size, "big"))

    def _received(self, data: bytes) -> None:
        if self._early:
            self.write(self._early)
            self._early = b""
        self._input += data
        while len(self._input) >= 2:
            opcode, size = self._input[0] & 0x0F, self._input[1]
            start = {126: 4, 127: 10}.get(size, 2)
            if start > 2:
                size = int.from_bytes(self._input[2:start], "big")
            if len(self._input) < start + size:
                return
            payload = bytes(self._input[start:start + size])
            del self._input[:start + size]
            if opcode in (self._BINARY, self._CONTINUATION):
                self._on_data(payload)
            elif opcode == self._PING:
                self._send(self._PONG, payload)
            elif opcode in (self._TEXT, self._CLOSE):
                if opcode == self._TEXT or payload[:2] == self._UNSUPPORTED_DATA:  # the agent does not support binary messages
                    self._rejection = too_old()
                self.abort()
                return
