"""Tests the members' reports about space on simulated nodes, also across restarts."""

from contextlib import contextmanager
from unittest.mock import Mock

import pytest

from mufakat_server.services.base.node.space import guard
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.room import AMPLE, SetRoom
from mufakat_server.services.simulation.disk import Volume
from mufakat_server.services.simulation.world import mufakat_world
from tests.monitoring.actions import leader_first, post
from tests.simulation.fixtures.heartbeats import FEW_HEARTBEATS

pytestmark = pytest.mark.long
MIB = 1 << 20


@contextmanager
def cluster(groups, nodes=3):
    with mufakat_world(seed=5, nodes=nodes, groups=tuple(groups.split(",")), settings=FEW_HEARTBEATS) as world:
        world.until_all_serve()
        world.sleep(3)
        yield world
        assert world.failures == []


def ask(world, node, path, **body):
    return world.run(post(world, node.name, path, **body))


def push(world, node):
    return ask(world, node, "/queue/push", queue="q", payload=1)


def test_a_follower_takes_a_snapshot_that_fits_only_once_if_the_third_node_is_empty():
    with cluster("cache") as world:
        leader, small, third = leader_first(world, "cache")
        Volume(12 * MIB, [small.disk])
        small.kill()
        for number in range(16):
            assert ask(world, leader, "/cache/put", key=f"k{number}", val="x" * 400_000)["ok"]
        leader.context.nodes["cache"].request_snapshot(drop_log=True)
        world.sleep(2)
        small.start()
        world.sleep(8)
        follower = small.context.nodes["cache"]
        assert "not enough disk space" in follower.status().not_ready_reason

        third.lose_disk()
        third.start()

        world.until(lambda: follower.snapshotter.installed, 30, "the follower has the snapshot")
        world.sleep(3)
        assert ask(world, leader, "/cache/delete", key="k0")["deleted"]


def test_the_reserve_for_a_stopped_voter_survives_a_restart_of_all_others_and_ends_with_its_return():
    with cluster("cache") as world:
        *others, stopped = leader_first(world, "cache")
        for node in world.nodes.values():
            Volume(64 * MIB, [node.disk])
        world.sleep(6)
        for number in range(10):
            assert ask(world, others[0], "/cache/put", key=f"k{number}", val="x" * 400_000, tags=["all"])["ok"]
        world.sleep(8)
        stopped.kill()
        assert ask(world, others[0], "/cache/invalidate", tag="all")["ok"]
        world.sleep(25)
        before = [each.context.space.disk_margin_bytes for each in others]

        for node in others:
            node.kill()
            node.start()
        world.sleep(12)

        assert [each.context.space.disk_margin_bytes for each in others] == pytest.approx(before, abs=MIB // 4)
        stopped.start()
        world.sleep(12)
        assert all(each.context.space.disk_margin_bytes < min(before) - MIB for each in others)
        assert others[0].context.nodes["cache"].machine.limits.absent == ()


def test_a_short_disk_needs_one_entry_however_long_it_lasts():
    with cluster("queue") as world:
        leader, short, _ = leader_first(world, "queue")
        replica = leader.context.nodes["queue"]
        short.disk.free_bytes = 200 * MIB
        world.sleep(30)
        before = replica.applied_index()

        world.sleep(30)

        assert (replica.machine.limits.short_node, replica.applied_index()) == (short.name, before)


def test_a_short_disk_that_hangs_stops_counting():
    with cluster("queue") as world:
        leader, short, _ = leader_first(world, "queue")
        short.disk.free_bytes = 200 * MIB
        world.sleep(6)
        assert not push(world, leader)["ok"]

        short.disk.hang()
        world.sleep(17)

        assert push(world, leader)["ok"]


def test_followers_at_their_floor_end_a_stall():
    """Each follower has committed all that the leader has, so the others seem to be a majority without it."""
    with cluster("cache", 5) as world:
        leader, *followers = leader_first(world, "cache")
        volumes = [Volume(4_000 * MIB, [node.disk]) for node in followers]
        for number in range(15):
            assert ask(world, leader, "/cache/put", key=f"k{number}", val="x" * 400_000)["ok"]
        for volume in volumes:
            volume.other_bytes = volume.free_bytes() - 5 * MIB
        world.sleep(6)

        for _ in range(8):
            assert ask(world, leader, "/cache/put", key="k0", val="y" * 200_000)["ok"]

        assert ask(world, leader, "/cache/delete", key="k1")["deleted"]


def test_the_reserve_for_a_stopped_voter_stays_while_another_group_grows(monkeypatch):
    monkeypatch.setattr(guard, "plan_disk", plan := Mock(wraps=guard.plan_disk))
    with cluster("cache,queue") as world:
        *others, stopped = leader_first(world, "cache")
        for node in world.nodes.values():
            Volume(96 * MIB, [node.disk])
        for number in range(8):
            assert ask(world, others[0], "/cache/put", key=f"k{number}", val="x" * 400_000, tags=["all"])["ok"]
        world.sleep(12)
        usage = stopped.context.nodes["cache"].disk_usage()
        stopped.kill()
        world.sleep(3)
        assert ask(world, others[0], "/cache/invalidate", tag="all")["ok"]

        for _ in range(16):
            assert ask(world, others[0], "/queue/push", queue="q", payload="x" * 400_000)["ok"]
        world.sleep(6)

        reserved = max(each.absent_bytes for each in plan.call_args.args[1])
        assert reserved == pytest.approx(usage.snapshot_bytes + usage.log_bytes, rel=0.1)


def test_a_follower_that_is_full_again_and_again_causes_no_snapshots_of_unchanged_data(monkeypatch):
    """A follower is not full while it receives a snapshot file, although the payloads will not fit."""
    with cluster("queue") as world:
        leader, follower = [each.context.nodes["queue"] for each in leader_first(world, "queue")[:2]]
        usage = follower.disk_usage
        monkeypatch.setattr(
            follower, "disk_usage", lambda: usage()._replace(refused_bytes=follower.now_ms() // 6_000 % 2)
        )
        world.sleep(20)
        before = leader.snapshotter.taken, leader.applied_index()

        world.sleep(30)

        assert before[0] and (leader.snapshotter.taken, leader.applied_index()) == before


def test_the_leader_drops_a_record_about_other_members_such_as_one_from_a_backup():
    with cluster("queue") as world:
        leader = world.leader("queue")
        replica = leader.context.nodes["queue"]
        record = SetRoom(AMPLE, AMPLE, "removed", (("removed", 500 * MIB, 0), ("n1", 500 * MIB, 0)))

        async def store():
            return await propose(replica, record)

        proposed = leader.process.start(store(), "propose")
        world.sleep(2)

        limits = replica.machine.limits
        assert proposed.result()["ok"] and (limits.short_node, limits.absent) == ("", ())
        assert push(world, leader)["ok"]


def test_a_new_member_whose_disk_is_too_small_joins_once_data_is_removed():
    """It learns the members only from the snapshot that it refuses."""
    with cluster("cache") as world:
        leader, new = world.leader("cache"), world.add_node()
        replica = leader.context.nodes["cache"]
        for number in range(30):
            assert ask(world, leader, "/cache/put", key=f"k{number}", val="x" * 400_000, tags=["all"])["ok"]
        replica.request_snapshot(drop_log=True)
        Volume(10 * MIB, [new.disk])
        new.start()
        world.sleep(2)
        assert ask(world, leader, "/admin/members", add={"id": new.name, "address": world.address(new.name)})["ok"]
        world.sleep(12)
        assert "not enough disk space" in new.context.nodes["cache"].status().not_ready_reason

        assert ask(world, leader, "/cache/invalidate", tag="all")["ok"]

        world.until(lambda: new.name in replica.configuration.voters, 30, "the new member votes")
