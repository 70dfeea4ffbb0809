"""A batch of 100,000 members completes on real nodes, although its leader is killed. `-s` shows the figures."""

import http.client
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.cluster.tools import NODES, ask, kill_process_of, replicas_agree, wait_raised, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

MEMBERS, PER_REQUEST, WORKERS = 100_000, 1_000, 3
SECONDS_MAX = 300


class Application:
    def __init__(self, ports):
        self.ports = ports
        #: The number of each member whose ack has succeeded.
        self.done = []
        #: Each delivery of the final job, with the counts of the batch right after it.
        self.finals = []
        self.is_over = False

    def ask(self, first, path, body=None):
        """Starts at the node with the index `first`. If that node is down, repeats the request at the next one."""
        key = {"Idempotency-Key": uuid.uuid4().hex}
        for port in self.ports[first:] + self.ports[:first]:
            try:
                status, answer = ask(port, f"/queue/{path}", body, headers=key, timeout_seconds=30)
            except OSError, http.client.HTTPException:
                continue
            assert status == 200, answer
            return answer
        raise AssertionError("no node answers")

    def fan_out(self):
        self.ask(0, "batch/open", {"name": "large", "final": [{"queue": "merges", "payload": "merge"}]})
        for start in range(0, MEMBERS, PER_REQUEST):
            numbers = range(start, start + PER_REQUEST)
            members = [{"payload": each, "batch": "large", "member": str(each)} for each in numbers]
            self.ask(0, "enq_batch", {"queue": "pages", "messages": members})
        self.ask(0, "batch/close", {"name": "large"})

    def work(self, first):
        """Takes the final job first, so that an early release cannot hide behind the members."""
        body = {"queues": ["merges", "pages"], "strict": True, "max": PER_REQUEST, "wait": 0.2, "visibility": 20}
        while not self.is_over:
            messages = self.ask(first, "deq", body).get("messages", [])
            if any(each["queue"] == "merges" for each in messages):
                self.finals.append(self.ask(first, "batch?name=large&limit=0")["counts"])
            if messages:
                receipts = [{"msg_id": each["msg_id"], "receipt": each["receipt"]} for each in messages]
                results = self.ask(first, "ack_batch", {"messages": receipts})["results"]
                acked = [each for each, result in zip(messages, results, strict=True) if result["ok"]]
                self.done += [each["payload"] for each in acked if each["queue"] == "pages"]


def test_batch_of_100000_members_completes_through_a_kill_of_the_leader(combined):
    for port in combined.ports():
        wait_raised(port)
    application, started_s = Application(combined.ports()), time.monotonic()
    application.fan_out()
    sent_s = time.monotonic()

    with ThreadPoolExecutor(WORKERS) as pool:
        workers = [pool.submit(application.work, each) for each in range(WORKERS)]

        def work_until(holds):
            wait_until(lambda: holds() or any(each.done() for each in workers), timeout_seconds=SECONDS_MAX)

        try:
            work_until(lambda: len(application.done) >= MEMBERS // 3)
            kill_process_of(combined, combined.leader("queue"))
            done_at_kill = len(application.done)
            work_until(lambda: application.finals)
            ended_s = time.monotonic()
        finally:
            application.is_over = True
            for each in workers:
                each.result()

    combined.start(*NODES)
    assert done_at_kill < MEMBERS
    assert sorted(application.done) == [*range(MEMBERS)]
    assert application.finals == [{"members": MEMBERS, "unfinished": 0, "done": MEMBERS, "failed": 0}]
    for first in range(len(NODES)):
        batch = application.ask(first, "batch?name=large&limit=0")
        assert (batch["state"], batch["final"][0]["state"]) == ("succeeded", "done")
    assert application.ask(0, "stats?queue=merges")["delivered_total"] == 1
    assert replicas_agree(combined.ports(), "queue")
    print(
        f"\n{MEMBERS} members: sent in {sent_s - started_s:.1f} s, done in {ended_s - sent_s:.1f} s more; "
        f"the leader was killed after {done_at_kill}; the final job was delivered once"
    )
