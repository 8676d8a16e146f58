"""How other threads hand work to the event loop of a blocking client."""

from __future__ import annotations

import asyncio
import threading
import unittest
from asyncio.selector_events import BaseSelectorEventLoop
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import parley
from agents import LIMIT, wait_for
from parley._loop_thread import LoopThread
from parley._threads import PrivateLoop


class WakeUps(unittest.TestCase):
    def setUp(self) -> None:
        self.loop = PrivateLoop(None)
        self.addCleanup(self.loop.close)
        self.threads = ThreadPoolExecutor(1)
        self.addCleanup(self.threads.shutdown)

    def submit_from_another_thread(self) -> None:
        self.threads.submit(self.loop.call_soon_threadsafe, int).result(LIMIT)

    def test_calls_share_a_wake_up_until_the_loop_has_run(self) -> None:
        write_to_self = vars(BaseSelectorEventLoop)["_write_to_self"]
        with mock.patch.object(BaseSelectorEventLoop, "_write_to_self", autospec=True, side_effect=write_to_self) as write:
            for wake_ups in (1, 2):
                for _ in range(10):
                    self.submit_from_another_thread()
                self.assertEqual(write.call_count, wake_ups)
                self.loop.run_until_complete(asyncio.sleep(0))

    def test_interrupted_wake_up_blocks_no_other_thread(self) -> None:
        with mock.patch.object(BaseSelectorEventLoop, "_write_to_self", side_effect=[KeyboardInterrupt, None]) as write:
            self.assertRaises(KeyboardInterrupt, self.loop.call_soon_threadsafe, int)
            self.submit_from_another_thread()
        self.assertEqual(write.call_count, 2)


class Calls(unittest.TestCase):
    def setUp(self) -> None:
        self.threads = ThreadPoolExecutor(1)
        self.addCleanup(self.threads.shutdown)
        self.loop = LoopThread(None)
        self.addCleanup(self.loop.stop)
        self.began = threading.Event()
        self.cancelled = threading.Event()

    async def run_forever(self, is_busy: bool) -> None:
        self.began.set()
        try:
            while True:
                await asyncio.sleep(0 if is_busy else LIMIT)
        except asyncio.CancelledError:
            self.cancelled.set()
            raise

    def test_ctrl_c_cancels_the_call(self) -> None:
        def interrupt() -> None:
            self.began.wait(LIMIT)
            raise KeyboardInterrupt

        for is_busy in (False, True):
            self.began.clear()
            self.cancelled.clear()
            with mock.patch.object(self.loop, "_new_waiter", return_value=(interrupt, int)):
                self.assertRaises(KeyboardInterrupt, self.loop.run, self.run_forever(is_busy))
            wait_for(lambda: self.cancelled.is_set() and not self.loop._calls)

    def test_stop_cancels_the_call(self) -> None:
        call = self.threads.submit(lambda: self.loop.run(self.run_forever(is_busy=False)))
        self.assertTrue(self.began.wait(LIMIT))
        self.loop.stop()
        with self.assertRaises(parley.Error) as caught:
            call.result(LIMIT)
        self.assertEqual((caught.exception.code, caught.exception.outcome, self.cancelled.is_set()), ("canceled", parley.UNKNOWN, True))
