"""Tests long polling. Each message wakes one consumer, and a wait ends on timeout or disconnect."""

import asyncio

import pytest

from mufakat_server.raft.errors import Stopping
from mufakat_server.services.base.replicated.envelope import encode_command, fingerprint
from mufakat_server.services.queue.local.consuming import consume
from mufakat_server.services.queue.local.parts import local_queues
from mufakat_server.services.queue.replicated.model.commands import Configure, Dequeue, Enqueue
from tests.helpers import eventually
from tests.services.calls import FakeCall
from tests.services.queue.server import Queues
from tests.tiers import STREAM_AT_NIGHT

EMPTY = {"ok": False, "reason": "empty"}


@pytest.fixture
def served(not_upgraded):
    """Waiting must also work during a rolling upgrade."""
    return not_upgraded


async def waiting_consumers(served: Queues, count: int) -> list[asyncio.Task]:
    """Starts `count` more consumers of `q` and returns their tasks when all of them are waiting."""
    body, before = {"queue": "q", "wait": 30}, served.wait_lists.waiting
    tasks = []
    for number in range(before, before + count):
        tasks.append(asyncio.create_task(served.ok("deq", body)))
        await eventually(lambda expected=number + 1: served.wait_lists.waiting == expected)
    return tasks


async def test_waiting_consumer_gets_the_next_ready_message(served):
    """The message becomes ready through the end of its delay, a visibility timeout and a nack."""
    await served.ok("push", {"queue": "q", "payload": 1, "delay": 5})

    for delivery in (1, 2, 3):
        (consumer,) = await waiting_consumers(served, 1)
        if delivery < 3:
            served.node.log.advance(30_000)
        else:
            await served.ok("nack", {"msg_id": "1", "receipt": "2", "delay": 0})

        assert (await asyncio.wait_for(consumer, 5))["delivery"] == delivery


async def test_one_message_wakes_one_consumer(served):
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


async def test_consumer_that_loses_the_race_keeps_waiting(served):
    """A consumer on another node takes the message between the wake-up and the dequeue."""
    (consumer,) = await waiting_consumers(served, 1)
    asked = len(served.node.applied)

    served.node.open.clear()
    served.node.apply(encode_command(Enqueue("q", b'"first"')))
    await eventually(lambda: served.node.proposed == 1)
    rival = served.node.apply(encode_command(Dequeue("q")))
    served.node.open.set()
    await eventually(lambda: len(served.node.applied) == asked + 3)
    await served.ok("push", {"queue": "q", "payload": "second"})

    assert [message["payload"] for message in rival["messages"]] == [b'"first"']
    assert (await asyncio.wait_for(consumer, 5))["payload"] == "second"


async def test_polling_an_empty_queue_writes_nothing_to_the_log(served):
    """A request with an `Idempotency-Key` does write an entry, because its response must be stored."""
    for wait in (0, 0.01):
        assert await served.ok("deq", {"queue": "q", "wait": wait}) == {**EMPTY, "msg_id": None, "payload": None}
        assert await served.ok("deq", {"queue": "q", "wait": wait, "max": 2}) == {**EMPTY, "messages": []}
        assert await served.ok("pop", {"queue": "q", "wait": wait}) == EMPTY
    assert (served.node.proposed, served.wait_lists.waiting) == (0, 0)

    await served.ok("deq", {"queue": "q"}, headers={"Idempotency-Key": "k"})
    assert served.node.proposed == 1


async def test_message_is_found_if_its_delay_ended_since_the_last_entry(served):
    """The state machine has not seen the current time yet."""
    await served.ok("push", {"queue": "q", "payload": 1, "delay": 5})
    assert (await served.ok("deq", {"queue": "q"}))["reason"] == "empty"

    served.node.log.time_ms += 5_000

    assert (await served.ok("deq", {"queue": "q"}))["payload"] == 1


async def test_disconnected_consumer_leaves_the_wait_list(served):
    """The next consumer gets the next message as a first delivery."""
    gone, stays = await waiting_consumers(served, 2)

    gone.cancel()
    await eventually(lambda: served.wait_lists.waiting == 1)
    await served.ok("push", {"queue": "q", "payload": 1})

    assert (await asyncio.wait_for(stays, 5))["delivery"] == 1


async def test_wake_up_passes_from_a_disconnected_consumer_to_the_next(served):
    """The disconnect is noticed before the task is cancelled."""
    call = FakeCall(host=served.host, group="queue")
    gone = asyncio.create_task(consume(call, Dequeue("q", waits=True), 30.0))
    await eventually(lambda: served.wait_lists.waiting == 1)
    (stays,) = await waiting_consumers(served, 1)

    call.gone = True
    await served.ok("push", {"queue": "q", "payload": 1})

    assert (await asyncio.wait_for(stays, 5))["delivery"] == 1
    assert "waiting" in await gone


@pytest.mark.catches("delivery_decided_for_nobody_stays_out", "delivery_to_nobody_counts")
async def test_delivery_to_a_disconnected_client_is_undone(served):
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
    await eventually(lambda: queue.counters.delivered == 1)
    await local_queues(served.host).undelivered.flush()

    assert (await served.ok("deq", {"queue": "q"})).get("delivery") == 1


async def test_waiting_and_new_consumers_get_503_when_the_node_stops(served):
    """This includes subscriptions, which would otherwise wait until their stream closes and delay the shutdown."""
    body = {"queue": "q", "wait": 600}
    waiting = asyncio.gather(*[served.post(path, body) for path in ("deq", "pop", "deq")])
    await eventually(lambda: served.wait_lists.waiting == 3)

    served.node.close(Stopping("this node is stopping"))

    answers = await asyncio.wait_for(waiting, 5)
    answers += [await served.post(path, body) for path in ("deq", "pop")]
    async with served.client.ws_connect("/stream") as socket:
        await socket.receive_json()
        await socket.send_json([[1, "queue.consume", {"queue": "q"}, {"credit": 1}]])
        ((_, *told),) = await asyncio.wait_for(socket.receive_json(), 5)

    assert [(status, answer["reason"]) for status, answer in (*answers, told)] == [(503, "stopping")] * 6


async def test_consumer_finds_a_message_from_an_installed_snapshot(served):
    (consumer,) = await waiting_consumers(served, 1)

    with served.node.behind_a_snapshot():
        served.node.apply(encode_command(Enqueue("q", b"1")))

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


@STREAM_AT_NIGHT
@pytest.mark.parametrize("put", [put_behind_old_ones, put_behind_other_deadlines])
@pytest.mark.parametrize("path", ["deq", "pop"])
@pytest.mark.parametrize("wait", [0, 0.001, 30])
@pytest.mark.parametrize("headers", [{}, {"Idempotency-Key": "k"}])
async def test_message_is_found_behind_a_backlog_of_expired_messages(served, monkeypatch, put, path, wait, headers):
    """An entry drops a bounded number of messages. Reaching that bound must not be reported as an empty queue."""
    monkeypatch.setattr("mufakat_server.services.queue.replicated.machine.DUE_PER_ENTRY_MAX", 2)
    await put(served)

    got = await asyncio.wait_for(served.ok(path, {"queue": "q", "wait": wait}, headers=headers), 5)

    assert got.get("payload" if path == "deq" else "item") == "fresh"


async def test_one_request_drops_a_bounded_number_of_messages(served, monkeypatch):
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
async def test_empty_response_is_stored_for_the_idempotency_key(served, monkeypatch, path):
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
async def test_response_stored_before_an_upgrade_is_replayed(served, is_there, told):
    """The previous release proposed a different form of `Dequeue` and also stored empty responses."""
    if is_there:
        await served.ok("push", {"queue": "q", "payload": 1})
    asked = Dequeue("q")
    served.node.apply(encode_command(asked, idempotency_key="k", fingerprint=fingerprint(asked)))
    await served.ok("push", {"queue": "q", "payload": 2})

    answer = await served.ok("deq", {"queue": "q"}, headers={"Idempotency-Key": "k"})

    assert answer["replayed"] is True
    assert told.items() <= answer.items()
