"""Tests the deduplication `until_started`, which counts only waiting messages."""

import random
from collections import Counter

import pytest

from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Configure,
    Dequeue,
    Enqueue,
    Nack,
    Redrive,
    Reject,
)
from mufakat_server.services.queue.replicated.model.messages import DELAYED, IN_FLIGHT, READY
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from mufakat_server.services.queue.replicated.schedules.commands import Fire, Firing, Schedule
from tests.services.queue.driver import Driver
from tests.services.queue.move_tools import begin, go_on
from tests.tiers import seeds

CHANGE = Enqueue("q", b"1", dedup_id="page", until_done=True, until_started=True)
FIELDS = {"queue": "q", "payload": 1, "dedup_id": "page", "dedup": "until_started"}

#: The ways in which message 1 waits again after its delivery. They end with it in the queue `q`.
RETURNS = {
    "nack": lambda queue: queue(Nack(1)),
    "retry": lambda queue: queue(Nack(1, delay_ms=500)),
    "timeout": lambda queue: queue.advance(31_000),
    "give back": lambda queue: queue(commands.GiveBack(((1, "1"),))),
    "redrive": lambda queue: (queue(Reject(1)), queue(Redrive("q"))),
    "dead-letter queue": lambda queue: (
        queue(Configure("q", dead_letter_queue="dead")),
        queue(Reject(1)),
        go_on(queue, begin(queue, "dead")),
    ),
    "move": lambda queue: (
        queue(Nack(1)),
        go_on(queue, begin(queue, "q", "r")),
        go_on(queue, begin(queue, "r", "q")),
    ),
}


@pytest.mark.parametrize("group", ["", "g"])
@pytest.mark.parametrize("way", RETURNS)
def test_returned_message_counts_again_until_its_next_start(queue, way, group):
    queue(Enqueue("q", b"1", group=group, dedup_id="page", until_done=True, until_started=True))
    queue(Dequeue("q"))
    queue = queue.restored()

    RETURNS[way](queue)

    for each in (queue.restored(), queue):
        assert each(CHANGE) == {"ok": True, "msg_id": "1", "duplicate": True}
        each.advance(500)
        assert len(each(Dequeue("q"))["messages"]) == 1
        assert ["duplicate" in each(CHANGE) for _ in range(2)] == [False, True]


def test_running_message_keeps_its_id_and_a_follow_up_takes_it(queue):
    queue(CHANGE)
    queue(Dequeue("q"))
    queue(CHANGE)
    queue(commands.Cancel((2,)))
    queue(Nack(1))

    assert queue(CHANGE)["msg_id"] == "1"


def fire(queue: Driver, name: str) -> str:
    schedules = queue.features.schedules
    queue(Fire((Firing(name, schedules.get(name).revision, (queue.time_ms,), 0, queue.time_ms, 0),), 0))
    return schedules.get(name).outcome


def test_schedule_skips_only_while_its_message_waits(queue):
    queue(Schedule("s", "q", b"1", 0, 0, 0, "", "UTC", 1_000, "last", 1, 1, dedup_id="page", until_started=True))
    queue = queue.restored()
    before = [fire(queue, "s") for _ in range(2)]
    queue(Dequeue("q"))

    assert before == [fire(queue, "s") for _ in range(2)] == ["fired", "skipped"]


@seeds(3, nightly=60)
def test_send_is_dropped_exactly_if_a_scan_finds_a_holder(seed):
    """The test remembers the kind of each message itself, so it notices if a requeue or a move forgets it."""
    rng, real, seen = random.Random(seed), Driver(), Counter()
    for name in "qr":
        real(Configure(name, visibility_ms=2_000, max_deliveries=3, group_concurrency=rng.choice((1, 2))))
    twin, sent = real.restored(), {}

    def holders(new: Enqueue) -> set[int]:
        return {
            id
            for id, each in real.machine.store.messages.items()
            if (each.queue, sent[id].dedup_id) == (new.queue, new.dedup_id)
            and each.state in ((READY, DELAYED) if sent[id].until_started else (READY, DELAYED, IN_FLIGHT))
            and not each.details.source
        }

    for _ in range(400):
        store, name, other = real.machine.store, *rng.sample("qr", 2)
        id = rng.choice([id for id, each in store.messages.items() if each.state == IN_FLIGHT] or [0])
        options = {"delay_ms": rng.choice((0, 0, 700)), "group": rng.choice(("", "a", "b"))}
        new = Enqueue(
            name, b"1", dedup_id=rng.choice("xy"), until_done=True, until_started=rng.random() < 0.8, **options
        )
        steps = tuple(Step(each.id, each.moved, 2) for each in real.features.moves.running())
        command = rng.choice([
            *[new] * 6, *[Dequeue(name, 2)] * 4, *[Ack(id)] * 3, Nack(id, delay_ms=options["delay_ms"]), Reject(id),
            Nack(id, unseen=True), Redrive(name), commands.Pop(name), MoveOn(steps),
            rng.choice((Move(name, other, 0, 1), Configure(name, dead_letter_queue=rng.choice(("", other))))),
        ])  # fmt: skip
        expected = holders(new)

        answer = real(command)

        assert answer == twin(command)
        if command is new:
            assert int(answer["msg_id"]) in expected if "duplicate" in answer else not expected
            sent.setdefault(int(answer["msg_id"]), new)
            is_running = any(sent[each].dedup_id == new.dedup_id for each in store.queues[name].running)
            seen["duplicate" in answer, is_running] += 1
        passed_ms = rng.choice((0, 0, 0, 800))
        for each in (real, twin):
            each.advance(passed_ms)
        if rng.random() < 0.1:
            assert real.state() == twin.state()
            twin = real.restored()
    assert len(seen) == 4, seen


async def test_each_kind_of_send_accepts_it(served):
    assert (await served.ok("push", FIELDS))["msg_id"] == "1"
    await served.delivery("q")

    batch = await served.ok("enq_batch", {"messages": [{"queue": "other", "payload": 1}, FIELDS, FIELDS]})
    then = await served.ok("ack", {**await served.delivery("q"), "then": [FIELDS, FIELDS]})
    await served.delivery("q")

    assert (batch["msg_ids"], then["msg_ids"]) == (["2", "3", "3"], ["4", "4"])
    assert await served.ok("push", FIELDS) == {"ok": True, "msg_id": "5"}
