"""Tests that stored entries and snapshots of log version 25 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.batches.commands import CancelBatch, CloseBatch, Final, OpenBatch
from mufakat_server.services.queue.replicated.inspection import batches, jobs
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    AckBatch,
    AckThen,
    Cancel,
    Configure,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    Extend,
    Pop,
    Purge,
    Redrive,
    Reject,
)
from mufakat_server.services.queue.replicated.model.jobs import Returned, Tracking
from mufakat_server.services.queue.replicated.model.messages import READY
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_25.msgpack")
HOUR_MS = 3_600_000
LARGE = b"%600d" % 1


def member(batch, key="one"):
    return Tracking(batch=batch, member=key)


def finals(*conditions):
    return tuple(Final("finals", b"1", when, ttl_ms=HOUR_MS, keep_ms=HOUR_MS) for when in conditions)


COMMANDS = (
    RaiseVersion(25),
    Configure("kept", keep_ms=HOUR_MS, dead_letter_queue="failed"),
    # The ids 1 to 9.
    Enqueue("kept", b"1", dedup_id="named", tracking=Tracking(2 * HOUR_MS, is_kept_id=True)),
    EnqueueBatch((("kept", LARGE, 0, 0, 0),) * 8),
    Dequeue("kept", 6),
    Extend(1, progress=b"50"),
    Ack(1, returned=Returned(b'"small"')),
    AckBatch(((2, None), (3, None)), (Returned(LARGE), Returned(b"", "too large"))),
    *(Reject(id, reason="first") for id in (4, 5, 6)),
    Pop("kept"),
    Cancel((8,)),
    Purge("kept", (READY,)),
    Dequeue("failed", 2),
    Ack(4),
    Reject(5, reason="second"),
    Redrive("failed", ids=(6,)),
    # The ids 10 to 14.
    OpenBatch("open"),
    OpenBatch("succeeded", finals("succeeded", "failed"), "open"),
    Enqueue("members", b"1", tracking=member("succeeded")),
    CloseBatch("succeeded"),
    Pop("members"),
    OpenBatch("failed", finals("succeeded")),
    Enqueue("members", b"1", tracking=member("failed")),
    CloseBatch("failed"),
    Dequeue("members"),
    Reject(14),
    # The ids 15 to 17.
    OpenBatch("running", finals("ended")),
    Enqueue("members", b"1", tracking=member("running")),
    CloseBatch("running"),
    Dequeue("members"),
    AckThen(16, None, (("members", b"1", 0, 0, 0),), tracking=(member("running", "two"),)),
    OpenBatch("cancelled"),
    CancelBatch("cancelled"),
    OpenBatch("cancelling"),
    EnqueueBatch((("many", b"1", 0, 0, 0),) * 210, tracking=tuple(member("cancelling", str(n)) for n in range(210))),
    CancelBatch("cancelling"),
)
STATES = ("open", "running", "succeeded", "failed", "cancelling", "cancelled")


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks

    restored = log.restored()

    store = restored.machine.inner.store
    table = store.batches
    assert {id: jobs.state_of(each) for id, each in store.messages.items() if id < 18} == {
        1: "done", 2: "done", 3: "done", 4: "dead", 5: "dead", 6: "ready", 7: "done", 8: "cancelled", 9: "purged",
        10: "ready", 11: "skipped", 13: "dead", 14: "dead", 15: "waiting", 17: "ready",
    }  # fmt: skip
    assert (jobs.result_of(store, 1), len(jobs.result_of(store, 2))) == (b'"small"', len(LARGE))
    assert (jobs.id_named(store, "kept", "named"), store.messages[5].cause) == (1, "first")
    assert tuple(batches.state_of(table, table.named(name)) for name in STATES) == STATES
    assert (restored.machine.used()["memory_bytes_max"], table.bytes) == (36_204, 42_821)
    restored.advance(1)
    assert batches.state_of(table, table.named("cancelling")) == "cancelled"


if __name__ == "__main__":
    encoded = [encode_command(each) for each in COMMANDS]
    STORED.write_bytes(pack([encoded, list(replayed("queue", encoded).machine.snapshot())]))
