"""Tests that stored entries and snapshots of log version 23 keep their meaning. Running the module stores them."""

from pathlib import Path

from mufakat_server.common.wire import pack, unpack
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.queue.replicated.model.commands import AckThen, Cancel, Configure, Dequeue, Enqueue, Nack
from mufakat_server.services.queue.replicated.model.messages import DEAD
from tests.services.log import replayed

STORED = Path(__file__).with_name("log_version_23.msgpack")
FOUR_DAYS_MS = 345_600_000
BY_SQS = (("sqs/CreatedTimestamp", "1"),)
FOLLOW_UP = (("next", b"1", 0, 0, 0),)

COMMANDS = (
    RaiseVersion(22),
    Configure("default of sqs", message_ttl_ms=FOUR_DAYS_MS, labels=BY_SQS, group_concurrency=1),
    Configure("given", message_ttl_ms=60_000, labels=BY_SQS),
    Configure("not of sqs", message_ttl_ms=FOUR_DAYS_MS),
    RaiseVersion(23),
    Configure("given later", message_ttl_ms=FOUR_DAYS_MS, labels=BY_SQS, group_concurrency=1),
    *(Enqueue("jobs", b"1", ttl_ms=ttl_ms) for ttl_ms in (1_000, 1_000, 8, 0)),
    Dequeue("jobs", 4),
    Nack(1, "1", unseen=True, interrupted=True),
    Nack(2, "2", unseen=True),
    Nack(3, "3", reason="boom"),
    Cancel((4,)),
    AckThen(4, "4", FOLLOW_UP),
    Enqueue("jobs", b"1"),
    Enqueue("jobs", b"1"),
)


def test_stored_entries_and_snapshot_give_the_same_state():
    entries, chunks = unpack(STORED.read_bytes())
    log = replayed("queue", entries)
    assert list(log.machine.snapshot()) == chunks

    restored = log.restored()
    restored(Dequeue("none"), passed_ms=1_000)

    store = restored.machine.inner.store
    assert [id for id, message in store.messages.items() if message.state == DEAD] == [1, 3]
    assert {name: (each.settings.message_ttl_ms, each.settings.chosen) for name, each in store.queues.items()} == {
        "default of sqs": (0, ()),
        "given": (60_000, ()),
        "not of sqs": (FOUR_DAYS_MS, ()),
        "given later": (FOUR_DAYS_MS, ("group_concurrency",)),
        "jobs": (0, ()),
    }


if __name__ == "__main__":
    encoded = [encode_command(each) for each in COMMANDS]
    STORED.write_bytes(pack([encoded, list(replayed("queue", encoded).machine.snapshot())]))
