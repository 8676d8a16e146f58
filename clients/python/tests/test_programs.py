"""The blocking client, and the signal handling and exit of whole programs."""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import Future
from unittest import mock

import parley
import parley.blocking
from agents import LIMIT, BlockingCase, wait_for

ASYNC_WORKER = """
import asyncio, os, parley, sys

async def job(message):
    print("began", flush=True)
    while not os.path.exists(message.text):
        await asyncio.sleep(0.005)

async def main():
    async with parley.connect() as p:
        await p.listen("job", job, group="workers")
        await (p.serve() if sys.argv[1] == "serve" else asyncio.Event().wait())

asyncio.run(main())
"""

BLOCKING_WORKER = """
import os, parley.blocking, sys, time

def job(message):
    while sys.argv[1] == "serve" and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        time.sleep(0.005)
    print("began", flush=True)
    while not os.path.exists(message.text):
        time.sleep(0.005)

with parley.blocking.connect() as p:
    listener = p.listen("job", job, group="workers")
    p.serve() if sys.argv[1] == "serve" else listener.wait()
"""

ECHO = """
signal.raise_signal(signal.SIGTERM)
"""

# This worker starts once three messages are waiting. Each handler then blocks the event loop until it has read a
# line.
BUSY_WORKER = """
import asyncio, parley, sys

async def main():
    async with parley.connect() as p:
        listener = await p.listen("job", lambda m: sys.stdin.readline(), slots=3, limit=3)
        listener._is_idle = False
        print("ready", flush=True)
        while len(listener._queue) < 3:
            await asyncio.sleep(0.005)
        listener._wake()
        await p.serve()

asyncio.run(main())
"""

FORKING_CALLER = """
import asyncio, os, parley.blocking, signal, sys

def fork(call):
    if os.fork() == 0:
        signal.alarm(int(sys.argv[1]))
        try:
            call()
        except parley.Error as e:
            print(e.code, e.outcome, flush=True)
        sys.exit()
    print(os.wait()[1], flush=True)

loop = asyncio.new_event_loop()
client = loop.run_until_complete(parley.connect())
fork(lambda: asyncio.run(client.publish("news")))
loop.run_until_complete(client.send("a", "job"))
loop.run_until_complete(client.close())
with parley.blocking.connect() as p:
    fork(lambda: p.publish("news"))
    p.send("a", "job")
"""

FORKING_WORKER = """
import asyncio, multiprocessing, os, parley, sys, time

def child(began):
    began.set()
    while os.path.exists(sys.argv[1]):
        time.sleep(0.005)

def job(message):
    forking = multiprocessing.get_context("fork")
    began = forking.Event()
    process = forking.Process(target=child, args=[began])
    process.start()
    began.wait()
    if message.text == "terminate":
        process.terminate()
        process.join()
    return process.exitcode

async def main():
    async with parley.connect() as p:
        await p.listen("job", job, group="workers")
        await p.serve()

asyncio.run(main())
"""


class Blocking(BlockingCase):
    def test_handlers_run_concurrently_and_use_the_client(self) -> None:
        both = threading.Barrier(2, timeout=LIMIT)

        def outer(message: parley.Message) -> bytes:
            both.wait()
            return self.client.request("a", "inner", message.body, timeout=LIMIT).body

        self.client.listen("inner", lambda m: m.text.upper())
        self.client.listen("outer", outer, slots=2)
        replies = self.threads.map(lambda text: self.client.request("a", "outer", text, timeout=LIMIT).text, ["tea", "cake"])
        self.assertEqual(list(replies), ["TEA", "CAKE"])

    def test_handler_that_raises(self) -> None:
        self.client.listen("job", lambda m: sys.exit() if m.body else next(iter(())))
        for body in ["exit", ""]:
            self.assertEqual(self.outcome(self.threads.submit(self.client.send, "a", "job", body, timeout=LIMIT)), parley.HANDLER_FAILED)

    def test_message_fails_if_no_thread_can_start(self) -> None:
        self.client.listen("job", lambda m: None)
        with mock.patch("parley._handler_threads.start_daemon", side_effect=RuntimeError("can't start new thread")):
            self.assertRaisesRegex(parley.HandlerError, "new thread", self.client.send, "a", "job", timeout=LIMIT)
        self.client.send("a", "job", timeout=LIMIT)

    def test_coroutine_is_rejected_as_a_handler(self) -> None:
        async def job(message: parley.Message) -> None:
            pass

        self.assertRaises(parley.Error, self.client.listen, "job", job)
        self.client.listen("job", lambda m: job(m))
        self.assertEqual(self.outcome(self.threads.submit(self.client.send, "a", "job", timeout=LIMIT)), parley.HANDLER_FAILED)

    def test_iteration(self) -> None:
        with self.client.subscribe("news", limit=300) as news:
            for i in range(300):
                self.client.publish("news", i, timeout=LIMIT)
            self.assertEqual([m.json() for m in news], list(range(300)))

    def test_handler_sees_its_cancellation(self) -> None:
        began, ended = threading.Event(), threading.Event()

        def job(message: parley.Message) -> None:
            began.set()
            wait_for(lambda: message.cancelled)
            ended.set()

        self.client.listen("job", job)
        call: Future[object] = self.threads.submit(self.client.send, "a", "job", timeout=LIMIT)
        self.assertTrue(began.wait(LIMIT))
        self.agent.kill()
        self.assertEqual(self.outcome(call), parley.UNKNOWN)
        self.assertTrue(ended.wait(LIMIT))

    def test_close_ends_threads_and_loops(self) -> None:
        self.client.subscribe("news", lambda m: None)
        self.client.publish("news", acked=True, timeout=LIMIT)
        other = self.client.subscribe("other")
        loop = self.threads.submit(lambda: list(other))
        self.client.close()
        self.assertEqual(loop.result(LIMIT), [])
        wait_for(lambda: not any(thread.name.startswith("parley") for thread in threading.enumerate()))
        self.assertRaises(parley.Error, self.client.flush)


class Programs(BlockingCase):
    def begin_job(self, source: str, mode: str) -> tuple[subprocess.Popen[str], Future[object]]:
        """Start a worker, and give it a job that lasts until the file "done" exists."""
        done = self.machine.dir / "done"
        done.unlink(missing_ok=True)
        # A shell makes its background jobs ignore SIGINT.
        source = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)" + source
        worker = self.enter(subprocess.Popen([sys.executable, "-c", source, mode], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True))
        call: Future[object] = self.threads.submit(self.client.send, "@workers", "job", str(done), wait=True, timeout=LIMIT)
        assert worker.stdout
        self.assertEqual(worker.stdout.readline(), "began\n")
        return worker, call

    def enter(self, process: subprocess.Popen[str]) -> subprocess.Popen[str]:
        self.addCleanup(process.__exit__, None, None, None)
        self.addCleanup(process.kill)
        return process

    def has_left_the_group(self) -> bool:
        return "workers" not in self.agent.run("groups", "--json")

    def test_sigterm_drains(self) -> None:
        for source in [ASYNC_WORKER, BLOCKING_WORKER]:
            worker, call = self.begin_job(source, "serve")
            worker.terminate()
            wait_for(self.has_left_the_group)
            (self.machine.dir / "done").touch()
            self.assertEqual((self.outcome(call), worker.wait(LIMIT)), ("handled", 0))

    def test_second_signal_cancels(self) -> None:
        for source in [ASYNC_WORKER, BLOCKING_WORKER]:
            worker, call = self.begin_job(source, "serve")
            worker.send_signal(signal.SIGINT)
            wait_for(self.has_left_the_group)
            time.sleep(parley._signals._ECHO_SECONDS)
            worker.send_signal(signal.SIGINT)
            self.assertEqual((self.outcome(call), worker.wait(LIMIT)), (parley.UNKNOWN, 0))

    def test_two_signals_in_quick_succession_count_as_one(self) -> None:
        for source in [ASYNC_WORKER, BLOCKING_WORKER]:
            worker, call = self.begin_job(f"\nimport parley; parley._signals._ECHO_SECONDS = {LIMIT}" + source + ECHO, "serve")
            worker.terminate()
            wait_for(self.has_left_the_group)
            worker.terminate()
            (self.machine.dir / "done").touch()
            self.assertEqual((self.outcome(call), worker.wait(LIMIT)), ("handled", 0))

    def test_signal_after_serve_has_its_former_effect(self) -> None:
        source = "\nimport parley, time" + BLOCKING_WORKER + "time.sleep(parley._signals._ECHO_SECONDS)" + ECHO
        worker, _ = self.begin_job(source, "serve")
        (self.machine.dir / "done").touch()
        worker.terminate()
        self.assertEqual(worker.wait(LIMIT), -signal.SIGTERM)

    def test_answer_leaves_before_the_next_handler_blocks(self) -> None:
        for call in [self.client.send, self.client.request]:
            command = [sys.executable, "-c", BUSY_WORKER]
            worker = self.enter(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=1, text=True))
            assert worker.stdin and worker.stdout
            worker.stdout.readline()  # an earlier message would start immediately, so three would never be waiting
            calls: list[Future[object]] = [self.threads.submit(call, "a", "job", wait=True, timeout=LIMIT) for _ in range(3)]
            for finished in range(1, 4):
                worker.stdin.write("\n")
                wait_for(lambda: sum(c.done() for c in calls) == finished)
            self.assertEqual(([self.outcome(c) for c in calls], worker.wait(LIMIT)), (["handled"] * 3, 0))

    def test_ctrl_c_without_serve(self) -> None:
        for source in [ASYNC_WORKER, BLOCKING_WORKER]:
            worker, call = self.begin_job(source, "wait")
            worker.send_signal(signal.SIGINT)
            self.assertEqual((self.outcome(call), worker.wait(LIMIT)), (parley.UNKNOWN, -signal.SIGINT))

    def test_exit_without_close(self) -> None:
        news = self.client.subscribe("news", limit=2)
        subprocess.run([sys.executable, "-c", "import parley.blocking; parley.blocking.connect().publish('news', 1)"], check=True)
        source = "import asyncio, parley\nasync def main(): await (await parley.connect()).publish('news', 2)\nasyncio.run(main())"
        ended = subprocess.run([sys.executable, "-c", source], check=True, capture_output=True, text=True)
        self.assertIn("may be lost", ended.stderr)
        self.assertEqual(sorted(m.json() for m in news), [1, 2])

    def test_forked_process_can_use_only_the_blocking_client(self) -> None:
        self.client.listen("job", lambda m: None)
        command = [sys.executable, "-c", FORKING_CALLER, str(int(LIMIT))]
        ended = subprocess.run(command, check=True, capture_output=True, text=True)
        self.assertEqual(ended.stdout, "usage NOT DELIVERED\n0\n0\n")

    def test_forked_process_has_neither_the_signals_nor_the_connection(self) -> None:
        worker = self.enter(subprocess.Popen([sys.executable, "-c", FORKING_WORKER, str(self.machine.dir)], text=True))
        self.assertEqual(self.client.request("@workers", "job", "terminate", wait=True, timeout=LIMIT).json(), -signal.SIGTERM)
        self.client.request("@workers", "job", "stay", timeout=LIMIT)
        worker.kill()
        wait_for(self.has_left_the_group)

    def test_exit_waits_for_a_slow_agent(self) -> None:
        start = "import parley._client, parley.blocking, sys; parley._client.CLEANUP_SECONDS = 0; p = parley.blocking.connect()\n"
        for rest in ["p.publish('news')", "with p: p.publish('news'); sys.exit()"]:
            ended = subprocess.run([sys.executable, "-c", start + rest], check=True, capture_output=True, text=True)
            self.assertEqual(ended.stderr, "")
