"""Tests `queue.deq` and `queue.consume` with `queues` or `prefix`. `test_turns` covers the order of the queues."""

import asyncio

import pytest

from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.queue.replicated.delivery import stored_lists
from mufakat_server.services.queue.replicated.model.commands import DequeueFromSet
from mufakat_server.services.queue.replicated.model.limits import QUEUES_PER_LIST_MAX
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from tests.helpers import eventually
from tests.services.queue.consumer import Consumer
from tests.services.queue.server import queues

LIST, PREFIX = {"queues": ["c:a", "c:b"]}, {"prefix": "c:"}
both_kinds = pytest.mark.parametrize("source", [LIST, PREFIX], ids=["list", "prefix"])


async def put(served, *names):
    await served.ok("enq_batch", {"messages": [{"queue": name, "payload": name} for name in names]})


@both_kinds
async def test_long_poll_gets_the_first_message_of_a_new_queue_and_writes_nothing_before(served, source):
    poll = asyncio.create_task(served.ok("deq", {**source, "wait": 30}))
    await eventually(lambda: served.wait_lists.waiting)
    assert served.node.proposed == 0

    await put(served, "other", "c:b")

    assert (await poll)["queue"] == "c:b"


@both_kinds
async def test_each_message_gets_the_visibility_timeout_of_its_queue(served, source):
    await served.ok("config", {"queue": "c:a", "visibility": 5})
    await put(served, "c:a", "c:b")
    await served.ok("deq", {**source, "max": 2})

    served.node.log.advance(6_000)

    assert [each["queue"] for each in (await served.ok("deq", {**source, "max": 2}))["messages"]] == ["c:a"]


@both_kinds
async def test_retry_with_an_idempotency_key_gets_the_same_messages(served, source):
    """The first attempt stores the list, so the retry is proposed without the names."""
    await put(served, "c:a", "c:b", "c:a")
    body, key = {**source, "max": 2}, {"Idempotency-Key": "k"}

    first, again = await served.ok("deq", body, headers=key), await served.ok("deq", body, headers=key)

    assert again == {**first, "replayed": True}
    assert (await served.post("deq", {"queues": ["c:b"], "max": 2}, headers=key))[1][
        "reason"
    ] == "idempotency_key_reused"


@both_kinds
async def test_subscription_has_one_credit_for_all_its_queues(source):
    async with queues() as served:
        await put(served.upgrade(), "c:a", "c:a", "c:a", "c:b")
        consumer = await Consumer.connect(served, 3, source=source)
        await eventually(lambda: len(consumer.messages) == 3)

        assert consumer.payloads == ["c:a", "c:b", "c:a"]
        assert (await served.get("stats", queue="c:a"))[1]["ready"] == 1
        await consumer.close()


async def test_list_is_written_to_the_log_once(served):
    await put(served, "c:a", "c:a", "c:a")
    served.node.applied.clear()

    for names in (["c:a", "unused"], ["c:a", "unused"], ["unused", "c:a", "unused"]):
        assert (await served.ok("deq", {"queues": names}))["queue"] == "c:a"

    assert [b"unused" in entry for entry in served.node.applied] == [True, False, False]


@pytest.mark.parametrize("headers", [{}, {"Idempotency-Key": "k"}])
async def test_list_that_is_evicted_during_the_request_is_written_again(served, monkeypatch, headers):
    monkeypatch.setattr(stored_lists, "LISTS_BYTES_MAX", 1)
    await put(served, "c:a", "c:b")
    await served.ok("deq", LIST)
    served.node.open.clear()
    proposed, asking = served.node.proposed, asyncio.create_task(served.ok("deq", LIST, headers=headers))
    await eventually(lambda: served.node.proposed > proposed)

    served.node.apply(encode_command(DequeueFromSet(*QueueSet.of_list(["other"]))))
    served.node.open.set()

    assert (await asking)["queue"] == "c:b"


@pytest.mark.parametrize(
    "body",
    [
        {"queue": "default", **LIST},
        {"queue": "q", **PREFIX},
        {**LIST, **PREFIX},
        {**PREFIX, "strict": True},
        {"strict": True},
        {"prefix": ""},
        {"queues": []},
        {"queues": "c:a"},
        {"queues": ["c:a", ""]},
        {"queues": ["c:a"] * (QUEUES_PER_LIST_MAX + 1)},
    ],
    ids=lambda body: str(body)[:50],
)
async def test_invalid_source_is_rejected(served, body):
    assert (await served.post("deq", body))[0] == 400
