"""Tests the upgrade from log version 0 (release `fc3f489`). No data that the old rules would keep may be lost.

The recorded logs in tests/released/data/logs include an upgrade. These are the cases that they do not contain.
"""

import gc

from mufakat_server.common.wire import pack
from mufakat_server.raft.state_machine import VERSION_0
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.lock.replicated.commands import Acquire, Release
from mufakat_server.services.queue.replicated.model.commands import Configure, Enqueue, Pop
from tests.helpers import count_instructions
from tests.services.log import Log

DAY_MS = 86_400_000


class Version0Log(Log):
    """A log that starts at version 0."""

    def __init__(self, group: str) -> None:
        super().__init__(group, VERSION_0)

    def end_version0(self) -> None:
        assert self(RaiseVersion(KNOWN)) == {"ok": True, "version": KNOWN}


def test_a_backup_that_a_later_release_took_at_version_0_keeps_the_old_rules():
    """Releases up to 0.4.0 served at version 0. They put the version in front of the state in a backup."""
    log, restored = Version0Log("queue"), Log("queue").machine
    log(Enqueue("q", b"1"))

    restored.restore([pack([pack({"version": VERSION_0})]), *log.machine.snapshot()])

    assert (restored.version, [*restored.snapshot()]) == (VERSION_0, [*log.machine.snapshot()])


# Queues


def test_a_message_without_expiry_still_never_expires():
    """The message was enqueued before its queue had a TTL. The current rules would apply that TTL to it."""
    log = Version0Log("queue")
    log(Enqueue("q", b'"endless"'))
    log(Configure("q", message_ttl_ms=DAY_MS))
    log(Enqueue("q", b'"ends"'))

    log.end_version0()
    due_ms = log.machine.next_due_ms()
    log.advance(2 * DAY_MS)

    assert due_ms is not None and due_ms <= log.time_ms
    assert log.machine.next_due_ms() is None
    assert [log(Pop("q")).get("item") for _ in range(2)] == [b'"endless"', None]


def test_unused_queues_are_kept():
    log = Version0Log("queue")
    log(Enqueue("q", b"1"))
    log(Pop("q"))

    log.end_version0()
    log(Enqueue("new", b"1"))
    log(Pop("new"))
    log.advance(3 * DAY_MS)

    assert list(log.machine.inner.store.queues) == ["q"]


# Locks


def test_a_retry_of_a_waiting_request_is_cancelled_and_can_be_sent_again():
    """In version 0, only the node that received the retry knows which waiter it depends on."""
    log = Version0Log("lock")
    log(Acquire("k", "holder"))
    log(Acquire("k", "a", wait_ms=DAY_MS, waiter="w1"), key="key")
    log(Acquire("k", "a", wait_ms=DAY_MS, waiter="w2"), key="key")

    log.end_version0()
    told = [(told.waiter, told.answer["reason"]) for topic, told in log.events if topic == "lock.told"]
    again = log(Acquire("k", "a", wait_ms=DAY_MS, waiter="w2"), key="key")
    log(Release("k", "holder"))

    assert told == [("w2", "cancelled")]
    assert again == {"waiting": True, "waiter": "w1", "replayed": True}
    assert [told.waiter for topic, told in log.events if topic == "lock.told"] == ["w1", "w2"]


# Cost of the upgrade


def upgrade_cost(locks: int) -> int:
    """Counts the instructions of the upgrade entry, in a group with `locks` held locks and stored responses."""
    log = Version0Log("lock")
    for number in range(locks):
        log(Acquire(f"k{number}", "me"), key=f"key{number}")
    # The garbage collector could run finalizers of objects from other tests.
    gc.disable()
    try:
        return count_instructions(log.end_version0)
    finally:
        gc.enable()


def test_upgrade_cost_does_not_grow_with_locks_and_stored_responses():
    """A busy group stores 100,000 responses. Work for each one would stall all nodes at once and lose the leader."""
    upgrade_cost(locks=1)  # warm-up

    assert upgrade_cost(locks=10) == upgrade_cost(locks=1_000)
