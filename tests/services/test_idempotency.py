"""Tests the stored responses of idempotency keys: size limits, expiry, and that storing never makes `apply` raise."""

import pytest

from mufakat_server.common.wire import MESSAGE_BYTES_MAX
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.queue.replicated.commands import Dequeue, Enqueue, Pop
from mufakat_server.services.replicated import idempotency
from mufakat_server.services.replicated.idempotency import (
    FORGOTTEN_PER_ENTRY_MAX,
    KEEP_MS,
    LIMITS,
    ROW_OVERHEAD_BYTES,
    IdempotencyTable,
    answer_of,
)
from mufakat_server.services.replicated.limits import Limits, SetLimits
from tests.services.log import Log


def kept(table: IdempotencyTable, key: str, answer: dict, time_ms: int = 0, waiter: str | None = None) -> None:
    table.keep(key, b"f", answer, waiter=waiter, time_ms=time_ms)


def test_the_byte_limit_evicts_the_oldest_responses_first() -> None:
    bytes_max = 3 * (ROW_OVERHEAD_BYTES + 1_100)
    limits = Limits(LIMITS)
    limits.set([("idempotency_bytes_max", bytes_max)])
    table = IdempotencyTable(limits)

    for number in range(5):
        kept(table, f"k{number}", {"ok": True, "item": b"x" * 1_000})

    assert [table.find(f"k{number}", 0) is not None for number in range(5)] == [False, False, True, True, True]
    assert table.forgotten_early == 2
    assert 3 * ROW_OVERHEAD_BYTES < table.bytes <= bytes_max


def test_a_lowered_limit_is_reached_in_bounded_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """A limit that is set through the log also applies after a restore from a snapshot."""
    monkeypatch.setattr(idempotency, "EVICTED_PER_ENTRY_MAX", 3)
    log = Log("queue")
    for number in range(8):
        log(Enqueue("q", b"1"), f"k{number}")
    log(SetLimits((("idempotency_keys_max", 2),)))
    copy = log.restored()
    left = []

    for number in range(8, 11):
        for each in (log, copy):
            each(Enqueue("q", b"1"), f"k{number}")
        left.append((log.machine.used()["idempotency_keys_max"], len(copy.machine.idempotency)))

    assert left == [(6, 6), (4, 4), (2, 2)]


def test_the_byte_count_stays_exact_after_settle_removal_and_restore() -> None:
    table = IdempotencyTable()
    kept(table, "waits", {"waiting": True}, waiter="w")
    kept(table, "withdrawn", {"waiting": True}, waiter="v")
    table.settle("w", {"ok": True, "token": 1})
    table.settle("v", {"ok": False, "reason": "cancelled"})
    copy = IdempotencyTable()
    copy.restore(table.snapshot()[1])

    assert copy.bytes == table.bytes > ROW_OVERHEAD_BYTES
    for each in (table, copy):
        each.settle("w", {"ok": False, "reason": "cancelled"})
        assert (each.bytes, len(each)) == (0, 0)


def test_an_oversized_response_is_stored_as_a_placeholder() -> None:
    """The response is too large to pack. An exception would stop every node, and again after each restart."""
    table = IdempotencyTable()

    kept(table, "k", {"ok": True, "item": b"x" * MESSAGE_BYTES_MAX})

    assert answer_of(table.find("k", 0)) == {"ok": True, "answer": "not_kept"}


def test_commands_without_a_key_also_remove_expired_keys() -> None:
    """Each entry removes a bounded number of keys."""
    log = Log("queue")
    for number in range(FORGOTTEN_PER_ENTRY_MAX + 1):
        log(Enqueue("q", b"1"), f"k{number}")
    log.time_ms += KEEP_MS

    left = []
    for _ in range(2):
        log(Enqueue("q", b"1"))
        left.append(len(log.machine.idempotency))

    assert left == [1, 0]


def test_an_expired_key_counts_as_new_before_it_is_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "FORGOTTEN_PER_ENTRY_MAX", 0)
    log = Log("queue")
    log(Enqueue("q", b"1"), "k")
    log.time_ms += KEEP_MS

    again = log(Enqueue("q", b"1"), "k")

    assert again == {"ok": True, "msg_id": "2"}


def test_a_dequeue_response_is_stored_without_payloads() -> None:
    """Two payloads of the maximum size are too large to pack. The queue still has them, so a retry can return them.
    """
    log = Log("queue")
    payload = b'"' + b"x" * (4 * 1024 * 1024 - 40) + b'"'
    for _ in range(2):
        log(Enqueue("q", payload))

    first = log(Dequeue("q", max=2, visibility_ms=9_000), "k")
    again = log(Dequeue("q", max=2, visibility_ms=9_000), "k")

    assert [message["payload"] for message in first["messages"]] == [payload, payload]
    assert again == {**first, "replayed": True}
    assert log.machine.idempotency.bytes < 2_000


def test_a_pop_response_of_the_maximum_size_is_stored() -> None:
    """A popped item has left the queue, so the stored response has the only copy."""
    log = Log("queue")
    payload = b'"' + b"x" * (4 * 1024 * 1024 - 40) + b'"'
    log(Enqueue("q", payload))

    first = log(Pop("q"), "k")
    again = log(Pop("q"), "k")

    assert first["item"] == payload
    assert again == {**first, "replayed": True}


def test_a_long_deadlock_cycle_is_truncated_in_the_response() -> None:
    """A full list of 2,000 long names would be a hundred times larger, and 10,000 names could not be packed."""
    log = Log("lock")

    def name(kind: str, number: int) -> str:
        return f"{kind}{number}".ljust(256, "x")

    count = 2_000
    for number in range(count):
        log(Acquire(name("k", number), name("o", number)))
    for number in range(count - 1):
        log(Acquire(name("k", number + 1), name("o", number), wait_ms=3_600_000, waiter=f"w{number}"))

    refused = log(Acquire(name("k", 0), name("o", count - 1), wait_ms=3_600_000, waiter="last"), "key")

    assert (refused["reason"], refused["cycle_length"], len(refused["cycle"])) == ("deadlock", count, 16)
