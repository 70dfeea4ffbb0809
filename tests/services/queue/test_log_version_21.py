"""Tests that stored entries and snapshots of log version 21 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Cancel,
    Configure,
    Dequeue,
    DequeueFromSet,
    Enqueue,
    Extend,
    Nack,
    Reject,
)
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_21.msgpack")

COMMANDS = (
    RaiseVersion(20),
    Configure("jobs", group_concurrency=2, group_per_second=0.001, group_burst=9, dead_letter_queue="jobs:dead"),
    *(
        Enqueue("jobs", b"1", priority, group=group)
        for group, priority in zip("aaaabbb", (0, 0, 0, 0, 0, 0, 5), strict=True)
    ),
    *(Enqueue("jobs", b"1", 9) for _ in range(2)),
    Dequeue("jobs", 5),
    Reject(8),
    *(Nack(message_id, delay_ms=60_000) for message_id in (1, 2)),
    Cancel((9,)),
    RaiseVersion(21),
    Extend(9, visibility_ms=600_000),
    Dequeue("jobs:dead"),
    Nack(8, reason="inspected"),
    Configure("jobs", dead_letter_queue="", group_per_second=0),
)


def test_the_rules_of_delivery_are_restored():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks
    log = log.restored()

    delivered = log(DequeueFromSet("jobs", max=10))["messages"]

    assert [each["msg_id"] for each in delivered] == ["7", "3", "4"]
    assert log.machine.inner.store.dispatcher.usage.bucket_bytes == 0
    assert log(Ack(9), passed_ms=100_000)["ok"]


if __name__ == "__main__":
    log = [*map(encode_command, COMMANDS)]
    STORED.write_bytes(pack([log, [*replayed("queue", log).machine.snapshot()]]))
