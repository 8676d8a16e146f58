"""The window of a session, without an agent."""

from __future__ import annotations

import math
import unittest
from unittest import mock

from parley._frames import frame, plain_template
from parley._session import Session


class Flushes(unittest.IsolatedAsyncioTestCase):
    async def test_flush_takes_the_slot_of_a_finished_call(self) -> None:
        session = Session(mock.Mock())
        session._link = mock.Mock(probe_bytes=math.inf)
        session._read(frame("welcome", version=8, node="a", instance="1", limits={"calls": 9, "window_bytes": 1 << 20, "message_bytes": 1}))
        window = session.window
        ref, _ = session.call(window.lane(("request", "quick")), plain_template("request", "quick", "t", 1, False), b"", math.inf)
        for node in [*"12345678", "quick"]:  # slow nodes use up the spare calls
            lane = window.lane(("push", node))
            session.send_quiet(lane, plain_template("push", node, "t", 1, True), b"")
            window.flush_lane(lane)
        self.assertEqual(lane.flushes, 0)
        session._read(frame("result", ref=ref))
        self.assertEqual(lane.flushes, 1)
