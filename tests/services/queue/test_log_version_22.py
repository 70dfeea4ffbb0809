"""Tests that stored entries and snapshots of log version 22 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import Cancel, Configure, Dequeue, Enqueue, Nack
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_22.msgpack")

COMMANDS = (
    RaiseVersion(22),
    Configure("jobs", group_concurrency=0, max_deliveries=2),
    *(Enqueue("jobs", b"1", priority, group="a") for priority in (9, 9, 9, 0)),
    Dequeue("jobs", 3),
    Nack(1, "1", 1, unseen=True, hold="group", snooze=True),
    Nack(2, "2", 1_000, unseen=True, snooze=True),
    # A hold without the flag uses an attempt, and keeps its place.
    Nack(3, "3", 1, hold="group"),
    Enqueue("jobs", b"1", group="a"),
    Cancel((4,), "other"),
)


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks

    delivered = log.restored()(Dequeue("jobs", 10), passed_ms=1_000)["messages"]

    assert [each["msg_id"] for each in delivered][:4] == ["3", "2", "4", "1"]
    assert [(each["delivery"], "last_attempt" in each) for each in delivered] == [(2, True), *[(1, False)] * 4]


if __name__ == "__main__":
    encoded = [encode_command(each) for each in COMMANDS]
    STORED.write_bytes(pack([encoded, list(replayed("queue", encoded).machine.snapshot())]))
