"""Tests that stored entries and snapshots of log version 24 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.room import AMPLE, SetRoom
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import (
    Configure,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    KeepQueues,
    Pop,
    ReachDate,
    Reject,
)
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn
from mufakat_server.services.queue.replicated.sweeps.commands import StartSweep
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_24.msgpack")


def batch(name, count, delay_ms=0, **fields):
    return EnqueueBatch(((name, b"1", 0, delay_ms, 0),) * count, **fields)


COMMANDS = (
    RaiseVersion(23),
    Enqueue("mixed", b'"old"'),
    RaiseVersion(24),
    Configure("mixed", group_concurrency=2),
    *(Enqueue("mixed", b'"%s"' % group.encode(), group=group) for group in ("", "a", "b")),
    Enqueue("mixed", b'"urgent"', 5, group="a"),
    *(Enqueue("moved", b"1", group="busy") for _ in range(2)),
    Dequeue("moved"),
    Move("moved", "to", 0, 0, as_of=(8, 2, 0)),
    MoveOn(((1, 0, 9),)),
    Configure("awaited"),
    KeepQueues(("awaited",)),
    batch("deleted", 1_002),
    StartSweep("delete", ("deleted",)),
    batch("dated", 401, dates_ms=(5,) * 401),
    ReachDate(5),
    SetRoom(AMPLE, 125_000),
    Enqueue("dated", b'"refused"'),
    Dequeue("dated"),
    Reject(1_010, reason="x" * 1_000),
    SetRoom(AMPLE, AMPLE),
    SetLimits((("memory_bytes_max", 1 << 20),)),
    batch("due", 101, 1),
    Dequeue("none"),
)


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks

    restored = log.restored()

    inner = restored.machine.inner
    kinds = {record[0] for record in inner.snapshot()}
    assert kinds >= {"reserving", "turns", "parked", "skipped", "due", "dated"}
    assert (len(inner.store.queues["dated"]), inner.store.messages[1_010].details.failure.reason) == (
        401,
        "x" * 45 + "...",
    )
    assert inner.features.sweeps.running[1].ids == [1_008, 1_009]
    assert inner.used()["memory_bytes_max"] == 487_849
    assert [restored(Pop("mixed"))["item"] for _ in range(5)] == [b'"urgent"', b'"old"', b'"a"', b'"b"', b'""']


if __name__ == "__main__":
    encoded = [encode_command(each) for each in COMMANDS]
    STORED.write_bytes(pack([encoded, list(replayed("queue", encoded).machine.snapshot())]))
