"""Tests how the state machine chooses the queues of a set. `test_queue_sets` covers the requests."""

import random

import pytest

from mufakat_server.services.queue.replicated.delivery import stored_lists, turns
from mufakat_server.services.queue.replicated.life_cycle.dequeuing import UNKNOWN_LIST
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Configure,
    Delete,
    Dequeue,
    DequeueFromSet,
    Enqueue,
)
from mufakat_server.services.queue.replicated.model.limits import EXPIRED_PER_ENTRY_MAX, FORGET_EVERY_MS, LIST_IDLE_MS
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from tests.services.queue.driver import Driver
from tests.services.queue.random_commands import note_deliveries, random_command, random_set, random_set_dequeue
from tests.tiers import seeds

NAMES = ("c:a", "c:b", "c:c")
PREFIX, LIST = QueueSet.of_prefix("c:"), QueueSet.of_list(NAMES)
both_kinds = pytest.mark.parametrize("members", [PREFIX, LIST], ids=["prefix", "list"])


def fill(queue, **counts):
    for name, count in counts.items():
        for _ in range(count):
            queue(Enqueue(f"c:{name}", b"1"))


def taken(queue, members, count=1, **options):
    """Returns the last letters of the queues that deliver."""
    return "".join(each["queue"][-1] for each in queue(DequeueFromSet(*members, count, **options))["messages"])


@both_kinds
def test_queues_take_turns_across_requests_and_snapshots(queue, members):
    fill(queue, a=5, b=1, c=3)

    order = taken(queue, members, 2)
    queue = queue.restored()
    order += taken(queue, members) + taken(queue, members, 100)

    assert order == "abcacacaa"


def test_new_queues_do_not_starve_a_backlog(queue):
    fill(queue, z=10)
    order = ""

    for number in range(6):
        queue(Enqueue(f"c:{number}", b"1"))
        order += taken(queue, PREFIX)

    assert order == "0z12z3"


def test_strict_list_empties_an_earlier_queue_first(queue):
    members = QueueSet.of_list(["c:c", "c:a", "c:c", "c:b"], is_strict=True)
    fill(queue, a=2, b=1, c=2)

    first = taken(queue, members, 3)
    fill(queue, c=1)

    assert (first, taken(queue, members, 9)) == ("cca", "cab")


def test_prefix_skips_a_dead_letter_queue_but_a_list_does_not(queue):
    queue(Configure("other", dead_letter_queue="c:b"))
    fill(queue, b=3)

    assert (taken(queue, PREFIX), taken(queue, LIST)) == ("", "b")
    queue(Delete("other"))
    assert taken(queue, PREFIX) == "b"


@both_kinds
def test_queue_at_the_limit_of_messages_in_flight_is_skipped_until_it_has_room(queue, members):
    queue.machine.limits.set((("in_flight_per_queue_max", 2),))
    for name in "aaaab":
        queue(Enqueue(f"c:{name}", b"1", group="g"))

    assert taken(queue, members, 9, several=True) == "aba"
    fill(queue, a=2)
    assert taken(queue, members, 9) == ""
    queue(Ack(1))
    assert taken(queue, members, 9) == "a"


@both_kinds
def test_expired_messages_of_one_queue_do_not_delay_another(queue, members):
    """The first message is alive, so the periodic cleanup does not reach the others."""
    queue(Enqueue("c:a", b"1", ttl_ms=60_000))
    fill(queue, a=2 * EXPIRED_PER_ENTRY_MAX + 1)
    queue(Enqueue("c:b", b"1"))
    queue(Configure("c:a", message_ttl_ms=1))
    queue(Dequeue("c:a"), 1)

    assert (taken(queue, members), taken(queue, members)) == ("", "b")


def test_list_is_stored_until_it_is_idle_or_evicted(queue, monkeypatch):
    by_id, other = QueueSet(LIST.key), QueueSet.of_list(["c:a", "c:z"])
    unknown = {"waiting": True, "reason": UNKNOWN_LIST}
    fill(queue, a=9)
    assert queue(DequeueFromSet(*by_id)) == unknown

    taken(queue, LIST)
    assert taken(queue.restored(), by_id) == "a"
    monkeypatch.setattr(stored_lists, "LISTS_BYTES_MAX", 1)
    taken(queue, other)
    assert queue(DequeueFromSet(*by_id)) == unknown
    assert taken(queue, QueueSet(other.key)) == "a"
    queue.advance(LIST_IDLE_MS + FORGET_EVERY_MS)

    assert (queue(DequeueFromSet(other.key)), queue.machine.store.dispatcher.lists.bytes) == (unknown, 0)


def by_search(store, members):
    """The simplest form of `Turns.next_queues`."""
    failed = {
        each.settings.dead_letter_queue
        for each in store.queues.values()
        if each.settings.dead_letter_queue != each.name
    }
    names = members.names or [name for name in store.queues if name.startswith(members.key) and name not in failed]
    queues = [
        store.queues[name]
        for name in names
        if name in store.queues and store.dispatcher.available(store.queues[name], not members.names) > 0
    ]
    return queues if members.is_strict else sorted(queues, key=lambda each: (each.turn, each.name))


@seeds(3, nightly=100)
def test_result_does_not_depend_on_the_lines_that_a_node_has_built(seed, monkeypatch):
    """One replica reads between the commands and keeps its lines. The other is often restored from a snapshot."""
    monkeypatch.setattr(turns, "LINED_NAMES_MAX", (40, 200, 10_000)[seed % 3])
    rng, reading, restored, delivered = random.Random(seed), Driver(), Driver(), []
    store = reading.machine.store

    for step in range(600):
        if rng.random() < 0.03:
            limits = (("in_flight_per_queue_max", rng.choice((1, 2, 3, 100))),)
            reading.machine.limits.set(limits)
            restored.machine.limits.set(limits)
        command = random_set_dequeue(rng) if rng.random() < 0.1 else random_command(rng, delivered, store.next_id)
        after_ms = rng.choice((0, 0, 0, 1, 700))
        answer = reading(command, after_ms)
        note_deliveries(answer, delivered)

        assert answer == restored(command, after_ms), (step, command)
        for members in [random_set(rng) for _ in range(2)]:
            assert store.dispatcher.next_queues(members, 9) == by_search(store, members), (step, command)
        if step % 20 == 0:
            assert reading.state() == restored.state()
            restored.machine.restore(restored.state())
