"""Tests message headers and queue labels. The programs in `tests/released` cover their ordinary use."""

from mufakat_server.services.queue.replicated.model.commands import Configure, Delete, Dequeue, Enqueue
from mufakat_server.services.queue.replicated.model.limits import LABEL_BYTES_PER_QUEUE_MAX


def test_replayed_result_contains_the_complete_delivery(queue):
    """The stored result omits the headers, because they can be read from the message."""
    queue(Enqueue("q", b"1", headers=b'{"n":1}'))
    command = Dequeue("q")
    answer = queue(command)
    kept = queue.machine.to_store(answer)

    assert kept["messages"][0].keys() == {"msg_id", "payload", "receipt", "delivery", "queue", "visibility", "age_s"}
    assert queue.machine.repeat(queue.entry(), command, kept) == answer


def test_label_bytes_are_limited_per_queue_and_in_total(queue, monkeypatch):
    """A change that shrinks the labels is always accepted."""
    long = "x" * (LABEL_BYTES_PER_QUEUE_MAX - 201)

    def label(name: str, **labels: str | None) -> bool:
        return queue(Configure(name, labels=tuple(labels.items())))["ok"]

    assert label("q", a=long)
    assert not label("q", b="")
    monkeypatch.setattr(
        "mufakat_server.services.queue.replicated.admission.capacity.LABEL_BYTES_MAX", LABEL_BYTES_PER_QUEUE_MAX + 300
    )
    assert not label("other", a="x" * 300)
    assert "other" not in queue.machine.store.queues, "a rejected command changes nothing"
    assert label("q", a=long[1:])
    restored = queue.restored().machine.store
    assert restored.label_bytes == queue.machine.store.label_bytes == LABEL_BYTES_PER_QUEUE_MAX - 1
    queue(Delete("q"))
    assert queue.machine.store.label_bytes == 0
    assert label("other", a="x" * 300)


async def test_message_without_headers_has_no_headers_field(served):
    headers = {"trace": "4bf9", "n": [1, 2.50]}
    messages = [{"payload": 1, "headers": headers}, {"payload": 2}, {"payload": 3, "headers": {}}]
    await served.ok("enq_batch", {"messages": messages})

    _, peeked = await served.get("peek")
    taken = [await served.ok("deq") for _ in messages]

    for shown in (peeked["messages"], taken):
        assert [each.get("headers", "absent") for each in shown] == [headers, "absent", "absent"]


async def test_config_changes_only_the_labels_that_it_mentions_and_can_unset_the_dead_letter_queue(served):
    await served.ok("config", {"dead_letter_queue": "failed", "labels": {"b": "2", "a": "1"}})
    await served.ok("config", {"labels": {"b": None, "c": "3"}})
    await served.ok("config", {"dead_letter_queue": ""})

    settings = (await served.get("stats"))[1]["settings"]

    assert (settings["labels"], settings["dead_letter_queue"]) == ({"a": "1", "c": "3"}, None)
