"""Tests of the queue history checker. Each rule has a history that violates it and some that are barely legal."""

from typing import Any

import pytest

from tests.simulation.checkers.queue_checker import judge
from tests.simulation.checkers.queue_history import (
    Cancel,
    Delivery,
    EmptyReceive,
    Ending,
    Peeked,
    Popped,
    Record,
    Redrive,
    ReplayedDelivery,
    Sent,
    UnknownReceive,
)

Q = "q"


def us(seconds: float | None) -> int:
    return round((seconds or 0) * 1_000_000)


class Story:
    """Builds a `Record`. Times are in seconds, and the id of a message is derived from its name."""

    def __init__(self) -> None:
        self.record = Record()

    def put(self, name: str, asked: float, told: float | None = None, **more: Any) -> None:
        values = {"priority": 0, "delay_s": 0.0, "ttl_s": None, **more}
        sent = self.record.sent[name] = Sent(name, Q, {"n": name}, asked_us=us(asked), **values)
        if told is not None:
            sent.told_us, sent.msg_id = us(told), f"id {name}"

    def got(self, name: str, receipt: int, asked: float, told: float, **more: Any) -> None:
        values = {"msg_id": f"id {name}", "number": 1, "visibility_s": 10.0, **more}
        self.record.deliveries.append(
            Delivery(name, queue=Q, receipt=receipt, asked_us=us(asked), told_us=us(told), **values)
        )

    def popped(self, name: str, asked: float, told: float, number: int = 1) -> None:
        self.record.pops.append(Popped(name, f"id {name}", Q, number, us(asked), us(told)))

    def peeked(self, name: str, asked: float) -> None:
        self.record.peeked.append(Peeked(name, f"id {name}", us(asked)))

    def ended(self, kind: str, receipt: int, asked: float, told: float | None, **more: Any) -> None:
        """Records an ack, nack, reject or extend for a delivery of message `a`."""
        values = {"told_us": us(told), "ok": True, **more} if told is not None else more
        self.record.endings.append(Ending(kind, "id a", receipt, us(asked), **values))

    def empty(self, asked: float, told: float) -> None:
        self.record.looks.append(EmptyReceive(Q, us(asked), us(told)))

    def untold(self, kind: str, asked: float) -> None:
        self.record.untold.append(UnknownReceive(kind, Q, us(asked)))

    def redriven(self, asked: float, told: float) -> None:
        self.record.redrives.append(Redrive(Q, us(asked), us(told)))

    def again(self, receipt: int, asked: float) -> None:
        self.record.told_again.append(ReplayedDelivery("id a", receipt, us(asked)))

    def cancelled(self, state: str, asked: float, told: float | None) -> None:
        """Records a cancellation of message `a`."""
        self.record.cancels.append(Cancel("id a", us(asked), us(told) if told else None, state))

    def configured(self, since: float, max_deliveries: int) -> None:
        self.record.configured[Q] = (us(since), max_deliveries)

    def drained(self, **counters: int) -> None:
        self.record.is_drained = True
        names = ("enqueued", "acknowledged", "delivered", "expired", "purged", "dead_dropped")
        self.record.stats[Q] = {f"{name}_total": counters.get(name, 0) for name in names}


def judged(*steps: tuple[Any, ...]) -> str:
    """Builds a history from the steps and returns its first violation.

    A step is the name of a `Story` method, its arguments, and an optional dict of keyword arguments. Unless a step
    enqueues message `a`, it is enqueued between the times 1 and 2.
    """
    story = Story()
    if ("put", "a") not in [step[:2] for step in steps]:
        story.put("a", 1, 2)
    for name, *arguments in steps:
        named = arguments.pop() if isinstance(arguments[-1], dict) else {}
        getattr(story, name)(*arguments, **named)
    return judge(story.record)


GOT = ("got", "a", 1, 3, 4)
BRIEF = ("got", "a", 1, 3, 4, {"visibility_s": 1})
SECOND = {"number": 2}
CANCELLED_AND_EXTENDED = (
    BRIEF,
    ("cancelled", "in_flight", 3, 3.2),
    ("ended", "extend", 1, 3.5, 3.6, {"state": "cancelled", "visibility_s": 5.0}),
)
ONCE = {"enqueued": 1, "delivered": 1, "acknowledged": 1}
SNOOZED = ("ended", "nack", 1, 5, 6, {"state": "delayed", "delay_s": 0.5, "is_snooze": True})

BREAKS = [
    # A snooze uses no attempt
    ("used an attempt", GOT, SNOOZED, ("got", "a", 2, 7, 8, SECOND)),
    ("made a dead letter", GOT, ("ended", "nack", 1, 5, 6, {"state": "dead", "is_snooze": True})),
    ("does not rise", ("got", "a", 1, 3, 4, SECOND), SNOOZED, ("got", "a", 2, 7, 8)),
    # A redriven message is requeued at the end of its message group
    (
        "another one of its group was under way",
        ("put", "a", 1, 2, {"group": "g"}),
        ("put", "b", 3, 4, {"group": "g"}),
        ("redriven", 5, 6),
        ("got", "b", 2, 7, 8, {"visibility_s": 1.0}),
        ("got", "a", 3, 10, 11),
        ("ended", "ack", 3, 12, 13),
        ("got", "b", 4, 14, 15, SECOND),
    ),
    # Every delivered message was enqueued once
    ("was put in by nobody", ("got", "b", 1, 3, 4)),
    ("told that it was not put in", ("put", "b", 1, {"not_done": True}), ("got", "b", 1, 3, 4)),
    ("had these payloads", ("put", "b", 1, 2), ("got", "b", 1, 3, 4, {"msg_id": "id a"})),
    ("is two messages", ("got", "a", 1, 3, 4, {"msg_id": "another"})),
    # No message is lost
    ("1 messages of q are lost, and 0 may be", BRIEF, ("drained", {"enqueued": 1, "delivered": 1})),
    ("2 messages of q are lost", ("put", "b", 1, 2), ("untold", "pop", 3), ("drained", {"enqueued": 2})),
    # An acknowledged message is removed
    ("was asked for after the message was gone", GOT, ("ended", "ack", 1, 7, 8), ("peeked", "a", 9)),
    ("is later than the ack", GOT, ("ended", "ack", 1, 5, 6), ("got", "a", 2, 3, 20, SECOND)),
    ("ended twice", BRIEF, ("got", "a", 2, 5, 6, SECOND), ("ended", "ack", 1, 4, 7), ("ended", "ack", 2, 7, 8)),
    # A message has one consumer at a time
    ("was told while", GOT, ("got", "a", 2, 5, 12.6, SECOND)),
    ("was told while", GOT, ("popped", "a", 5, 6, 2)),
    ("was told while", GOT, ("got", "a", 2, 3, 5, SECOND), ("ended", "nack", 1, 5.5, None)),
    # The third delivery arrives while the first is in flight, and the response of the second arrives last.
    ("was told while", GOT, ("got", "a", 2, 5, 30, SECOND), ("got", "a", 3, 5, 6, {"number": 3})),
    (
        "was told while",
        ("got", "a", 1, 3, 4, {"visibility_s": 2}),
        ("ended", "extend", 1, 4, 4.5, {"visibility_s": 10.0}),
        ("got", "a", 2, 10, 11, SECOND),
    ),
    ("one receipt was told twice", BRIEF, ("got", "a", 1, 8, 9, SECOND)),
    # A delivery can be ended only while it is in flight
    ("was refused though", GOT, ("ended", "extend", 1, 5, 12.6, {"ok": False})),
    ("was taken, and another delivery was told", GOT, ("got", "a", 2, 14, 15, SECOND), ("ended", "nack", 1, 16, 17)),
    ("was taken though", GOT, ("ended", "nack", 1, 5, 6), ("ended", "ack", 1, 7, 8)),
    # Delivery counts
    ("does not rise", BRIEF, ("got", "a", 2, 14, 15)),
    ("one delivery more than the 2", ("configured", 0.5, 2), ("got", "a", 2, 5, 6, {"number": 3})),
    ("came after its message was rejected", GOT, ("ended", "reject", 1, 5, 6), ("got", "a", 2, 7, 8, SECOND)),
    # Delays
    ("before the delay of", ("put", "a", 1, 2, {"delay_s": 10}), ("got", "a", 1, 3, 10.5)),
    (
        "before the delay of",
        GOT,
        ("ended", "nack", 1, 5, 6, {"state": "delayed", "delay_s": 10.0}),
        ("popped", "a", 7, 14.5, 2),
    ),
    ("asked for a delay", GOT, ("ended", "nack", 1, 5, 6, {"state": "ready", "delay_s": 10.0})),
    # Order
    ("overtook", ("put", "b", 3, 4), ("got", "b", 1, 5, 6), ("untold", "deq", 6.5), ("got", "a", 2, 7, 8)),
    ("overtook", ("put", "b", 3, 4), ("popped", "b", 5, 6), ("got", "a", 2, 7, 8)),
    (
        "overtook what had come back",
        GOT,
        ("ended", "nack", 1, 5, 6, {"state": "ready"}),
        ("put", "b", 3, 4),
        ("got", "b", 2, 7, 8),
        ("got", "a", 3, 9, 10, SECOND),
    ),
    ("a message was there", ("put", "b", 2, 3, {"priority": 5}), ("got", "a", 1, 3.5, 4), ("got", "b", 2, 5, 6)),
    ("though a message was there", ("empty", 3, 4), ("got", "a", 2, 5, 6)),
    (
        "though a message was there",
        GOT,
        ("ended", "nack", 1, 5, 6, {"state": "ready"}),
        ("empty", 7, 8),
        ("got", "a", 2, 9, 10, SECOND),
    ),
    # Replayed responses
    ("told once more", BRIEF, ("ended", "ack", 1, 5, 6), ("again", 1, 7)),
    ("told once more", BRIEF, ("got", "a", 2, 5, 6, SECOND), ("again", 1, 7)),
    # A cancelled message is not delivered again
    ("came after Cancel", ("cancelled", "cancelled", 3, 4), ("got", "a", 1, 5, 6)),
    ("came after Cancel", BRIEF, ("cancelled", "in_flight", 3, 4), ("popped", "a", 5, 6, 2)),
    ("came after Cancel", GOT, ("cancelled", "in_flight", 4, 5), ("ended", "extend", 1, 6, 7)),
    ("came after Cancel", GOT, ("cancelled", "in_flight", 4, 5), ("again", 1, 6)),
    ("came after Cancel", GOT, ("cancelled", "cancelled", 4, 5), ("ended", "ack", 1, 6, 7)),
    ("came after Cancel", ("cancelled", "not_found", 3, 4), ("got", "a", 1, 5, 6)),
    ("was refused", *CANCELLED_AND_EXTENDED, ("ended", "ack", 1, 7, 8, {"ok": False})),
    ("are lost", ("cancelled", "not_found", 3, 4), ("drained", {"enqueued": 1})),
    (
        "counted purged_total",
        ("put", "a", 1, 2, {"ttl_s": 5.0}),
        ("cancelled", "cancelled", 3, 4),
        ("drained", {"enqueued": 1, "expired": 1}),
    ),
    # Counters
    ("counted", GOT, ("ended", "ack", 1, 5, 6), ("drained", {**ONCE, "enqueued": 2})),
    ("counted", GOT, ("ended", "ack", 1, 5, 6), ("drained", {**ONCE, "purged": 1})),
    ("do not add up", ("put", "b", 3), GOT, ("ended", "ack", 1, 5, 6), ("drained", {**ONCE, "enqueued": 2})),
]

HOLDS = {
    "cancelled": [("cancelled", "cancelled", 3, 4), ("drained", {"enqueued": 1, "purged": 1})],
    "cancelled, and nobody was told": [("cancelled", "", 3, None), ("drained", {"enqueued": 1, "purged": 1})],
    "cancelled, and acknowledged": [
        GOT, ("cancelled", "in_flight", 4, 5), ("ended", "ack", 1, 6, 7), ("drained", ONCE),
    ],
    "cancelled, extended and timed out": [*CANCELLED_AND_EXTENDED, ("ended", "ack", 1, 7, 8.5, {"ok": False})],
    "a dead letter was not found": [("cancelled", "not_found", 3, 4), ("redriven", 5, 6), ("got", "a", 1, 5, 7)],
    "its producer never heard of it": [("put", "b", 1), ("got", "b", 1, 3, 4)],
    "acknowledged": [GOT, ("ended", "ack", 1, 5, 6), ("drained", ONCE)],
    "delivered more often than told": [GOT, ("ended", "ack", 1, 5, 6), ("drained", {**ONCE, "delivered": 3})],
    "acknowledged, and nobody was told": [GOT, ("ended", "ack", 1, 5, None), ("drained", ONCE)],
    "popped, and nobody was told": [("untold", "pop", 3), ("drained", ONCE)],
    "expired": [("put", "a", 1, 2, {"ttl_s": 5.0}), ("drained", {"enqueued": 1, "expired": 1})],
    "an ack that may not have been done": [GOT, ("ended", "ack", 1, 5, None), ("got", "a", 2, 14, 15, SECOND)],
    "seen while it was popped": [("popped", "a", 3, 5.5), ("peeked", "a", 5)],
    "the first delivery may be over": [GOT, ("got", "a", 2, 5, 12.8, SECOND)],
    "given back, and nobody was told": [GOT, ("ended", "nack", 1, 5, None), ("got", "a", 2, 5, 7, SECOND)],
    "it may have been made shorter": [
        GOT, ("ended", "extend", 1, 4, None, {"visibility_s": 1.0}), ("got", "a", 2, 5, 6, SECOND),
    ],
    "refused once it may be over": [GOT, ("ended", "ack", 1, 5, 12.8, {"ok": False})],
    "refused once it may have ended": [GOT, ("ended", "ack", 1, 5, None), ("ended", "ack", 1, 6, 7, {"ok": False})],
    "taken before the next was told": [GOT, ("got", "a", 2, 14, 15, SECOND), ("ended", "extend", 1, 14, 17)],
    "redriven in between": [BRIEF, ("got", "a", 2, 14, 15), ("redriven", 5, 6)],
    "configured later": [("configured", 1.5, 2), ("got", "a", 2, 5, 6, {"number": 3})],
    "rejected and redriven": [GOT, ("ended", "reject", 1, 5, 6), ("redriven", 5.5, 8), ("got", "a", 2, 7, 8)],
    "the delay is over": [("put", "a", 1, 2, {"delay_s": 10}), ("got", "a", 1, 3, 10.8)],
    "overlapping puts": [("put", "b", 1.5, 4), ("got", "b", 1, 5, 6), ("got", "a", 2, 7, 8)],
    "overlapping deliveries": [("put", "b", 3, 4), ("got", "b", 1, 5, 6), ("got", "a", 2, 5.5, 8)],
    "one was delivered before": [("put", "b", 3, 4), ("got", "b", 1, 5, 6), ("got", "a", 2, 7, 8, SECOND)],
    "somebody had it": [("put", "b", 3, 4), ("untold", "deq", 4), ("got", "b", 1, 5, 6), ("got", "a", 2, 7, 8)],
    "it came back for another priority": [
        GOT, ("ended", "nack", 1, 5, 6, {"state": "ready"}), ("put", "b", 3, 4, {"priority": 5}),
        ("got", "b", 2, 7, 8), ("got", "a", 3, 9, 10, SECOND),
    ],
    "snoozed": [GOT, SNOOZED, ("got", "a", 2, 7, 8)],
    "perhaps snoozed": [GOT, ("ended", "nack", 1, 5, None, {"is_snooze": True}), ("got", "a", 2, 7, 8)],
    "snoozed, and then lost": [GOT, SNOOZED, ("untold", "deq", 6), ("got", "a", 3, 9, 10, SECOND)],
    "empty before it was put in": [("empty", 1.5, 4), ("got", "a", 2, 5, 6)],
    "empty while it was out": [("empty", 3, 6), ("got", "a", 2, 5, 6)],
    "empty, and it was delivered in between": [
        GOT, ("ended", "nack", 1, 5, 6, {"state": "ready"}), ("empty", 7, 8), ("got", "a", 2, 9, 10, {"number": 3}),
    ],
    "told again before it was over": [BRIEF, ("ended", "ack", 1, 5, 6), ("again", 1, 5.5)],
    "told again when it was extended": [BRIEF, ("ended", "extend", 1, 5, 6), ("again", 1, 7)],
}  # fmt: skip


@pytest.mark.parametrize(("why", "steps"), [(why, steps) for why, *steps in BREAKS])
def test_illegal_history_is_reported(why: str, steps: list[tuple[Any, ...]]) -> None:
    assert why in judged(*steps)


@pytest.mark.parametrize("steps", HOLDS.values(), ids=HOLDS)
def test_legal_history_is_accepted(steps: list[tuple[Any, ...]]) -> None:
    assert judged(*steps) == ""
