"""Tests that stored entries and snapshots of log version 21 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.commands import Configure, Dequeue, Enqueue
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_21.msgpack")

COMMANDS = (
    RaiseVersion(20),
    Configure("jobs", group_concurrency=2),
    *(Enqueue("jobs", b"1", group=group) for group in "aaab"),
    RaiseVersion(21),
    Dequeue("jobs"),
)


def test_a_backlog_from_before_the_raise_is_restored():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks

    delivered = log.restored()(Dequeue("jobs", 10))["messages"]

    assert [each["msg_id"] for each in delivered] == ["4", "2"]


if __name__ == "__main__":
    log = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([log, [*replayed("queue", log).machine.snapshot()]]))
