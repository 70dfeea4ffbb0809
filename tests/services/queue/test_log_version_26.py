"""Tests that stored entries and snapshots of log version 26 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import Configure, Dequeue, Enqueue, Extend, GiveBack
from mufakat_server.services.queue.replicated.model.jobs import Tracking
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_26.msgpack")

COMMANDS = (
    RaiseVersion(26),
    Configure("jobs", max_deliveries=1),
    Enqueue("jobs", b"1", ttl_ms=60_000),
    Enqueue("jobs", b"2", tracking=Tracking(60_000)),
    Enqueue("jobs", b"3"),
    Dequeue("jobs", 3, 1_000),
    Extend(1, "1", 1, interrupted=True),
    Extend(2, "2", 1_000, last_attempt=True, interrupted=True),
    GiveBack(((2, "2"), (3, "3")), seen=True),
)


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks

    restored = log.restored()
    early, late = (restored(Dequeue("jobs", 3), passed_ms=each)["messages"] for each in (0, 1_000))

    assert [(each["msg_id"], each["delivery"]) for each in early] == [("1", 1)]
    assert [(each["msg_id"], each["delivery"]) for each in late] == [("2", 1)]


if __name__ == "__main__":
    encoded = [encode_command(each) for each in COMMANDS]
    STORED.write_bytes(pack([encoded, list(replayed("queue", encoded).machine.snapshot())]))
