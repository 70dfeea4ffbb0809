"""Tests on simulated nodes that scarce memory or disk space stops the growth of the data, but nothing else."""

from contextlib import contextmanager
from unittest.mock import Mock

import pytest

from mufakat_server.services.base.node.space import guard
from mufakat_server.services.simulation.disk import Volume
from mufakat_server.services.simulation.world import mufakat_world
from tests.monitoring.actions import WITH_REDIS, call, leader_first, post, redis
from tests.simulation.fixtures.heartbeats import FEW_HEARTBEATS

pytestmark = pytest.mark.long
MIB = 1 << 20


@pytest.fixture(autouse=True)
def small_rooms(monkeypatch):
    monkeypatch.setattr(guard, "ROOM_BYTES_MIN", 20_000)


@contextmanager
def cluster(*groups):
    with mufakat_world(seed=5, groups=groups, settings=WITH_REDIS | FEW_HEARTBEATS) as world:
        world.until_all_serve()
        world.sleep(3)
        yield world
        assert world.failures == []


def fill_disks(world, nodes):
    for node in nodes:
        node.disk.free_bytes = 12 * MIB
    world.sleep(6)


def fill_memory(world, nodes):
    for node in nodes:
        node.memory_limit_bytes, node.resident_bytes = 100 * MIB, 70 * MIB
    world.sleep(6)


def ask(world, path, headers=None, **body):
    node = next(name for name, each in world.nodes.items() if each.is_running)
    return world.run(post(world, node, path, headers, **body))


def acquire(world, key, **body):
    return ask(world, "/lock/acquire", {"Idempotency-Key": key}, key=key, client_id="a", ttl=600, **body)


def send(world, count, queue="q", headers=None):
    return ask(world, "/queue/enq_batch", headers, queue=queue, messages=[{"payload": 1}] * count)


@pytest.mark.parametrize(("fill", "limit"), [(fill_disks, "disk_room_bytes"), (fill_memory, "memory_room_bytes")])
def test_locks_stop_growing_only_if_no_majority_has_room(fill, limit):
    with cluster("lock") as world:
        leader, short, _ = leader_first(world, "lock")
        fill(world, [short])
        held = [acquire(world, f"k{number}", value="x" * 4_000) for number in range(8)]
        assert all(each["ok"] for each in held)

        leader.kill()
        world.sleep(5)

        assert acquire(world, "new")["limit"] == limit
        assert acquire(world, "k0", value="x" * 4_000)["token"] == held[0]["token"]
        assert ask(world, "/lock/renew", key="k0", client_id="a", ttl=60)["ok"]
        assert ask(world, "/lock/release", key="k0", client_id="a")["ok"]
        leader.start()
        world.until_all_serve()
        world.sleep(1)
        assert acquire(world, "new")["ok"] and leader.context.nodes["lock"].machine.limits.room is None


@pytest.mark.parametrize("fill", [fill_disks, fill_memory])
def test_redis_workers_drain_a_queue_that_producers_cannot_extend(fill):
    with cluster("cache") as world:

        def command(*words):
            return world.run(redis(world, "n1", *words))

        command("RPUSH", "jobs", *["x" * 100] * 1_000)
        fill(world, world.nodes.values())

        assert "OOM" in str(command("RPUSH", "jobs", "x" * 100))
        assert ask(world, "/cache/put", key="page", val=1)["reason"] == "quota"
        assert "OOM" in str(command("SET", "page", "x", "EX", "60"))
        assert command("SADD", "workers", "w1") == 1
        assert command("LMOVE", "jobs", "running", "LEFT", "RIGHT") == b"x" * 100
        assert command("DEL", "jobs") == 1
        assert command("RPUSH", "jobs", "x") == 1


def test_overwrites_on_short_disks_keep_the_log_short():
    with cluster("cache") as world:
        call(world, "/cache/put", key="page", val="x" * 400_000)
        fill_disks(world, world.nodes.values())

        for _ in range(25):
            call(world, "/cache/put", key="page", val="x" * 400_000)

        assert max(each.context.nodes["cache"].status().log_bytes for each in world.nodes.values()) < 6 * MIB


def test_one_full_node_stops_sends_until_the_backlog_shrinks_although_its_memory_stays_in_use():
    with cluster("queue") as world:
        first = send(world, 1_000, headers={"Idempotency-Key": "k"})
        fill_memory(world, leader_first(world, "queue")[1:2])

        assert send(world, 1)["limit"] == "memory_room_bytes"
        assert send(world, 1_000, headers={"Idempotency-Key": "k"}) == {**first, "replayed": True}
        assert send(world, 1, "nearly empty")["ok"]
        call(world, "/queue/purge", queue="q")
        world.sleep(1)
        assert send(world, 500)["ok"] and send(world, 1)["ok"]


def test_full_cache_evicts_and_a_backlog_does_not_displace_it():
    with cluster("cache", "queue") as world:
        copy = {"val": "x" * 5_000, "evictable": True}
        call(world, "/cache/mput", items=[{"key": f"old{number}", **copy} for number in range(100)])
        fill_memory(world, world.nodes.values())

        for number in range(40):
            call(world, "/cache/put", key=f"new{number}", **copy)
            send(world, 30)
            world.sleep(0.5)

        assert 90 <= world.leader("cache").context.nodes["cache"].machine.inner.store.lines.length <= 100
        assert send(world, 1)["reason"] == "quota"


def test_large_write_is_rejected_before_its_upload_but_its_retry_gets_its_response():
    with cluster("cache") as world:

        def put(key):
            return ask(world, "/cache/put", {"Idempotency-Key": key}, key=key, val="x" * 2 * MIB)

        first, replica = put("a"), world.nodes["n1"].context.nodes["cache"]
        fill_disks(world, world.nodes.values())
        before = replica.applied_index()

        assert put("b")["limit"] == "disk_room_bytes" and replica.applied_index() == before + 2
        assert put("a") == {**first, "replayed": True} and not replica.machine.inner.store.uploads.by_name


def test_deleted_data_leaves_the_snapshots_of_a_small_disk():
    with cluster("cache") as world:
        node = world.nodes["n1"]
        node.disk.free_bytes = 400 * MIB
        call(world, "/cache/put", key="page", val="x" * 1_200_000)
        world.sleep(6)
        assert node.context.nodes["cache"].snapshotter.taken == 0

        call(world, "/cache/delete", key="page")
        world.sleep(6)

        assert node.context.nodes["cache"].snapshotter.taken == 1


def test_schedule_of_a_full_queue_leaves_the_reserve_to_the_others_and_misses_runs():
    with cluster("queue") as world:
        send(world, 1_000)
        fill_memory(world, leader_first(world, "queue")[1:2])
        for queue in ("q", "nearly empty"):
            call(world, "/queue/schedule", name=queue, queue=queue, every=40, payload=1)
        world.sleep(145)

        assert ask(world, "/queue/pop", queue="nearly empty")["ok"]
        assert ask(world, "/queue/purge", queue="q")["purged"] == 1_000
        world.sleep(11)
        assert ask(world, "/queue/purge", queue="q")["purged"] == 1


def test_schedules_stop_growing_after_their_reserve():
    with cluster("queue") as world:
        fill_disks(world, world.nodes.values())

        body = {"queue": "q", "every": 60, "payload": "x" * 600_000}
        found = [ask(world, "/queue/schedule", name=name, **body) for name in "aba"]

        assert [each.get("reason") for each in found] == [None, "quota", None]


def test_a_disk_of_unknown_size_ends_a_shortage_and_rejects_nothing(monkeypatch):
    with cluster("queue", "cache") as world:
        fill_disks(world, world.nodes.values())
        assert not send(world, 1)["ok"]

        for node in world.nodes.values():
            monkeypatch.setattr(node.disk, "space", Mock(side_effect=OSError))
        world.sleep(2)

        assert send(world, 1)["ok"] and ask(world, "/cache/put", key="page", val="x" * 900_000)["ok"]


@pytest.mark.parametrize(("data_mib", "releases"), [(100, range(2, 5)), (200, [0])])
def test_a_full_node_returns_its_memory_only_if_that_is_quick(monkeypatch, data_mib, releases):
    monkeypatch.setattr(guard, "release_free_memory", release := Mock())
    monkeypatch.setattr(guard, "_state_bytes", lambda *_: data_mib * MIB)
    with cluster("cache") as world:
        node = world.nodes["n1"]

        node.memory_limit_bytes, node.resident_bytes = 4_000 * MIB, 3_100 * MIB
        world.sleep(35)

        assert release.call_count in releases


@pytest.mark.parametrize("fill", [fill_disks, fill_memory])
def test_the_estimate_of_a_node_stays_in_effect_while_it_rebuilds_its_state(monkeypatch, fill):
    with cluster("queue") as world:
        send(world, 1_000)
        leader, full, _ = leader_first(world, "queue")
        fill(world, [full])

        replica = full.context.nodes["queue"]
        monkeypatch.setattr(replica, "is_rebuilding", lambda: True)
        monkeypatch.setattr(replica.machine, "has_state", False)
        world.sleep(40)

        assert world.run(post(world, leader.name, "/queue/push", queue="q", payload=1))["reason"] == "quota"


def put_pages(world, count, node="n1", keys=None):
    """Returns True if all writes have succeeded."""
    told = []
    for number in range(count):
        told.append(world.run(post(world, node, "/cache/put", key=f"k{number % (keys or count)}", val="x" * 200_000)))
        world.sleep(0.05)
    return all(each["ok"] for each in told)


@pytest.mark.parametrize("position", [0, 1], ids=["leader", "follower"])
def test_a_node_with_a_small_disk_falls_behind_and_catches_up_after_the_data_is_removed(position):
    with cluster("cache") as world:
        nodes = leader_first(world, "cache")
        volume, replica = Volume(12 * MIB, [nodes[position].disk]), nodes[position].context.nodes["cache"]
        world.sleep(6)

        assert put_pages(world, 80, nodes[2].name)
        world.sleep(20)
        assert not replica.status().ready and volume.free_bytes() > 0
        for number in range(80):
            assert world.run(post(world, nodes[2].name, "/cache/delete", key=f"k{number}"))["ok"]

        world.until(lambda: replica.status().ready and not replica.status().lag, 40, "the node has caught up")
        assert put_pages(world, 2, nodes[position].name)


def test_overwrites_and_deletes_continue_after_another_program_has_nearly_filled_the_disks():
    with cluster("cache") as world:
        volumes = [Volume(2_000 * MIB, [node.disk]) for node in world.nodes.values()]
        assert put_pages(world, 10)
        for volume in volumes:
            volume.other_bytes = volume.free_bytes() - 10 * MIB
        world.sleep(6)

        assert put_pages(world, 100, keys=10)
        assert call(world, "/cache/delete", key="k1")["deleted"]


def test_an_idle_group_takes_the_space_for_its_snapshots_when_the_disk_gets_scarce():
    with cluster("cache") as world:
        node = leader_first(world, "cache")[1]
        volume = Volume(2_000 * MIB, [node.disk])
        assert put_pages(world, 10)

        volume.other_bytes = volume.free_bytes() - 200 * MIB
        world.sleep(10)

        usage = node.context.nodes["cache"].disk_usage()
        assert min(usage.snapshot_bytes, usage.older_bytes) > 2_000_000


def test_deletes_work_while_no_disk_has_space_for_a_snapshot():
    with cluster("cache") as world:
        volumes = [Volume(4_000 * MIB, [node.disk]) for node in world.nodes.values()]
        assert put_pages(world, 100)
        for volume in volumes:
            volume.other_bytes = volume.free_bytes() - 14 * MIB
        world.sleep(6)

        assert put_pages(world, 45, keys=1)
        assert all(ask(world, "/cache/delete", key=f"k{number}")["ok"] for number in range(8))


def test_an_idle_group_on_scarce_disks_stops_taking_snapshots(monkeypatch):
    """The guard underestimates the state, as it would if a table were missing from the footprint."""
    monkeypatch.setattr(guard, "_state_bytes", lambda *_: 0)
    with cluster("cache") as world:
        for node in world.nodes.values():
            Volume(100_000 * MIB, [node.disk], other_bytes=99_900 * MIB)
        assert put_pages(world, 5)
        world.sleep(40)
        replica = world.nodes["n1"].context.nodes["cache"]
        before = replica.snapshotter.taken, replica.applied_index()

        world.sleep(40)

        assert before[0] and (replica.snapshotter.taken, replica.applied_index()) == before


def test_a_completely_full_disk_gives_the_older_snapshot_to_the_log():
    with cluster("cache") as world:
        volumes = [Volume(100 * MIB, [node.disk]) for node in world.nodes.values()]
        assert put_pages(world, 20)
        for _ in range(2):
            call(world, "/cache/delete", key="nothing")
            for node in world.nodes.values():
                node.context.nodes["cache"].request_snapshot()
            world.sleep(2)
        for volume in volumes:
            volume.other_bytes = volume.free_bytes()

        put_pages(world, 8, keys=1)
        world.sleep(5)

        assert world.cover["fault: disk full"] and call(world, "/cache/delete", key="k1")["deleted"]
