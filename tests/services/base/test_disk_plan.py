"""Tests the share of a disk that each node plans with."""

from random import Random

import pytest

from mufakat_server.common.system.disk_space import DiskSpace
from mufakat_server.raft.storage.disk_limits import DiskUsage
from mufakat_server.services.base.node.space.disk import GroupFiles, plan_disk

MIB, GIB = 1 << 20, 1 << 30


def settled(size: int) -> GroupFiles:
    """Returns the files of a group whose two snapshots have the size of its state."""
    return GroupFiles(DiskUsage(snapshot_bytes=size, older_bytes=size), size)


@pytest.mark.parametrize(
    ("used_mib", "groups", "share"),
    [(200, 1, 1), (600, 1, 1 / 3), (400_000, 1, 1 / 9), (400_000, 3, 1 / 3)],
    ids=["alone", "three equal nodes", "other programs", "other programs, and all groups"],
)
def test_a_node_has_the_share_of_the_free_space_that_it_has_of_the_used_space(used_mib, groups, share):
    plan = plan_disk(DiskSpace(GIB, GIB + used_mib * MIB), [settled(100 * MIB)] * groups)

    assert plan.share == pytest.approx(share)


@pytest.mark.parametrize("seed", range(30))
def test_replicas_that_grow_as_planned_can_all_write_their_snapshots_at_once(seed):
    """Three groups with three replicas each share one disk. Each step lets one group use all that it may."""
    random = Random(seed)
    total, other = random.choice((1, 10, 100)) * GIB, random.choice((0, GIB // 2))
    sizes = [0, 0, 0]

    for _ in range(60):
        group, free = random.randrange(3), total - other - 6 * sum(sizes)
        growth = max(0, plan_disk(DiskSpace(free, total), [settled(sizes[group])]).growth_bytes)
        sizes[group] += growth

        # The new data is in the log and in two snapshots of each replica.
        assert 3 * 3 * growth < free
    assert 6 * sum(sizes) > 0.9 * (total - other - 256 * MIB)


def test_the_margin_has_space_for_what_a_stopped_voter_must_keep():
    space = DiskSpace(GIB, GIB)
    emptied = GroupFiles(DiskUsage(), absent_bytes=300 * MIB)

    assert plan_disk(space, [emptied]).margin_bytes == plan_disk(space, [settled(0)]).margin_bytes + 300 * MIB


@pytest.mark.parametrize(
    ("free_mib", "is_needed", "size_max_mib"), [(500, False, 186), (500, True, 468), (12, False, 3), (12, True, 6)]
)
def test_a_copy_leaves_space_free_unless_the_group_needs_the_follower(free_mib, is_needed, size_max_mib):
    plan = plan_disk(DiskSpace(free_mib * MIB, GIB), [settled(0)])

    sizes = size_max_mib * MIB, size_max_mib * MIB + 1
    assert [plan.has_space(size, size, free_mib * MIB, is_needed=is_needed) for size in sizes] == [True, False]


@pytest.mark.parametrize(("members", "growth_mib"), [(1, 608), (3, 202)])
def test_other_programs_do_not_make_the_largest_write_small(members, growth_mib):
    plan = plan_disk(DiskSpace(2 * GIB, 100 * GIB), [settled(MIB)._replace(members=members)])

    assert plan.growth_bytes // MIB == growth_mib
