"""Tests that the cache's stored entries and snapshots of log version 19 keep their meaning. Running the module stores
them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.replicated.commands import (
    BeginLarge,
    ConditionalWrite,
    Put,
    PutMany,
    SetEviction,
    StagePart,
)
from mufakat_server.services.cache.replicated.eviction_policies import COPY, EXPIRING, EXPIRING_COPY, PLAIN
from tests.services.cache.tools import changes, lines_of
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_19.msgpack")

COMMANDS = (
    RaiseVersion(18),
    Put("old", b"1", "node1", 60_000),
    RaiseVersion(19),
    Put("put", b"1", "node1", 60_000, is_copy=True),
    PutMany((("many 2", b"1", None, None), ("many 1", b"1", None, None)), "node1", copies=(0,)),
    ConditionalWrite((), changes(["commit 2", "commit 1"], ttl_ms=60_000), "node1", copies=(1,)),
    BeginLarge("node1"),
    StagePart(changes=changes(["put"]), wall_ms=1),
)


def test_copies_and_the_default_policy_are_restored():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("cache", entries)
    assert list(log.machine.snapshot()) == chunks

    machine = log.restored().machine.inner

    assert {line.key: line.category for line in lines_of(machine)} == {
        "old": EXPIRING,
        "put": EXPIRING_COPY,
        "many 1": PLAIN,
        "many 2": COPY,
        "commit 1": EXPIRING_COPY,
        "commit 2": EXPIRING,
    }
    assert (machine.store.policy.name, machine.store.is_policy_set) == ("copies-lru", False)
    assert machine.store.large.progress.growth.freed.lines[EXPIRING_COPY] == 1


def test_chosen_policy_keeps_its_name():
    log = replayed("cache", [encode_command(RaiseVersion(19)), b"\x94\xa8eviction\x92\xaacopies-lru\xc2\xc0\xc0"])

    assert ["eviction", "copies-lru", 0, {}] in log.machine.inner.snapshot()
    assert log.restored()(SetEviction("noeviction", is_initial=True))["policy"] == "copies-lru"


if __name__ == "__main__":
    encoded = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([encoded, [*replayed("cache", encoded).machine.snapshot()]]))
