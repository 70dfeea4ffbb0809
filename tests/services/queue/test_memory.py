"""Compares the memory that the limit counts for a message with what the message allocates, in each of its states.

Each message has its own commands, which pass through msgpack. So no two messages share a number or a text by chance.
"""

import tracemalloc
from collections import deque

import pytest

from mufakat_server.raft.payload_refs import ref_of
from mufakat_server.services.base.replicated.versions import GROWTH_SINCE, KNOWN, RaiseVersion
from mufakat_server.services.queue.replicated.batches.commands import CloseBatch, Final, OpenBatch
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Configure,
    Dequeue,
    Enqueue,
    Extend,
    Nack,
    Pop,
    Receive,
    Reject,
)
from mufakat_server.services.queue.replicated.model.jobs import Returned, Tracking
from mufakat_server.services.queue.replicated.model.limits import GROWTH_BYTES, SHORT_REASON_BYTES
from mufakat_server.services.queue.replicated.model.messages import State
from tests.services.log import Log

HOUR_MS = 3_600_000
WALL_MS = 1_800_000_000_000
CONSUMER = {"consumer": "worker-7d9f8c6b5-x2x4z", "node": "node1", "visibility_ms": HOUR_MS}


def reason(number):
    return str(number).rjust(SHORT_REASON_BYTES, "x")


def take(number):
    return Dequeue("q", **CONSUMER)


def receive(number):
    return Receive("q", wall_ms=WALL_MS + number, **CONSUMER)


def retry(number):
    return Nack(number, reason=reason(number), delay_ms=HOUR_MS)


def reject(number):
    return Reject(number, reason=reason(number))


def hold(number):
    return Nack(number, reason=reason(number), delay_ms=HOUR_MS, hold="group")


def snooze(number):
    return Nack(number, delay_ms=HOUR_MS, unseen=True, snooze=True, reason=reason(number))


#: Lets all delays and visibility timeouts end, each in its own entry.
WAIT = None
#: The fields of the send, the settings of the queue, the later steps of each message, and its last state.
HISTORIES = {
    "ready": ({}, {}, (), State.READY),
    "delayed": ({"delay_ms": HOUR_MS, "ttl_ms": 99 * HOUR_MS}, {}, (), State.DELAYED),
    "dated": ({"date_ms": WALL_MS, "ttl_ms": 99 * HOUR_MS}, {}, (), State.DELAYED),
    "ready after a delay": ({"delay_ms": HOUR_MS}, {}, (WAIT,), State.READY),
    "in flight": ({}, {}, (take,), State.IN_FLIGHT),
    "timed out": ({}, {}, (take, WAIT), State.READY),
    "waiting for a retry": ({}, {}, (take, retry), State.DELAYED),
    "ready for a retry": ({}, {}, (take, retry, WAIT), State.READY),
    "in flight again": ({"ttl_ms": 99 * HOUR_MS}, {}, (receive, retry, WAIT, receive), State.IN_FLIGHT),
    "snoozed": ({}, {}, (take, snooze), State.DELAYED),
    "dead": ({}, {}, (take, reject), State.DEAD),
    "dead by timeouts": ({}, {"max_deliveries": 1}, (take, WAIT), State.DEAD),
    "forwarded": ({}, {"dead_letter_queue": "failed"}, (take, reject), State.READY),
    "holding its group": ({"group": "g%d", "ttl_ms": 99 * HOUR_MS}, {}, (receive, hold), State.DELAYED),
    "dead in a group": ({"group": "g%d"}, {}, (take, reject), State.DEAD),
    "retrying with all fields": (
        {"group": "g%d", "dedup_id": "d%d", "until_done": True, "headers": b'{"n":%d}'},
        {},
        (take, retry),
        State.DELAYED,
    ),
    "dead on disk": ({"payload": b"%512d"}, {}, (take, reject), State.DEAD),
}
#: These come closest to the count.
LARGEST = ("in flight again", "dead on disk")


def allocated():
    """Returns the size of the traced objects. Python's allocator rounds each up to a multiple of 16 bytes."""
    return sum(-(-each.size // 16) * 16 for each in tracemalloc.take_snapshot().traces)


def run(log, count, fields, settings, steps):
    """Returns the counted memory after the sends."""
    log(Configure("q", **settings))
    numbers = range(1, count + 1)
    for number in numbers:
        fields = {"payload": b"%d", **fields}
        own = {name: each % number if isinstance(each, str | bytes) else each for name, each in fields.items()}
        assert log(Enqueue("q", **own), passed_ms=1)["ok"]
        if len(own["payload"]) >= 512:
            log.machine.payloads.release(number, ref_of(own["payload"]))
    admitted = log.machine.used()["memory_bytes_max"]
    for step in steps:
        if step is WAIT:
            log.advance(HOUR_MS - count)
        for number in numbers:
            log.advance(1) if step is WAIT else log(step(number), passed_ms=1)
    return admitted


@pytest.mark.parametrize(
    ("history", "count"),
    [
        pytest.param(
            name, count, marks=pytest.mark.long if name in LARGEST and count == 10_000 else pytest.mark.nightly
        )
        for count in (10_000, 100_000)
        for name in HISTORIES
    ],
)
def test_count_of_a_new_message_covers_all_its_later_states(history, count):
    *given, state = HISTORIES[history]
    log = Log("queue")
    log(RaiseVersion(KNOWN))
    tracemalloc.start()
    try:
        admitted = run(log, count, *given)
        deque(log.machine.snapshot(), maxlen=0)
        running = allocated()
        restored = log.restored()
        after_restart = allocated() - running
    finally:
        tracemalloc.stop()

    store = restored.machine.inner.store
    print(f"{history}: counted {admitted // count}, allocated {running // count} and {after_restart // count}")
    assert [each.state for _, each in store.messages.items()] == [state] * count
    assert restored.machine.used()["memory_bytes_max"] == admitted >= max(running, after_restart)
    # The guard takes this much for allocated, and does not keep it free.
    assert count * GROWTH_BYTES - store.reserved_bytes <= running - count * 200


def send(number, tracking=None, **fields):
    return Enqueue("q", b"%512d" % number, ttl_ms=99 * HOUR_MS, tracking=tracking, **fields)


def send_with_keep(number):
    return send(number, Tracking(99 * HOUR_MS))


def send_with_kept_id(number):
    return send(number, Tracking(99 * HOUR_MS, is_kept_id=True), dedup_id=f"d{number}")


def send_member(number):
    return send(number, Tracking(99 * HOUR_MS, batch="large", member=f"m{number}"))


def open_with_final(number):
    return OpenBatch(f"b{number}", (Final("q", b"%512d" % number, "ended", ttl_ms=HOUR_MS, keep_ms=HOUR_MS),))


def close(number):
    return CloseBatch(f"b{number}")


def report(number):
    return Extend(number, visibility_ms=HOUR_MS, progress=b"%d" % number)


def ack(number):
    return Ack(number)


def ack_with_result(number):
    return Ack(number, returned=Returned(b"%d" % number))


def ack_without_result(number):
    return Ack(number, returned=Returned(b"", reason(number)))


def take_failed(number):
    return Dequeue("failed", **CONSUMER)


KEEP, FORWARD = {"keep_ms": 99 * HOUR_MS}, {"dead_letter_queue": "failed"}
AGAIN, AGAIN_IN_FAILED = (receive, retry, WAIT, receive), (take_failed, retry, WAIT, take_failed)
#: The settings of the queue, the steps of each job, and its last state. The payloads are on disk.
JOB_HISTORIES = {
    "record": ({}, (send_with_keep, take, ack), State.DONE),
    "record by the queue": (KEEP, (send, take, ack), State.DONE),
    "record with a failure": ({}, (send_with_keep, *AGAIN, ack), State.DONE),
    "record with a failure, by the queue": (KEEP, (send, *AGAIN, ack), State.DONE),
    "record with a result": (KEEP, (send, *AGAIN, ack_with_result), State.DONE),
    "record without its result": (KEEP, (send, *AGAIN, ack_without_result), State.DONE),
    "record with a kept id": ({}, (send_with_kept_id, *AGAIN, ack), State.DONE),
    "record of a dead letter": (KEEP | FORWARD, (send, take, reject, *AGAIN_IN_FAILED, ack), State.BURIED),
    "dead, by the queue": (KEEP, (send, receive, reject), State.DEAD),
    "dead twice, without keep": (FORWARD, (send, take, reject, take_failed, reject), State.DEAD),
    "dead twice": (KEEP | FORWARD, (send, take, reject, take_failed, reject), State.DEAD),
    "progress": ({}, (send, *AGAIN, report), State.IN_FLIGHT),
    "member in flight again": ({}, (send_member, *AGAIN, report), State.IN_FLIGHT),
    "dead member": ({}, (send_member, receive, report, reject), State.DEAD),
    "member that is dead twice": (FORWARD, (send_member, take, report, reject, take_failed, reject), State.DEAD),
    "waiting final": ({}, (open_with_final,), State.WAITING),
    "dead final": ({}, (open_with_final, close, receive, report, reject), State.DEAD),
}  # fmt: skip
#: This one comes closest to the count.
LARGEST_JOBS = ("progress",)


def measured(fill):
    """Returns a restored log that `fill` has filled, and the memory of the original or of it, whichever is more."""
    log = Log("queue")
    log(RaiseVersion(KNOWN))
    tracemalloc.start()
    try:
        fill(log)
        deque(log.machine.snapshot(), maxlen=0)
        running = allocated()
        restored = log.restored()
        return restored, max(running, allocated() - running)
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "history",
    [
        pytest.param(name, marks=pytest.mark.long if name in LARGEST_JOBS else pytest.mark.nightly)
        for name in JOB_HISTORIES
    ],
)
def test_count_of_a_job_covers_its_memory(history):
    """A result, a progress and the fields of a status are counted when they are added."""
    (settings, steps, state), count = JOB_HISTORIES[history], 6_000

    def fill(log):
        log(Configure("q", **settings))
        log(OpenBatch("large"))
        for step in steps:
            if step is WAIT:
                log.advance(HOUR_MS - count)
            for number in range(1, count + 1):
                log.advance(1) if step is WAIT else log(step(number), passed_ms=1)
                if step is steps[0]:
                    log.machine.payloads.release(number, ref_of(b"%512d" % number))

    restored, size = measured(fill)

    store = restored.machine.inner.store
    counted = store.memory_bytes + store.batches.bytes
    print(f"{history}: counted {counted // count}, allocated {size // count}")
    assert [each.state for _, each in store.messages.items()] == [state] * count
    assert counted >= size


def fill_batches(log, count, members, name_of_queue):
    """Leaves `count` open batches, each with a parent and with `members` ended members."""
    log(OpenBatch("parent"))
    for number in range(count):
        log(OpenBatch(name := f"b{number}", parent="parent"), passed_ms=1)
        for member in range(members):
            queue = name_of_queue(member)
            log(Enqueue(queue, b"1", tracking=Tracking(batch=name, member=f"m{member}")), passed_ms=1)
            log(Pop(queue))


@pytest.mark.parametrize(
    ("count", "members", "queues"),
    [
        pytest.param(1_400, 1, 1, marks=pytest.mark.long),
        # A dict is emptiest just after it has grown, which these sizes cause.
        *(
            pytest.param(*each, marks=pytest.mark.nightly)
            for each in ((1_400, 0, 1), (700, 6, 1), (700, 6, 6), (100, 86, 1), (1, 4_097, 1), (1, 23_000, 1))
        ),
    ],
)
def test_count_of_the_batches_covers_their_table(count, members, queues):
    restored, size = measured(lambda log: fill_batches(log, count, members, lambda member: f"q{member % queues}"))

    store = restored.machine.inner.store
    print(f"{count} batches of {members}: counted {store.batches.bytes}, allocated {size}")
    assert store.batches.bytes + store.declared_bytes >= size


def test_messages_from_before_an_upgrade_have_no_reserve():
    """Otherwise a backlog that has fitted could stop all queues at the upgrade."""
    log = Log("queue")
    log(RaiseVersion(GROWTH_SINCE - 1))
    log(Enqueue("q", b"1"))
    log(RaiseVersion(KNOWN))
    log(Enqueue("q", b"1"))

    assert [each.machine.used()["memory_bytes_max"] for each in (log, log.restored())] == [602 + GROWTH_BYTES] * 2
