"""Tests the stored responses of idempotency keys, in the cases that tests/released/data/logs does not contain."""

from mufakat_server.common.wire import MESSAGE_BYTES_MAX
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated import idempotency
from mufakat_server.services.base.replicated.idempotency import (
    KEEP_MS,
    ROW_OVERHEAD_BYTES,
    IdempotencyTable,
    result_of,
)
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.queue.replicated.model.commands import Enqueue, Pop
from tests.services.log import Log

LARGEST = b'"' + b"x" * (4 * 1024 * 1024 - 40) + b'"'


def kept(table: IdempotencyTable, key: str, answer: dict, time_ms: int = 0, waiter: str | None = None) -> None:
    table.keep(ApplyContext(1, time_ms), key, b"f", answer, waiter=waiter)


def test_a_lowered_limit_is_reached_in_bounded_steps(monkeypatch):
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
    assert log.machine.idempotency.forgotten_early == 9


def test_the_byte_count_stays_exact_after_settle_removal_and_restore():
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


def test_an_oversized_response_is_stored_as_a_placeholder():
    """The response is too large to pack. An exception would stop every node, and again after each restart."""
    table = IdempotencyTable()

    kept(table, "k", {"ok": True, "item": b"x" * MESSAGE_BYTES_MAX})

    assert result_of(table.find("k", 0)) == {"ok": True, "answer": "not_kept"}


def test_an_expired_key_counts_as_new_before_it_is_removed(monkeypatch):
    monkeypatch.setattr(idempotency, "FORGOTTEN_PER_ENTRY_MAX", 0)
    log = Log("queue")
    log(Enqueue("q", b"1"), "k")
    log.time_ms += KEEP_MS

    again = log(Enqueue("q", b"1"), "k")

    assert again == {"ok": True, "msg_id": "2"}


def test_a_pop_response_of_the_maximum_size_is_stored():
    """A popped item has left the queue, so the stored response has the only copy."""
    log = Log("queue")
    log(Enqueue("q", LARGEST))

    first = log(Pop("q"), "k")
    again = log(Pop("q"), "k")

    assert first["item"] == LARGEST
    assert again == {**first, "replayed": True}
