"""Tests that a job which has started ends visibly, even if its own `ttl` ends first."""

import random

import pytest

from mufakat_server.services.queue.replicated import machine
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.life_cycle.transitions import TTL_REASON
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Configure,
    Dequeue,
    DequeueFromSet,
    Enqueue,
    GiveBack,
    Nack,
    Pop,
    Redrive,
)
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from tests.services.queue.driver import Driver
from tests.tiers import seeds

TTL_MS = 1_000
FAILED = Nack(1, reason="boom")
DRAINED = Nack(1, unseen=True, interrupted=True)
UNSEEN = Nack(1, unseen=True)
SNOOZED = Nack(1, delay_ms=1, unseen=True, snooze=True)
HELD = Nack(1, delay_ms=1, unseen=True, hold="queue", snooze=True)
CRASHED = GiveBack(((1, "1"),), seen=True)


def shown(queue):
    found = queries.find(queue.machine.store, 1, queue.time_ms, wall_ms=0)
    return found and (found.queue, found.state, getattr(found.messages[0].failed, "reason", None))


@pytest.mark.parametrize("expires_in_flight", [False, True], ids=["waiting", "in flight"])
@pytest.mark.parametrize(
    ("endings", "reason"),
    [
        ([FAILED], f"{TTL_REASON}; its last failure: boom"),
        ([Nack(1, delay_ms=60_000)], TTL_REASON),
        ([CRASHED], TTL_REASON),
        ([DRAINED], TTL_REASON),
        ([FAILED, UNSEEN], f"{TTL_REASON}; its last failure: boom"),
        ([DRAINED, UNSEEN], TTL_REASON),
        ([SNOOZED, DRAINED], TTL_REASON),
        ([SNOOZED, Nack(1)], TTL_REASON),
        ([UNSEEN], None),
        ([FAILED, SNOOZED], None),
        ([DRAINED, HELD], None),
        ([FAILED, SNOOZED, UNSEEN], None),
    ],
)
def test_ttl_makes_a_dead_letter_only_of_a_job_that_may_be_half_done(queue, endings, reason, expires_in_flight):
    queue(Enqueue("q", b"1", ttl_ms=TTL_MS))
    for number, ending in enumerate(endings, 1):
        assert queue(Dequeue("q"), 10)["messages"]
        assert queue(ending, TTL_MS if expires_in_flight and number == len(endings) else 0)["ok"]
    queue = queue.restored()

    queue.advance(TTL_MS)

    counters = queue.machine.store.queues["q"].counters
    assert shown(queue) == (reason and ("q", "dead", reason))
    assert (counters.dead_lettered, counters.expired) == ((1, 0) if reason else (0, 1))


def test_timeout_after_the_ttl_goes_to_the_dead_letter_queue_and_stays_there(queue):
    queue(Configure("q", dead_letter_queue="failed"))
    queue(Enqueue("q", b"1", ttl_ms=TTL_MS))
    queue(Dequeue("q"))

    queue.advance(30_000)
    queue.advance(30_000)

    assert shown(queue) == ("failed", "ready", f"{TTL_REASON}; its last failure: it was not acknowledged in time")
    assert queue(DequeueFromSet(*QueueSet.of_prefix("f")))["messages"] == []


def test_redriven_job_has_no_ttl(queue):
    for command in (Enqueue("q", b"1", ttl_ms=TTL_MS), Dequeue("q"), DRAINED):
        queue(command)

    assert queue(Redrive("q"), TTL_MS)["moved"] == 1
    assert queue(Dequeue("q"), TTL_MS)["messages"][0]["delivery"] == 1


def test_moved_job_still_counts_as_started(queue):
    for command in (Enqueue("q", b"1", ttl_ms=TTL_MS), Dequeue("q"), FAILED, Move("q", "other", 0, 0)):
        queue(command)
    queue(MoveOn((Step(1, 0, 10),)))

    queue.advance(TTL_MS)

    assert shown(queue) == ("other", "dead", TTL_REASON)


def test_message_ttl_of_the_queue_still_removes_a_started_job(queue):
    for command in (Configure("q", message_ttl_ms=TTL_MS), Enqueue("q", b"1"), Dequeue("q")):
        queue(command)

    assert queue(FAILED, TTL_MS)["state"] == "expired"


@pytest.mark.parametrize(("own_ms", "of_queue_ms"), [(TTL_MS, 0), (0, TTL_MS)])
def test_expired_message_keeps_its_dedup_id_while_it_runs(queue, own_ms, of_queue_ms):
    run = Enqueue("q", b"1", ttl_ms=own_ms, dedup_id="sync", until_done=True)
    for command in (Configure("q", message_ttl_ms=of_queue_ms), run, Dequeue("q")):
        queue(command)

    assert queue(run, TTL_MS) == {"ok": True, "msg_id": "1", "duplicate": True}
    queue(FAILED)
    assert queue(run) == {"ok": True, "msg_id": "2"}


@seeds(4, nightly=200)
def test_no_started_job_is_lost_while_the_deadlines_are_overdue(seed, monkeypatch):
    """Many messages expire together, so a delivery, a move or a duplicate meets them before their timer does."""
    monkeypatch.setattr(machine, "DUE_BEFORE_COMMAND_MAX", 1)
    rng, running = random.Random(seed), Driver()
    store = running.machine.store
    limits = {"group_concurrency": rng.choice((1, 2)), "message_ttl_ms": rng.choice((0, 10**9))}
    running(Configure("q", dead_letter_queue=rng.choice(("", "failed")), **limits))
    running(Configure("failed", paused=True))
    started = set()

    def send():
        group, dedup_id = rng.choice(("", "a", "b", "c")), rng.choice(("", "", *"uvwxyz"))
        return Enqueue("q", b"1", 0, 0, rng.choice((TTL_MS, TTL_MS, 0)), group, dedup_id, until_done=True)

    def apply(command, after_ms=0):
        restored = running.restored()
        result = running(command, after_ms)
        assert (restored(command, after_ms), restored.state()) == (result, running.state())
        return result

    for _ in range(3):
        for _ in range(25):
            running(send())
        for each in running(Dequeue("q", 100, several=True))["messages"]:
            running(Nack(int(each["msg_id"]), delay_ms=rng.choice((0, 0, 0, TTL_MS))))
            started.add(int(each["msg_id"]))
        apply(Move("q", "other", 0, 0), TTL_MS)
        for _ in range(8):
            steps = tuple(Step(each.id, each.moved, 2) for each in running.features.moves.running())
            members = QueueSet.of_list(("q", "other"))
            result = apply(
                rng.choice((send(), send(), Dequeue("q"), Pop("q"), DequeueFromSet(*members), MoveOn(steps)))
            )
            for each in result.get("messages", ()):
                apply(Ack(int(each["msg_id"])))
            started -= {int(each["msg_id"]) for each in result.get("messages", [result] * ("item" in result))}
    for _ in range(3):
        running.advance(TTL_MS)

    assert started and started <= {message_id for message_id, _ in store.messages.items()}


async def test_interrupted_nack_uses_no_attempt_and_counts_as_a_start(served):
    await served.ok("push", {"queue": "default", "payload": 1, "ttl": 60})
    assert (await served.ok("nack", {**await served.delivery(), "interrupted": True}))["state"] == "ready"

    served.node.log.advance(60_000)

    (dead,) = (await served.get("peek", state="dead"))[1]["messages"]
    assert (dead["deliveries"], dead["failed"]["reason"]) == (0, TTL_REASON)


async def test_interrupted_nack_works_during_an_upgrade(not_upgraded):
    await not_upgraded.ok("push", {"queue": "default", "payload": 1, "ttl": 60})
    nack, key = {**await not_upgraded.delivery(), "interrupted": True}, {"Idempotency-Key": "k"}

    assert (await not_upgraded.ok("nack", nack, headers=key))["state"] == "ready"
    assert (await not_upgraded.upgrade().ok("nack", nack, headers=key))["replayed"]
    assert (await not_upgraded.ok("deq"))["delivery"] == 1


async def test_cancelled_job_sends_no_follow_ups_and_frees_its_place(served):
    await served.ok("push", {"queue": "default", "payload": 1})
    ack = {**await served.delivery(), "then": [{"queue": "pages", "payload": 2}]}
    await served.ok("cancel", {"msg_ids": ["1"]})

    answer = await served.ok("ack", ack, headers={"Idempotency-Key": "k"})

    assert (answer["ok"], answer["reason"]) == (False, "message_cancelled")
    assert "`then` were not sent" in answer["detail"]
    assert await served.ok("ack", ack, headers={"Idempotency-Key": "k"}) == {**answer, "replayed": True}
    assert len(served.node.machine.inner.store.messages) == 0
