"""Helpers that run real agents. PARLEY_TEST_PROGRAM is the path of the parley command."""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import shutil
import signal
import subprocess
import tempfile
import time
import unittest
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any, Awaitable, Callable
from unittest import mock

import parley.blocking

LIMIT = 120.0  # seconds after which a test counts as hung
TOKEN = "a-token-for-the-tests"


class Machine:
    """Points the environment at a new socket directory and cluster name until cleanup."""

    def __init__(self, cleanup: Callable[..., None]) -> None:
        self.cleanup = cleanup
        self.dir = Path(tempfile.mkdtemp(prefix="py"))
        cleanup(shutil.rmtree, self.dir)
        self.program = os.environ["PARLEY_TEST_PROGRAM"]
        env = {name: value for name, value in os.environ.items() if not name.startswith("PARLEY_") or name.startswith("PARLEY_TEST_")}
        env.update(PARLEY_SOCKET_DIR=str(self.dir), PARLEY_CLUSTER=secrets.token_hex(8), PARLEY_PROFILE="lan", XDG_CONFIG_HOME=str(self.dir))
        patch = mock.patch.dict(os.environ, env, clear=True)
        patch.start()
        cleanup(patch.stop)

    def agent(self, name: str, *flags: str) -> Agent:
        agent = Agent(self, name, flags)
        self.cleanup(agent.kill)
        agent.start()
        return agent


class Agent:
    """A running "parley agent" with an outbox and a gateway."""

    def __init__(self, machine: Machine, name: str, flags: tuple[str, ...]) -> None:
        self.machine = machine
        self.name = name
        self.flags = flags
        self.socket = str(machine.dir / f"{name}.sock")

    def start(self) -> None:
        ready = self.machine.dir / secrets.token_hex(4)
        command = [self.machine.program, "agent", "--name", self.name, "--bind", "127.0.0.1:0", "--http", "127.0.0.1:0",
                   "--data-dir", str(self.machine.dir / self.name), "--ready-file", str(ready), *self.flags]
        self.process = subprocess.Popen(command, env={**os.environ, "PARLEY_HTTP_TOKEN": TOKEN},
                                        stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        wait_for(lambda: ready.exists() or self.process.poll() is not None)

    def info(self) -> Any:
        return json.loads(self.run("info", "--json"))

    def run(self, *args: str) -> str:
        return subprocess.check_output([self.machine.program, *args, "--socket", self.socket], text=True, timeout=LIMIT)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(LIMIT)

    def freeze(self) -> None:
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)

    def thaw(self) -> None:
        self.process.send_signal(signal.SIGCONT)


def wait_for(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < deadline, "timed out waiting for the condition"
        time.sleep(0.005)


async def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < deadline, "timed out waiting for the condition"
        await asyncio.sleep(0.005)


class AsyncCase(unittest.IsolatedAsyncioTestCase):
    """A test whose clients collect their errors. An exception that reaches the event loop fails it."""

    async def asyncSetUp(self) -> None:
        self.errors: list[parley.Error] = []
        unhandled: list[object] = []
        loop = asyncio.get_running_loop()
        loop.set_debug(False)
        loop.slow_callback_duration = LIMIT
        loop.set_exception_handler(lambda _, context: unhandled.append(context))
        self.addCleanup(self.assertEqual, unhandled, [])

    async def connect(self, **options: Any) -> parley.Client:
        client = await parley.connect(on_error=self.errors.append, **options)
        self.addAsyncCleanup(client.close, 0)
        return client

    def codes(self) -> list[str]:
        return [error.code for error in self.errors]

    async def fails(self, call: Awaitable[object], code: str | None, outcome: str | None) -> parley.Error:
        with self.assertRaises(parley.Error) as caught:
            await asyncio.wait_for(call, LIMIT)
        error = caught.exception
        self.assertEqual((error.code, error.outcome), (code or error.code, outcome), error)
        return error


class BlockingCase(unittest.TestCase):
    """A test with the agent "a" and a blocking client."""

    def setUp(self) -> None:
        self.machine = Machine(self.addCleanup)
        self.agent = self.machine.agent("a")
        self.threads = ThreadPoolExecutor(4)
        self.addCleanup(self.threads.shutdown)
        self.errors: list[parley.Error] = []
        self.client = parley.blocking.connect(on_error=self.errors.append)
        self.addCleanup(self.client.close, 0)

    def outcome(self, call: Future[object]) -> str | None:
        error = call.exception(LIMIT)
        assert error is None or isinstance(error, parley.Error), error
        return error.outcome if error else "handled"


class Gate:
    """A handler that blocks until the gate is opened."""

    def __init__(self) -> None:
        self.began: list[parley.Message] = []
        self.cancelled: list[parley.Message] = []
        self.opened = asyncio.Event()

    async def __call__(self, message: parley.Message) -> bytes:
        self.began.append(message)
        try:
            await self.opened.wait()
        except asyncio.CancelledError:
            self.cancelled.append(message)
            raise
        return message.body
