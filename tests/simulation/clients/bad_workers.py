"""Workers that freeze, and whose jobs fail, are slow or are cancelled. `job_checker` judges their histories.

During the faults, a delay proves nothing. So a trial repeats the workload afterwards, and also checks the waits.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from tests.simulation.checkers.job_checker import JobHistory, judge_with_faults, judge_without_faults
from tests.simulation.checkers.queue_checker import NEVER_US
from tests.simulation.clients.client import Client, NotDone, Unknown
from tests.simulation.clients.disconnecting_clients import leadership
from tests.simulation.clients.queue_clients import QueueClient
from tests.simulation.clients.workers import GROUPS, VISIBILITY_S, JobQueue, Worker

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: The longest extra pause before an action during the faults.
PAUSE_S = 0.6
#: The kinds of jobs during the faults, each with its weight.
KINDS = {"quick": 4, "failing": 2, "slow": 1, "cancelled": 1}
#: The share of the actions that freeze a worker, and the range of a freeze.
FREEZE_SHARE, FREEZE_S = 0.15, (0.2, 3 * VISIBILITY_S)
#: A short delay of a failed job, and one that outlasts the run.
SOON_S, LATE_S = 0.2, 3_600.0
#: Choices for the numbers of healthy and of frozen workers in a trial. Two frozen workers can make a job a suspect,
#: which keeps its place until its worker is idle. A second healthy worker would rightly wait for that.
CREWS = ((1, 0), (2, 0), (1, 1), (1, 1), (2, 1), (1, 2))
#: The number of quick jobs in a trial.
QUICK_JOBS = 8
#: Deadlines in a trial: for the workers to connect, for all jobs, and for a thawed worker to get a new job.
CONNECT_S, JOBS_S, THAWED_S = 2.0, 12 * VISIBILITY_S, 3 * VISIBILITY_S
STEP_S = 0.05


class JobClient(Client):
    """Sends and cancels jobs during the faults, and freezes their workers for a while."""

    def __init__(self, run: Run, name: str) -> None:
        super().__init__(run, name)
        self._queue = JobQueue(self, "jobs", SOON_S)
        self._workers: list[Worker] = []
        self._is_configured = False

    def start(self) -> None:
        nodes = [*self.world.nodes]
        for kind in ("confirming", self.random.choice(("confirming", "async", "thread"))):
            self._workers.append(Worker(self._queue, self.random.sample(nodes, len(nodes)), kind))
        super().start()

    async def act(self) -> None:
        random, queue = self.random, self._queue
        if not self._is_configured:
            await queue.configure()
            self._is_configured = True
        await asyncio.sleep(random.random() * PAUSE_S)
        await queue.cancel_running()
        if random.random() < FREEZE_SHARE:
            process = random.choice(self._workers).process
            process.freeze()
            asyncio.get_running_loop().call_later(random.uniform(*FREEZE_S), process.thaw)
            self.world.count("jobs: a worker froze during the faults")
        else:
            kinds = random.choices(tuple(KINDS), tuple(KINDS.values()), k=random.randint(1, 3))
            await queue.send([(kind, random.choice(GROUPS)) for kind in kinds])

    def leave(self) -> None:
        self._queue.is_closing = True

    async def are_done(self) -> bool:
        """Returns True if the workers have emptied the queue. Then ends them, and checks the history."""
        history = self._queue.history
        try:
            stats = await self.ask_get(f"/queue/stats?queue={self._queue.name}")
        except NotDone, Unknown:
            return False
        if any(stats[state] for state in ("ready", "in_flight", "delayed")):
            return False
        for worker in self._workers:
            worker.process.kill()
        ran = {each.job for each in history.attempts if not each.has_failed}
        if lost := [
            each for each in self._queue.ids if each not in ran and history.jobs[each].cancelled_us == NEVER_US
        ]:
            self.run.fail(f"the queue is empty, but these jobs have not succeeded: {lost}; {stats}")
        if complaint := judge_with_faults(history):
            self.run.fail(complaint)
        return True


async def bad_workers_harm_no_others(run: Run, probe: Client) -> bool:
    """Checks that a place is taken exactly while its job runs, except for one timeout of each frozen worker."""
    random, before = probe.random, leadership(run, "queue")
    queue = JobQueue(probe, f"jobs{probe.new_key()}", random.choice((SOON_S, LATE_S)))
    nodes = [name for name in run.world.nodes if await QueueClient(run, f"asker{probe.new_key()}", name).is_served()]
    if not nodes:
        return False
    healthy, frozen = random.choice(CREWS)
    # The leader learns first of a free place, so its workers compete best.
    places = random.choices(nodes, k=healthy) + random.choices([*nodes, *{before[0]} & {*nodes}], k=frozen)
    workers = [Worker(queue, [node], random.choice(("async", "thread"))) for node in places]
    try:
        await queue.configure()
        if not await _until(lambda: len(queue.history.frozen_us) == len(workers), CONNECT_S):
            return False
        complaint = await _run_jobs(queue, workers[healthy:])
        if frozen and not complaint:
            complaint = await _thaw_last(queue, workers)
        await queue.delete()
    except NotDone, Unknown:
        return False
    finally:
        for worker in workers:
            worker.process.kill()
    if leadership(run, "queue") != before:
        return False
    if complaint:
        run.fail(complaint)
    run.world.count(f"jobs: a trial with {frozen} frozen")
    return True


async def _run_jobs(queue: JobQueue, freezing: list[Worker]) -> str:
    """Runs jobs until none can start any more, and returns a violation or ""."""
    client, history = queue.client, queue.history
    random = client.random

    def freeze(worker: Worker) -> None:
        worker.process.freeze()
        history.frozen_us[worker.name] = client.now_us

    await asyncio.sleep(STEP_S)
    delays_s = [random.choice((0.0, random.uniform(0.0, 0.2))) for _ in freezing]
    for worker, delay_s in zip(freezing, delays_s, strict=True):
        asyncio.get_running_loop().call_later(delay_s, freeze, worker)
    await queue.send(_draw_jobs(queue))
    await asyncio.sleep(max(delays_s, default=0.0))
    until_us = client.now_us + round(JOBS_S * 1_000_000)
    while client.now_us < until_us and not _is_over(history, client.now_us):
        await queue.cancel_running()
        await asyncio.sleep(STEP_S)
    complaint = judge_without_faults(history, client.now_us)
    return complaint or ("" if client.now_us < until_us else f"the jobs took over {JOBS_S} s: {history}")


def _draw_jobs(queue: JobQueue) -> list[tuple[str, str]]:
    """The bad jobs come early, so that others wait behind them. The failing ones can fill their message group."""
    random = queue.client.random
    group = random.choice(GROUPS[1:])
    jobs = [(kind, random.choice(GROUPS)) for kind in ("slow", "cancelled") if random.random() < 0.4]
    if random.random() < 0.6:
        jobs += [("failing", group)] * max(1, queue.history.rules.limits[group])
    random.shuffle(jobs)
    return [*jobs, *(("quick", random.choice((group, *GROUPS))) for _ in range(QUICK_JOBS))]


def _is_over(history: JobHistory, now_us: int) -> bool:
    return not history.running(now_us) and not history.startable(now_us + round(SOON_S * 1_000_000))


async def _thaw_last(queue: JobQueue, workers: list[Worker]) -> str:
    """Leaves only one frozen worker, and thaws it. It must get jobs again. Returns a violation or ""."""
    queue.is_closing = True
    for worker in workers[:-1]:
        worker.process.kill()
    workers[-1].process.thaw()
    number = len(queue.kinds)
    await queue.send([("quick", "")])
    if await _until(lambda: any(each.job == number for each in queue.history.attempts), THAWED_S):
        return ""
    return f"a thawed worker got no new job within {THAWED_S:.1f} s; {queue.history.rules}"


async def _until(holds: Callable[[], bool], within_s: float) -> bool:
    for _ in range(round(within_s / STEP_S)):
        if holds():
            return True
        await asyncio.sleep(STEP_S)
    return holds()
