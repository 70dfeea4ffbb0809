"""Tests that a large queue or group does not take the turns of others, and does not raise their costs."""

from collections import Counter
from random import Random

import pytest

from mufakat_server.services.queue.api.preconditions import parse_mark
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.limits import AWAITED_MS, DUE_ALONE_MAX, IDLE_MS, ROOM_IDLE_MS
from mufakat_server.services.queue.replicated.model.messages import READY, State
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from mufakat_server.services.queue.replicated.moves import apply as moves
from mufakat_server.services.queue.replicated.moves.commands import Move
from mufakat_server.services.queue.replicated.storage.preconditions import mark_of
from mufakat_server.services.queue.replicated.sweeps import apply as sweeps
from mufakat_server.services.queue.replicated.sweeps import scanning
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep, fields_of
from tests.services.queue.driver import Driver
from tests.services.queue.move_tools import found, go_on, put, ready
from tests.tiers import seeds


def send(queue, name, count, delay_ms=0):
    queue(commands.EnqueueBatch(((name, b"1", 0, delay_ms, 0),) * count))


def by_delay(queue, name, count, after_ms):
    send(queue, name, count, after_ms)


def by_timeout(queue, name, count, after_ms):
    send(queue, name, count)
    queue(commands.Dequeue(name, count, after_ms))


def by_date(queue, name, count, after_ms):
    queue(commands.EnqueueBatch(((name, b"1", 0, 0, 0),) * count, dates_ms=(queue.time_ms + after_ms,) * count))


def by_hold(queue, name, count, after_ms):
    for number in range(count):
        put(queue, name, b"1", b"2", group=str(number))
    while messages := queue(commands.Dequeue(name))["messages"]:
        queue(commands.Reject(int(messages[0]["msg_id"]), hold="group", delay_ms=after_ms))


@pytest.mark.parametrize("bad_queues", [1, 8])
@pytest.mark.parametrize("timer", [by_delay, by_timeout, by_date, by_hold])
def test_later_timer_of_another_queue_runs_in_the_first_entry(queue, timer, bad_queues):
    for number in range(bad_queues):
        timer(queue, f"bad{number}", 3 * DUE_ALONE_MAX // bad_queues, 1_000)
    timer(queue, "good", 1, 1_001)
    twin = queue.restored()

    for turn in range(4):
        for each in (queue, twin):
            each(commands.ReachDate(each.time_ms + 2_000)) if timer is by_date else each.advance(2_000)
        assert queue.machine.has_ready("good") and queue.state() == twin.state()
        assert (queue.machine.store.dates.next_due_ms() or queue.machine.next_due_ms()) or turn == 3
        twin = twin.restored()

    assert queue.machine.next_due_ms() is queue.machine.store.dates.next_due_ms() is None


@pytest.mark.parametrize("timer", [by_delay, by_hold])
def test_consumer_looks_only_at_the_timers_of_its_queues(queue, timer):
    timer(queue, "due", 1, 1_000)
    timer(queue, "paused", 1, 1_000)
    queue(commands.Configure("paused", paused=True))
    own = ("due", QueueSet.of_prefix("d"), QueueSet.of_list(["x", "due"]))
    others = ("d", "paused", QueueSet.of_prefix("x"), QueueSet.of_list(["x", "paused"]))

    def may_find(after_ms):
        return [each for each in (*own, *others) if queue.machine.may_have_ready(each, queue.time_ms + after_ms)]

    assert (may_find(999), may_find(1_000)) == ([], [*own])


@seeds(3, nightly=50)
def test_groups_and_plain_messages_get_equal_turns(queue, seed):
    """Urgent jobs and cancellations come at random. Nobody falls more than a round behind."""
    random, groups, served = Random(seed), ["", "a", "b", "c"], Counter()
    queue(commands.Configure("q", group_concurrency=3))
    for group in random.sample(groups, len(groups)):
        put(queue, "q", *[b"normal"] * 60, group=group)

    while served.total() < 200:
        if random.random() < 0.4:
            queue(commands.Enqueue("q", b"urgent", random.randint(1, 9), group=random.choice(groups)))
        if random.random() < 0.3:
            queue(commands.Cancel((int(queue(commands.Enqueue("q", b"cancelled"))["msg_id"]),)))
        (message,) = queue(commands.Dequeue("q"))["messages"]
        queue(commands.Ack(int(message["msg_id"])))
        served[message.get("group", "")] += message["payload"] == b"normal"
        assert max(served.values()) - min(served[each] for each in groups) <= 1
        queue = queue.restored() if random.random() < 0.1 else queue


def test_peek_lists_groups_and_plain_messages_in_the_order_of_delivery(queue):
    for group in ("a", "b", "", "", "c", "", "d"):
        put(queue, "q", b"1", group=group)

    listed = [queue.all_pages("ready", limit) for limit in (1, 2, 9)]

    delivered = [int(each["msg_id"]) for each in queue(commands.Dequeue("q", 9))["messages"]]
    assert listed == [delivered] * 3 == [[1, 2, 3, 5, 7, 4, 6]] * 3


def entries_of(step, own, others):
    """Returns the number of entries of a sweep, whose queue has its messages spread among those of another one."""
    queue = Driver()
    for _ in range(own):
        send(queue, "large", others // own)
        queue(commands.Enqueue("q", b"1", group="g"))
    first, result = queue.index, queue(StartSweep(step.OP, fields_of(step)))
    while queue.features.sweeps.running:
        index, queue = queue.index, queue.restored()
        queue(ContinueSweep(int(result["sweep_id"])))
        assert queue.index == index + 1
    assert len(queue.machine.store.messages) == others
    return queue.index - first


@pytest.mark.parametrize(
    "step", [commands.Purge("q", (READY,)), commands.Purge("q", (*State,), group="g"), commands.Delete("q")], ids=str
)
def test_cost_of_a_sweep_follows_the_size_of_its_queue(step, monkeypatch):
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", 4)
    for module in (scanning, sweeps):
        monkeypatch.setattr(module, "SCANNED_PER_ENTRY_MAX", 20)

    assert [entries_of(step, 10, others) for others in (100, 1_000)] == [3, 3]


def test_purge_finds_its_messages_behind_many_newer_ones(queue, monkeypatch):
    monkeypatch.setattr(scanning, "SWEEP_PER_ENTRY_MAX", 2)
    monkeypatch.setattr(scanning, "SCANNED_PER_ENTRY_MAX", 3)
    put(queue, "q", *[b"old"] * 7)
    sweep_id = int(queue(StartSweep(commands.Purge.OP, ("q", (READY,))))["sweep_id"])
    for _ in range(5):
        queue(commands.Enqueue("q", b"new", 9))

    while queue.features.sweeps.running:
        queue(ContinueSweep(sweep_id))

    assert ready(queue, "q") == [b"new"] * 5


@pytest.mark.parametrize("freed", ["a", "b"])
def test_selective_move_skips_busy_groups_and_returns_to_each(queue, freed):
    for group in "ab":
        put(queue, "q", b"running", group.encode(), group.encode() + b"2", group=group)
    running = {each["group"]: int(each["msg_id"]) for each in queue(commands.Dequeue("q", 2))["messages"]}
    put(queue, "q", b"plain")
    mark = parse_mark(mark_of(queue.machine.store))
    queue(commands.Enqueue("q", b"newer", 9))
    queue(commands.Enqueue("q", b"newer", delay_ms=5))
    move_id = int(queue(Move("q", "to", 0, 5, as_of=mark))["move_id"])

    def run():
        for _ in range(9):
            if found(queue, move_id).state != "running" or moves.is_blocked(
                queue.machine.store, found(queue, move_id)
            ):
                return found(queue, move_id).state, ready(queue, "to")
            go_on(queue, move_id, 1)
        raise AssertionError("the move neither ends nor waits")

    assert run() == ("running", [b"plain"])
    queue = queue.restored()
    queue(commands.Extend(running[freed]))
    assert moves.is_blocked(queue.machine.store, found(queue, move_id))
    queue(commands.Ack(running.pop(freed)))
    assert run() == ("running", [freed.encode(), freed.encode() + b"2"])
    ((other, message_id),) = running.items()
    queue(commands.Ack(message_id))
    assert run() == ("completed", [other.encode(), other.encode() + b"2"])


@pytest.mark.parametrize("is_withdrawn", [False, True])
def test_selective_move_keeps_the_order_of_a_group_whose_oldest_message_stays(queue, is_withdrawn):
    """A requeued message hides the group's active one. A hold can make that one wait again behind the walk."""
    put(queue, "q", b"requeued")
    queue(commands.Dequeue("q"))
    queue(commands.Enqueue("q", b"delayed", delay_ms=100, group="g"))
    put(queue, "q", b"1", group="g")
    put(queue, "q", b"active", b"waiting", group="other")
    put(queue, "q", b"2", b"3", group="g")
    mark = parse_mark(mark_of(queue.machine.store))
    queue(commands.Nack(1, unseen=True))
    queue.advance(200)
    move_id = int(queue(Move("q", "to", 0, 5, as_of=mark))["move_id"])
    go_on(queue, move_id, 2)
    if is_withdrawn:
        queue(commands.Dequeue("q"))
        queue(commands.ConfigureGroup("q", "g", paused=True))
        assert not queue(commands.Dequeue("q"))["messages"]

    while go_on(queue, move_id, 1)[0] == "running":
        queue = queue.restored()

    assert [each for each in ready(queue, "to") if each.isdigit()] == [b"1", b"2", b"3"]


def test_move_waits_for_a_running_job_of_a_group_that_has_become_ordered(queue):
    queue(commands.Configure("q", group_concurrency=2))
    put(queue, "q", b"1", b"2", b"3", group="g")
    queue(commands.Dequeue("q"))
    queue(commands.Configure("q", group_concurrency=1))
    move_id = int(queue(Move("q", "to", 0, 5))["move_id"])

    assert go_on(queue, move_id) == ("running", 0, None)
    queue(commands.Ack(1))
    assert (go_on(queue, move_id), ready(queue, "to")) == (("completed", 2, None), [b"2", b"3"])


def test_awaited_queue_is_not_idle_for_an_hour(queue):
    queue.machine.limits.set([("queues_max", 1)])
    queue(commands.Configure("q"))
    queue(commands.KeepQueues(("missing", "q")), IDLE_MS - 1)

    assert queue(commands.Enqueue("new", b"1"), AWAITED_MS + ROOM_IDLE_MS - 1)["reason"] == "quota"
    assert queue.restored()(commands.Enqueue("new", b"1"), 1)["ok"]
