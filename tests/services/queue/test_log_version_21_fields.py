"""Tests that `group` and `until_started` keep their meaning in stored entries and snapshots of log version 21.
Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.commands import Dequeue, Enqueue, rows_of
from mufakat_server.services.queue.replicated.model.messages import READY
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from mufakat_server.services.queue.replicated.schedules.commands import Schedule
from mufakat_server.services.queue.replicated.sweeps.commands import StartSweep, fields_of
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_21_fields.msgpack")


def change(dedup_id):
    return Enqueue("pages", b"1", dedup_id=dedup_id, until_done=True, until_started=True)


COMMANDS = (
    RaiseVersion(21),
    *(Enqueue("jobs", b"1", group=group) for group in "ababcc"),
    Dequeue("jobs", 2),
    commands.Reject(1),
    commands.Reject(2),
    StartSweep("redrive", fields_of(commands.Redrive("jobs", group="a"))),
    StartSweep("purge", fields_of(commands.Purge("jobs", (READY,), group="b"))),
    Move("jobs", "paused", 0, 1, "c"),
    MoveOn((Step(1, 0, 1),)),
    commands.ConfigureGroup("paused", "c", paused=True),
    Enqueue("paused", b"1", group="c"),
    Move("paused", "other", 0, 1),
    change("x"),
    Dequeue("pages"),
    commands.EnqueueBatch(*rows_of([change("x")]), until_started=(True,)),
    commands.AckThen(10, None, *rows_of([change("y")]), until_started=(True,)),
    Schedule("s", "pages", b"1", 0, 0, 0, "", "UTC", 1_000, "all", 0, 1_000, dedup_id="z", until_started=True),
    Dequeue("pages"),
)


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    assert list(replayed("queue", entries).machine.snapshot()) == chunks
    log = replayed("queue", entries).restored()
    store = log.machine.inner.store

    log(MoveOn((Step(1, 1, 9), Step(2, 0, 9))))

    left = {id: each.queue for id, each in store.messages.items() if each.group}
    assert left == {1: "jobs", 2: "jobs", 3: "jobs", 5: "other", 6: "paused", 9: "other"}
    assert ["duplicate" in log(change(each)) for each in "xy"] == [False, True]
    assert log.machine.inner.features.schedules.get("s").said.until_started


if __name__ == "__main__":
    encoded = [encode_command(each) for each in COMMANDS]
    STORED.write_bytes(pack([encoded, list(replayed("queue", encoded).machine.snapshot())]))
