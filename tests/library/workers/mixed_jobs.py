"""A seeded story in a simulated cluster. Jobs end in every way, while their workers are stopped and disconnected.

Each job records its actions and its interruptions. `problems_of` derives the expected final state of each message
from these records, without the library's own rules.
"""

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import aclosing, contextmanager, suppress
from dataclasses import dataclass, field
from itertools import cycle, pairwise
from math import inf
from random import Random

import mufakat
from mufakat import Backoff, Hold, Middleware, Reject, Snooze
from tests.library.queue_tools import three_nodes

MESSAGES = 40
ATTEMPTS = 3
TIMEOUT_S = 1.0
BACKOFF_S = 0.7
DRAIN_S = 0.3
VISIBILITY_S = 6.0
#: A message or a request is in transit for less than this time.
TRANSIT_S = 0.1
#: After a lost connection, a request may be this late.
RECONNECT_S = 3.0
KINDS = ("async", "thread", "block")
ACTIONS = {"succeed": 1, "fail": 4, "reject": 1, "snooze": 4, "hold group": 3, "hold queue": 0.4}
ASKED = {"succeed": "succeeded", "fail": "failed", "reject": "rejected", "snooze": "snoozed", "hold": "held"}


@dataclass(frozen=True)
class Step:
    """What a job does in one run."""

    action: str = "succeed"
    work_s: float = 0.01
    delay_s: float = 0.0
    is_in_group: bool = False

    def act(self) -> None:
        name, _, scope = self.action.partition(" ")
        if name != "succeed":
            errors = {"fail": OSError("broken"), "reject": Reject("refused"), "snooze": Snooze(self.delay_s)}
            error = errors.get(name) or Hold(self.delay_s, scope)
            raise ExceptionGroup("tasks", [error]) if self.is_in_group else error


@dataclass
class Worker:
    kind: str
    #: `drain` or `cancel`, and its time.
    stop: str = ""
    stopped_s: float = inf
    has_long_job: asyncio.Event = field(default_factory=asyncio.Event, repr=False)


@dataclass
class Run:
    worker: Worker
    step: Step
    message: mufakat.Message = field(repr=False)
    began_s: float
    ended_s: float = inf
    was_cancelled: bool = False
    was_lost: bool = False

    @property
    def kind(self) -> str:
        """The outcome that the manual promises."""
        if self.was_lost:
            return "lost"
        has_outlasted_drain = self.worker.stop == "drain" and self.ended_s >= self.worker.stopped_s + DRAIN_S - 1e-4
        asked = ASKED[self.step.action.partition(" ")[0]]
        if has_outlasted_drain and (self.was_cancelled or asked == "failed"):
            return "interrupted"
        if self.was_cancelled:
            return "failed" if self.has_timed_out else "stopped"
        return asked

    @property
    def has_timed_out(self) -> bool:
        return self.was_cancelled and self.worker.kind == "async" and self.ended_s - self.began_s > TIMEOUT_S - 1e-4


@dataclass
class Job:
    group: str | None
    steps: list[Step]
    id: str = ""
    sent_s: float = inf
    cancelled_s: float = inf
    runs: list[Run] = field(default_factory=list)


class Story(Middleware):
    def __init__(self, seed: int) -> None:
        self.random = random = Random(seed)
        #: If this is false, the queue's `max_deliveries` limits the attempts.
        self.has_max_attempts = seed % 2 == 0
        groups = (None, "a", "b", "c", "d", "e")
        self.jobs = [Job(random.choice(groups), self._steps()) for _ in range(MESSAGES)]
        self.disconnects_s: list[float] = []
        self.dead: dict[str, mufakat.DeadLetter] = {}
        #: The kind of each outcome that the middleware has seen.
        self.seen: dict[mufakat.Message, str] = {}

    def _steps(self) -> list[Step]:
        random = self.random
        return [
            Step(action, random.choice((0.01, 0.01, 0.6, 2.5)), random.uniform(0.3, 1.5), random.random() < 0.2)
            for action in random.choices([*ACTIONS], [*ACTIONS.values()], k=random.randrange(7))
        ]

    @contextmanager
    def around_job(self, message: mufakat.Message) -> Iterator[None]:
        try:
            yield
        finally:
            self.seen[message] = message.outcome.kind

    # Jobs

    @contextmanager
    def _run(self, worker: Worker, message: mufakat.Message) -> Iterator[Step]:
        job = self.jobs[message.payload]
        step = job.steps[len(job.runs)] if len(job.runs) < len(job.steps) else Step()
        job.runs.append(run := Run(worker, step, message, time.time()))
        if step.work_s > TIMEOUT_S:
            asyncio.get_running_loop().call_soon_threadsafe(worker.has_long_job.set)
        try:
            yield step
        except asyncio.CancelledError:
            run.was_cancelled = True
            raise
        finally:
            run.ended_s, run.was_lost = time.time(), message.lost
        step.act()

    async def _serve(self, worker: Worker, addresses: list[str], stop: asyncio.Event) -> None:
        async def in_task(_: int, message: mufakat.Message | None = None) -> None:
            with self._run(worker, message or mufakat.current_message()) as step:
                await asyncio.sleep(step.work_s)

        def in_thread(_: int) -> None:
            with self._run(worker, mufakat.current_message()) as step:
                time.sleep(step.work_s)

        limit = ATTEMPTS if self.has_max_attempts else None
        retry = Backoff(first=BACKOFF_S, longest=BACKOFF_S, jitter=0, max_attempts=limit)
        async with mufakat.connect(addresses, middleware=[self]) as client:
            queue = client.queue("jobs", visibility=VISIBILITY_S, retry=retry)
            if worker.kind != "block":
                queue.worker(timeout=TIMEOUT_S, concurrency=4)(in_task if worker.kind == "async" else in_thread)
                await client.run(drain=DRAIN_S, stop=stop)
                return
            async with aclosing(queue.consume()) as messages:
                async for message in messages:
                    with suppress(OSError, Reject, Snooze, Hold, ExceptionGroup):
                        async with message:
                            await in_task(message.payload, message)

    # Faults

    async def _deploy_again_and_again(self, cluster, kind: str) -> None:
        for how in cycle(("cancel",) if kind == "block" else ("drain", "cancel")):
            worker, stop = Worker(kind), asyncio.Event()
            serving = asyncio.create_task(self._serve(worker, self.random.sample(cluster.addresses, 3), stop))
            try:
                await asyncio.sleep(self.random.uniform(0.5, 2))
                # Most stops should meet a job that outlasts the drain.
                worker.has_long_job.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(5):
                        await worker.has_long_job.wait()
                await asyncio.sleep(self.random.uniform(0, 0.5))
                worker.stop = how
            finally:
                worker.stopped_s = time.time()
                stop.set() if worker.stop == "drain" else serving.cancel()
                await asyncio.wait({serving})
            assert serving.cancelled() or serving.result() is None

    async def _disconnect(self, cluster) -> None:
        world = cluster.world
        for kills in self.random.sample((True, False, False), 3):
            await asyncio.sleep(self.random.uniform(1, 10))
            self.disconnects_s.append(time.time())
            if kills:
                await cluster.start((await cluster.kill_leader("queue")).old)
            else:
                for socket in tuple(world.network.host_of(world.loop.process).sockets):
                    socket.reset_by_network()

    async def _send_and_cancel(self, queue: mufakat.Queue) -> None:
        for number, job in enumerate(self.jobs):
            job.id = await queue.send(number, group=job.group)
            job.sent_s = time.time()
            await asyncio.sleep(self.random.uniform(0, 0.8))
            if self.random.random() < 0.15:
                sent = self.jobs[: number + 1]
                running = [each for each in sent if each.runs and each.runs[-1].ended_s == inf]
                victim = self.random.choice(self.random.choice((running or sent, sent)))
                if (await queue.cancel(victim.id))[victim.id] != "not_found":
                    victim.cancelled_s = min(victim.cancelled_s, time.time())

    async def play(self, cluster) -> None:
        async with mufakat.connect(cluster.addresses) as client:
            queue = client.queue("jobs")
            deliveries = 0 if self.has_max_attempts else ATTEMPTS
            await queue.configure(max_deliveries=deliveries, group_concurrency=self.random.choice((0, 1, 2)))
            async with asyncio.TaskGroup() as tasks:
                deploys = [tasks.create_task(self._deploy_again_and_again(cluster, kind)) for kind in KINDS]
                await asyncio.gather(self._send_and_cancel(queue), self._disconnect(cluster))
                while (stats := await queue.stats())["ready"] + stats["delayed"] + stats["in_flight"]:  # noqa: ASYNC110
                    await asyncio.sleep(1)
                for each in deploys:
                    each.cancel()
            self.dead = {each.id: each for each in await queue.dead.list()}

    def disconnects_in(self, from_s: float, to_s: float) -> int:
        return sum(from_s - RECONNECT_S <= each <= to_s for each in self.disconnects_s)

    def counts(self) -> Counter[tuple[str, str]]:
        """Returns how often each kind of worker has reached each outcome."""
        runs = [run for job in self.jobs for run in job.runs]
        overruns = [run for run in runs if run.ended_s - run.began_s > TIMEOUT_S - 1e-4]
        return Counter(
            [*((run.worker.kind, run.kind) for run in runs), *((run.worker.kind, "late") for run in overruns)]
        )


def played(seed: int) -> Story:
    story = Story(seed)
    # The jobs log hundreds of expected tracebacks.
    logging.disable()
    try:
        with three_nodes("queue", seed=seed) as cluster:
            cluster.run(story.play(cluster), within=600)
    finally:
        logging.disable(logging.NOTSET)
    return story


def problems_of(story: Story) -> list[str]:
    checks = (_check_runs, _check_attempts, _check_delays, _check_end)
    return [f"{problem}: {job}" for job in story.jobs for check in checks for problem in check(story, job)]


def _uses_attempt(run: Run) -> bool:
    return run.kind in ("failed", "stopped", "lost")


def _is_final(story: Story, run: Run) -> bool:
    # Only a failure ends a message at `max_attempts`, but the queue counts every used attempt.
    is_limited = run.kind == "failed" if story.has_max_attempts else _uses_attempt(run)
    return run.kind in ("succeeded", "rejected") or (is_limited and run.message.delivery >= ATTEMPTS)


def _check_runs(story: Story, job: Job) -> Iterator[str]:
    for run in job.runs:
        message = run.message
        if run.worker.kind != "block" and story.seen.get(message) != run.kind:
            yield f"the middleware saw {story.seen.get(message)}, but the outcome is {run.kind}"
        if run.worker.kind == "async" and run.ended_s - run.began_s > TIMEOUT_S + TRANSIT_S:
            yield "a job has outlasted its timeout"
        if run.was_cancelled and not (run.has_timed_out or run.was_lost or run.ended_s >= run.worker.stopped_s):
            yield "a job was cancelled without a cause"
        if run.was_lost and job.cancelled_s > run.ended_s + TRANSIT_S:
            yield "a running job has lost its message"
        if (message.group, message.is_last_attempt) != (job.group, message.delivery >= ATTEMPTS):
            yield "`group` or `is_last_attempt` is wrong"
        is_late = story.disconnects_in(job.sent_s, run.began_s)
        if abs(message.sent_at.timestamp() - job.sent_s) > (RECONNECT_S if is_late else TRANSIT_S):
            yield "`sent_at` is wrong"
        if run.began_s > job.cancelled_s + TRANSIT_S:
            yield "a cancelled message has started"


def _check_attempts(story: Story, job: Job) -> Iterator[str]:
    expected, since_s = 1, job.sent_s
    for run in job.runs:
        # A delivery that is lost with its connection counts, because the node cannot know that it has not started.
        if not expected <= run.message.delivery <= expected + story.disconnects_in(since_s, run.began_s):
            yield f"delivery {run.message.delivery} should be {expected}"
        expected, since_s = run.message.delivery + _uses_attempt(run), run.ended_s
    if any(_is_final(story, run) for run in job.runs[:-1]):
        yield "the message ran again after its end"


def _check_delays(story: Story, job: Job) -> Iterator[str]:
    for run, later in pairwise(job.runs):
        delay_s = {"failed": BACKOFF_S, "snoozed": run.step.delay_s, "held": run.step.delay_s}.get(run.kind, 0)
        if later.began_s < run.ended_s + delay_s * 0.99:
            yield f"the message returned too early after it was {run.kind}"
    for run in job.runs:
        until_s = run.ended_s + run.step.delay_s * 0.99
        if run.kind == "held" and not story.disconnects_in(run.ended_s, until_s):
            is_queue = run.step.action == "hold queue"
            held = [each for each in story.jobs if is_queue or (job.group and each.group == job.group)]
            if any(run.ended_s + TRANSIT_S < other.began_s < until_s for each in held for other in each.runs):
                yield "a job has started during a hold"


def _check_end(story: Story, job: Job) -> Iterator[str]:
    letter, last = story.dead.get(job.id), job.runs[-1] if job.runs else None
    if job.cancelled_s < inf:
        if letter:
            yield "a cancelled message is a dead letter"
    elif last is None or not _is_final(story, last):
        # The queue's last delivery can be lost with its connection.
        since_s = last.ended_s if last else job.sent_s
        used = last.message.delivery - 1 + _uses_attempt(last) if last else 0
        if not letter or story.has_max_attempts or used + story.disconnects_in(since_s, inf) < ATTEMPTS:
            yield f"the message has ended too early, as {letter}"
    elif (letter is None) != (last.kind == "succeeded"):
        yield f"the message {last.kind}, but its dead letter is {letter}"
    elif letter:
        failure = "`timeout`" if last.has_timed_out else "ExceptionGroup" if last.step.is_in_group else "broken"
        reason = {"rejected": "refused", "failed": failure}.get(last.kind, "")
        if letter.deliveries != last.message.delivery or reason not in (letter.reason or ""):
            yield f"the dead letter is wrong: {letter}"
