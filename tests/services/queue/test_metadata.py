"""Tests message headers, queue labels and the creation of queues."""

from mufakat_server.services.queue.replicated import queries
from mufakat_server.services.queue.replicated.commands import Configure, Delete, Dequeue, Enqueue, EnqueueBatch
from mufakat_server.services.queue.replicated.limits import LABEL_BYTES_PER_QUEUE_MAX


def test_replayed_result_contains_the_complete_delivery(queue):
    """The stored result omits the headers, because they can be read from the message."""
    queue(Enqueue("q", b"1", headers=b'{"n":1}'))
    command = Dequeue("q")
    answer = queue(command)
    kept = queue.machine.to_store(answer)

    assert kept["messages"][0].keys() == {"msg_id", "payload", "receipt", "delivery", "queue"}
    assert queue.machine.repeat(queue.entry(), command, kept) == answer


def test_configure_keeps_labels_that_it_does_not_mention(queue):
    queue(Configure("q", labels=(("b", "2"), ("a", "1"))))
    queue(Configure("q", labels=(("b", None), ("c", "3"))))
    queue(Configure("q", max_dead=1))

    settings = queries.describe(queue.restored().machine.store, "q", queue.time_ms)["settings"]
    assert settings["labels"] == {"a": "1", "c": "3"}
    assert queue(Configure("q", begins=True)) == {"ok": False, "reason": "exists"}
    assert queue(Configure("new", begins=True)) == {"ok": True}


def test_command_with_begins_false_does_not_create_a_queue(queue):
    """Otherwise a request for a queue that was just deleted would create the queue again, without its settings."""
    message = ("q", b"1", 0, 0, 0)
    gone = {"ok": False, "reason": "queue_gone"}
    assert queue(Configure("q", max_dead=1, begins=False)) == gone
    assert queue(EnqueueBatch((message,), begins=False)) == gone
    assert not queue.machine.store.queues

    queue(Configure("q"))
    assert queue(Configure("q", max_dead=1, begins=False)) == {"ok": True}
    assert queue(EnqueueBatch((message,), begins=False))["ok"]
    assert queue(EnqueueBatch((message, ("r", *message[1:])), begins=False)) == gone
    assert len(queue.machine.store.queues["q"]) == 1


def test_label_bytes_are_limited_per_queue_and_in_total(queue, monkeypatch):
    """A change that shrinks the labels is always accepted."""
    long = "x" * (LABEL_BYTES_PER_QUEUE_MAX - 201)

    def label(name: str, **labels: str | None) -> bool:
        return queue(Configure(name, labels=tuple(labels.items())))["ok"]

    assert label("q", a=long)
    assert not label("q", b="")
    monkeypatch.setattr(
        "mufakat_server.services.queue.replicated.capacity.LABEL_BYTES_MAX", LABEL_BYTES_PER_QUEUE_MAX + 300
    )
    assert not label("other", a="x" * 300)
    assert "other" not in queue.machine.store.queues, "a rejected command changes nothing"
    assert label("q", a=long[1:])
    restored = queue.restored().machine.store
    assert restored.label_bytes == queue.machine.store.label_bytes == LABEL_BYTES_PER_QUEUE_MAX - 1
    queue(Delete("q"))
    assert queue.machine.store.label_bytes == 0
    assert label("other", a="x" * 300)


async def test_headers_are_returned_with_the_message(served):
    """Covers every enqueue operation. A message without headers has no `headers` field in the response."""
    about = {"headers": {"trace": "4bf9", "n": [1, 2.50]}}
    await served.ok("enq", {"value": 1, **about})
    await served.ok("push", {"queue": "default", "payload": 2, **about})
    messages = [{"payload": 3, **about}, {"payload": 4}, {"payload": 5, "headers": {}}]
    await served.ok("enq_batch", {"messages": messages})
    _, peeked = await served.get("peek")
    taken = await served.ok("deq", {"max": 4})
    done = await served.ok("ack", {"msg_id": "1", "then": [{"payload": 6, **about}]})

    assert [each.get("headers") for each in peeked["messages"]] == [about["headers"]] * 3 + [None] * 2
    assert [each.get("headers") for each in taken["messages"]] == [about["headers"]] * 3 + [None]
    assert "headers" not in await served.ok("deq")
    last = await served.ok("deq")
    assert (last["msg_id"], last["headers"]) == (done["msg_ids"][0], about["headers"])


async def test_config_sets_labels_and_the_dead_letter_queue(served):
    labels = {"team": "post", "old": "1"}
    await served.ok("config", {"queue": "mail", "dead_letter_queue": "failed", "labels": labels})
    await served.ok("config", {"queue": "mail", "labels": {"old": None}})
    await served.ok("push", {"queue": "mail", "payload": 1})
    got = await served.ok("deq", {"queue": "mail"})
    await served.ok("reject", {"msg_id": got["msg_id"], "reason": "no such address"})
    _, peeked = await served.get("peek", queue="failed")
    _, listed = await served.get("list")

    assert {each["queue"]: each["settings"]["labels"] for each in listed["queues"]} == {
        "mail": {"team": "post"},
        "failed": {},
    }
    assert [each["settings"]["dead_letter_queue"] for each in listed["queues"]] == [None, "failed"]
    assert (peeked["messages"][0]["source"], peeked["messages"][0]["failed"]["reason"]) == ("mail", "no such address")
    _, stats = await served.get("stats", queue="mail")
    assert (stats["dead"], stats["dead_lettered_total"], stats["moved_total"]) == (0, 1, 1)
    await served.ok("config", {"queue": "mail", "dead_letter_queue": ""})
    assert (await served.get("stats", queue="mail"))[1]["settings"]["dead_letter_queue"] is None
