"""What a listener remembers of its stored jobs."""

import unittest

from parley._messages import Head
from parley._resuming import StoredJobs

NO_RESULT = ({"no_result": True}, b"")


def delivery(job: object, wants_result: bool = True) -> Head:
    return Head({"kind": "outbox", "id": str(job), "wants_result": wants_result}, 1, False, object())


class Repeats(unittest.TestCase):
    def setUp(self) -> None:
        self.jobs = StoredJobs()

    def handle(self, head: Head, result: bytes) -> None:
        self.jobs.begin(head)
        self.jobs.finish(head, {}, result)

    def test_answers_outlast_their_results(self) -> None:
        result = bytes(1 << 20)
        self.handle(delivery("plain", wants_result=False), b"")
        for job in range(65):
            self.handle(delivery(job), result)
        self.handle(delivery("empty"), b"")
        self.assertEqual(self.jobs.recall(delivery("plain", wants_result=False)), ({}, b""))
        self.assertEqual(self.jobs.recall(delivery(0)), NO_RESULT)
        self.assertEqual(self.jobs.recall(delivery(1)), ({}, result))
        self.assertEqual(self.jobs.recall(delivery("empty")), ({}, b""))

    def test_unsent_failure_answers_a_later_attempt(self) -> None:
        first, second = delivery("job"), delivery("job")
        first.fields["attempt"], second.fields["attempt"] = 1, 2
        self.jobs.begin(first)
        self.jobs.orphan_all()
        self.jobs.finish(first, {"error": "bad input", "never": True})
        self.assertEqual(self.jobs.recall(second), ({"error": "bad input", "never": True}, b""))
        self.assertIsNone(self.jobs.recall(second))

    def test_upgraded_agent_gets_no_false_empty_result(self) -> None:
        self.handle(delivery("finished", wants_result=False), b"")
        running = delivery("running", wants_result=False)
        self.jobs.begin(running)
        self.jobs.orphan_all()
        self.jobs.rejoin(delivery("running"))
        self.assertEqual((self.jobs.recall(delivery("finished")), running.wants_result), (NO_RESULT, True))
