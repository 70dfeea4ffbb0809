"""Tests that the state machine invalidates the key tag of a key that is written or deleted."""

import pytest

from mufakat_server.services.base.replicated.versions import ANNOUNCED_WRITES_SINCE, KEY_TAGS_SINCE
from mufakat_server.services.cache.replicated.commands import (
    KEYS_MAX,
    ConditionalWrite,
    Delete,
    Fill,
    Incr,
    Put,
    PutMany,
)
from mufakat_server.services.cache.replicated.expiry_and_invalidation import INVALIDATED_TOPIC, SWEPT_PER_ENTRY_MAX
from mufakat_server.services.cache.replicated.tables.fill_leases import INVALIDATED_MAX
from mufakat_server.services.cache.replicated.tables.key_tags import key_tag
from tests.services.cache.tools import Log, lines_of, observable

TAGS, WRITES_SINCE = (key_tag("7"),), ANNOUNCED_WRITES_SINCE


def deletion(keys):
    return ConditionalWrite((), tuple((str(key), None, None, (), False) for key in keys), "node1")


CHANGES = [
    Delete("7"),
    deletion([7]),
    Put("7", b"2", "node1", tags=TAGS),
    Incr("7", 1, "node1"),
    PutMany((("6", b"2", None, None, TAGS), ("7", b"2", None, None)), "node1"),
    ConditionalWrite((), (("6", b"2", None, TAGS, False), ("7", b"2", None, (), False)), "node1"),
]


@pytest.mark.parametrize("command", CHANGES)
@pytest.mark.parametrize("keys", ["a", "67a"])
def test_change_removes_the_older_lines_and_waits_for_their_holders(command, keys):
    log = Log()
    log.apply(PutMany(tuple((key, b"1", None, None, TAGS) for key in keys), "node2"))
    log = log.restored()

    assert log.apply(command)["ok"]
    assert [] == [line for line in lines_of(log.machine) if line.version < log.index]
    assert [("node2",)] == [body.holders for topic, body in log.events if topic == INVALIDATED_TOPIC]
    assert observable(log.machine) == observable(log.restored().machine)


@pytest.mark.parametrize("command", CHANGES)
def test_entry_of_an_older_version_keeps_the_line(command):
    log = Log()
    log.apply(Put("a", b"1", "node1", tags=TAGS))
    context = log.entry()
    context.version = KEY_TAGS_SINCE - 1
    log.machine.apply(context, command)

    assert log.machine.store.line("a")


def test_rejected_change_and_released_lease_keep_the_line():
    log = Log()
    log.apply(Put("a", b"1", "node1", tags=TAGS))
    log.apply(Delete("7", if_version=5))
    log.apply(Delete("7", lease=log.apply(Fill("7", "node1", 1000, "boot"))["lease"]))

    assert [True, False] == [log.apply(Delete("7"))["deleted"] for _ in range(2)]


@pytest.mark.parametrize("command", [*CHANGES[:2], Delete("8")])
def test_only_a_deletion_of_the_announced_key_rejects_a_fill(command):
    log = Log()
    lease = log.apply(Fill("a", "node1", 1000, "boot", f"request{TAGS[0]}"))["lease"]
    log = log.restored()
    log.apply(command)
    for first in range(10, INVALIDATED_MAX + KEYS_MAX, KEYS_MAX):
        log.apply(deletion(range(first, first + KEYS_MAX)))

    assert (command == Delete("8")) == log.apply(Put("a", b"1", "node1", tags=TAGS, lease=lease))["ok"]
    assert not log.machine.store.fill_leases.announced


@pytest.mark.parametrize("command", CHANGES[2:])
@pytest.mark.parametrize(
    ("marker", "version", "is_stored"),
    [("writes:", WRITES_SINCE, False), ("writes:", WRITES_SINCE - 1, True), ("", WRITES_SINCE, True)],
    ids=["announced", "old log", "not announced"],
)
def test_write_rejects_a_fill_that_has_announced_writes(command, marker, version, is_stored):
    log = Log()
    lease = log.apply(Fill("a", "node1", 1000, "boot", f"request{marker}{TAGS[0]}"))["lease"]
    context = log.entry()
    context.version = version
    log.machine.apply(context, command)
    log = log.restored()

    assert is_stored == log.apply(Put("a", b"1", "node1", tags=TAGS, lease=lease))["ok"]
    assert not log.machine.store.fill_leases.announced


@pytest.mark.long
def test_largest_commit_hides_all_lines_and_later_entries_free_them():
    log = Log()
    for name in "abc":
        items = tuple((f"{name}{key}", b"1", None, None, (key_tag(str(key)),)) for key in range(KEYS_MAX))
        log.apply(PutMany(items, "node1"))

    assert all(log.apply(deletion(range(KEYS_MAX)))["found"])
    assert len(log.transitions) <= SWEPT_PER_ENTRY_MAX
    assert not any(log.machine.store.line(line.key) for line in lines_of(log.machine))
    twin = log.restored()
    while log.machine.next_due_ms() is not None:
        log.advance(1)
        twin.advance(1)
        assert observable(log.machine) == observable(twin.machine)
    assert [] == lines_of(log.machine)
