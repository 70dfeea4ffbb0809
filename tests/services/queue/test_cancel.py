"""Tests a cancellation that names its queue."""

import pytest

from mufakat_server.services.queue.replicated.model.commands import Dequeue, Enqueue, Reject

IDS = ["1", "2", "3", "4", "5", "99"]


def fill(served):
    """Queue `a` gets a dead, a running, a ready and a delayed message. Message 5 is in queue `b`."""
    sends = *[Enqueue("a", b"1")] * 3, Enqueue("a", b"1", delay_ms=60_000), Enqueue("b", b"1")
    for command in (*sends, Dequeue("a", 2), Reject(1)):
        served.node.log.apply(command)
    return served.node.machine.inner.store.messages


@pytest.mark.parametrize(
    ("fields", "states", "left"),
    [
        ({"queue": "a"}, "dead in_flight cancelled cancelled not_found not_found", [1, 2, 5]),
        ({"queue": "b"}, "not_found not_found not_found not_found cancelled not_found", [1, 2, 3, 4]),
        ({}, "not_found in_flight cancelled cancelled cancelled not_found", [1, 2]),
    ],
)
async def test_each_state_tells_what_happened_in_the_named_queue(served, fields, states, left):
    messages = fill(served)

    results = (await served.ok("cancel", {"msg_ids": IDS, **fields}))["results"]

    assert results == [{"msg_id": id, "state": state} for id, state in zip(IDS, states.split(), strict=True)]
    assert ([id for id, _ in messages.items()], messages[2].is_cancelled) == (left, "in_flight" in states)


@pytest.mark.parametrize("queue", ["", None])
async def test_the_queue_is_never_dropped_from_a_request(served, queue):
    messages = fill(served)

    response = await served.post("cancel", {"msg_ids": IDS, "queue": queue})

    assert (response[0], len(messages)) == (400, 5)
