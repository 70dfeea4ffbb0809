"""Workers of the Python library, and the queue with concurrency limits from which they get slow, failing and
cancelled jobs. They record a `JobHistory`."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import mufakat
from tests.simulation.checkers.job_checker import Attempt, Job, JobHistory, Rules
from tests.simulation.checkers.queue_checker import NEVER_US
from tests.simulation.clients.client import RETRY_S, Client

VISIBILITY_S = 0.8
#: The duration of each kind of job. A slow job needs an extension. A job that is cancelled in a thread runs on for
#: more than a visibility timeout. A failing job fails in its first attempt.
DURATIONS_S = {"quick": 0.03, "failing": 0.03, "slow": 1.2 * VISIBILITY_S, "cancelled": 1.5 * VISIBILITY_S}
#: "" stands for no message group. The last group has an exception from `group_concurrency`.
GROUPS = ("", "a", "b")
QUEUE_LIMITS, GROUP_LIMITS = (0, 1, 1, 2, 3), (0, 1, 2, 2, 3)
WORKER_CONCURRENCIES = (2, 8, 20)


class JobQueue:
    """One queue with random limits. `client` configures it, and sends and cancels its jobs."""

    def __init__(self, client: Client, name: str, retry_s: float) -> None:
        self.client, self.name, self.retry_s = client, name, retry_s
        limits = {group: client.random.choice(GROUP_LIMITS if group else QUEUE_LIMITS) for group in GROUPS}
        self.history = JobHistory(Rules(round(VISIBILITY_S * 1_000_000), round(retry_s * 1_000_000), limits))
        #: The kind of each job, and the message ids of the confirmed ones, by the job's number.
        self.kinds: list[str] = []
        self.ids: dict[int, str] = {}
        #: Once this is True, each new attempt succeeds at once.
        self.is_closing = False

    async def configure(self) -> None:
        own, of_groups, exception = self.history.rules.limits.values()
        settings = {"concurrency": own, "group_concurrency": of_groups, "max_deliveries": 0}
        await self._ask("/queue/config", {"queue": self.name, **settings})
        await self._ask("/queue/config", {"queue": self.name, "group": GROUPS[-1], "concurrency": exception})

    async def send(self, jobs: Sequence[tuple[str, str]]) -> None:
        """Sends jobs, each with its kind and its message group."""
        numbers = range(len(self.kinds), len(self.kinds) + len(jobs))
        self.kinds += [kind for kind, _ in jobs]
        self.history.jobs += [Job(group) for _, group in jobs]
        messages = [{"payload": each, "group": self.history.jobs[each].group or None} for each in numbers]
        told = await self._ask("/queue/enq_batch", {"queue": self.name, "messages": messages})
        for number, msg_id in zip(numbers, told["msg_ids"], strict=True):
            self.ids[number], self.history.jobs[number].sent_us = msg_id, self.client.now_us

    async def cancel_running(self) -> None:
        """Cancels the jobs of the kind `cancelled` that have started."""
        for attempt in self.history.running(self.client.now_us):
            job = self.history.jobs[attempt.job]
            if self.kinds[attempt.job] == "cancelled" and attempt.job in self.ids and job.cancelled_us == NEVER_US:
                job.cancelled_us = self.client.now_us
                await self._ask("/queue/cancel", {"msg_ids": [self.ids[attempt.job]]})

    async def delete(self) -> None:
        await self._ask("/queue/delete", {"queue": self.name, "force": True})

    async def _ask(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        return await self.client.settle(path, body, key=self.client.new_key())


class Worker:
    """A process with one subscription.

    Args:
        nodes: the nodes whose addresses it is given.
        kind: `async` or `thread` leave the ack to the library. `confirming` is async, and records the result of its
            own ack or nack.
    """

    def __init__(self, queue: JobQueue, nodes: Sequence[str], kind: str) -> None:
        self._queue, self._run, self._world = queue, queue.client.run, queue.client.world
        self._kind, self._concurrency = kind, queue.client.random.choice(WORKER_CONCURRENCIES)
        self.name = f"{kind} worker {queue.client.new_key()}"
        self.process = self._world.new_client(self.name)
        self.process.start(self._main(nodes), self.name).add_done_callback(self._on_end)

    def _on_end(self, main: asyncio.Task[None]) -> None:
        self._run.fail(f"the {self.name} ended with {main.exception()!r}", main.exception())

    async def _main(self, nodes: Sequence[str]) -> None:
        retry_s = self._queue.retry_s
        function = {"async": self._work, "thread": self._work_in_thread, "confirming": self._work_and_confirm}
        async with mufakat.connect([*map(self._world.url, nodes)], name=self.name) as client:
            queue = client.queue(self._queue.name, visibility=VISIBILITY_S)
            retry = mufakat.Backoff(first=retry_s, longest=retry_s, jitter=0.0)
            queue.worker(retry=retry, concurrency=self._concurrency)(function[self._kind])
            while True:
                # A worker ends if it cannot subscribe for the first time.
                with suppress(mufakat.Unavailable, mufakat.Overloaded):
                    await queue.stats()
                    self._queue.history.frozen_us.setdefault(self.name, NEVER_US)
                    await client.run()
                await asyncio.sleep(max(RETRY_S))

    async def _work(self, number: int) -> None:
        with self._attempt(number) as attempt:
            await asyncio.sleep(self._duration_s(number))
            self._maybe_fail(attempt)

    def _work_in_thread(self, number: int) -> None:
        with self._attempt(number) as attempt:
            # The sleep is the job's work, and takes virtual time.
            time.sleep(self._duration_s(number))
            self._maybe_fail(attempt)

    async def _work_and_confirm(self, number: int) -> None:
        with self._attempt(number) as attempt:
            await asyncio.sleep(self._duration_s(number))
        attempt.has_failed, message = self._must_fail(attempt), mufakat.current_message()
        with suppress(mufakat.Unavailable, mufakat.Overloaded, mufakat.OutcomeUnknown):
            if await (message.nack(self._queue.retry_s) if attempt.has_failed else message.ack()):
                attempt.confirmed_us = attempt.ended_us
                self._world.count("jobs: confirmed")

    @contextmanager
    def _attempt(self, number: int) -> Iterator[Attempt]:
        attempt = Attempt(number, self.name, mufakat.current_message().delivery, self._world.loop.now_us)
        self._queue.history.attempts.append(attempt)
        try:
            yield attempt
        finally:
            attempt.ended_us = self._world.loop.now_us

    def _duration_s(self, number: int) -> float:
        return 0.0 if self._queue.is_closing else DURATIONS_S[self._queue.kinds[number]]

    def _must_fail(self, attempt: Attempt) -> bool:
        queue = self._queue
        is_first = attempt is next(each for each in queue.history.attempts if each.job == attempt.job)
        return is_first and queue.kinds[attempt.job] == "failing" and not queue.is_closing

    def _maybe_fail(self, attempt: Attempt) -> None:
        attempt.has_failed = self._must_fail(attempt)
        if attempt.has_failed:
            raise RuntimeError("This job fails.")
