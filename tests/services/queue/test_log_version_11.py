"""Tests that stored entries and snapshots of log version 11 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import Dequeue, Enqueue, Extend
from mufakat_server.services.queue.replicated.schedules.commands import Fire, Firing, Schedule
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_11.msgpack")


def schedule(name, dedup_id=""):
    return Schedule(name, "jobs", b"1", 0, 0, 0, "", "UTC", 1_000, "all", 0, 1_000, dedup_id=dedup_id)


COMMANDS = (
    RaiseVersion(10),
    schedule("once", dedup_id="once"),
    Fire((Firing("once", 1, (1_000, 2_000), 0, 2_000, 3_000),), 0),
    Dequeue("jobs"),
    RaiseVersion(11),
    schedule("always"),
    Fire(
        (Firing("once", 2, (3_000,), 0, 3_000, 4_000), Firing("always", 3, (1_000, 2_000), 0, 2_000, 3_000)),
        0,
        (b'{"n":1}', b'{"n":2}', b'{"n":3}'),
    ),
    Enqueue("jobs", b"2", priority=9),
    Dequeue("jobs", 2),
    Extend(4),
)


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    assert list(replayed("queue", entries).machine.snapshot()) == chunks
    machine = replayed("queue", entries).restored().machine.inner
    store = machine.store
    jobs = store.queues["jobs"]

    assert [store.messages[each].details.headers for each in (1, 2, 3)] == [b"", b'{"n":2}', b'{"n":3}']
    # The delivery and the skipped run of version 10 are not recorded.
    assert (sorted(jobs.in_flight), [*jobs.running]) == ([1, 2, 4], [4, 2])
    assert (machine.features.schedules.get("once").skipped, jobs.counters.skipped_runs) == (2, 1)


if __name__ == "__main__":
    encoded = [encode_command(each) for each in COMMANDS]
    STORED.write_bytes(pack([encoded, list(replayed("queue", encoded).machine.snapshot())]))
