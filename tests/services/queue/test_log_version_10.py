"""Tests that stored entries and snapshots of log version 10 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import (
    Configure,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    Nack,
    Reject,
)
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_10.msgpack")


def batch(queue):
    """Returns one message more than a step of a sweep removes."""
    return EnqueueBatch(((queue, b"1", 0, 0, 0),) * 1001)


COMMANDS = (
    RaiseVersion(9),
    batch("old"),
    StartSweep("delete", ("old", False, 0, 0)),
    RaiseVersion(10),
    batch("purged"),
    Enqueue("purged", b"2", priority=9),
    Dequeue("purged"),
    StartSweep("purge", ("purged", (0,), 0, 0)),
    Nack(2003),
    Enqueue("from", b"3"),
    Dequeue("from"),
    batch("deleted"),
    StartSweep("delete", ("deleted", False, 0, 0)),
    Configure("from", dead_letter_queue="deleted"),
    Configure("deleted", paused=True),
    Reject(2005),
)


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    assert list(replayed("queue", entries).machine.snapshot()) == chunks
    log = replayed("queue", entries).restored()
    store = log.machine.inner.store

    for sweep_id in (1, 2, 3):
        log(ContinueSweep(sweep_id))

    assert [each.done for each in log.machine.inner.features.sweeps.ended.values()] == [1001] * 3
    assert [(id, each.queue) for id, each in store.messages.items()] == [(2003, "purged"), (2005, "deleted")]
    assert ("old" in store.queues, store.queues["deleted"].settings.paused) == (False, True)


if __name__ == "__main__":
    encoded = [encode_command(each) for each in COMMANDS]
    STORED.write_bytes(pack([encoded, list(replayed("queue", encoded).machine.snapshot())]))
