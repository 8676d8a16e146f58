"""The blocking client in web servers, forked processes and signal handlers."""

from __future__ import annotations

import contextlib
import gc
import http.client
import os
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path
from unittest import mock

import parley.blocking
from agents import LIMIT, TOKEN, BlockingCase, wait_for

CHILDREN = """
import multiprocessing, os, parley.blocking

p = parley.blocking.connect(on_error=lambda e: print(e.code, flush=True))
p.listen("parent", lambda m: None)

def vanish():
    for size in (1, 900_000, 900_000, 900_000):
        p.publish("news", bytes(size), timeout=120)
    os._exit(0)

def serve():
    try:
        p.serve()
    except parley.Error as e:
        print(e.code, flush=True)

for work in (vanish, lambda: p.push("a", "$wrong", timeout=120), serve):
    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join()
p.send("a", "parent", timeout=120)
"""

SIGNALS = """
import parley.blocking, signal

p = parley.blocking.connect(lazy=True)
calls = 0

def interrupt(*_):
    global calls
    p.publish("news", confirm=True, timeout=120)
    calls += 1
    if calls < 200:
        signal.setitimer(signal.ITIMER_REAL, 0.00002 * (1 + calls % 20))

signal.signal(signal.SIGALRM, interrupt)
signal.setitimer(signal.ITIMER_REAL, 0.0001)
while calls < 200:
    p.publish("news", timeout=120)
"""

SIGNALS_IN_LOCKS = """
import logging, os, parley.blocking, signal, sys, threading

def first_call(*_):
    with parley.blocking.connect(lazy=True) as p:
        p.publish("news", confirm=True, timeout=120)

def trace(frame, event, _):
    if event == "line" and frame.f_globals is vars(threading):
        print(frame.f_code.co_name)
        signal.raise_signal(signal.SIGALRM)
    return trace

logging.basicConfig(filename=os.devnull, level=logging.DEBUG)  # so that each record takes a lock
signal.signal(signal.SIGALRM, first_call)
sys.settrace(trace)
first_call()
logging.info("the program takes the same locks")
sys.settrace(None)
"""

PATCH = "import gevent.monkey; gevent.monkey.patch_all()"

LATE_PATCH = """
import gevent.monkey, parley.blocking

with parley.blocking.connect() as p:
    p.listen("echo", lambda m: m.body)
    print(p.request("a", "echo", "before", timeout=120).text)
    gevent.monkey.patch_all(ssl=False)
    print(p.request("a", "echo", "after", timeout=120).text)
"""

GREENLETS = """
import asyncio, gevent.queue, parley.blocking, sys

hub = gevent.get_hub()
errors = gevent.queue.Queue()

def at_home(value):
    assert gevent.get_hub() is hub and asyncio._get_running_loop() is None
    return value

local = parley.blocking.connect(on_error=lambda e: errors.put(at_home(e)))
remote = parley.blocking.connect(url=sys.argv[1], token=lambda: at_home(sys.argv[2]))
local.listen("echo", lambda m: at_home(m.body))
print(remote.request("a", "echo", "tea", timeout=120).text)
local.push("a", "$wrong")
print(errors.get(timeout=120).code)
"""


def client_threads() -> int:
    return sum(thread.name == "parley" for thread in threading.enumerate())


class Processes(BlockingCase):
    def output(self, source: str, *args: str) -> list[str]:
        command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", source, *args]  # Python 3.12 warns of a fork with threads
        ended = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT)
        if ended.returncode or ended.stderr:
            self.fail(f"the child exited with {ended.returncode}; its stderr:\n{ended.stderr}")
        return ended.stdout.split()

    def test_lazy_client_waits_for_its_agent(self) -> None:
        self.assertRaises(parley.Error, parley.blocking.connect, agent="late")
        with parley.blocking.connect(agent="late", lazy=True) as lazy:
            flags = lazy.map("flags", timeout=LIMIT)
            self.assertFalse(lazy.connected)
            self.assertRaisesRegex(parley.AgentError, "NOT DELIVERED", lazy.publish, "news", timeout=0.01)
            call = self.threads.submit(flags.get, "key", 7)
            self.machine.agent("late", "--map", "flags")
            self.assertEqual(call.result(LIMIT), 7)

    def test_first_calls_share_one_connection(self) -> None:
        with parley.blocking.connect(lazy=True) as lazy:
            self.assertEqual(list(self.threads.map(lambda _: lazy.node, range(4))), ["a"] * 4)
            wait_for(lambda: client_threads() == 2)

    def test_closed_lazy_client_stays_closed(self) -> None:
        lazy = parley.blocking.connect(lazy=True)
        lazy.close()
        self.assertRaisesRegex(parley.Error, "closed", lazy.publish, "news")

    def test_forked_children_lose_no_message_silently(self) -> None:
        got: list[parley.Message] = []
        self.client.subscribe("news", got.append)
        self.assertEqual(self.output(CHILDREN), ["usage", "usage"])
        wait_for(lambda: len(got) == 4)

    def test_agent_that_does_not_read_is_waited_for_once(self) -> None:
        self.agent.freeze()
        self.client.publish("news", bytes(900_000), timeout=0.01)
        self.client.publish("news", timeout=LIMIT)
        self.assertEqual([error.code for error in self.errors], ["lagged"])
        self.agent.thaw()

    def test_publish_waits_until_a_gateway_has_read_it(self) -> None:
        with parley.blocking.connect(url=self.agent.info()["http"]["url"], token=TOKEN, on_error=self.errors.append) as remote:
            for _ in range(2):
                remote.publish("news", timeout=LIMIT)
                self.agent.freeze()
                remote.publish("news", timeout=0.01)
                self.agent.thaw()
                remote.members(timeout=LIMIT)
        self.assertEqual([error.code for error in self.errors], ["lagged", "lagged"])

    def test_signal_handler_interrupts_a_call(self) -> None:
        self.output(SIGNALS)

    def test_call_that_is_interrupted_before_it_begins_is_forgotten(self) -> None:
        loop = self.client._engines.current().loop
        with mock.patch.object(loop._loop, "call_soon_threadsafe", wraps=loop._loop.call_soon_threadsafe,
                               side_effect=[KeyboardInterrupt, mock.DEFAULT]):
            self.assertRaises(KeyboardInterrupt, loop.run, mock.Mock())
        wait_for(lambda: not loop._calls)

    def test_signal_handler_under_gevent(self) -> None:
        self.output(PATCH + SIGNALS)

    def test_signal_handler_connects_inside_a_lock_of_gevent(self) -> None:
        self.assertIn("acquire", self.output(PATCH + SIGNALS_IN_LOCKS))

    def test_gevent_patches_after_connecting(self) -> None:
        self.assertEqual(self.output(LATE_PATCH), ["before", "after"])

    def test_callbacks_run_in_the_gevent_hub(self) -> None:
        url = self.agent.info()["http"]["url"].replace("127.0.0.1", "localhost")
        self.assertEqual(self.output(PATCH + GREENLETS, url, TOKEN), ["tea", "usage"])

    def test_dropped_client_is_flushed_and_collected(self) -> None:
        with self.assertWarns(ResourceWarning):
            parley.blocking.connect(on_error=self.errors.append).push("a", "$wrong")
            gc.collect()
        wait_for(lambda: client_threads() == 1)
        self.assertEqual([error.code for error in self.errors], ["usage"])

    def test_dropped_client_lasts_while_it_listens(self) -> None:
        parley.blocking.connect().listen("job", lambda m: "done", limit=1)
        gc.collect()
        self.assertEqual(self.client.request("a", "job", timeout=LIMIT).text, "done")
        wait_for(lambda: client_threads() == 1)


class Gunicorn(BlockingCase):
    def serve(self, flags: str, **env: str) -> None:
        """Make two requests that are answered only once both are in progress."""
        both = threading.Barrier(2, timeout=LIMIT)

        def meet(message: parley.Message) -> bytes:
            both.wait()
            return message.body

        def get(text: str) -> bytes:
            with contextlib.closing(http.client.HTTPConnection(host, port, timeout=LIMIT)) as connection:
                connection.request("GET", "/" + text, headers={"Connection": "close"})
                return connection.getresponse().read()

        self.client.listen("meet", meet, slots=2)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            host, port = listener.getsockname()
            command = [sys.executable, "-m", "gunicorn", "--log-level", "error", "--bind", f"fd://{listener.fileno()}", *flags.split(), "web_app"]
            server = subprocess.Popen(command, cwd=Path(__file__).parent, pass_fds=[listener.fileno()], start_new_session=True,
                                      env={**os.environ, **env, "PYTHONWARNINGS": "ignore:Monkey-patching ssl"})
        self.addCleanup(server.wait)
        self.addCleanup(os.killpg, server.pid, signal.SIGKILL)  # a graceful shutdown would take a second
        self.assertEqual(list(self.threads.map(get, ["tea", "cake"])), [b"TEA", b"CAKE"])

    def test_threads_with_preload(self) -> None:
        self.serve("--preload --threads 2")

    def test_gevent(self) -> None:
        self.serve("--worker-class gevent", LAZY="1")

    def test_gevent_with_preload(self) -> None:
        self.serve("--worker-class gevent --preload")
