"""Tests that stored entries and snapshots of log version 14 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import Configure, Enqueue, ReportDisk
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_14.msgpack")

COMMANDS = (
    RaiseVersion(13),
    Configure("set before", max_bytes=1 << 30),
    RaiseVersion(14),
    Configure("set after", max_bytes=1 << 30),
    SetLimits((("disk_bytes_max", 2_000), ("memory_bytes_max", 1 << 20))),
    *[Enqueue("full", b"1" * 300)] * 4,
    *[Enqueue("in reserve", b"2" * 300)] * 2,
    ReportDisk("node1", is_short=True),
)


def test_queue_limits_and_the_reserve_are_restored():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks

    queues = log.restored().machine.inner.store.queues

    assert {name: (len(queue), queue.settings.has_max_bytes) for name, queue in queues.items()} == {
        "set before": (0, False),
        "set after": (0, True),
        "full": (3, False),
        "in reserve": (1, False),
    }


if __name__ == "__main__":
    encoded = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([encoded, [*replayed("queue", encoded).machine.snapshot()]]))
