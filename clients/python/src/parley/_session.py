"""One session of the protocol: its frames in both directions, and its calls."""

from __future__ import annotations

import asyncio
import json
import re
from typing import Any, Callable, Protocol

from ._errors import NOT_DELIVERED, UNKNOWN, UNREACHABLE, Error, decode_error
from ._frames import frame, options
from ._link import Address, Link, too_old
from ._messages import Head, Message, received
from ._window import OVERHEAD, Lane, LaneKey, Window

PROBE_SECONDS = 1.0  # an agent that does not answer a probe for this long counts as frozen
SILENT = "the agent is not responding; check whether it is suspended or overloaded"

_MIN_VERSION = 8  # of the protocol; Parley 0.5 announces 6
_BATCH_FRAMES = 32  # write after this many frames, so that the agent works in parallel with the application
_CACHED_HEADS = 1024
FROZEN_SECONDS = 5  # a call fails this long after its timeout, even if the agent answers probes
_TICKS_TO_PROBE = 15
_TICKS_TO_GIVE_UP = 60
_HELLO = frame("hello", raw=True, pings=True, marks=True, lanes=True, results=True, outputs=True, goodbye=True, language="python")
_HEARTBEAT = b"\n"

_parse = json.JSONDecoder().raw_decode
_match_reply = re.compile(rb'{"type":"result","ref":(\d+),"outcome":"handled"(?:,"node":"([\w.-]+)")?,"size":(\d+)}').fullmatch
# The lookbehind excludes a message whose last field is "expires", which is a time in UTC.
_match_request = re.compile(
    rb'{"type":"message","ref":(\d+),"seq":(\d+),"message":{"time":"[^"]*","kind":"request",.*(?<!Z")},"size":(\d+)}'
).fullmatch

Frame = dict[str, Any]
Result = tuple[Frame, bytes]  # the fields and the body


class Lost(Exception):
    """The session closed before a call was answered."""

    def __init__(self, written: bool) -> None:
        self.written = written


def require_loop(loop: asyncio.AbstractEventLoop) -> None:
    if asyncio.get_running_loop() is not loop:
        raise Error("usage", "the client belongs to another event loop; connect in this one, or use parley.blocking", NOT_DELIVERED)


class Owner(Protocol):
    def capacity_freed(self) -> None:
        """Called when the window has more capacity."""

    def quiet_failed(self, error: Error, count: int) -> None:
        """Called when count quiet messages have failed, or may have."""

    def report(self, error: Error) -> None:
        """Called for an error that cannot be raised to a caller."""

    def session_ended(self, session: Session) -> None:
        """Called when the session closes."""


class Receiver(Protocol):
    def on_message(self, message: Message) -> None:
        """Called for each message."""

    def on_frame(self, fields: Frame, body: bytes) -> None:
        """Called for any other frame with the receiver's ref."""


class Session:
    """A connection to the agent, from hello until it is lost. The windows bound its buffers."""

    _link: Link
    window: Window[Session]  # set when the welcome frame arrives

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self._greeted = asyncio.Event()  # set by the welcome frame, or when the session closes
        self.ended: asyncio.Future[str] = self._loop.create_future()  # with the reason
        self.refusal: Error | None = None  # the agent's error for a frame that makes it close the session
        self.version = 0  # of the protocol
        self.node = ""
        self.instance = ""
        self.shared_outbox = ""
        self.message_bytes = 0

        self._output: list[bytes] = []
        self._unprobed_bytes = 0
        self._last_ref = 0
        self._written_ref = 0  # frames with a higher ref have not been written yet
        # By ref: the answer, lane, cost and deadline.
        self._calls: dict[int, tuple[asyncio.Future[Result], Lane[Session] | None, int, float]] = {}
        self._receivers: dict[int, Receiver] = {}
        self._receipts: dict[int, asyncio.Future[None]] = {}  # by the ref of a hello, whose answer confirms that earlier frames were read
        self._is_stalled = False  # a wait for one of these receipts has timed out

        self._partial = bytearray()  # the beginning of a frame
        self._needed = 0  # the size of that frame, if its head is complete
        self._heads: dict[bytes, tuple[Callable[[Message], None], Head, int]] = {}
        self._ticks = 0
        self._silent_ticks = 0
        self._probed_at: float | None = None  # time of the unanswered probe; cleared by any input

    async def open(self, address: Address) -> None:
        self._link = await address.dial(self._read, self.end)
        try:
            self._link.write(_HELLO)
            await self._greeted.wait()
        finally:
            if not self.instance:
                self._link.abort()
        if self.instance and self.version < _MIN_VERSION:
            self.end("it is too old")
            raise too_old()
        if self.ended.done():
            raise self._link.rejection() or Error(UNREACHABLE, f"the connection to {address} closed immediately: {self.ended.result()}")

    def end(self, reason: str) -> None:
        if self.ended.done():
            return
        self.ended.set_result(reason)
        self._greeted.set()
        if not self.instance:
            return  # nothing is in flight, and open closes the link
        self._link.abort()
        self._owner.session_ended(self)
        for ref, (answer, _, _, _) in self._calls.items():
            if not answer.done():
                answer.set_exception(Lost(ref <= self._written_ref))
        self._calls.clear()
        self.window.end(f"the connection to the agent closed: {reason}")

    def disown(self) -> None:
        self._link.disown()

    def tick(self) -> None:
        """Detect an agent that is frozen or unreachable. The owner calls this once per second.

        Silence is counted in ticks, so that an application that blocks its own event loop does not blame the agent.
        """
        self._expire_calls()
        self.window.forget_idle_lanes()
        if self._receivers and not self._silent_ticks:
            self.write(_HEARTBEAT)  # on a slow link, the agent's ping may be queued behind incoming data
        self._silent_ticks += 1
        self._ticks += 1
        if self._ticks % _TICKS_TO_PROBE == 0:
            self.write(_HELLO)  # even while data is arriving, because a gateway's ping is queued behind it
        if self._silent_ticks >= _TICKS_TO_GIVE_UP:
            self.end(f"it did not respond for {_TICKS_TO_GIVE_UP} s")

    def _expire_calls(self) -> None:
        """Fail the overdue calls. A responsive agent gets extra time, because its own error has the exact outcome.
        """
        now = self._loop.time()
        overdue = now if self.is_frozen else now - FROZEN_SECONDS
        for answer, _, _, deadline in self._calls.values():
            if answer.done():
                continue
            if deadline < overdue:
                problem = f'the agent "{self.node}" has not answered a call within its timeout ({UNKNOWN}); check if it is suspended or overloaded'
                answer.set_exception(Error("timeout", problem, UNKNOWN))
            elif deadline < now + PROBE_SECONDS:
                self.probe()

    def probe(self) -> None:
        """Send a liveness probe, so that is_frozen is accurate after PROBE_SECONDS."""
        if self._probed_at is None:
            self._probed_at = self._loop.time()
            self.write(_HELLO)
            self.write_now()

    @property
    def is_frozen(self) -> bool:
        return self._probed_at is not None and self._loop.time() - self._probed_at > 0.9 * PROBE_SECONDS  # a timer may be early

    async def confirm_all(self, grace: float) -> None:
        """Wait until the quiet messages are confirmed. After the given time, keep waiting only while the agent
        answers probes.
        """
        left = grace
        while not await self.window.flush(left) and not self.is_frozen:
            self.probe()
            left = PROBE_SECONDS

    async def wait_while_alive(self, answer: asyncio.Future[Any]) -> bool:
        """Wait for an answer that has no deadline, or for the session to close. Return False if the agent stops
        answering probes.

        A probe is queued behind earlier messages, so on a link that may be slow, the bytes in flight extend the
        timeout.
        """
        while True:
            done, _ = await asyncio.wait([answer, self.ended], timeout=PROBE_SECONDS, return_when=asyncio.FIRST_COMPLETED)
            if done:
                return True
            in_flight = sum(lane.bytes for lane in self.window.lanes.values())
            transit = self._link.longest_transit * min(in_flight / self.message_bytes, 1)
            if self._probed_at is not None and self._loop.time() - self._probed_at > FROZEN_SECONDS + transit:
                return False
            self.probe()

    async def confirm_before_exit(self) -> None:
        """Wait until the quiet messages are confirmed. If the agent does not respond, close the session, which
        reports them as possibly lost.
        """
        flush = self._loop.create_task(self.window.flush())
        try:
            if not await self.wait_while_alive(flush):
                self.end("it is not responding, and the program is exiting")
        finally:
            flush.cancel()

    # Writing.

    def write(self, data: bytes) -> None:
        """Queue a frame. Frames from one event loop iteration are written together, up to _BATCH_FRAMES."""
        output = self._output
        output.append(data)
        if len(output) == 1:
            self._loop.call_soon(self.write_now)
        elif len(output) >= _BATCH_FRAMES:
            self.write_now()

    def write_now(self) -> None:
        if self._output:
            data = b"".join(self._output)
            if self._unprobed_bytes + len(data) < self._link.probe_bytes:
                self._unprobed_bytes += len(data)
            else:
                data = self._output_with_probes()
            self._output.clear()
            if self._link.write(data):
                self._written_ref = self._last_ref

    async def hand_over(self, timeout: float) -> None:
        """Wait until the queued frames would survive an exit of this process.

        After one timeout, calls return without waiting until the agent reads again.
        """
        if self._link.outlives_process:
            self.write_now()
            if not self._link.has_backlog:
                return
        if self._is_stalled:
            return
        self._last_ref += 1
        receipt = self._loop.create_future()
        self._receipts[self._last_ref] = receipt
        self.write(frame("hello", ref=self._last_ref))
        done, _ = await asyncio.wait([receipt, self.ended], timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
        if not done and not self._is_stalled:
            self._is_stalled = True
            problem = "the agent is slow to read, so pushes and publishes are buffered in this process; call flush() before it exits"
            self._owner.report(Error("lagged", problem))

    def _output_with_probes(self) -> bytes:
        """Return the output with a hello inserted at intervals. On a slow link, the answers show that a long backlog
        is moving.
        """
        frames = []
        for data in self._output:
            frames.append(data)
            self._unprobed_bytes += len(data)
            if self._unprobed_bytes >= self._link.probe_bytes:
                self._unprobed_bytes = 0
                frames.append(_HELLO)
        return b"".join(frames)

    def call(self, lane: Lane[Session], template: bytes, body: bytes, deadline: float) -> tuple[int, asyncio.Future[Result]]:
        """Start a call, which must fit in the window. Return its ref, and the future of its result."""
        size = len(body)
        ref = self._last_ref + 1
        self._last_ref = ref
        cost = size + OVERHEAD
        self.window.free_calls -= 1
        self.window.free_bytes -= cost
        lane.calls += 1
        lane.bytes += cost
        answer: asyncio.Future[Result] = asyncio.Future(loop=self._loop)
        self.write(template % (ref, size, body))
        self._calls[ref] = (answer, lane, cost, deadline)
        return ref, answer

    def call_outside_window(self, template: bytes, deadline: float) -> tuple[int, asyncio.Future[Result]]:
        """Start a call that waits for a job. The agent limits those separately from the window."""
        self._last_ref += 1
        answer: asyncio.Future[Result] = self._loop.create_future()
        self.write(template % (self._last_ref, 0, b""))
        self._calls[self._last_ref] = (answer, None, 0, deadline)
        return self._last_ref, answer

    def abandon_waits(self) -> None:
        """Fail the calls that wait for a job, as if the session had closed."""
        for answer, lane, _, _ in self._calls.values():
            if lane is None and not answer.done():
                answer.set_exception(Lost(True))

    def cancel(self, ref: int) -> None:
        self.write(frame("cancel", ref=ref))

    def attach(self, receiver: Receiver, kind: str, fields: Frame, body: bytes | None = None) -> int:
        self._last_ref += 1
        if body is None:
            self.write(frame(kind, ref=self._last_ref, **fields))
        else:
            self.write(frame(kind, ref=self._last_ref, **fields, size=len(body)) + body + b"\n")
        self._receivers[self._last_ref] = receiver
        return self._last_ref

    def detach(self, ref: int) -> None:
        self._receivers.pop(ref, None)
        self._heads.clear()

    # Quiet messages are pushes and publishes that get no individual answer. A later flush confirms them.

    def send_quiet(self, lane: Lane[Session], template: bytes, body: bytes) -> bool:
        """Queue a quiet message, which must fit in the window. Return True if the caller should yield to the event
        loop.
        """
        size = len(body)
        if not self._output:
            require_loop(self._loop)
            self._loop.call_soon(self.write_now)
        self._output.append(template % (size, body))
        cost = size + OVERHEAD
        self.window.free_bytes -= cost
        lane.sent += 1
        lane.bytes += cost
        lane.unflushed_bytes += cost
        return lane.unflushed_bytes > lane.check_bytes and self.window.check_quiet(lane)

    def write_flush(self, key: LaneKey) -> int:
        """Queue a flush for one lane, and return its ref."""
        kind, node = key
        scope = options(kind=kind, node=str(node) if node else None)
        self._last_ref += 1
        self.write(frame("flush", ref=self._last_ref, **scope))
        return self._last_ref

    # Reading.

    def _read(self, data: bytes) -> None:
        self._silent_ticks = 0
        self._probed_at = None
        if self._partial:
            self._partial += data
            if len(self._partial) < self._needed:
                return
            data = bytes(self._partial)
            self._partial.clear()
        try:
            used = self._read_frames(data)
        except (ValueError, LookupError, TypeError, AttributeError) as e:
            self.end(f"it sent an invalid frame: {e!r}")
            return
        self._partial += data[used:]
        if self.instance:  # the window exists only after the welcome frame
            self.window.resume_flushes()
        self._owner.capacity_freed()

    def _read_frames(self, data: bytes) -> int:
        """Dispatch the complete frames, and return the number of bytes consumed.

        The three most frequent frames are recognized without parsing their JSON. Any other form of them takes the
        slow path.
        """
        find, known_head, total = data.find, self._heads.get, len(data)
        start = 0
        while (newline := find(b"\n", start)) >= 0:
            line = data[start:newline]
            body_start = newline + 1
            if known := known_head(line):
                on_message, head, size = known
                if (end := body_start + size) >= total:
                    break
                on_message(received(head, data[body_start:end]))
            elif reply := _match_reply(line):
                ref, node, digits = reply.groups()
                if (end := body_start + int(digits)) >= total:
                    break
                if answer := self._finish_call(int(ref)):
                    answer.set_result(({"node": node.decode()} if node else {}, data[body_start:end]))
            elif request := _match_request(line):
                ref, seq, digits = request.groups()
                if (end := body_start + int(digits)) >= total:
                    break
                if receiver := self._receivers.get(int(ref)):
                    receiver.on_message(received(Head(line, int(seq), True, self), data[body_start:end]))
            else:
                fields = _parse(line.decode())[0] if line else {"type": None}
                if (end := body_start + fields.get("size", -1)) >= total:
                    break
                if end < newline:
                    raise ValueError("a negative size")
                self._dispatch(line, fields, data[body_start:end])
            start = end + 1
        self._needed = end + 1 - start if newline >= 0 else 0
        return start

    def _dispatch(self, line: bytes, fields: Frame, body: bytes) -> None:
        kind, ref = fields["type"], fields.get("ref", -1)
        if receiver := self._receivers.get(ref):
            if kind != "message":
                receiver.on_frame(fields, body)
                return
            head = Head(fields["message"], fields.get("seq"), fields["message"]["kind"] == "request", self)
            if head.seq is None and "size" in fields:
                # The heads of a streaming subscription repeat byte for byte.
                if len(self._heads) >= _CACHED_HEADS:
                    self._heads.clear()
                self._heads[line] = (receiver.on_message, head, len(body))
            receiver.on_message(received(head, body))
        elif kind == "result" or kind == "fault":
            self._answered(fields, body)
        elif kind == "ping":
            self.write(_HEARTBEAT)
        elif kind == "goodbye":
            self._written_ref = 0  # the agent has started none of the unanswered calls, so they can be sent again
            self.end("it has shut down")
        elif kind == "welcome" and not self._greeted.is_set():
            self._welcome(fields)
        elif kind == "welcome" and ref in self._receipts:
            self._receipts.pop(ref).set_result(None)
            self._is_stalled = False

    def _answered(self, fields: Frame, body: bytes) -> None:
        ref = fields.get("ref")
        if "number" in fields:
            self._owner.quiet_failed(decode_error(fields["error"]), 1)
        elif ref is None:
            self.refusal = decode_error(fields["error"])
            self._owner.report(self.refusal)
        elif ref in self.window.flushes:
            self.window.flushed(ref, decode_error(fields["error"]).message if "error" in fields else None)
        elif answer := self._finish_call(ref):
            if "error" in fields:
                answer.set_exception(decode_error(fields["error"], fields.get("node"), body))
            else:
                answer.set_result((fields, body))

    def _finish_call(self, ref: int) -> asyncio.Future[Result] | None:
        """Release a call's share of the window, and return its future if the caller is still waiting."""
        call = self._calls.pop(ref, None)
        if call is None:
            return None
        answer, lane, cost, _ = call
        if lane is not None:
            self.window.free_calls += 1
            self.window.free_bytes += cost
            lane.calls -= 1
            lane.bytes -= cost
        return None if answer.done() else answer

    def _welcome(self, fields: Frame) -> None:
        limits = fields["limits"]
        self.window = Window(self, limits, self._owner.quiet_failed)
        self.version = fields.get("version", 0)
        self.node = fields["node"]
        self.instance = fields["instance"]
        self.shared_outbox = fields.get("shared_outbox", "")
        self.message_bytes = limits["message_bytes"]
        self._greeted.set()
