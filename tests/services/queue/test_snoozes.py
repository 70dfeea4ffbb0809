"""Tests the fields of a delivery, and snoozes and holds. These two end a delivery without using an attempt."""

import random

import pytest

from mufakat_server.services.base.replicated.versions import DELIVERY_FACTS_SINCE
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Cancel,
    Configure,
    Dequeue,
    Enqueue,
    Extend,
    GiveBack,
    Nack,
    Reject,
)
from tests.services.queue.driver import Driver
from tests.tiers import seeds

HOUR_MS = 3_600_000
FORMS = {"snooze": {"snooze": True}, "group": {"hold": "group"}, "queue": {"hold": "queue"}}


def snooze(message_id, delay_ms=1_000, hold=""):
    return Nack(message_id, None, delay_ms, unseen=True, hold=hold, snooze=True)


def take(queue, after_ms=0):
    """Returns the next delivery, or None."""
    return next(iter(queue(Dequeue("q"), after_ms)["messages"]), None)


def drain(queue, after_ms):
    queue.advance(after_ms)
    ids = []
    while delivery := take(queue):
        ids.append(int(delivery["msg_id"]))
        queue(Ack(ids[-1]))
    return ids


def longest(queue):
    stats = queries.describe(queue.machine.store, "q", queue.time_ms)
    assert stats == queries.describe(queue.restored().machine.store, "q", queue.time_ms)
    return stats.longest_snoozed_s, stats.longest_snoozed_id


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
async def test_the_last_attempt_can_be_snoozed_again_and_again(served, form):
    await served.ok("config", {"queue": "q", "max_deliveries": 1})
    await served.ok("push", {"queue": "q", "payload": 1, "group": "a"})
    earlier = []

    for _ in range(3):
        delivery = await served.delivery("q")
        for old in earlier:
            assert (await served.ok("ack", old))["reason"] == "stale_receipt"
        await served.ok("extend", {**delivery, "last_attempt": True})
        assert (await served.ok("nack", {**delivery, "delay": 1, **form}))["state"] == "delayed"
        served.node.log.advance(999)
        assert (await served.ok("deq", {"queue": "q"}))["reason"] == "empty"
        served.node.log.advance(1)
        earlier.append(delivery)
        assert not (await served.ok("ack", delivery))["ok"]

    (shown,) = (await served.get("peek", queue="q"))[1]["messages"]
    assert (shown["deliveries"], shown.get("snoozed_s")) == (0, pytest.approx(3, abs=0.1))
    assert (await served.ok("nack", await served.delivery("q")))["state"] == "dead"


async def test_a_snooze_needs_a_delay_which_may_be_zero(served):
    await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": 1}, {"payload": 2}]})
    delivery = await served.delivery("q")

    status, error = await served.post("nack", {**delivery, "snooze": True})
    await served.ok("nack", {**delivery, "snooze": True, "delay": 0})
    served.node.log.advance(1)

    assert status == 400 and "needs a `delay`" in error["detail"]
    assert [each["payload"] for each in (await served.ok("deq", {"queue": "q", "max": 2}))["messages"]] == [2, 1]


@pytest.mark.parametrize("hold", ["", "queue"])
@pytest.mark.parametrize(
    ("groups", "concurrency", "expected"),
    [(("", "", ""), 1, [2, 3, 1]), ("aaa", 3, [2, 3, 1]), ("aaa", 1, [1, 2, 3]), ("aab", 1, [3, 1, 2])],
)
def test_a_message_goes_behind_the_others_unless_its_group_is_ordered(queue, hold, groups, concurrency, expected):
    queue(Configure("q", group_concurrency=concurrency))
    for group in groups:
        queue(Enqueue("q", b"1", group=group))
    take(queue)
    queue(snooze(1, hold=hold))
    queue.advance(1_000)

    assert drain(queue.restored(), 0) == drain(queue, 0) == expected


@seeds(20, nightly=500)
def test_messages_that_always_hold_stop_only_their_ordered_groups(seed):
    rng, queue = random.Random(seed), Driver()
    concurrency = rng.choice((0, 1, 3))
    queue(Configure("q", group_concurrency=concurrency, max_deliveries=1))
    groups = {id: rng.choice(("", "a", "b")) for id in range(1, 13)}
    for group in groups.values():
        queue(Enqueue("q", b"1", rng.choice((0, 5, 9)), group=group))
    holds = {id: rng.choice(("queue", "group" if groups[id] else "queue")) for id in rng.sample([*groups], 3)}

    for _ in range(40):
        queue.advance(1_000)
        while delivery := take(queue):
            id = int(delivery["msg_id"])
            queue(snooze(id, hold=holds[id]) if id in holds else Ack(id))
        if rng.random() < 0.1:
            queue = queue.restored()

    blocked = {id for id in groups for held in holds if groups[id] == groups[held] != "" and id > held}
    assert {id for id, _ in queue.machine.store.messages.items()} == {*holds, *(blocked if concurrency == 1 else ())}
    assert not queue.machine.store.queues["q"].dead


@pytest.mark.parametrize(
    ("hold", "other", "expected"), [("", 2, 9), ("group", 2, 9), ("queue", 2, 2), ("queue", 9, 9)]
)
def test_a_hold_lowers_the_priority_only_to_that_of_the_messages_that_it_stops(queue, hold, other, expected):
    queue(Enqueue("q", b"1", 9, group="a"))
    queue(Enqueue("q", b"2", other))
    take(queue)

    queue(snooze(1, hold=hold))

    assert queue.machine.store.messages[1].priority == expected


def test_a_snoozed_message_that_was_not_started_keeps_its_place(queue):
    queue(Enqueue("q", b"1"))
    take(queue)
    queue(snooze(1))
    delivery = take(queue, 1_000)
    queue(Enqueue("q", b"2"))

    queue(GiveBack(((1, delivery["receipt"]),)))

    assert (longest(queue), drain(queue, 0)) == ((1, "1"), [1, 2])


def test_a_snooze_survives_a_lower_limit_of_attempts_and_clears_the_suspicion(queue):
    queue(Enqueue("q", b"1"))
    assert [take(queue, 30_000).get("suspect") for _ in range(3)] == [None, None, True]
    queue(Configure("q", max_deliveries=1))

    assert queue(snooze(1))["state"] == "delayed"
    assert "suspect" not in take(queue, 1_000)


def test_a_snooze_removes_a_cancelled_or_expired_message(queue):
    queue(Enqueue("q", b"1"))
    queue(Enqueue("q", b"2", ttl_ms=10))
    queue(Dequeue("q", 2))
    queue(Cancel((1,)))

    assert [queue(snooze(id), 10)["state"] for id in (1, 2)] == ["cancelled", "expired"]
    assert (len(queue.machine.store.messages), longest(queue)) == (0, (None, None))


@pytest.mark.parametrize("end", [Ack(1), Nack(1), Reject(1), Extend(1, None, 1)], ids=lambda each: each.OP)
def test_the_snoozed_time_spans_all_snoozes_in_a_row_but_no_later_wait(queue, end):
    queue(Enqueue("q", b"1"))
    take(queue)
    assert longest(queue) == (None, None)
    queue(snooze(1, HOUR_MS))
    queue.advance(HOUR_MS - 1_000)
    assert longest(queue) == (3_599, "1")
    queue.advance(1_000)
    take(queue, HOUR_MS)
    assert longest(queue) == (3_600, "1")
    queue(snooze(1, hold="queue"))
    take(queue, 1_000)
    assert longest(queue) == (7_201, "1")

    queue(end)
    queue.advance(1)

    assert longest(queue) == (None, None)


def test_a_queue_without_snoozes_has_no_index(queue):
    queue(Enqueue("q", b"1", group="a"))
    take(queue)
    queue(Nack(1, delay_ms=10, unseen=True))
    take(queue, 10)
    queue(Nack(1, delay_ms=10, reason="failed"))

    assert queue.machine.store.queues["q"].snoozes is None


async def test_a_delivery_tells_its_group_its_age_and_whether_it_is_the_last_attempt(served):
    await served.ok("config", {"queue": "q", "max_deliveries": 2})
    await served.ok("push", {"queue": "q", "payload": 1, "group": "a"})
    told = []

    for key in ("first", "second", "second"):
        served.node.log.advance(5_000)
        delivery = await served.ok("deq", {"queue": "q"}, headers={"Idempotency-Key": key})
        told.append((delivery["group"], round(delivery["age_s"]), delivery.get("last_attempt")))
        if key == "first":
            await served.ok("nack", {"msg_id": "1", "receipt": delivery["receipt"]})

    assert told == [("a", 5, None), ("a", 10, True), ("a", 15, True)]


def test_an_older_log_version_stores_the_same_delivery_as_an_older_node(queue):
    queue.version = DELIVERY_FACTS_SINCE - 1
    queue(Configure("q", max_deliveries=1))
    queue(Enqueue("q", b"1", group="a"))

    assert take(queue).keys() == {"msg_id", "payload", "receipt", "delivery", "queue", "visibility"}
