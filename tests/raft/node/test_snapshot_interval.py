"""Tests that the interval between snapshots grows with their size, unless a setting fixes it."""

import pytest

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.raft.core.log import RaftLog
from mufakat_server.raft.host_settings import node_config
from mufakat_server.raft.snapshots import snapshotter
from mufakat_server.raft.snapshots.interval import interval_after
from tests.raft.node.group import Group, eventually

MIB, GIB = 1 << 20, 1 << 30


def interval(snapshot_bytes, **variables):
    settings = load_settings({f"MUFAKAT_SNAPSHOT_{name}": text for name, text in variables.items()})
    return interval_after(snapshot_bytes, node_config(settings, "queue"))


def test_index_of_a_backlog_on_disk_keeps_the_default_interval():
    assert interval(45 * MIB) == interval(0) == (100_000, 64 * MIB, 500_000, 128 * MIB, 32 * MIB, False)


def test_scarce_space_shortens_the_interval_but_not_far_below_the_snapshot():
    assert interval(0).within(64 * MIB, 0) == interval(0)
    assert interval(0).within(8 * MIB, 0) == (16_384, 8 * MIB, 500_000, 32 * MIB, 4 * MIB, True)
    assert [interval(size).within(-1, size).bytes for size in (0, GIB)] == [MIB, 64 * MIB]


@pytest.mark.parametrize("variables", [{}, {"BYTES": "", "ENTRIES": ""}])
def test_large_snapshot_costs_less_than_two_bytes_per_byte_of_log(variables):
    grown = interval(GIB, **variables)

    assert 1.5 < GIB / grown.bytes < 1.9
    assert grown.entries == grown.bytes // 512
    assert grown.catch_up_bytes_max == 2 * grown.bytes


def test_each_setting_fixes_its_limit_even_at_the_default():
    grown = interval(GIB)

    assert interval(GIB, BYTES=str(64 * MIB)) == grown._replace(bytes=64 * MIB, catch_up_bytes_max=128 * MIB)
    assert interval(GIB, ENTRIES="100000") == grown._replace(entries=100_000)


@pytest.mark.long
async def test_node_uses_the_grown_interval_also_after_a_restart():
    options = {"snapshot_bytes": 4_096, "snapshot_bytes_grow": True, "core": {"catch_up_bytes_max": 8_192}}
    async with Group("a", **options) as group:
        node = await group.leader()
        # Otherwise the large entry may be on disk when the no-op is applied, which starts a snapshot without it.
        await eventually(lambda: node.applier.applied_index)
        await node.propose(bytes(100_000))
        await eventually(lambda: node.snapshotter.taken == 1)
        await group.crash("a")
        group.start("a")
        node = await group.leader()

        for _ in range(5):
            await node.propose(bytes(10_000))
        assert not node.snapshotter.taking and not node.snapshotter.taken
        assert 120_000 <= node.core.config.catch_up_bytes_max < 121_000

        await node.propose(bytes(11_000))
        await eventually(lambda: node.snapshotter.taken == 1)
        assert node.snapshotter.interval.bytes == 161_000 * 60 // 100


@pytest.mark.long
async def test_long_log_is_compacted_in_steps(monkeypatch):
    compact, dropped = RaftLog.compact, []

    def counted(log, *arguments):
        before = log.first_index
        compact(log, *arguments)
        dropped.append(log.first_index - before)

    monkeypatch.setattr(RaftLog, "compact", counted)
    monkeypatch.setattr(snapshotter, "DROPPED_ENTRIES_MAX", 10)
    async with Group("a", snapshot_entries=35, snapshot_retain_entries=0) as group:
        node = await group.leader()
        while node.applier.applied_index < 35:
            await node.propose(b"x")
        await eventually(lambda: node.snapshotter.taken and not node.snapshotter.retains_extra_entries)

    assert dropped == [10, 10, 10, 5]


async def test_a_dropped_log_leaves_the_memory_and_a_stopped_follower_still_catches_up():
    async with Group() as group:
        leader = await group.leader()
        stopped = next(each for each in group.nodes if each != leader.id)
        await group.crash(stopped)
        for _ in range(20):
            await leader.propose(b"x")

        leader.request_snapshot(drop_log=True)
        await eventually(lambda: leader.snapshotter.taken and not leader.core.log.memory_bytes)
        group.start(stopped)
        await eventually(lambda: group.nodes[stopped].machine.commands == leader.machine.commands)

        first = leader.core.log.first_index
        await leader.propose(b"later entries are retained as usual")
        leader.request_snapshot()
        await eventually(lambda: leader.snapshotter.taken == 2)
        assert leader.core.log.first_index == first


async def test_a_requested_snapshot_does_not_wait_after_a_failed_one():
    """Regression: the log of a small follower took its last bytes meanwhile, and no snapshot fitted afterwards."""
    async with Group("a") as group:
        node = await group.leader()
        await node.propose(b"x")
        group.files["a"].no_new_files = True
        node.request_snapshot()
        await eventually(lambda: not node.snapshotter.is_requested and not node.snapshotter.taking)
        assert not node.snapshotter.taken

        group.files["a"].no_new_files = False
        node.request_snapshot()

        assert await group.seconds_of(eventually(lambda: node.snapshotter.taken)) < snapshotter.RETRY_MS / 2_000
