"""Tests the in-memory log: its indexes, truncation, compaction and conflict hints."""

from itertools import combinations_with_replacement, product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mufakat_server.raft.core.log import (
    ENTRY_OVERHEAD_BYTES,
    OVERWRITTEN_DATA_BYTES_MAX,
    OVERWRITTEN_ENTRIES_MAX,
    RaftLog,
)
from mufakat_server.raft.core.types import Entry, EntryKind, SnapshotMeta
from tests.raft.core.replica import THREE, entries, entry


def make_log(*terms: int, snapshot: tuple[int, int] = (0, 0)) -> RaftLog:
    """Returns a recovered log with entries of these terms after a snapshot at (index, term)."""
    meta = SnapshotMeta(snapshot[0], snapshot[1], 0, THREE)
    return RaftLog(meta, entries(*terms, first=snapshot[0] + 1))


def meta(index: int, term: int) -> SnapshotMeta:
    return SnapshotMeta(index, term, 0, THREE)


def test_operation_that_would_corrupt_the_log_fails_an_assertion() -> None:
    """Only a bug could cause these calls. Committed entries never change (paper 5.4.3), and an older snapshot is
    never installed (known bug 41)."""
    log = make_log(1, 1, 1, snapshot=(5, 1))
    log.commit_to(7)

    for wrong in (
        lambda: RaftLog(meta(5, 1), entries(1, first=7)),
        lambda: log.entry(5),
        lambda: log.entry(9),
        lambda: log.slice(5, entries_max=1, bytes_max=1),
        lambda: log.append([entry(7, 2)]),
        lambda: log.append([entry(10, 1)]),
        lambda: log.commit_to(9),
        lambda: log.compact(meta(6, 1), 7),
        lambda: log.restore(meta(7, 1)),
        lambda: log.on_durable(9),
    ):
        with pytest.raises(AssertionError):
            wrong()


def test_up_to_date_compares_the_last_terms_and_only_then_the_lengths() -> None:
    """Known bug 12. Compares all pairs with the definition in paper 5.4.1."""
    pairs = [(index, term) for index, term in product(range(1, 5), range(1, 5))]

    for (own_index, own_term), (index, term) in product(pairs, pairs):
        log = make_log(*[1] * (own_index - 1), own_term)
        if term != own_term:
            expected = term > own_term
        else:
            expected = index >= own_index
        assert log.is_up_to_date(index, term) is expected, (own_index, own_term, index, term)


def test_appending_in_the_middle_replaces_all_later_entries() -> None:
    """Paper 5.3, related to known bug 27: the replaced range is no longer durable and is written again."""
    log = make_log(1, 1)
    log.append(entries(1, 1, first=3))
    assert [e.index for e in log.take_unsubmitted()] == [3, 4]

    log.append([entry(2, 2)])

    assert [log.entry(index).term for index in (1, 2)] == [1, 2]
    assert (log.last_index, log.durable_index, log.submitted_index) == (2, 1, 1)
    assert [(e.index, e.term) for e in log.take_unsubmitted()] == [(2, 2)]


def test_committed_entries_are_returned_once_and_in_order() -> None:
    """Paper 5.3. The commit index never decreases."""
    log = make_log(1, 1, 1)
    log.commit_to(3)
    assert not log.commit_to(1) and not log.commit_to(3)

    portions = [log.take_committed(entries_max=2, bytes_max=1 << 20) for _ in range(3)]

    assert [[e.index for e in portion] for portion in portions] == [[1, 2], [3], []]
    assert log.applied_index == 3


# Compaction


def compacted(*, retain: int = 0, durable: int = 4) -> RaftLog:
    """Returns a log of four entries with a snapshot that covers the first three."""
    log = make_log()
    log.append(entries(1, 1, 2, 2))
    log.take_unsubmitted()
    log.on_durable(durable)
    log.commit_to(3)
    log.take_committed(entries_max=9, bytes_max=99)
    log.compact(meta(3, 2), 3 + 1 - retain)
    return log


@pytest.mark.parametrize(
    ("options", "first_index"),
    [({}, 4), ({"retain": 2}, 2), ({"durable": 2}, 3)],
    ids=["all", "kept for followers a little behind", "not on disk yet"],
)
def test_compaction_drops_the_entries_that_the_snapshot_covers(options, first_index) -> None:
    """An older snapshot changes nothing (known bug 41)."""
    log = compacted(**options)

    log.compact(meta(2, 1), 1)

    assert (log.first_index, log.last_index, log.snapshot.index) == (first_index, 4, 3)
    assert log.term_at(3) == 2


def test_a_log_can_be_compacted_or_restored_to_its_very_end() -> None:
    """Known bug 49: appends and votes still need the index, term and cluster time of the last entry."""
    log = make_log()
    log.append([Entry(1, 1, 700, EntryKind.COMMAND, b"")])
    log.take_unsubmitted()
    log.on_durable(1)
    log.commit_to(1)
    log.take_committed(entries_max=1, bytes_max=1)

    log.compact(SnapshotMeta(1, 1, 700, THREE), 2)
    assert (log.last_index, log.last_term, log.last_time_ms) == (1, 1, 700)
    log.append([entry(2, 2)])
    log.restore(SnapshotMeta(9, 3, 900, THREE))

    assert (log.first_index, log.last_index, log.last_term, log.last_time_ms) == (10, 9, 3, 900)
    assert (log.commit_index, log.applied_index, log.durable_index) == (9, 9, 0)


@pytest.mark.long
@given(st.lists(st.tuples(st.integers(0, 3), st.integers(0, 9), st.integers(0, 300)), max_size=40))
@settings(max_examples=100)
def test_byte_counts_match_a_recount_after_any_append_truncation_or_compaction(steps) -> None:
    log = RaftLog(meta(3, 1), entries(1, 1, first=4))
    for action, place, size in steps:
        if action == 0 and log.last_index > log.commit_index:
            log.append([entry(max(log.commit_index + 1, log.last_index - place), 1, b"r" * size)])
        elif action == 1:
            log.take_unsubmitted()
            log.on_durable(log.last_index)
            log.commit_to(log.last_index)
            log.take_committed(entries_max=1_000, bytes_max=1 << 20)
            log.compact(meta(log.applied_index, 1), log.applied_index + 1 - place)
        elif action == 2 and place == 9:
            log.restore(meta(log.last_index + 5, 1))
        else:
            log.append([entry(log.last_index + 1, 1, b"a" * size)])

        held = [log.entry(index) for index in range(log.first_index, log.last_index + 1)]
        sizes = [len(each.data) + ENTRY_OVERHEAD_BYTES for each in held]
        assert sum(sizes) == log.memory_bytes
        assert sum(len(each.data) for each in held) == log.data_bytes(log.compacted_index, log.last_index)
        first = log.first_within(log.last_index, entries_max=place, bytes_max=5 * size)
        fitting = [n for n in range(len(sizes) + 1) if n <= place and sum(sizes[len(sizes) - n :]) <= 5 * size]
        assert log.last_index + 1 - max(fitting) == first


# Conflict hints


def test_the_conflict_hint_is_the_highest_entry_of_at_most_that_term() -> None:
    """Paper 5.3. Tries all logs of up to five entries with three terms."""
    logs = [terms for length in range(6) for terms in combinations_with_replacement((1, 2, 4), length)]
    for terms, index, term in product(logs, range(7), range(6)):
        fitting = [(at, own) for at, own in enumerate(terms[:index], 1) if own <= term]

        assert make_log(*terms).conflict_hint(index, term) == max(fitting, default=(0, 0)), (terms, index, term)


def test_a_hint_ends_at_the_compaction_point() -> None:
    """Known bug 23: compacted entries are committed, so they match the log of every later leader."""
    log = make_log(3, 3, snapshot=(5, 2))

    assert log.conflict_hint(7, 2) == (5, 2)
    assert log.conflict_hint(4, 1) == (5, 2)


def test_log_remembers_the_entries_that_were_overwritten_and_not_restored() -> None:
    log = make_log(1, 2, 2)
    log.append(entries(3, first=2))
    assert log.overwritten() == list(entries(2, 2, first=2))

    log.append(entries(2, 4, first=2))
    log.take_unsubmitted()
    log.on_durable(3)
    log.commit_to(3)
    log.take_committed(entries_max=3, bytes_max=1 << 20)
    log.compact(meta(3, 4), retain_from=4)

    assert [(each.index, each.term) for each in log.overwritten()] == [(3, 2), (2, 3)]


def test_overwritten_entries_use_bounded_memory() -> None:
    log, data = make_log(), bytes(2 * OVERWRITTEN_DATA_BYTES_MAX)
    for term in (1, 2, 3):
        log.append([Entry(index, term, 0, EntryKind.COMMAND, data) for index in range(1, 100)])

    kept = [(each.term, len(each.data)) for each in log.overwritten()]

    assert kept == [(2, OVERWRITTEN_DATA_BYTES_MAX)] * OVERWRITTEN_ENTRIES_MAX
