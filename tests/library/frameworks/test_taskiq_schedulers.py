"""Tests that any number of taskiq schedulers send each occurrence of a schedule once.

Most tests run on virtual time. Each scheduler has its own broker and source, as it would in its own process.
"""

import asyncio
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from taskiq import InMemoryBroker, ScheduledTask, ScheduleSource, SimpleRetryMiddleware
from taskiq.api import run_receiver_task, run_scheduler_task
from taskiq.cli.scheduler import run as taskiq_loop
from taskiq.schedule_sources import LabelScheduleSource

import mufakat
from mufakat._adapters.taskiq import occurrences, send_once
from mufakat.taskiq import MufakatBroker, MufakatScheduler
from mufakat.testing import simulated_cluster
from mufakat_server.services.simulation.cluster import SimulatedCluster
from tests.helpers import eventually
from tests.library.adapters import Process

pytestmark = pytest.mark.long

MIDNIGHT = datetime(2026, 3, 2, tzinfo=UTC)
EACH_MINUTE = {"cron": "* * * * *"}
NEEDS_INTERVALS = pytest.mark.skipif("interval" not in ScheduledTask.model_fields, reason="taskiq 0.11")

PROGRAM = """
from mufakat.taskiq import MufakatBroker, MufakatScheduler
from taskiq.schedule_sources import LabelScheduleSource

broker = MufakatBroker({node!r}, queue_name={queue!r})
scheduler = MufakatScheduler(broker=broker, sources=[LabelScheduleSource(broker)])

@broker.task(schedule=[{{"interval": 1}}])
async def tick() -> None: ...
"""


class Listed(ScheduleSource):
    """A source with fixed schedules, as if it had read them from a database."""

    def __init__(self, *schedules: dict[str, Any]) -> None:
        empty = {"task_name": "job", "labels": {}, "args": [], "kwargs": {}}
        self.schedules = [ScheduledTask(**empty | each) for each in schedules]

    async def get_schedules(self) -> list[ScheduledTask]:
        return self.schedules


class Application:
    """Creates schedulers on a simulated cluster, and reads what they have sent."""

    def __init__(self, nodes: SimulatedCluster) -> None:
        self.nodes = nodes
        #: The error of the schedulers' clock, in seconds.
        self.skew = 0.0

    async def advance_to(self, seconds: float) -> None:
        await self.nodes.sleep_until(MIDNIGHT + timedelta(seconds=seconds))

    @asynccontextmanager
    async def scheduler(self, *schedules: dict[str, Any], source: Any = None) -> AsyncIterator[MufakatScheduler]:
        broker = MufakatBroker(self.nodes.addresses)
        broker.register_task(lambda *_: None, "job", schedule=[{**each} for each in schedules])
        try:
            yield MufakatScheduler(broker, [source or LabelScheduleSource(broker)])
        finally:
            await broker.shutdown()

    async def run(self, begin: float, end: float, *schedules: dict[str, Any]) -> None:
        """Runs taskiq's own loop between these seconds after midnight."""
        await self.advance_to(begin)
        async with self.scheduler(*schedules) as scheduler:
            running = asyncio.create_task(run_scheduler_task(scheduler))
            await self.advance_to(end)
            running.cancel()
            await asyncio.wait({running})

    async def send(self, *schedules: dict[str, Any], source: Any = None) -> None:
        """Starts a scheduler that sends each of its schedules immediately."""
        async with self.scheduler(*schedules, source=source) as scheduler:
            (source,) = scheduler.sources
            await source.startup()
            for task in await source.get_schedules():
                await scheduler.on_ready(source, task)

    def sent_after(self, *schedules: dict[str, Any], source: Any = None, at: float | None = None) -> int:
        """Runs `send`, now or `at` seconds after midnight, and returns the total number of sent tasks."""

        async def story() -> int:
            if at is not None:
                await self.advance_to(at)
            await self.send(*schedules, source=source)
            return await self.sent()

        return self.nodes.run(story(), within=7 * 86_400)

    async def sent(self, queue: str = "taskiq") -> int:
        async with mufakat.connect(self.nodes.addresses) as mk:
            return (await mk.queue(queue).stats())["enqueued_total"]


@pytest.fixture
def app(monkeypatch) -> Iterator[Application]:
    with simulated_cluster(1, now=MIDNIGHT) as nodes:
        app = Application(nodes)

        class Clock(datetime):
            @classmethod
            def now(cls, tz=None):
                return nodes.datetime.now(tz) + timedelta(seconds=app.skew)

        for module in (taskiq_loop, occurrences):
            monkeypatch.setattr(module, "datetime", Clock)
        yield app


@pytest.mark.parametrize(
    ("schedule", "expected"),
    [
        pytest.param(EACH_MINUTE, 7, id="cron"),
        pytest.param({"cron": "*/2 7 * * *", "cron_offset": "Asia/Jakarta"}, 4, id="zone"),
        pytest.param({"cron": "*/3 2 * * *", "cron_offset": timedelta(hours=2)}, 3, id="offset"),
        pytest.param({"time": MIDNIGHT + timedelta(seconds=50)}, 1, id="time"),
        pytest.param({"interval": 10}, 42, id="interval", marks=NEEDS_INTERVALS),
        pytest.param({"interval": timedelta(minutes=2)}, 4, id="long interval", marks=NEEDS_INTERVALS),
    ],
)
@pytest.mark.nightly_except("cron", "time", "interval")
def test_schedulers_that_start_and_die_at_any_second_send_each_occurrence_once(app, schedule, expected):
    async def story() -> int:
        lives = [(5.5, 130.5), (23.5, 419.5), (100.5, 200.5), (400.5, 419.5)]
        await asyncio.gather(*(app.run(begin, end, schedule) for begin, end in lives))
        return await app.sent()

    assert expected == app.nodes.run(story())


def test_scheduler_with_a_slow_clock_repeats_no_minute(app):
    async def story() -> int:
        for minute in range(8):
            await app.advance_to(60 * minute + 10)
            for app.skew in (0, -200) if minute >= 4 else (0,):
                await app.send(EACH_MINUTE)
        return await app.sent()

    assert 8 == app.nodes.run(story())


@NEEDS_INTERVALS
def test_late_run_of_an_interval_does_not_replace_the_next_run(app):
    async def story() -> int:
        source = Listed({"interval": 10})
        async with app.scheduler(source=source) as scheduler:
            for second in (9.9, 19):
                await app.advance_to(second)
                await scheduler.on_ready(source, *source.schedules)
        return await app.sent()

    assert 2 == app.nodes.run(story())


def test_schedules_that_differ_only_in_labels_are_each_sent_once(app):
    a, b, c = ({**EACH_MINUTE, "labels": {"tenant": each}} for each in "abc")

    assert [2, 3] == [app.sent_after(source=Listed(a, b)), app.sent_after(source=Listed(c, b))]


def test_cron_schedule_may_have_another_id_in_each_scheduler(app):
    """A source that filters the schedules of `LabelScheduleSource` has such ids."""
    assert [1, 1] == [app.sent_after(source=Listed({**EACH_MINUTE, "schedule_id": name})) for name in "ab"]


def test_scheduler_rejects_a_broker_that_does_not_deduplicate():
    with pytest.raises(TypeError, match="needs a MufakatBroker, not InMemoryBroker"):
        MufakatScheduler(InMemoryBroker(), [])


@pytest.mark.parametrize(
    ("schedule", "seconds", "expected"),
    [
        # A late cron task is a duplicate for three minutes.
        pytest.param({"cron": "0 * * * *"}, [10, 70, 230, 400], [1, 1, 1, 2], id="cron"),
        pytest.param({"time": datetime(2026, 3, 1)}, [10, 6 * 86_400], [1, 1], id="time"),
        pytest.param({"interval": 1_800}, [10, 1_790, 1_810], [1, 1, 2], id="half an hour", marks=NEEDS_INTERVALS),
        pytest.param({"interval": 86_400}, [10, 86_000, 86_410], [1, 1, 2], id="day", marks=NEEDS_INTERVALS),
    ],
)
def test_scheduler_that_starts_later_does_not_repeat_an_occurrence(app, schedule, seconds, expected):
    assert expected == [app.sent_after(schedule, at=second) for second in seconds]


@pytest.mark.parametrize("trigger", [EACH_MINUTE, {"time": MIDNIGHT}], ids=["cron", "time"])
def test_each_schedule_of_a_task_is_sent_even_if_two_are_equal(app, trigger):
    assert 4 == app.sent_after(*({**trigger, "args": [each]} for each in (1, 1, "1", {"a": 1, "b": 2})))
    assert 4 == app.sent_after(*({**trigger, "args": [each]} for each in ({"b": 2, "a": 1}, "1", 1, 1)))


def test_schedules_of_other_sources_are_told_apart_by_their_own_id_or_by_their_content(app):
    a, b = ({"time": MIDNIGHT, "schedule_id": name} for name in "ab")

    assert 2 == app.sent_after(source=Listed(a, EACH_MINUTE))
    assert 3 == app.sent_after(source=Listed(b, a, EACH_MINUTE))


def test_schedule_with_two_triggers_is_never_dropped(app, caplog):
    assert [1, 2] == [app.sent_after({**EACH_MINUTE, "time": MIDNIGHT}) for _ in range(2)]
    assert "give each its own schedule" in caplog.text


def test_retries_and_manual_calls_of_a_scheduled_task_are_not_deduplicated(app):
    attempts = []

    async def story() -> None:
        broker = MufakatBroker(app.nodes.addresses).with_middlewares(SimpleRetryMiddleware(default_retry_label=True))

        @broker.task("job")
        async def job(caller: str) -> None:
            attempts.append(caller)
            if caller == "scheduler":
                raise OSError("The database is down.")

        for _ in range(2):
            await app.send({**EACH_MINUTE, "args": ["scheduler"]})
            await job.kiq("person")
        working = asyncio.create_task(run_receiver_task(broker))
        await app.advance_to(50)
        working.cancel()
        await asyncio.wait({working})
        await broker.shutdown()

    app.nodes.run(story())

    assert ["person"] * 2 + ["scheduler"] * 3 == sorted(attempts)


def test_scheduler_that_freezes_in_the_relay_queue_neither_loses_nor_repeats_the_task(app, monkeypatch):
    forward, is_frozen, is_thawed = send_once._forward, asyncio.Event(), asyncio.Event()

    async def forward_late(*arguments: Any) -> None:
        if not is_frozen.is_set():
            is_frozen.set()
            await is_thawed.wait()
        await forward(*arguments)

    async def story() -> list[int]:
        frozen = asyncio.create_task(app.send({"time": MIDNIGHT}))
        await is_frozen.wait()
        counts = [await app.sent()]
        await app.send({"time": MIDNIGHT})
        counts.append(await app.sent())
        is_thawed.set()
        await frozen
        return [*counts, await app.sent()]

    monkeypatch.setattr(send_once, "_forward", forward_late)

    assert [0, 1, 1] == app.nodes.run(story())


def test_labels_apply_after_the_relay_queue_and_an_invalid_label_blocks_no_other_task(app, caplog):
    async def story() -> tuple[int, int]:
        labels = [{"queue_name": "reports", "priority": 99}, {"queue_name": "reports", "delay": 600}]
        await app.send(*({"time": MIDNIGHT, "labels": each} for each in labels))
        async with mufakat.connect(app.nodes.addresses) as mk:
            reports, relay = [await mk.queue(name).stats() for name in ("reports", "reports.scheduled-week")]
        return reports["delayed"], relay["dead"]

    assert (1, 1) == app.nodes.run(story())
    assert "is invalid, and becomes a dead letter" in caplog.text


@NEEDS_INTERVALS
@pytest.mark.cluster
@pytest.mark.nightly
async def test_scheduler_processes_send_one_task_per_interval_while_one_freezes_and_one_dies(node, other, tmp_path):
    (tmp_path / "tasks.py").write_text(PROGRAM.format(node=node, queue=tmp_path.name))
    command = ("taskiq", "scheduler", "tasks:scheduler")

    def seconds_of(scheduler: Process) -> set[str]:
        """Returns the seconds in which the scheduler has sent the task, according to its log."""
        return {line.partition(",")[0] for line in scheduler.log.read_text().splitlines() if "Sending task" in line}

    async def wait_sending(*schedulers: Process) -> None:
        before = {each: seconds_of(each) for each in schedulers}
        await eventually(lambda: all(len(seconds_of(each) - before[each]) >= 2 for each in schedulers))

    async def is_one_task_per_second() -> bool:
        stats = await other.queue(tmp_path.name).stats()
        return len(seconds_of(first) | seconds_of(second)) == stats["enqueued_total"]

    with Process(tmp_path, *command) as first, Process(tmp_path, *command) as second:
        await wait_sending(first, second)
        first.stop(signal.SIGSTOP)
        await wait_sending(second)
        first.stop(signal.SIGCONT)
        await wait_sending(first, second)
        second.kill()
        await wait_sending(first)

        await eventually(is_one_task_per_second)
