"""Tests how jobs start after the event loop was blocked, on a clock that only the tests advance."""

import asyncio
from math import log2
from types import SimpleNamespace

import pytest

from mufakat._runtime.tasks import Background
from mufakat._working import loop_watch

SIZES = pytest.mark.parametrize("count", [30, 300])


class Worker:
    """A worker whose loop was just blocked. Concurrent extensions share a round trip, as they share a log entry."""

    def __init__(self, count):
        self.now_s = 0.0
        self.round_trips = self.extensions = 0
        self.is_asking = False
        self.during_round_trip = lambda: None
        self.started = []
        self.background = Background()
        self.watch = loop_watch.LoopWatch(SimpleNamespace(background=self.background))
        self.messages = [Message(self, number) for number in range(count)]
        self.watch.keep(*self.messages)
        self.block(1.5)

    def block(self, seconds, *, is_seen=True):
        self.now_s += seconds
        if is_seen:
            self.watch._blocked_s = self.now_s

    def hang(self, **options):
        self.block(60, **options)
        for each in self.messages:
            each.has_timed_out = True

    async def start(self, message, job):
        await self.watch.before_start(message)
        if not message.lost:
            self.started.append(message.number)
            job(message.number)

    async def run(self, job=lambda _: None):
        await asyncio.gather(*(self.start(each, job) for each in self.messages))


class Message:
    visibility = 30.0
    is_held = True
    lost = has_timed_out = False

    def __init__(self, worker, number):
        self.worker, self.number = worker, number

    async def renew(self):
        worker, has_timed_out = self.worker, self.has_timed_out
        worker.extensions += 1
        worker.is_asking = True
        await asyncio.sleep(0)
        if worker.is_asking:
            worker.is_asking = False
            worker.round_trips += 1
            worker.during_round_trip()
        self.lost = has_timed_out


@pytest.fixture
def blocked(monkeypatch):
    def create(count):
        worker = Worker(count)
        monkeypatch.setattr(loop_watch, "monotonic", lambda: worker.now_s)
        return worker

    return create


@SIZES
@pytest.mark.parametrize("in_turn", [False, True], ids=["library", "taskiq"])
async def test_jobs_share_round_trips_after_one_pause(blocked, count, in_turn):
    worker = blocked(count)

    if in_turn:
        for each in worker.messages:
            await worker.start(each, lambda _: None)
    else:
        await worker.run()

    assert worker.started == [*range(count)]
    assert worker.extensions == count and worker.round_trips <= log2(count) + 1


@SIZES
async def test_messages_that_timed_out_share_round_trips_too(blocked, count):
    worker = blocked(count)
    worker.hang()

    await worker.run()

    assert not worker.started and worker.round_trips <= log2(count) + 1


@SIZES
async def test_jobs_that_all_block_get_a_round_trip_each_and_waste_few_extensions(blocked, count):
    worker = blocked(count)

    await worker.run(lambda _: worker.block(1.5))

    assert worker.started == [*range(count)]
    assert worker.round_trips == count and worker.extensions <= 2 * count


@pytest.mark.parametrize("is_seen", [True, False], ids=["seen by the thread", "unseen"])
async def test_job_that_hangs_voids_the_other_checks_of_its_round(blocked, is_seen):
    worker = blocked(30)

    await worker.run(lambda number: number == 9 and worker.hang(is_seen=is_seen))

    assert worker.started == [*range(10)]


async def test_jobs_start_although_a_running_job_blocks_during_each_round_trip(blocked):
    worker = blocked(10)
    worker.during_round_trip = lambda: worker.block(1.5)

    await worker.run()

    assert worker.started == [*range(10)] and worker.round_trips == 10


async def test_cancelled_job_does_not_hold_up_the_others(blocked):
    worker = blocked(10)
    jobs = [asyncio.create_task(worker.start(each, lambda _: None)) for each in worker.messages]
    worker.during_round_trip = lambda: (jobs[0].cancel(), jobs[5].cancel())

    await asyncio.wait(jobs)

    assert worker.started == [1, 2, 3, 4, 6, 7, 8, 9]
