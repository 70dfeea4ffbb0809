"""Tests the data structures of the queue service: `Fifo`, `SortedSet` and `DeadlineCalendar`."""

import random

import pytest

from mufakat_server.common.structures import sorted_set
from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.services.queue.replicated.indexes import deadlines, fifo
from mufakat_server.services.queue.replicated.indexes.deadlines import UNSORTED_MAX, DeadlineCalendar
from mufakat_server.services.queue.replicated.indexes.fifo import CHUNK_IDS, Fifo
from mufakat_server.services.queue.replicated.indexes.message_table import MessageTable
from mufakat_server.services.queue.replicated.indexes.timers import QueueTimers
from mufakat_server.services.queue.replicated.model.messages import new_message
from tests.tiers import seeds


def drained(fifo: Fifo) -> list[int]:
    return list(iter(fifo.pop, None))


def test_fifo_copy_is_not_affected_by_later_changes():
    fifo = Fifo()
    for message_id in range(5 * CHUNK_IDS + 10):
        fifo.append(message_id)
    fifo.pop()
    frozen = fifo.copy()

    for message_id in range(CHUNK_IDS):
        fifo.append(10**6 + message_id)
        if message_id % 5:
            fifo.remove(5 * message_id + 1, lambda message_id: message_id % 5 != 1)
    drained(fifo)

    assert list(frozen) == list(range(1, 5 * CHUNK_IDS + 10))


def test_fifo_with_prepended_ids_behaves_like_a_list(monkeypatch):
    monkeypatch.setattr("mufakat_server.services.queue.replicated.indexes.fifo.CHUNK_IDS", 4)
    rng, fifo, model = random.Random(1), Fifo(), []
    for message_id in range(1, 5_000):
        frozen, before, action = fifo.copy(), list(fifo.copy()), rng.randrange(6 if model else 2)
        if action == 4:
            # The message still exists, and may return.
            fifo.remove(moved := model.pop(rng.randrange(len(model))), {moved, *model}.__contains__)
            fifo.append(moved)
            model.append(moved)
        elif action == 5:
            assert fifo.head(model.__contains__) == fifo.first() == model[0]
        elif action < 2:
            (fifo.prepend, fifo.append)[action](message_id)
            model.insert(action * len(model), message_id)
        elif action == 2:
            assert fifo.head(model.__contains__) == fifo.pop() == model.pop(0)
        else:
            fifo.remove(model.pop(rng.randrange(len(model))), model.__contains__)

        assert ([each for each in fifo.copy() if each in model], list(frozen)) == (model, before)
        if model:
            now, chosen = fifo.copy(), rng.choice(model)
            assert chosen in fifo and message_id + 1 not in fifo
            assert [*now.without_first(now.count_through(chosen))] == [*now][[*now].index(chosen) + 1 :]


@pytest.mark.long
def test_fraction_of_stale_ids_is_bounded():
    """99 % of the messages expire unread. The number of stored ids must stay close to the number of live messages."""
    rng = random.Random(1)
    fifo = Fifo()
    live: set[int] = set()
    recent: list[int] = []
    for message_id in range(100_000):
        fifo.append(message_id)
        live.add(message_id)
        if rng.random() > 0.01:
            recent.append(message_id)
        if len(recent) > 500:
            gone = recent.pop(rng.randrange(500))
            live.discard(gone)
            fifo.remove(gone, live.__contains__)

    assert len(fifo) < 3 * len(live) + 4 * CHUNK_IDS
    assert [message_id for message_id in drained(fifo) if message_id in live] == sorted(live)


@seeds(3, nightly=27)
def test_pop_skips_at_most_one_chunk_of_stale_ids(seed, monkeypatch):
    """The test removes runs of ids at the head and at random positions, and appends some ids late or twice."""
    monkeypatch.setattr(fifo, "CHUNK_IDS", 8)
    rng = random.Random(seed)
    order, twin, gone = Fifo(), [], []
    late: list[int] = []
    for message_id in range(1, 3_000):
        if rng.random() < 0.2:
            late.append(message_id)
        else:
            twin.append(message_id)
            order.append(message_id)
        if late and rng.random() < 0.2:
            twin.append(late.pop(rng.randrange(len(late))))
            order.append(twin[-1])
        if rng.random() < 0.02:
            start, count = rng.choice((0, rng.randrange(len(twin) + 1))), rng.randrange(100)
            gone, twin = twin[start : start + count], twin[:start] + twin[start + count :]
            for place, each in enumerate(gone):
                order.remove(each, {*twin, *gone[place + 1 :]}.__contains__)
        if rng.random() < 0.3:
            skipped = 0
            while (taken := order.pop()) is not None and taken not in twin:
                skipped += 1
            assert skipped <= 8
            assert taken == (twin.pop(0) if twin else None)
            if taken is not None and rng.random() < 0.2:
                late.append(taken)
        assert order.head(twin.__contains__) == (twin[0] if twin else None)

    assert [each for each in order.copy() if each in twin] == twin
    assert len(order) <= 2 * len(twin) + 8


def test_extend_keeps_the_order_across_chunk_boundaries():
    order, ids = Fifo(), list(range(1, 5 * CHUNK_IDS))
    for start, end in ((0, 1), (1, CHUNK_IDS), (CHUNK_IDS, 3 * CHUNK_IDS + 5), (3 * CHUNK_IDS + 5, 5 * CHUNK_IDS)):
        order.extend(ids[start:end])

    assert drained(order) == ids


@pytest.mark.parametrize("seed", range(20))
def test_add_all_keeps_the_set_sorted(seed, monkeypatch):
    """The new ids can fall after or between the existing ids."""
    monkeypatch.setattr(sorted_set, "CHUNK_MAX", 4)
    rng = random.Random(seed)
    ids: SortedSet[int] = SortedSet()
    twin: list[int] = []

    for least in range(0, 200, 20):
        new = set(rng.sample(range(max(0, least - 5), least + 20), 15)) - set(twin)
        ids.add_all(sorted(new))
        twin = sorted([*twin, *new])
        assert (list(ids), len(ids)) == (twin, len(twin))
        assert all(each in ids for each in twin)
    assert max(map(len, ids._chunks)) <= sorted_set.CHUNK_MAX


class Calendar:
    """A `DeadlineCalendar` with its messages."""

    def __init__(self):
        self._messages = MessageTable()
        self.real = DeadlineCalendar(self._messages)

    def set(self, queue, message_id, deadline_ms):
        self._messages.put(message_id, new_message(queue, 0, b"1", 0, 0, 0))
        self.real.set(queue, message_id, deadline_ms)


@pytest.mark.parametrize("takes_turns", [False, True])
@pytest.mark.parametrize("unsorted_max", [UNSORTED_MAX, 3])
def test_calendar_matches_a_sorted_list(unsorted_max, takes_turns, monkeypatch):
    """Covers full buckets, and new deadlines that arrive when only some of the due deadlines have been handled."""
    monkeypatch.setattr(deadlines, "UNSORTED_MAX", unsorted_max)
    rng, calendar, twin, line, now_ms = random.Random(3), Calendar(), {}, [], 0

    def due():
        return sorted((due_ms, key, queue) for key, (due_ms, queue) in twin.items() if due_ms <= now_ms)

    def pop_from_twin():
        found = [each for each in due() if each[2] not in line]
        while line and not found:
            first = line.pop(0)
            found = [each for each in due() if each[2] == first]
        if found:
            line.extend([found[0][2]] * takes_turns)
            del twin[found[0][1]]
        return found[0][1] if found else None

    for message_id in range(1, 4000):
        deadline_ms, queue = twin[message_id] = now_ms + rng.choice((1, 10, 900, 5000, 60_000)), rng.choice("aaabc")
        calendar.set(queue, message_id, deadline_ms)
        if rng.random() < 0.5:
            deadline_ms, queue = twin.pop(gone := rng.choice(sorted(twin)))
            calendar.real.clear(queue, gone, deadline_ms)
        now_ms += rng.choice((0, 0, 1, 300, 2000))
        assert {*calendar.real.due_queues(now_ms)} == {queue for _, _, queue in due()}
        for _ in range(rng.choice((2, len(twin) + 1))):
            popped = calendar.real.pop_due(now_ms, takes_turns=takes_turns)
            assert popped == pop_from_twin()
            if popped is None:
                next_ms, first_ms = calendar.real.next_due_ms(), min(twin.values(), default=(now_ms + 1024,))[0]
                assert calendar.real.quiet_until_ms <= first_ms
                assert (next_ms is None) == (not twin)
                assert next_ms is None or now_ms < next_ms <= first_ms < next_ms + 1024
                break
        assert len(calendar.real) == len(twin)


def test_equal_deadlines_are_sorted_in_parts_before_they_are_due(monkeypatch):
    sizes, add = [], QueueTimers.add
    monkeypatch.setattr(QueueTimers, "add", lambda *given: sizes.append(len(given[2])) or add(*given))
    calendar = Calendar()
    for message_id in range(30_000):
        calendar.set("q", message_id, 30_000)

    first = [calendar.real.pop_due(30_000) for _ in range(3)]

    assert (first, len(calendar.real), max(sizes)) == ([0, 1, 2], 29_997, UNSORTED_MAX + 1)
