"""Tests paused and declared schedules through the API. Both clocks of the node follow the log."""

import random
from dataclasses import dataclass, field

import pytest

from mufakat_server.services.queue.local.due_times import SharedTimes
from mufakat_server.services.queue.local.leader.schedules import fix_times
from mufakat_server.services.queue.replicated.schedules.commands import ResumeSchedule, Schedule
from mufakat_server.services.queue.replicated.schedules.declarations import REPLACED_MAX
from tests.services.over_stream import OverStream
from tests.services.queue.schedule_tools import HOUR, HOURLY, MINUTE, NOW_MS, passed, said_of, shown
from tests.tiers import seeds

REPORT = {"name": "jobs:report", "queue": "jobs", "payload": 1, "every": 600, "declared": True}


class Cluster:
    def __init__(self, served):
        self.served, self.ok, self.elapsed_ms = served, served.ok, 0
        served.host.host_state.wall_clock.own_us = lambda: (NOW_MS + self.elapsed_ms) * 1000
        served.node.cluster_time_ms = served.node.applied_time_ms

    @property
    def schedules(self):
        return self.served.node.machine.inner.features.schedules

    def wait(self, time_ms):
        """Returns the number of messages that have become due."""
        self.elapsed_ms += time_ms
        self.served.node.log.advance(time_ms)
        return passed(self.served, self.elapsed_ms)

    async def run_without_declarations(self, minutes, **source):
        for _ in range(minutes // 2):
            self.wait(2 * MINUTE)
            await self.ok("schedule/prune", source)

    async def column(self, name, **query):
        return [each[name] for each in await shown(self.served, **query)]


@pytest.fixture
def over():
    return OverStream


@pytest.fixture
def cluster(served):
    return Cluster(served)


@pytest.mark.parametrize("missed", ["none", "last", "all"])
async def test_runs_of_a_pause_are_skipped(cluster, missed):
    await cluster.ok("schedule", HOURLY | {"missed": missed})
    await cluster.ok("schedule/pause", {"name": "hourly"})

    assert 0 == cluster.wait(3 * HOUR)
    assert ([True], [None]) == (await cluster.column("paused"), await cluster.column("next_due"))
    assert None is fix_times(cluster.schedules.get("hourly"), NOW_MS + 3 * HOUR, SharedTimes())
    assert "2026-12-21T10:00:00Z" == (await cluster.ok("schedule/resume", {"name": "hourly"}))["next_due"]
    assert [0, 1] == [cluster.wait(each * MINUTE) for each in (29, 1)]


async def test_pause_stops_a_firing_that_is_on_its_way(cluster):
    await cluster.ok("schedule", HOURLY)
    firing = said_of(cluster.schedules, NOW_MS + 30 * MINUTE)

    await cluster.ok("schedule/pause", {"name": "hourly"})
    cluster.served.node.log.apply(firing)

    assert [0] == await cluster.column("fired_total")


async def test_pause_outlasts_a_new_definition_and_is_reported_with_a_time(cluster):
    await cluster.ok("schedule", HOURLY)
    await cluster.ok("schedule/pause", {"name": "hourly"})

    answer = await cluster.ok("schedule", HOURLY | {"cron": "@daily"})

    assert {"ok": True, "next_due": "2026-12-22T00:00:00Z", "paused": True} == answer
    assert 0 == cluster.wait(48 * HOUR)


async def test_replayed_request_has_a_time_after_its_pause_has_ended(cluster):
    await cluster.ok("schedule", HOURLY)
    await cluster.ok("schedule/pause", {"name": "hourly"})
    await cluster.served.post("schedule", HOURLY, headers={"Idempotency-Key": "k"})
    await cluster.ok("schedule/resume", {"name": "hourly"})

    _, answer = await cluster.served.post("schedule", HOURLY, headers={"Idempotency-Key": "k"})

    assert {"ok": True, "replayed": True, "next_due": "2026-12-21T07:00:00Z"} == answer


async def test_descending_range_of_weekdays_gets_advice(cluster):
    status, answer = await cluster.served.post("schedule", HOURLY | {"cron": "0 0 * * SAT-TUE"})

    assert (400, True) == (status, "a range must ascend" in answer["detail"])


async def test_resume_of_a_running_schedule_skips_nothing(cluster):
    await cluster.ok("schedule", HOURLY)
    cluster.elapsed_ms += HOUR

    await cluster.ok("schedule/resume", {"name": "hourly"})

    assert 1 == cluster.wait(0)


async def test_resume_that_was_computed_for_another_definition_misses_no_run(cluster):
    await cluster.ok("schedule", HOURLY)
    await cluster.ok("schedule/pause", {"name": "hourly"})

    cluster.served.node.log.apply(ResumeSchedule("hourly", "", NOW_MS, NOW_MS + 24 * HOUR, revision=1))

    assert [0, 1] == [cluster.wait(each * MINUTE) for each in (0, 30)]


@pytest.mark.parametrize("path", ["schedule/pause", "schedule/resume"])
async def test_missing_schedule_is_neither_paused_nor_resumed(cluster, path):
    await cluster.ok("schedule", HOURLY)

    for body in ({"name": "other"}, {"name": "hourly", "queue": "other"}):
        assert {"ok": False, "reason": "not_found"} == await cluster.ok(path, body)


async def test_new_requests_wait_for_the_upgrade(not_upgraded):
    await not_upgraded.ok("schedule", HOURLY)

    for body in (REPORT, HOURLY | {"cron": "@daily"}, HOURLY | {"cron": "0 0 * * SAT-SUN"}):
        assert "not_ready" == (await not_upgraded.post("schedule", body))[1]["reason"]
    assert "not_ready" == (await not_upgraded.post("schedule/pause", {"name": "hourly"}))[1]["reason"]
    assert 0 == (await not_upgraded.ok("schedule/prune", {"queue": "jobs"}))["remaining"]


async def test_schedule_that_was_made_by_hand_stays(cluster):
    await cluster.ok("schedule", REPORT)
    await cluster.ok("schedule", REPORT | {"declared": False, "payload": "mine"})

    status, answer = await cluster.served.post("schedule", REPORT)
    await cluster.run_without_declarations(70, queue="jobs")

    assert (400, True) == (status, "made by hand" in answer["detail"])
    assert (["mine"], []) == (await cluster.column("payload"), await cluster.column("name", declared="true"))


async def test_name_of_a_declared_schedule_begins_with_its_queue(cluster):
    assert 400 == (await cluster.served.post("schedule", REPORT | {"name": "report"}))[0]


@pytest.mark.parametrize(
    ("source", "left"),
    [
        ({"queue": "a"}, ["a:b", "ab", "ad"]),
        ({"queues": ["ad", "a:b", "none"]}, ["a", "ab"]),
        ({"prefix": "a"}, ["ad"]),
        ({"prefix": "a:"}, ["a", "ab", "ad"]),
    ],
)
async def test_worker_counts_only_for_the_queues_that_it_serves(cluster, source, left):
    await cluster.ok("config", {"queue": "a", "dead_letter_queue": "ad"})
    for queue in ("a", "a:b", "ab", "ad"):
        await cluster.ok("schedule", REPORT | {"name": f"{queue}:f", "queue": queue})

    await cluster.run_without_declarations(70, **source)

    assert left == sorted(await cluster.column("queue"))


async def test_many_workers_of_two_versions_write_one_renewal(cluster):
    await cluster.ok("schedule", REPORT | {"every": 900})
    await cluster.ok("schedule", REPORT)
    cluster.wait(2 * MINUTE)
    before = cluster.served.node.proposed

    for _ in range(5):
        await cluster.ok("schedule", REPORT)
        assert "superseded" == (await cluster.ok("schedule", REPORT | {"every": 900}))["reason"]
        for queue in ("jobs", "other"):
            await cluster.ok("schedule/prune", {"queue": queue})

    assert 1 == cluster.served.node.proposed - before


async def test_any_number_of_versions_settles_on_one_definition(cluster):
    for _ in range(3):
        for number in range(REPLACED_MAX + 3):
            await cluster.ok("schedule", REPORT | {"every": 600 + number})
        assert [600 + REPLACED_MAX] == await cluster.column("every")
        cluster.wait(2 * MINUTE)


async def test_new_timing_does_not_repeat_a_run_that_has_overtaken_its_declaration(cluster):
    await cluster.ok("schedule", REPORT | {"every": None, "cron": "@hourly"})
    due_ms = NOW_MS + 30 * MINUTE
    timing = ("0 7 * * *", "UTC", 0, "last", due_ms - 1, due_ms)
    late = Schedule("jobs:report", "jobs", b"1", 0, 0, 0, *timing, declared=True)

    assert 1 == cluster.wait(30 * MINUTE)
    cluster.served.node.log.apply(late)

    assert (0, ["0 7 * * *"]) == (cluster.wait(1_000), await cluster.column("cron"))


@dataclass
class Expected:
    """A naive model of one declared schedule. Times are whole minutes."""

    every: int
    #: The start of its timing, and the last declaration of this timing.
    since: int
    renewed: int
    replaced: list[int] = field(default_factory=list)
    #: The minutes in which a worker ran that did not declare it.
    undeclared: set[int] = field(default_factory=set)
    is_paused: bool = False


class Model:
    def __init__(self):
        self.schedules: dict[str, Expected] = {}
        #: The last minute in which any worker has declared a name.
        self.declared: dict[str, int] = {}
        self.deleted = 0

    def declare(self, name, every, now):
        self.declared[name] = now
        stored = self.schedules.setdefault(name, Expected(every, now, now))
        if every != stored.every:
            if now - stored.renewed >= 5:
                stored.replaced.clear()
            if every in stored.replaced:
                return False
            stored.replaced.append(stored.every)
            stored.every, stored.since = every, now
        stored.renewed, stored.undeclared = now, set()
        return True

    def prune(self, queues, declared, now):
        for name, stored in [*self.schedules.items()]:
            if name.partition(":")[0] in queues and name not in declared:
                stored.undeclared |= {each for each in (now - 1, now) if each > stored.renewed + 5}
                if len(stored.undeclared) >= 60:
                    assert min(stored.undeclared) > self.declared[name], "nobody has declared it in that hour"
                    del self.schedules[name]
                    self.deleted += 1

    def due(self, now):
        return sum(not each.is_paused and (now - each.since) % each.every == 0 for each in self.schedules.values())


@pytest.mark.long
@seeds(2, 100)
async def test_deploys_agree_with_the_model(cluster, seed):
    """Workers of four versions start and stop. A version maps the names of its schedules to their intervals."""
    rng, model, workers = random.Random(seed), Model(), []
    names = ("a:f", "a:g", "b:f")
    versions = [{name: rng.choice((3, 7, 11)) for name in rng.sample(names, count)} for count in (1, 2, 3, 3)]

    for now in range(1, 330):
        assert model.due(now) == cluster.wait(MINUTE), now
        if now == 240:
            workers = [(now, ("a", "b"), {})]
        elif now < 240 and rng.random() < 0.08:
            workers.append((now, rng.choice((("a",), ("b",), ("a", "b"))), rng.choice([{}, *versions])))
        elif now < 240 and workers and rng.random() < 0.08:
            workers.remove(rng.choice(workers))
        for started, queues, version in workers:
            declared = {name: every for name, every in version.items() if name[0] in queues}
            for name, every in declared.items() if (now - started) % 2 == 0 else ():
                answer = await cluster.ok("schedule", REPORT | {"name": name, "queue": name[0], "every": every * 60})
                assert model.declare(name, every, now) == answer["ok"], now
            if now > started and (now - started) % 2 == 0:
                await cluster.ok("schedule/prune", {"queues": queues, "declared": [*declared]})
                model.prune(queues, declared, now)
        if model.schedules and rng.random() < 0.05:
            name, stored = rng.choice([*model.schedules.items()])
            stored.is_paused = not stored.is_paused
            await cluster.ok("schedule/pause" if stored.is_paused else "schedule/resume", {"name": name})
        if rng.random() < 0.1:
            machine, before = cluster.served.node.machine, [*cluster.schedules.named("", "")]
            machine.restore([*machine.snapshot()])
            assert before == [*cluster.schedules.named("", "")]
        found = {each.said.name: (each.said.every_ms, each.is_paused) for each in cluster.schedules.named("", "")}
        assert {name: (each.every * MINUTE, each.is_paused) for name, each in model.schedules.items()} == found, now

    assert (0, 0) == (len(cluster.schedules), cluster.schedules.bytes)
    assert model.deleted >= len(model.declared)
