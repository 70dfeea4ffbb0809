"""Worst-case log entries for the status of jobs and for batches."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from bench.costs.entries.case import Case, Group, Ready
from bench.costs.entries.queues import ALL_STATES, DAY_MS, MANY, MINUTE_MS, MOVED, batch, deliver, filled, own_group
from mufakat_server.raft.requests.proposals import SHARING_MAX
from mufakat_server.services.base.replicated.cancellations import CANCELLED_PER_ENTRY_MAX
from mufakat_server.services.queue.replicated.batches.commands import CancelBatch, CloseBatch, Final, OpenBatch
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    AckBatch,
    Cancel,
    Configure,
    Delete,
    Enqueue,
    EnqueueBatch,
    GiveBack,
    More,
    Pop,
    Purge,
    Redrive,
    Reject,
)
from mufakat_server.services.queue.replicated.model.jobs import Returned, Tracking
from mufakat_server.services.queue.replicated.model.limits import BATCH_DEPTH_MAX, BATCH_MAX, FINALS_MAX
from mufakat_server.services.queue.replicated.model.messages import RECORD_STATES
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step

FINALS = tuple(
    Final("final", b"1", "succeeded", 0, DAY_MS, f"group-{number}", b'{"to":"all"}', DAY_MS)
    for number in range(FINALS_MAX)
)
RESULT = Returned(b'"%b"' % (b"x" * 600))
DEEPEST = str(BATCH_DEPTH_MAX)


def grouped(number: int) -> More:
    return f"group-{number}", "", False, b'{"to":"all"}'


def members(start: int, name_of: Callable[[int], str] = lambda number: DEEPEST) -> EnqueueBatch:
    numbers = range(start, start + BATCH_MAX)
    tracking = tuple(Tracking(DAY_MS, False, name_of(number), f"key-{number}") for number in numbers)
    return replace(batch(start, grouped), tracking=tracking)


def nested(**settings: Any) -> Group:
    """Returns a state with `MANY` members in a batch that has the most ancestors."""
    group = Group(QueueMachine)
    group.apply(Configure("q", **settings))
    for depth in range(1, BATCH_DEPTH_MAX + 1):
        group.apply(OpenBatch(str(depth), FINALS, str(depth - 1) if depth > 1 else ""))
    for start in range(0, MANY, BATCH_MAX):
        group.apply(members(start))
    return group


def siblings(*, is_closed: bool = True) -> Group:
    """Returns a state with 1,000 batches. Each has one member, the most final messages, and the most ancestors."""
    group = Group(QueueMachine)
    group.apply(Configure("final", dead_letter_queue="failed"))
    for depth in range(1, BATCH_DEPTH_MAX):
        group.apply(OpenBatch(str(depth), (), str(depth - 1) if depth > 1 else ""))
    for number in range(BATCH_MAX):
        group.apply(OpenBatch(f"b{number}", FINALS, str(BATCH_DEPTH_MAX - 1)))
    group.apply(members(0, lambda number: f"b{number}"))
    for number in range(BATCH_MAX if is_closed else 0):
        group.apply(CloseBatch(f"b{number}"))
    return group


def with_results(deliveries: list[tuple[int, str]]) -> AckBatch:
    return AckBatch(tuple(deliveries), (RESULT,) * len(deliveries))


def ack_members(group: Group) -> Ready:
    return Ready(group, (with_results(deliver(group, BATCH_MAX)),), key="key")


def ack_in_one_entry() -> Ready:
    group = siblings()
    return Ready(group, tuple(Ack(*each, RESULT) for each in deliver(group, SHARING_MAX)), key="key")


def close_in_one_entry() -> Ready:
    group = siblings(is_closed=False)
    group.apply(Cancel(tuple(message_id for message_id, _ in deliver(group, BATCH_MAX))))
    group.advance(2 * MINUTE_MS)
    group.settle()
    return Ready(group, tuple(CloseBatch(f"b{number}") for number in range(SHARING_MAX)), key="key")


def put_in_kept_ids() -> Ready:
    new = batch(0, lambda number: (f"group-{number}", f"id-{number}", False, b'{"to":"all"}'))
    return Ready(Group(QueueMachine), (replace(new, tracking=(Tracking(DAY_MS, True),) * BATCH_MAX),), key="key")


def done() -> Group:
    group = nested()
    for _ in range(0, MANY, BATCH_MAX):
        group.apply(with_results(deliver(group, BATCH_MAX)))
    return group


def failed(**settings: Any) -> tuple[Group, tuple[int, ...]]:
    group = nested(**settings)
    deliveries = deliver(group)
    for each in deliveries:
        group.apply(Reject(*each, "no such address"))
    return group, tuple(message_id for message_id, _ in deliveries[:BATCH_MAX])


def send_back() -> Ready:
    group, ids = failed(dead_letter_queue="failed")
    return Ready(group, (Redrive("failed", ids=ids),), key="key")


def cancel_members() -> Ready:
    group = nested()
    return Ready(group, (Cancel(tuple(map(int, group.apply(members(MANY))["msg_ids"]))),), key="key")


def give_members_back() -> Ready:
    group = nested(max_deliveries=1, dead_letter_queue="failed")
    return Ready(group, (GiveBack(tuple(deliver(group, CANCELLED_PER_ENTRY_MAX)), seen=True),))


def members_die() -> Ready:
    group = nested(max_deliveries=1, dead_letter_queue="failed")
    deliver(group)
    return Ready(group, after_ms=2 * MINUTE_MS)


def move_members() -> Ready:
    group = nested(keep_ms=DAY_MS)
    return Ready(group, (MoveOn((Step(int(group.apply(Move("q", "to", 0, 1))["move_id"]), 0, MOVED),)),))


def pop_behind_expired_jobs() -> Ready:
    group = filled(keep_ms=DAY_MS)
    group.apply(Configure("q", message_ttl_ms=MINUTE_MS))
    return Ready(group, (Pop("q", waits=True),) * SHARING_MAX, after_ms=2 * MINUTE_MS)


def put_behind_expired_jobs() -> Ready:
    group = filled(lambda number: ("group", "", False, b""), keep_ms=DAY_MS, message_ttl_ms=MINUTE_MS)
    return Ready(group, (Enqueue("q", b"1", group="group"),), after_ms=2 * MINUTE_MS)


def batches_are_idle() -> Ready:
    group = siblings(is_closed=False)
    group.apply(with_results(deliver(group, BATCH_MAX)))
    return Ready(group, after_ms=2 * DAY_MS)


CASES = (
    Case(
        "open a batch with 16 final messages", (OpenBatch,), lambda: Ready(nested(), (OpenBatch("b", FINALS, "15"),))
    ),
    Case("add 1,000 members at the depth 16", (EnqueueBatch,), lambda: Ready(nested(), (members(MANY),), key="key")),
    Case("put in 1,000 jobs with kept ids", (EnqueueBatch,), put_in_kept_ids),
    Case("acknowledge 1,000 members with results", (AckBatch,), lambda: ack_members(nested())),
    Case("acknowledge the last members of 1,000 batches", (AckBatch,), lambda: ack_members(siblings())),
    Case("acknowledge last members in a shared entry", (Ack,), ack_in_one_entry),
    Case("close failed batches in a shared entry", (CloseBatch,), close_in_one_entry),
    Case("cancel a batch of 5,000 members", (CancelBatch,), lambda: Ready(nested(), (CancelBatch("1"),))),
    Case("cancel a batch of 1,000 child batches", (CancelBatch,), lambda: Ready(siblings(), (CancelBatch("1"),))),
    Case("cancel 1,000 members", (Cancel,), cancel_members),
    Case("give back 500 members that become dead letters", (GiveBack,), give_members_back),
    Case("5,000 members become dead letters at the same time", (), members_die),
    Case("move members", (MoveOn,), move_members),
    Case("redrive 5,000 members", (Redrive,), lambda: Ready(failed()[0], (Redrive("q"),), key="key")),
    Case("send 1,000 members back from a dead-letter queue", (Redrive,), send_back),
    Case("purge 5,000 members", (Purge,), lambda: Ready(nested(), (Purge("q", ALL_STATES),), key="key")),
    Case("purge 5,000 kept jobs", (Purge,), lambda: Ready(filled(own_group, keep_ms=1), (Purge("q", ALL_STATES),))),
    Case("purge 5,000 records", (Purge,), lambda: Ready(done(), (Purge("q", RECORD_STATES),), key="key")),
    Case("delete a queue with 5,000 members", (Delete,), lambda: Ready(nested(), (Delete("q"),), key="key")),
    Case("pop a message where 5,000 kept jobs are too old", (Pop,), pop_behind_expired_jobs),
    Case("put a message into a group with 5,000 kept jobs that are too old", (Enqueue,), put_behind_expired_jobs),
    Case("5,000 records end at the same time", (), lambda: Ready(done(), after_ms=2 * DAY_MS)),
    Case("1,000 open batches fail at the same time", (), batches_are_idle),
)
