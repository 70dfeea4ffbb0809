"""Tests limits and timing of the cache state machine, which `test_machine_random.py` does not cover."""

import pytest

from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE
from mufakat_server.services.cache.replicated.commands import Delete, Incr, Put, PutMany
from mufakat_server.services.cache.replicated.directory import Directories, Event, IllegalTransition, next_state
from mufakat_server.services.cache.replicated.expiry_and_invalidation import SWEPT_PER_ENTRY_MAX, SWEPT_PER_KEY
from mufakat_server.services.cache.replicated.limits import LINE_OVERHEAD_BYTES
from mufakat_server.services.cache.replicated.machine import CacheMachine
from tests.services.cache.tools import Log, observable


@pytest.mark.parametrize("value", [b'"5"', b"5.0", b"5e1", b"null", b"[]", b"true", b"9223372036854775808"])
def test_incr_rejects_a_value_that_is_not_a_64_bit_integer(value):
    log = Log()
    log.apply(Put("k", value, "node1"))

    answer = log.apply(Incr("k", 1, "node1"))

    assert answer == {"ok": False, "reason": "not_an_integer", "key": "k", "version": 1}
    assert log.machine.store.line("k").value == value


# Sweeps


@pytest.mark.parametrize(("version", "swept"), [(BOUNDED_SINCE - 1, 300), (BOUNDED_SINCE, 112)])
def test_an_entry_sweeps_fewer_lines_that_have_many_tags(version, swept):
    """The rule starts at `BOUNDED_SINCE`, because earlier releases must apply older entries identically."""
    log = Log()
    tags = [tuple(f"{number}-{tag}" for tag in range(16)) for number in range(300)]
    log.apply(PutMany(tuple((f"{number}", b"1", 1_000, None, each) for number, each in enumerate(tags)), "node1"))
    context = log.entry(after_ms=2_000)
    context.version = version

    log.machine.advance(context)

    assert log.machine.store.statistics().expired == swept
    assert (log.machine.next_due_ms() is None) == (swept == 300)


def test_advance_sweeps_an_expired_line_at_next_due_ms():
    log = Log()
    log.apply(Put("k", b"1", "node1", ttl_ms=10_001))
    log.advance(10_001)
    # The line is no longer visible, but its sweep is not due yet.
    assert (log.machine.store.line("k"), log.machine.store.statistics().lines) == (None, 1)

    log.advance(log.machine.next_due_ms() - log.time_ms)

    assert (log.machine.store.statistics().lines, log.machine.next_due_ms()) == (0, None)
    assert [(each.cause, each.after.holders) for each in log.transitions] == [("expire", ())]


def test_a_mass_expiry_is_swept_in_bounded_steps():
    """A command sweeps only a few lines per key, but more than it adds. The remaining lines are due immediately."""
    log = Log()
    for number in range(SWEPT_PER_KEY + 2 * SWEPT_PER_ENTRY_MAX + 10):
        log.apply(Put(f"k{number}", b"1", "node1", ttl_ms=1000))

    log.apply(Put("a", b"1", "node1"), after_ms=5000)
    assert log.machine.store.statistics().expired == SWEPT_PER_KEY
    log.apply(PutMany(tuple((f"l{number}", b"1", None, None) for number in range(1000)), "node1"))
    assert log.machine.store.statistics().expired == SWEPT_PER_KEY + SWEPT_PER_ENTRY_MAX
    log.advance(0)
    assert log.machine.store.statistics().lines == 1 + 1000 + 10
    assert log.machine.next_due_ms() <= log.time_ms
    log.advance(0)
    assert log.machine.store.statistics().lines == 1 + 1000


# Eviction


def test_lines_are_evicted_until_the_bytes_fit_but_never_the_newest():
    log = Log(CacheMachine(bytes_max=30 + 3 * LINE_OVERHEAD_BYTES))
    for key in "abc":
        log.apply(Put(key, b"x" * 9, "node1", ttl_ms=1000))

    log.apply(Put("d", b"x" * 14, "node1"))
    assert log.machine.store.page("", "", 10) == ["c", "d"]
    assert log.machine.store.statistics().bytes == 25 + 2 * LINE_OVERHEAD_BYTES
    log.apply(Put("big", b"x" * 700, "node1"))

    assert log.machine.store.page("", "", 10) == ["big"]
    assert [(each.cause, each.key) for each in log.transitions] == [("write", "big"), ("evict", "c"), ("evict", "d")]


#: The accounted size of an 8-byte line, the size of 4,000 such lines, and a value that evicts 3,001 of them.
SMALL_BYTES = 8 + LINE_OVERHEAD_BYTES
FULL_BYTES = 4_000 * SMALL_BYTES
LARGE = b"x" * (3_000 * SMALL_BYTES - LINE_OVERHEAD_BYTES)


@pytest.fixture(scope="module")
def crowded() -> Log:
    """A cache that was full with 4,000 lines of 8 bytes and then received one large line."""
    log = Log(CacheMachine(bytes_max=FULL_BYTES))
    for number in range(4_000):
        log.apply(Put(f"{number:07}", b"1", "node1"))
    assert log.machine.store.statistics().evicted == 0
    log.apply(Put("large", LARGE, "node1"))
    return log


def test_writes_are_rejected_while_eviction_is_behind(crowded):
    """The cache never exceeds its limit by more than a sixteenth plus one entry. Deletes are always accepted."""
    log = crowded.restored(bytes_max=FULL_BYTES)

    refused = log.apply(Put("a", b"1", "node1"))
    log.apply(Delete("large"))

    assert refused["reason"] == "overloaded"
    assert log.apply(Put("a", b"1", "node1"))["ok"]


@pytest.mark.long
def test_eviction_keeps_up_with_batches_that_have_many_tags():
    """An entry evicts at least as many lines as it adds, so no write is rejected at any write rate."""
    log = Log(CacheMachine(lines_max=2_000))
    for first in range(0, 8_000, 500):
        keys = [f"key-{number}" for number in range(first, first + 500)]
        lines = tuple((key, b"1", None, None, tuple(f"{key}-{tag}" for tag in range(16))) for key in keys)

        assert log.apply(PutMany(lines, "node1"))["ok"]

    assert log.machine.store.statistics().lines == 2_000


def test_one_entry_evicts_a_bounded_number_of_lines(crowded):
    """The remaining evictions are due immediately, until the cache is within its limit. A restored replica agrees."""
    again = crowded.restored(bytes_max=FULL_BYTES)
    evicted = [crowded.machine.store.statistics().evicted]
    while crowded.machine.next_due_ms() is not None:
        assert crowded.machine.next_due_ms() <= crowded.time_ms
        crowded.advance(0)
        again.advance(0)
        assert observable(again.machine) == observable(crowded.machine)
        evicted.append(crowded.machine.store.statistics().evicted)

    assert evicted == [1_000, 2_000, 3_000, 3_001]
    assert crowded.machine.store.statistics().bytes <= FULL_BYTES
    assert crowded.machine.store.line("large") is not None


# Snapshots


@pytest.mark.parametrize("records", [[], [["line", "k"]], [["machine", 0, 0, 0], ["queue", "q"]]])
def test_snapshot_of_another_service_is_rejected(records):
    with pytest.raises(ValueError):
        CacheMachine().restore(records)


@pytest.mark.parametrize("holders", [[("a", "M"), ("b", "S")], [("a", "E"), ("b", "E")], [("a", "I")]])
def test_corrupt_directory_is_rejected(holders):
    with pytest.raises(AssertionError):
        Directories().of(holders)


def test_illegal_mesi_transition_raises():
    with pytest.raises(IllegalTransition):
        next_state("M", Event.OWN_FILL_SHARED)
