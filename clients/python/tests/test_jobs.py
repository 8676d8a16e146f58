"""Stored jobs with their options and handles."""

from __future__ import annotations

import asyncio
import dataclasses
import pickle
from datetime import datetime, timedelta, timezone
from unittest import mock

import parley
from agents import LIMIT, AsyncCase, Gate, Machine, until
from parley import HANDLER_FAILED, NOT_DELIVERED


class Jobs(AsyncCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.agent = Machine(self.addCleanup).agent("a", "--grace", "200ms")
        self.client = await self.connect()

    async def store(self, body: object = None) -> parley.StoredJob:
        return await self.client.outbox("@workers", "job", body, result=True, attempts=1, timeout=LIMIT)

    async def restart_agent(self) -> None:
        self.agent.kill()
        await until(lambda: not self.client.connected)
        self.agent.start()

    async def test_any_client_gets_the_result(self) -> None:
        with parley.blocking.connect() as blocking:
            blocking.listen("job", lambda m: [m.json(), m.attempt, m.job_id] if m.body else None, group="workers")
            job = blocking.outbox("@workers", "job", 3, result=True, timeout=LIMIT)
            for reply in (job.result(LIMIT), blocking.job(job.id).result(0), await self.client.job(job.id).result()):
                self.assertEqual((reply.node, reply.json()), ("@workers", [3, 1, job.id]))
            self.assertIsNone((await (await self.store()).result(LIMIT)).json())
            self.assertEqual(job.cancel(LIMIT).state, "done")
            self.assertRaises(parley.RefusedError, job.retry, LIMIT)
            self.assertRaises(parley.NotFoundError, blocking.job("@workers/77").status, LIMIT)

    async def test_job_handle_behaves_like_a_stored(self) -> None:
        job = await self.store()
        plain = parley.Stored(job.id, job.receiver, job.warning)
        self.assertEqual({job, pickle.loads(pickle.dumps(job)), dataclasses.replace(job)}, {plain})
        self.assertEqual((vars(job), dataclasses.asdict(job), repr(job)), (vars(plain), vars(plain), repr(plain)))

    async def test_delayed_job_is_cancelled(self) -> None:
        tomorrow = datetime.now(timezone(timedelta(hours=2))).replace(microsecond=0) + timedelta(days=1)
        job = await self.client.outbox("@workers", "job", at=tomorrow, timeout=LIMIT)
        status = await job.status(LIMIT)
        self.assertEqual((status.state, status.at), ("delayed", tomorrow))
        job = await self.client.outbox("@workers", "job", delay=timedelta(days=1), timeout=LIMIT)
        self.assertEqual((await job.wait(0.001)).state, "delayed")
        await self.fails(job.result(0), "timeout", None)

        waits = asyncio.gather(*(job.wait() for _ in range(1100)))  # more waits than the window's call limit
        await asyncio.sleep(0)
        await job.cancel(LIMIT)
        self.assertEqual({status.state for status in await waits}, {"cancelled"})
        await self.fails(job.result(), "job_cancelled", None)

    async def test_zero_or_negative_delay_still_gives_a_job_id(self) -> None:
        for delay in (0, -1):
            self.assertRegex((await self.client.outbox("@workers", "job", delay=delay, timeout=LIMIT)).id, r"/\d{19}$")

    async def test_close_cancels_a_wait(self) -> None:
        job = await self.store()
        result = asyncio.create_task(job.result())
        await job.status(LIMIT)
        await self.client.close()
        await self.fails(result, "canceled", None)

    async def test_close_cancels_a_wait_at_an_agent_that_stops(self) -> None:
        job = await self.store()
        refusal = asyncio.get_running_loop().create_future()
        refusal.set_exception(parley.Error("agent_unreachable", "the agent is stopping"))
        with mock.patch("parley._session.Session.call_outside_window", return_value=(0, refusal)) as call:
            result = asyncio.create_task(job.result())
            await until(lambda: call.called)
            await self.client.close()
        await self.fails(result, "canceled", None)

    async def test_failed_job_is_retried_after_a_restart(self) -> None:
        await self.client.listen("job", mock.Mock(side_effect=[ValueError("a bug"), "mended"]), group="workers")
        job = await self.store()
        self.assertIn("a bug", (await self.fails(job.result(), "job_failed", HANDLER_FAILED)).message)
        await self.restart_agent()
        await job.retry(LIMIT)
        self.assertEqual((await job.result(LIMIT)).text, "mended")

    async def test_not_now_with_a_delay(self) -> None:
        later = parley.NotNow("later", delay=timedelta(days=1))
        await self.client.listen("job", mock.Mock(side_effect=[later, "now"]), group="workers")
        job = (await self.connect()).job((await self.store()).id)
        while (status := await job.wait(0.005)).state != "delayed":
            self.assertIn(status.state, ("waiting", "running"))
        await job.retry(LIMIT)
        self.assertEqual(((await job.result(LIMIT)).text, self.codes()), ("now", []))

    async def test_result_that_cannot_be_sent(self) -> None:
        await self.client.listen("job", lambda m: bytes(2 << 20) if m.body else object(), group="workers")
        for body in ("large", None):
            await self.fails((await self.store(body)).result(), "no_result", None)
            unasked = await self.client.outbox("@workers", "job", body, timeout=LIMIT)
            await self.fails(unasked.result(), "no_result", None)
        self.assertEqual(self.codes(), ["no_result"] * 2)

    async def test_wait_and_result_outlive_the_agent(self) -> None:
        gate = Gate()
        await self.client.listen("job", gate, group="workers")
        job = await self.client.outbox("@workers", "job", "tea", result=True, timeout=LIMIT)
        result = asyncio.create_task(job.result(LIMIT))
        await until(lambda: gate.began)
        await self.restart_agent()
        gate.opened.set()
        self.assertEqual(((await result).text, len(gate.began)), ("tea", 1))

    async def test_job_whose_result_is_forgotten_does_not_run_again(self) -> None:
        gate = Gate()
        await self.client.listen("job", gate, group="workers")
        job = await self.client.outbox("@workers", "job", "tea", result=True, timeout=LIMIT)
        await until(lambda: gate.began)
        with mock.patch("parley._resuming._RESULT_BYTES", 2):
            await self.restart_agent()
            gate.opened.set()
            await self.fails(job.result(), "no_result", None)
        self.assertEqual(len(gate.began), 1)

    async def test_members_and_advice(self) -> None:
        self.assertEqual([(m.name, m.status, m.self) for m in await self.client.members(timeout=LIMIT)], [("a", "alive", True)])
        error = await self.fails(self.client.send("nobody", "job", timeout=LIMIT), "unknown_node", NOT_DELIVERED)
        self.assertIn("members()", error.message)
