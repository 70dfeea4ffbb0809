"""Tests the snapshot records of the queue service. `test_machine_random` covers restores in general."""

import pytest

from mufakat_server.services.base.replicated.versions import MARKS_SINCE
from mufakat_server.services.queue.replicated.indexes.message_table import MessageTable
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.queue.replicated.model.commands import Configure, Dequeue, Enqueue, EnqueueBatch
from mufakat_server.services.queue.replicated.model.messages import Message


def test_records_are_small(queue):
    """Each record is bounded in message count and in bytes, so that encoding it is fast."""
    queue(EnqueueBatch((("q", b"x", 0, 0, 0),) * 2000))
    for _ in range(5):
        queue(Enqueue("big", b"x" * 200_000))

    batches = [record[1] for record in queue.state() if record[0] == "messages"]

    assert queue.restored().state() == queue.state()
    assert max(map(len, batches)) <= 256
    assert max(sum(len(message[2]) for message in batch) for batch in batches) <= 2 * 256 << 10


@pytest.mark.catches("restored_queue_knows_no_deadlines")
def test_delays_and_visibility_timeouts_end_after_a_restore(queue):
    queue(Enqueue("q", b"delivered"))
    queue(Dequeue("q", visibility_ms=1_000))
    queue(Enqueue("q", b"delayed", delay_ms=1_000))

    messages = queue.restored()(Dequeue("q", 2), 60_000)["messages"]

    assert sorted(each["payload"] for each in messages) == [b"delayed", b"delivered"]


def test_unknown_record_is_rejected():
    """A snapshot of another service or of a newer version must not be loaded partially."""
    with pytest.raises(ValueError, match="unknown record"):
        QueueMachine().restore([["lock", "a"]])


def test_messages_from_an_old_snapshot_follow_the_queue_ttl(queue):
    """The old format stored the queue's TTL in each message, as if it were the message's own TTL."""
    queue.version = MARKS_SINCE - 1
    queue(Configure("q", message_ttl_ms=1_000))
    queue(Enqueue("q", b"1"))
    old = []
    for record in queue.state():
        if record[0] == "queue":
            record = [*record[:2], record[2][:6], record[3][:6]]
        elif record[0] == "messages":
            record = ["messages", [[*fields[:5], fields[4] + 1_000, *fields[6:]] for fields in record[1]]]
        old.append(record)

    machine = QueueMachine()
    machine.restore(old)

    assert list(machine.snapshot()) == queue.state()


def test_a_table_and_its_copy_do_not_see_each_others_writes():
    """Segments are copied on write. The test writes to both sides and also makes a second copy."""
    table = MessageTable()
    messages = [Message("q", b"%d" % number, 0, 0, 0, 0, 0, 0, 0) for number in range(5000)]
    table.put_run(range(500), messages[:500])
    begun = table.copy()
    table.put_run(range(500, 5000), messages[500:])

    copy = table.copy()
    table.remove(7)
    table.put(8, messages[0])
    second = table.copy()
    copy.put(9, messages[0])
    copy.remove(4999)
    table.remove(10)

    assert [each for _, each in begun.items()] == messages[:500]
    assert [table.get(number) for number in (7, 8, 9, 10)] == [None, messages[0], messages[9], None]
    assert [copy.get(number) for number in (7, 8, 9, 10)] == [messages[7], messages[8], messages[0], messages[10]]
    assert [second.get(number) for number in (7, 8, 9, 10)] == [None, messages[0], messages[9], messages[10]]
    assert (len(table), len(copy), len(second)) == (4998, 4999, 4999)
