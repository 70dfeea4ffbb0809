"""Tests the sweep steps, counts and cost of tag invalidation, which `test_machine_random.py` does not cover."""

import pytest

from mufakat_server.services.cache.replicated import store
from mufakat_server.services.cache.replicated.commands import Delete, Fill, Invalidate, Put
from mufakat_server.services.cache.replicated.store import INVALIDATED_TOPIC
from tests.services.cache.tools import Log


def put(key: str, *tags: str, node: str = "node1", ttl_ms: int | None = None) -> Put:
    return Put(key, b"1", node, ttl_ms, tags=tags)


@pytest.mark.parametrize(("exact", "most", "count"), [(True, 9, 1), (True, 3, 4), (False, 9, 4)])
def test_exact_count_omits_expired_and_already_invalidated_lines(monkeypatch, exact, most, count):
    """The count is inexact if the tag has too many lines, or if older nodes do not support `exact`."""
    monkeypatch.setattr(store, "SWEPT_PER_ENTRY_MAX", 0)
    monkeypatch.setattr(store, "COUNTED_MAX", most)
    log = Log()
    for command in (put("a", "s", "t"), put("b", "t", "s"), put("c", "t", ttl_ms=1_000), put("d", "t")):
        log.apply(command)
    log.apply(Invalidate("s"))

    answer = log.apply(Invalidate("t", exact), 1_000)

    (told,) = [body for topic, body in log.events if topic == INVALIDATED_TOPIC]
    assert answer["invalidated"] == told.lines == count


def test_invalidation_event_lists_the_holders_of_all_tagged_lines():
    log = Log()
    for command in (put("a", "t", node="node3"), put("b", "t"), Fill("b", "node2"), put("c", node="node4")):
        log.apply(command)

    log.apply(Invalidate("t"))

    (told,) = [body for topic, body in log.events if topic == INVALIDATED_TOPIC]
    assert (told.holders, told.lines) == (("node1", "node2", "node3"), 2)


def test_sweep_continues_with_every_entry_until_it_is_done(monkeypatch):
    monkeypatch.setattr(store, "SWEPT_PER_ENTRY_MAX", 2)
    log = Log()
    for number in range(9):
        log.apply(put(f"k{number}", "t"))
    log.apply(Invalidate("t"))
    assert log.machine.next_due_ms() == log.time_ms

    swept = []
    while log.machine.next_due_ms() is not None:
        log.advance(0)
        swept.append(len(log.transitions))

    assert swept == [2, 2, 2, 1]
    assert log.machine.statistics().lines == log.machine.statistics().tags == 0


class CountedList(list):
    """A list that counts the accesses to its items."""

    looked_at = 0

    def __getitem__(self, place):
        self.looked_at += 1
        return super().__getitem__(place)

    def __iter__(self):
        for each in super().__iter__():
            self.looked_at += 1
            yield each


def test_a_line_is_found_among_many_dead_generations_of_its_tag(monkeypatch):
    """The tag is used and invalidated repeatedly without a sweep. No command may scan all earlier generations."""
    monkeypatch.setattr(store, "SWEPT_PER_ENTRY_MAX", 0)
    log = Log()
    for number in range(300):
        log.apply(put(f"k{number}", "t"))
        log.apply(Invalidate("t"))
    generations = log.machine._tags._dead_of["t"] = CountedList(log.machine._tags._dead_of["t"])

    log.apply(put("k150", "t"))
    log.apply(Delete("k200"))

    assert log.machine.line("k150").value == b"1"
    assert log.machine.line("k151") is None
    assert generations.looked_at < 100
