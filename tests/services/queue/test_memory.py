"""Compares the memory that the limit counts for a message with what the message allocates, in each of its states.

Each message has its own commands, which pass through msgpack. So no two messages share a number or a text by chance.
"""

import tracemalloc
from collections import deque

import pytest

from mufakat_server.raft.payload_refs import ref_of
from mufakat_server.services.base.replicated.versions import GROWTH_SINCE, KNOWN, RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import Configure, Dequeue, Enqueue, Nack, Receive, Reject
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


def test_messages_from_before_an_upgrade_have_no_reserve():
    """Otherwise a backlog that has fitted could stop all queues at the upgrade."""
    log = Log("queue")
    log(RaiseVersion(GROWTH_SINCE - 1))
    log(Enqueue("q", b"1"))
    log(RaiseVersion(KNOWN))
    log(Enqueue("q", b"1"))

    assert [each.machine.used()["memory_bytes_max"] for each in (log, log.restored())] == [602 + GROWTH_BYTES] * 2
