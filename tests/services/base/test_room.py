"""Tests how a node estimates its memory and disk space, and what the resulting room does to the state machines."""

import asyncio
import weakref

import pytest

from mufakat_server.common.system.memory import memory_limit_bytes
from mufakat_server.services.base.node.space.memory import MemoryGauge
from mufakat_server.services.base.replicated import idempotency
from mufakat_server.services.base.replicated.room import AMPLE, SetRoom
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.cache.local.write_batcher import _Batch
from mufakat_server.services.cache.replicated.commands import Delete, Incr, Put, PutMany, SetEviction
from tests.services.log import Log

MIB = 1 << 20


@pytest.mark.parametrize(
    ("group", "files", "expected"),
    [
        ("0::/", {"memory.max": 300}, 300),
        ("0::/", {"memory.max": "max"}, 0),
        ("0::/slice/unit", {"slice/unit/memory.max": 500, "slice/memory.max": 400}, 400),
        ("4:memory:/docker/1f", {"memory/memory.limit_in_bytes": 300}, 300),
        ("4:memory:/", {"memory/memory.limit_in_bytes": 9223372036854771712}, 0),
        ("", {}, 0),
    ],
)
def test_memory_limit_is_read_from_the_control_groups(tmp_path, group, files, expected):
    contents = {"proc/self/cgroup": group} | {f"sys/fs/cgroup/{name}": each for name, each in files.items()}
    for name, content in contents.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")

    assert memory_limit_bytes(tmp_path) == expected


@pytest.mark.parametrize(
    ("measurements", "expected"),
    [
        pytest.param([(450, 200)], 400, id="unused memory"),
        pytest.param([(740, 490), (760, 500), (800, 520)], 500, id="reserves do not raise it"),
        pytest.param([(760, 500), (760, 0)], 500, id="freed memory stays resident"),
        pytest.param([(760, 500), (749, 0)], 500, id="a little of it returns"),
        pytest.param([(900, 600), (900, 600)], 600, id="restart of a full node"),
        pytest.param([(760, 500), (885, 500), (885, 480)], 480, id="the process keeps growing"),
        pytest.param([(100, 1), (800, 1), (990, 1)], 223, id="burst of requests"),
    ],
)
def test_capacity_in_1000_mib(measurements, expected):
    gauge = MemoryGauge(1000 * MIB)

    capacities = [gauge.capacity(resident * MIB, live * MIB) for resident, live in measurements]

    assert capacities[-1] // MIB == expected


def put(log, key, size=648, **fields):
    """With the default size, a key of two characters counts as 1,000 bytes."""
    return log(Put(key, b"1" * size, "node1", **fields))


def full_cache(room, policy="volatile-first"):
    log = Log("cache", KNOWN)
    log(SetEviction(policy))
    log(room)
    assert all(put(log, f"k{number}")["ok"] for number in range(8))
    return log


@pytest.mark.parametrize(
    ("room", "policy", "limit"),
    [
        (SetRoom(AMPLE, 8_000), "allkeys-lru", "disk_room_bytes"),
        (SetRoom(8_000, AMPLE), "noeviction", "memory_room_bytes"),
    ],
)
def test_full_cache_rejects_only_growth(room, policy, limit):
    log = full_cache(room, policy)

    assert put(log, "k8")["limit"] == put(log, "k0", 649)["limit"] == limit
    assert put(log, "k0")["ok"] and log(Delete("k1"))["deleted"] and put(log, "k8")["ok"]
    log(SetRoom(AMPLE, AMPLE))
    assert put(log, "k9")["ok"] and log.machine.limits.room is None and log.machine.inner.store.evicted == 0


def test_write_that_would_evict_its_own_lines_is_rejected():
    log = full_cache(SetRoom(8_000, AMPLE))

    result = log(PutMany(tuple((f"m{number}", b"1" * 648, None, None) for number in range(9)), "node1"))

    assert result["limit"] == "memory_room_bytes" and log.machine.inner.store.evicted == 0


def test_protected_lines_leave_the_evictable_lines_their_share():
    log = Log("cache", KNOWN)
    log(SetEviction("volatile-lru"))
    log(SetRoom(24_000, AMPLE))
    for number in range(10):
        put(log, f"e{number}", ttl_ms=60_000)

    accepted = sum(put(log, str(number))["ok"] for number in range(10, 40))

    assert (accepted, log.machine.inner.store.evicted) == (21, 7)
    assert put(log, "e0", ttl_ms=60_000)["ok"]


def test_scarce_space_archives_idempotency_keys_and_forgets_none(monkeypatch):
    monkeypatch.setattr(idempotency, "RECENT_BYTES_MIN", 1_000)
    log = full_cache(SetRoom(9_000, AMPLE))
    first = [log(Incr("n", 1, "node1"), str(key)) for key in range(10)]

    again = [log(Incr("n", 1, "node1"), str(key)) for key in range(10)]

    assert again == [{**each, "replayed": True} for each in first] and len(log.machine.idempotency) == 2


async def test_failed_batch_does_not_keep_its_errors():
    batch = _Batch(0)
    batch.results.append(future := asyncio.Future())
    batch.fail(TimeoutError())
    assert future.exception()

    kept = weakref.ref(future)
    del future

    assert kept() is None
