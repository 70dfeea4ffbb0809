"""Tests long polling. Each message wakes one consumer, and a wait ends on timeout or disconnect."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from mufakat_server.raft.errors import Stopping
from mufakat_server.services.queue.local.consuming import RECHECK_S, consume
from mufakat_server.services.queue.replicated.commands import Configure, Dequeue, Enqueue
from mufakat_server.services.replicated.envelope import encode_command, fingerprint
from tests.helpers import eventually
from tests.services.calls import FakeCall
from tests.services.queue.server import Queues, queues

EMPTY = {"ok": False, "reason": "empty"}


@pytest_asyncio.fixture
async def served(over: Any) -> AsyncIterator[Queues]:
    async with queues(over) as served:
        yield served


async def waiting_consumers(served: Queues, count: int) -> list[asyncio.Task]:
    """Starts `count` more consumers of `q` and returns their tasks when all of them are waiting."""
    body, before = {"queue": "q", "wait": 30}, served.wait_lists.waiting
    tasks = []
    for number in range(before, before + count):
        tasks.append(asyncio.create_task(served.ok("deq", body)))
        await eventually(lambda expected=number + 1: served.wait_lists.waiting == expected)
    return tasks


async def test_waiting_consumer_gets_the_next_ready_message(served: Queues) -> None:
    """A message becomes ready through an enqueue, a nack, the end of a delay or a visibility timeout."""
    for make_ready in ("enq", "delay", "nack", "visibility"):
        if make_ready == "delay":
            await served.ok("enq", {"queue": "q", "value": 1, "delay": 5})
        elif make_ready != "enq":
            await served.ok("enq", {"queue": "q", "value": 1})
            held = await served.ok("deq", {"queue": "q", "visibility": 5})
        (consumer,) = await waiting_consumers(served, 1)

        if make_ready == "enq":
            await served.ok("enq", {"queue": "q", "value": 1})
        elif make_ready == "nack":
            await served.ok("nack", {"msg_id": held["msg_id"]})
        else:
            served.node.log.advance(5000)
        got = await asyncio.wait_for(consumer, 5)

        assert got["payload"] == {"key": None, "value": 1}, make_ready
        assert await served.ok("ack", {"msg_id": got["msg_id"], "receipt": got["receipt"]}) == {"ok": True}


async def test_one_message_wakes_one_consumer(served: Queues) -> None:
    """Three messages for ten waiting consumers cause three dequeues. Consumers are served in arrival order."""
    consumers = await waiting_consumers(served, 10)
    asked = len(served.node.applied)

    for value in range(3):
        await served.ok("push", {"queue": "q", "payload": value})
    answers = [await asyncio.wait_for(consumer, 5) for consumer in consumers[:3]]

    assert [answer["payload"] for answer in answers] == [0, 1, 2]
    assert not any(consumer.done() for consumer in consumers[3:])
    assert len(served.node.applied) == asked + 3 + 3
    for consumer in consumers[3:]:
        consumer.cancel()


async def test_consumer_that_loses_the_race_keeps_waiting(served: Queues) -> None:
    """A consumer on another node takes the message between the wake-up and the dequeue."""
    (consumer,) = await waiting_consumers(served, 1)
    asked = len(served.node.applied)

    served.node.apply(encode_command(Enqueue("q", b'"first"')))
    rival = served.node.apply(encode_command(Dequeue("q")))
    await eventually(lambda: len(served.node.applied) == asked + 3)
    await served.ok("push", {"queue": "q", "payload": "second"})

    assert [message["payload"] for message in rival["messages"]] == [b'"first"']
    assert (await asyncio.wait_for(consumer, 5))["payload"] == "second"


async def test_wait_returns_empty_on_timeout(served: Queues) -> None:
    """The responses are the same as without `wait`."""
    assert await served.ok("deq", {"queue": "q", "wait": 0.05}) == {**EMPTY, "msg_id": None, "payload": None}
    assert await served.ok("deq", {"queue": "q", "wait": 0.05, "max": 2}) == {**EMPTY, "messages": []}
    assert await served.ok("pop", {"queue": "q", "wait": 0.05}) == EMPTY
    assert served.wait_lists.waiting == 0


async def test_polling_an_empty_queue_writes_nothing_to_the_log(served: Queues) -> None:
    """A request with an `Idempotency-Key` does write an entry, because its response must be stored."""
    for path in ("deq", "pop"):
        for wait in (0, 0.01):
            assert (await served.ok(path, {"queue": "q", "wait": wait}))["reason"] == "empty"
    assert served.node.proposed == 0

    await served.ok("deq", {"queue": "q"}, headers={"Idempotency-Key": "k"})
    assert served.node.proposed == 1


async def test_message_is_found_if_its_delay_ended_since_the_last_entry(served: Queues) -> None:
    """The state machine has not seen the current time yet."""
    await served.ok("push", {"queue": "q", "payload": 1, "delay": 5})
    assert (await served.ok("deq", {"queue": "q"}))["reason"] == "empty"

    served.node.log.time_ms += 5_000

    assert (await served.ok("deq", {"queue": "q"}))["payload"] == 1


async def test_disconnected_consumer_leaves_the_wait_list(served: Queues) -> None:
    """The next consumer gets the next message as a first delivery."""
    gone, stays = await waiting_consumers(served, 2)

    gone.cancel()
    await eventually(lambda: served.wait_lists.waiting == 1)
    await served.ok("push", {"queue": "q", "payload": 1})

    assert (await asyncio.wait_for(stays, 5))["delivery"] == 1


async def test_wake_up_passes_from_a_disconnected_consumer_to_the_next(served: Queues) -> None:
    """The disconnect is noticed before the task is cancelled. The next consumer must not need its recheck."""
    call = FakeCall(host=served.host, group="queue")
    gone = asyncio.create_task(consume(call, Dequeue("q", waits=True), 30.0))
    await eventually(lambda: served.wait_lists.waiting == 1)
    (stays,) = await waiting_consumers(served, 1)

    call.gone = True
    await served.ok("push", {"queue": "q", "payload": 1})

    assert (await asyncio.wait_for(stays, RECHECK_S / 2))["delivery"] == 1
    assert "waiting" in await gone


async def test_delivery_to_a_disconnected_client_is_undone(served: Queues) -> None:
    """The client disconnects during replication. The message is ready at once, and the delivery is not counted."""
    await served.ok("push", {"queue": "q", "payload": 1})
    served.node.open.clear()
    asking = asyncio.create_task(served.ok("deq", {"queue": "q"}))
    await eventually(lambda: served.node.proposed == 2)
    asking.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asking
    await eventually(lambda: served.node.deserted)
    queue = served.node.machine.inner.store.queues["q"]

    served.node.open.set()
    await eventually(lambda: queue.counters.delivered == 1 and queue.ready == 1)

    assert (await served.ok("deq", {"queue": "q"}))["delivery"] == 1


async def test_waiting_consumers_get_503_when_the_node_stops(served: Queues) -> None:
    consumers = [
        asyncio.create_task(served.post(path, {"queue": "q", "wait": 600})) for path in ("deq", "pop", "deq")
    ]
    await eventually(lambda: served.wait_lists.waiting == 3)

    served.node.close(Stopping("this node is stopping"))
    answers = await asyncio.wait_for(asyncio.gather(*consumers), 5)

    assert [(status, answer["reason"]) for status, answer in answers] == [(503, "stopping")] * 3


async def test_new_consumers_of_a_stopping_node_get_503(served: Queues) -> None:
    """This includes subscriptions, which would otherwise wait until their stream closes and delay the shutdown."""
    served.node.close(Stopping("this node is stopping"))

    answers = [await served.post(path, {"queue": "q", "wait": 600}) for path in ("deq", "pop")]
    async with served.client.ws_connect("/stream") as socket:
        await socket.receive_json()
        await socket.send_json([[1, "queue.consume", {"queue": "q"}, {"credit": 1}]])
        ((_, *told),) = await asyncio.wait_for(socket.receive_json(), 5)

    assert [(status, answer["reason"]) for status, answer in (*answers, told)] == [(503, "stopping")] * 3


async def test_consumer_finds_a_message_from_an_installed_snapshot(
    served: Queues, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Installing a snapshot emits no events, so waiting consumers recheck periodically."""
    monkeypatch.setattr("mufakat_server.services.queue.local.consuming.RECHECK_S", 0.02)
    async with queues() as other:
        await other.ok("push", {"queue": "q", "payload": 1})
        chunks = list(other.node.machine.snapshot())
    (consumer,) = await waiting_consumers(served, 1)

    served.node.machine.restore(chunks)

    assert (await asyncio.wait_for(consumer, 5))["payload"] == 1


async def put_behind_old_ones(served: Queues) -> None:
    """Enqueues a live message behind more expired messages than five entries can drop."""
    await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": "old"}] * 12})
    served.node.log.advance(60_000)
    await served.ok("push", {"queue": "q", "payload": "fresh"})
    served.node.apply(encode_command(Configure("q", message_ttl_ms=30_000)))


async def put_behind_other_deadlines(served: Queues) -> None:
    """Enqueues a message whose delay has ended, behind more deadlines of another queue than five entries handle."""
    await served.ok("enq_batch", {"queue": "other", "messages": [{"payload": 1, "ttl": 1}] * 12})
    await served.ok("push", {"queue": "q", "payload": "fresh", "delay": 2})
    served.node.log.time_ms += 60_000


@pytest.mark.parametrize("put", [put_behind_old_ones, put_behind_other_deadlines])
@pytest.mark.parametrize(("path", "field"), [("deq", "payload"), ("pop", "item")])
@pytest.mark.parametrize("wait", [0, 0.001, 30])
@pytest.mark.parametrize("headers", [{}, {"Idempotency-Key": "k"}])
async def test_message_is_found_behind_a_backlog_of_expired_messages(
    served: Queues, monkeypatch: pytest.MonkeyPatch, put: Any, path: str, field: str, wait: float, headers: Any
) -> None:
    """An entry drops a bounded number of messages. Reaching that bound must not be reported as an empty queue."""
    monkeypatch.setattr("mufakat_server.services.queue.replicated.machine.DUE_PER_ENTRY_MAX", 2)
    monkeypatch.setattr("mufakat_server.services.queue.local.consuming.RECHECK_S", 3_600)
    await put(served)

    got = await asyncio.wait_for(served.ok(path, {"queue": "q", "wait": wait}, headers=headers), 5)

    assert got.get(field) == "fresh"


async def test_one_request_drops_a_bounded_number_of_messages(
    served: Queues, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The response is 429 `overloaded` and not `empty`. Each retry makes progress."""
    monkeypatch.setattr("mufakat_server.services.queue.replicated.machine.DUE_PER_ENTRY_MAX", 2)
    monkeypatch.setattr("mufakat_server.services.queue.local.consuming.ATTEMPTS_MAX", 2)
    await put_behind_old_ones(served)
    key = {"Idempotency-Key": "k"}

    status, answer = await served.post("deq", {"queue": "q"}, headers=key)
    while status == 429:
        said, (status, answer) = answer["reason"], await served.post("deq", {"queue": "q"}, headers=key)

    assert said == "overloaded"
    assert answer["payload"] == "fresh"


@pytest.mark.parametrize("path", ["deq", "pop"])
async def test_empty_response_is_stored_for_the_idempotency_key(
    served: Queues, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    """A duplicate request may arrive after the response. It must not take a message that no client receives."""
    monkeypatch.setattr("mufakat_server.services.queue.replicated.machine.DUE_PER_ENTRY_MAX", 2)
    key = {"Idempotency-Key": "k"}
    await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": "old", "ttl": 1}] * 12})
    served.node.log.time_ms += 60_000

    first = await served.ok(path, {"queue": "q"}, headers=key)
    await served.ok("push", {"queue": "q", "payload": "for somebody else"})
    again = await served.ok(path, {"queue": "q"}, headers=key)

    assert first["reason"] == "empty"
    assert (again["reason"], again["replayed"]) == ("empty", True)


@pytest.mark.parametrize(("is_there", "told"), [(True, {"payload": 1}), (False, {"reason": "empty"})])
async def test_response_stored_before_an_upgrade_is_replayed(
    served: Queues, is_there: bool, told: dict[str, Any]
) -> None:
    """The previous release proposed a different form of `Dequeue` and also stored empty responses."""
    if is_there:
        await served.ok("push", {"queue": "q", "payload": 1})
    asked = Dequeue("q")
    served.node.apply(encode_command(asked, idempotency_key="k", fingerprint=fingerprint(asked)))
    await served.ok("push", {"queue": "q", "payload": 2})

    answer = await served.ok("deq", {"queue": "q"}, headers={"Idempotency-Key": "k"})

    assert answer["replayed"] is True
    assert told.items() <= answer.items()
