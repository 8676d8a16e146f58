"""Jobs that hang or crash their worker."""

from __future__ import annotations

import subprocess
import sys
import threading

import parley
from agents import LIMIT, BlockingCase, wait_for

PRELUDE = """
import asyncio, concurrent.futures, os, parley, parley.blocking, sys, time
from parley import _forced_exit, _stuck
_stuck._STOP_SECONDS = _stuck._CHECK_SECONDS = _forced_exit._EXIT_SECONDS = 0.1
"""

BLOCKING = """
with parley.blocking.connect() as p:
    p.listen("job", lambda m: %s, group=sys.argv[1], timeout=0.1)
    p.serve()
"""

ASYNC = """
async def main():
    async with parley.connect() as p:
        await p.listen("job", lambda m: asyncio.to_thread(time.sleep, 600), group=sys.argv[1], timeout=0.1)
        await p.serve()

asyncio.run(main())
"""

CRASHING = """
started = []

def job(message):
    started.append(message)
    while sys.argv[1] == "first" and len(started) < 4:
        time.sleep(0.005)
    if sys.argv[1] == "first" or message.text == "poison":
        os._exit(1)
    time.sleep(0.1)

with parley.blocking.connect() as p:
    p.listen("job", job, group="workers", slots=4)
    p.serve()
"""


class BadJobs(BlockingCase):
    def start(self, code: str, argument: str) -> subprocess.Popen[str]:
        worker = subprocess.Popen([sys.executable, "-c", PRELUDE + code, argument], stderr=subprocess.PIPE, text=True)
        self.addCleanup(worker.__exit__, None, None, None)
        self.addCleanup(worker.kill)
        return worker

    def test_stuck_worker_exits(self) -> None:
        programs = {
            "blocking": BLOCKING % "time.sleep(600)",
            "executor": BLOCKING % "concurrent.futures.ThreadPoolExecutor().submit(time.sleep, 600).result()",
            "asyncio": ASYNC,
        }
        jobs = [self.client.outbox("@" + group, "job", attempts=1) for group in programs]
        for worker in [self.start(code, group) for group, code in programs.items()]:
            _, log = worker.communicate(timeout=LIMIT)
            self.assertEqual(worker.returncode, 1, log)
            self.assertIn("exceeded its listener's timeout", log)
            self.assertIn("is stuck", log)
        for job in jobs:
            self.assertTrue(job.wait(LIMIT).maybe_handled)

    def test_only_the_crashing_job_fails(self) -> None:
        jobs = [self.client.outbox("@workers", "job", body, attempts=1) for body in ("poison", "a", "b", "c")]
        self.start(CRASHING, "first").wait(LIMIT)
        self.start(CRASHING, "first").wait(LIMIT)  # isolation starts after the second crash
        self.start(CRASHING, "second").wait(LIMIT)
        self.start(CRASHING, "third")
        self.assertEqual([job.wait(LIMIT).state for job in jobs], ["failed", "done", "done", "done"])

    def test_hung_job_does_not_start_again_after_a_reconnect(self) -> None:
        started: list[parley.Message] = []
        finish = threading.Event()
        self.addCleanup(finish.set)

        def hang(message: parley.Message) -> None:
            started.append(message)
            finish.wait()

        self.client.listen("job", hang, group="workers", slots=2, timeout=0.1)
        self.client.outbox("@workers", "job")
        wait_for(lambda: started and started[0].cancelled)
        self.agent.kill()
        self.agent.start()
        wait_for(lambda: len(started) > 1 or "still running" in self.agent.run("outbox", "ls", "--json"))
        self.assertEqual(len(started), 1)
