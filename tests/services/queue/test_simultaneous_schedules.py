"""Tests that many simultaneously due schedules all fire, even with a slow leader or a failover."""

import asyncio

import pytest

from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.queue.local.due_times import SharedTimes
from mufakat_server.services.queue.local.leader import schedules as firing
from mufakat_server.services.queue.local.leader.schedules import (
    CLOCK_SET_MS,
    MESSAGES_MAX,
    MISSED_AFTER_MS,
    RETRY_MS,
    FiringPeriod,
    due_firings,
)
from mufakat_server.services.queue.replica import store_of
from mufakat_server.services.queue.replicated.schedules.commands import Fire, Schedule
from mufakat_server.services.simulation.node import Node
from mufakat_server.services.simulation.world import World, mufakat_world
from tests.services.queue.driver import Driver

#: Monday, 2026-12-21T06:30:00Z
NOW_MS = 1_797_834_600_000
MINUTE, HOUR = 60_000, 3_600_000
SCHEDULES = 200


def every(name: str, every_ms: int, since_ms: int) -> Schedule:
    return Schedule(name, "jobs", b"1", 0, 0, 0, "", "UTC", every_ms, "none", since_ms, since_ms + every_ms)


def fire_all(queues: Driver, now_ms: int, since_ms: int) -> list[int]:
    """Fires everything that is due, as a leader active since `since_ms`. Returns the number of messages per entry."""
    store, counts = queues.machine.store, []
    while firings := tuple(due_firings(queues.features.schedules.due(now_ms), now_ms, since_ms, SharedTimes())):
        before = store.next_id
        queues(Fire(firings, now_ms + RETRY_MS))
        counts.append(store.next_id - before)
    return counts


def test_busy_leader_misses_no_due_time(queue):
    """Every due time since the leader started must fire, however late. The work per entry stays bounded."""
    for name in "abc":
        queue(every(name, 1_000, NOW_MS))

    counts = fire_all(queue, NOW_MS + HOUR, since_ms=NOW_MS)

    assert sum(counts) == 3 * 3_600
    assert max(counts) == MESSAGES_MAX
    assert all(each.settled_ms == NOW_MS + HOUR for each in queue.features.schedules.named("", ""))


def test_times_due_before_the_leader_started_are_missed(queue):
    """The leader's start time decides, even if the leader handles the schedule much later."""
    queue(every("a", 10_000, NOW_MS))

    counts = fire_all(queue, NOW_MS + HOUR, since_ms=NOW_MS + HOUR - 10 * MINUTE)

    assert sum(counts) == 11 * MINUTE // 10_000


def test_leader_start_time_resets_after_a_clock_change_or_a_pause():
    keeping = FiringPeriod()

    assert keeping.since(NOW_MS, 500) == NOW_MS
    assert keeping.since(NOW_MS + MINUTE, 500 + MINUTE) == NOW_MS
    later_ms = NOW_MS + MINUTE + CLOCK_SET_MS + 1
    assert keeping.since(later_ms, 500 + MINUTE) == later_ms
    much_later_ms = later_ms + MISSED_AFTER_MS + 1
    assert keeping.since(much_later_ms, 500 + MINUTE + MISSED_AFTER_MS + 1) == much_later_ms


def leader_of(world: World) -> Node | None:
    leader = world.leader("queue")
    return leader if leader is not None and leader.context is not None else None


def messages_at(node: Node | None) -> list[bytes]:
    if node is None or node.context is None:
        return []
    return [message.payload for _, message in store_of(node.context.nodes["queue"]).messages.following(0)]


@pytest.mark.long
def test_each_schedule_fires_once_if_the_leader_is_killed(monkeypatch):
    monkeypatch.setattr(firing, "FIRED_MAX", 10)
    with mufakat_world(seed=3, groups=("queue",)) as world:
        leader = leader_of(world)
        assert leader is not None and leader.context is not None and leader.process is not None
        replica = leader.context.nodes["queue"]
        world.until(lambda: replica.machine.version == KNOWN, 60, "all nodes know schedules")
        due_ms = leader.context.environment.wall_ms() + 5_000

        async def schedule() -> None:
            said = [
                Schedule(f"{number}", "jobs", b"%d" % number, 0, 0, 0, "", "UTC", HOUR, "none", due_ms - HOUR, due_ms)
                for number in range(SCHEDULES)
            ]
            await asyncio.gather(*[propose(replica, each) for each in said])

        leader.process.start(schedule(), "schedule")
        for node in world.nodes.values():
            # Slow down the disks, or all schedules would fire before the test can kill the leader.
            node.disk.delay_s = (0.02, 0.02)
        world.until(lambda: 0 < len(messages_at(leader)) < SCHEDULES, 10, "some have fired")
        leader.kill()
        world.until(lambda: len(messages_at(leader_of(world))) >= SCHEDULES, 30, "all have fired")
        world.sleep(5)

        assert sorted(map(int, messages_at(leader_of(world)))) == [*range(SCHEDULES)]
