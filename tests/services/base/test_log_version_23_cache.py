"""Tests that the cache's stored entries and snapshots of log version 23 keep their meaning. Running the module stores
them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.replicated.commands import BeginLarge, ConditionalWrite, Fill, Incr, Put, StagePart
from mufakat_server.services.cache.replicated.eviction_policies import (
    CLAIMED,
    COPY,
    EXPIRING,
    LEGACY,
    LOCK,
    PERMANENT,
    PLAIN,
)
from tests.services.cache.tools import changes, lines_of, redis_set
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_23_cache.msgpack")


def set_nx_ex(key, size):
    return ConditionalWrite((), ((key, b"1" * size, 60_000, (), True),), "node1", wall_ms=1)


COMMANDS = (
    RaiseVersion(18),
    SetLimits((("lines_max", 6),)),
    Put("plain", b"1", "node1"),
    Put("expiring", b"1", "node1", 60_000),
    Put("counter", b"1", "node1"),
    redis_set(["permanent"]),
    redis_set(["claimed"], claimed=("claimed",)),
    set_nx_ex("old page", 1025),
    RaiseVersion(22),
    SetLimits((("lines_max", 100),)),
    Put("copy", b"1", "node1", is_copy=True),
    RaiseVersion(23),
    Fill("plain", "node2"),
    Incr("counter", 1, "node1"),
    set_nx_ex("page", 1025),
    set_nx_ex("lock", 1024),
    BeginLarge("node1"),
    StagePart(changes=changes(["expiring"]), wall_ms=1),
)


def test_legacy_lines_and_the_size_of_locks_are_restored():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("cache", entries)
    assert list(log.machine.snapshot()) == chunks

    machine = log.restored().machine.inner

    store = machine.store
    assert {line.key: store.lines.category_of(line) for line in lines_of(machine)} == {
        "plain": LEGACY + PLAIN,
        "expiring": LEGACY + EXPIRING,
        "permanent": LEGACY + PERMANENT,
        "claimed": LEGACY + CLAIMED,
        "old page": LOCK,
        "copy": COPY,
        "counter": PLAIN,
        "page": EXPIRING,
        "lock": LOCK,
    }
    assert (store.policy.name, store.is_policy_set, store.count_evictable_legacy()) == ("copies-lru", False, 4)
    assert store.large.progress.growth.freed.lines[LEGACY + EXPIRING] == 1


if __name__ == "__main__":
    encoded = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([encoded, [*replayed("cache", encoded).machine.snapshot()]]))
