"""Tests that stored entries and snapshots of log version 9 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command, fingerprint
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import Dequeue, Enqueue, EnqueueBatch, Extend, Reject
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from mufakat_server.services.queue.replicated.schedules.commands import Schedule
from mufakat_server.services.queue.replicated.sweeps.commands import ContinueSweep, StartSweep
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_9.msgpack")
FIRST = Enqueue("q", b"1", dedup_id="a")
GROUPED = Enqueue("q", b"2", group="g")
COMMANDS = (
    (RaiseVersion(9), None),
    (SetLimits((("idempotency_keys_max", 1), ("dedup_bytes_max", 1 << 20))), None),
    (FIRST, "order"),
    (GROUPED, "~auto.1"),
    (GROUPED, "recent"),
    (Enqueue("q", b"3", delay_ms=90_000), None),
    (Dequeue("q", 2), None),
    (Reject(1), None),
    (Extend(2, last_attempt=True), None),
    (Move("q", "to", 0, 0), None),
    (Schedule("s", "q", b"4", 0, 0, 0, "", "UTC", 1_000, "last", 5, 1_005, "g", "once"), None),
    (EnqueueBatch((("b", b"5", 0, 0, 0),) * 1001), None),
    (StartSweep("purge", ("b", (0,), 0, 0)), None),
)


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    assert list(replayed("queue", entries).machine.snapshot()) == chunks
    log = replayed("queue", entries).restored()
    store = log.machine.inner.store

    assert log(FIRST, "order")["replayed"] and log(GROUPED, "~auto.1")["replayed"] and log(FIRST)["duplicate"]
    log(ContinueSweep(1))
    log(MoveOn((Step(1, 0, 10),)), passed_ms=30_000)
    assert (
        log.machine.inner.features.sweeps.get(1).done,
        log.machine.inner.features.moves.get(1).moved,
        list(store.queues["q"].dead),
    ) == (1001, 1, [1, 2])


if __name__ == "__main__":
    encoded = [
        encode_command(each, idempotency_key=key, fingerprint=key and fingerprint(each)) for each, key in COMMANDS
    ]
    STORED.write_bytes(pack([encoded, list(replayed("queue", encoded).machine.snapshot())]))
