"""Tests that stored entries and snapshots of log version 18 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import (
    Configure,
    ConfigureGroup,
    DequeueFromSet,
    Enqueue,
    Nack,
    Reject,
)
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_18.msgpack")
BOTH = QueueSet.of_list(("limited", "plain"))

COMMANDS = (
    RaiseVersion(18),
    Configure("plain"),
    Configure(
        "limited", concurrency=9, per_second=0.5, burst=8, group_concurrency=2, group_per_second=1, group_burst=3
    ),
    ConfigureGroup("limited", "paused", concurrency=1, per_second=2, burst=3, paused=True),
    *(Enqueue("limited", b"1", group=group) for group in ("held", "held", "a", "a", "a", "paused")),
    *[Enqueue("plain", b"2")] * 4,
    DequeueFromSet(*BOTH, max=4),
    Nack(1, delay_ms=5_000, hold="group"),
    DequeueFromSet(BOTH.key, max=1),
    Nack(4),
    Reject(3, hold="queue", delay_ms=1),
)


def test_turns_lists_limits_and_holds_are_restored():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks
    log = log.restored()

    now, later = (log(DequeueFromSet(BOTH.key, max=9), passed_ms=ms)["messages"] for ms in (1, 5_000))

    assert [int(each["msg_id"]) for each in now] == [9, 4, 10]
    assert [int(each["msg_id"]) for each in later] == [1, 5, 2]


if __name__ == "__main__":
    log = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([log, [*replayed("queue", log).machine.snapshot()]]))
