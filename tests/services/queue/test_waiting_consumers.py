"""Consumers that wait, over HTTP: woken once per message, ended with their time or their client."""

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
from tests.services.calls import LoneCall
from tests.services.queue.hosting import Queues, queues

EMPTY = {"ok": False, "reason": "empty"}


@pytest_asyncio.fixture
async def served(over: Any) -> AsyncIterator[Queues]:
    async with queues(over) as served:
        yield served


async def waiting_consumers(served: Queues, count: int) -> list[asyncio.Task]:
    """So many consumers of `q` more, all asleep in their line."""
    body, before = {"queue": "q", "wait": 30}, served.room.waiting
    tasks = []
    for number in range(before, before + count):
        tasks.append(asyncio.create_task(served.ok("deq", body)))
        await eventually(lambda expected=number + 1: served.room.waiting == expected)
    return tasks


async def test_a_waiting_consumer_gets_the_message_that_comes(served: Queues) -> None:
    """By enq, by a nack, by the end of a delay and of a visibility."""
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
    """Ten wait, three messages come: three more proposals, three answers, in order of arrival."""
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


async def test_a_consumer_that_was_beaten_to_it_goes_on_waiting(served: Queues) -> None:
    """Another node's consumer took the message between the wake-up and the asking."""
    (consumer,) = await waiting_consumers(served, 1)
    asked = len(served.node.applied)

    served.node.apply(encode_command(Enqueue("q", b'"first"')))
    rival = served.node.apply(encode_command(Dequeue("q")))
    await eventually(lambda: len(served.node.applied) == asked + 3)
    await served.ok("push", {"queue": "q", "payload": "second"})

    assert [message["payload"] for message in rival["messages"]] == [b'"first"']
    assert (await asyncio.wait_for(consumer, 5))["payload"] == "second"


async def test_a_wait_in_vain_ends_empty_in_its_time(served: Queues) -> None:
    """The same answers as without waiting."""
    assert await served.ok("deq", {"queue": "q", "wait": 0.05}) == {**EMPTY, "msg_id": None, "payload": None}
    assert await served.ok("deq", {"queue": "q", "wait": 0.05, "max": 2}) == {**EMPTY, "messages": []}
    assert await served.ok("pop", {"queue": "q", "wait": 0.05}) == EMPTY
    assert served.room.waiting == 0


async def test_to_find_nothing_writes_nothing_to_the_log(served: Queues) -> None:
    """With an `Idempotency-Key` the answer is kept, so it does."""
    for path in ("deq", "pop"):
        for wait in (0, 0.01):
            assert (await served.ok(path, {"queue": "q", "wait": wait}))["reason"] == "empty"
    assert served.node.proposed == 0

    await served.ok("deq", {"queue": "q"}, headers={"Idempotency-Key": "k"})
    assert served.node.proposed == 1


async def test_a_message_is_found_whose_delay_is_over_before_an_entry_says_so(served: Queues) -> None:
    """Nothing has told the machine of the time."""
    await served.ok("push", {"queue": "q", "payload": 1, "delay": 5})
    assert (await served.ok("deq", {"queue": "q"}))["reason"] == "empty"

    served.node.log.time_ms += 5_000

    assert (await served.ok("deq", {"queue": "q"}))["payload"] == 1


async def test_nothing_stays_for_a_client_that_went_away(served: Queues) -> None:
    """Its place is given up at once and the next message goes to the next consumer, as a first delivery."""
    gone, stays = await waiting_consumers(served, 2)

    gone.cancel()
    await eventually(lambda: served.room.waiting == 1)
    await served.ok("push", {"queue": "q", "payload": 1})

    assert (await asyncio.wait_for(stays, 5))["delivery"] == 1


async def test_a_wake_up_goes_on_from_a_client_that_went_away(served: Queues) -> None:
    """The node knows that the client has hung up before the consumer is told so: the next one in line looks at
    once, and not only when it looks by itself."""
    call = LoneCall(host=served.host, group="queue")
    gone = asyncio.create_task(consume(call, Dequeue("q", waits=True), 30.0))
    await eventually(lambda: served.room.waiting == 1)
    (stays,) = await waiting_consumers(served, 1)

    call.gone = True
    await served.ok("push", {"queue": "q", "payload": 1})

    assert (await asyncio.wait_for(stays, RECHECK_S / 2))["delivery"] == 1
    assert "waiting" in await gone


async def test_a_delivery_for_a_client_that_went_away_is_given_back(served: Queues) -> None:
    """It was replicated while the client left: the message is ready again at once, and the delivery not counted."""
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


async def test_whoever_waits_at_a_node_that_stops_is_told_so_at_once(served: Queues) -> None:
    """Consumers of both kinds; nothing is delivered to them any more."""
    consumers = [
        asyncio.create_task(served.post(path, {"queue": "q", "wait": 600})) for path in ("deq", "pop", "deq")
    ]
    await eventually(lambda: served.room.waiting == 3)

    served.node.close(Stopping("this node is stopping"))
    answers = await asyncio.wait_for(asyncio.gather(*consumers), 5)

    assert [(status, answer["reason"]) for status, answer in answers] == [(503, "stopping")] * 3


async def test_whoever_comes_to_a_node_that_stops_is_told_so_at_once(served: Queues) -> None:
    """Also a consumer that stays: it would lie there until its stream is closed, and hold up the node's end."""
    served.node.close(Stopping("this node is stopping"))

    answers = [await served.post(path, {"queue": "q", "wait": 600}) for path in ("deq", "pop")]
    async with served.client.ws_connect("/stream") as socket:
        await socket.receive_json()
        await socket.send_json([[1, "queue.consume", {"queue": "q"}, {"credit": 1}]])
        ((_, *told),) = await asyncio.wait_for(socket.receive_json(), 5)

    assert [(status, answer["reason"]) for status, answer in (*answers, told)] == [(503, "stopping")] * 3


async def test_a_consumer_notices_a_machine_that_a_snapshot_replaced(
    served: Queues, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A snapshot that is installed on this node brings no events: who waits looks by itself."""
    monkeypatch.setattr("mufakat_server.services.queue.local.consuming.RECHECK_S", 0.02)
    async with queues() as other:
        await other.ok("push", {"queue": "q", "payload": 1})
        chunks = list(other.node.machine.snapshot())
    (consumer,) = await waiting_consumers(served, 1)

    served.node.machine.restore(chunks)

    assert (await asyncio.wait_for(consumer, 5))["payload"] == 1


async def put_behind_old_ones(served: Queues) -> None:
    """One message that can be delivered, behind more that are past their time than five entries drop."""
    await served.ok("enq_batch", {"queue": "q", "messages": [{"payload": "old"}] * 12})
    served.node.log.advance(60_000)
    await served.ok("push", {"queue": "q", "payload": "fresh"})
    served.node.apply(encode_command(Configure("q", message_ttl_ms=30_000)))


async def put_behind_other_deadlines(served: Queues) -> None:
    """One message whose delay is over, behind more deadlines of another queue than five entries handle."""
    await served.ok("enq_batch", {"queue": "other", "messages": [{"payload": 1, "ttl": 1}] * 12})
    await served.ok("push", {"queue": "q", "payload": "fresh", "delay": 2})
    served.node.log.time_ms += 60_000


@pytest.mark.parametrize("put", [put_behind_old_ones, put_behind_other_deadlines])
@pytest.mark.parametrize(("path", "field"), [("deq", "payload"), ("pop", "item")])
@pytest.mark.parametrize("wait", [0, 0.001, 30])
@pytest.mark.parametrize("headers", [{}, {"Idempotency-Key": "k"}])
async def test_a_message_is_found_however_much_there_is_to_drop_before_it(
    served: Queues, monkeypatch: pytest.MonkeyPatch, put: Any, path: str, field: str, wait: float, headers: Any
) -> None:
    """One entry drops a bounded number of messages. What it does not come to is no empty queue."""
    monkeypatch.setattr("mufakat_server.services.queue.replicated.machine.DUE_PER_ENTRY_MAX", 2)
    monkeypatch.setattr("mufakat_server.services.queue.local.consuming.RECHECK_S", 3_600)
    await put(served)

    got = await asyncio.wait_for(served.ok(path, {"queue": "q", "wait": wait}, headers=headers), 5)

    assert got.get(field) == "fresh"


async def test_one_request_drops_so_many_messages_and_no_more(
    served: Queues, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is told to come again, and not that the queue is empty. Who comes again gets further."""
    monkeypatch.setattr("mufakat_server.services.queue.replicated.machine.DUE_PER_ENTRY_MAX", 2)
    monkeypatch.setattr("mufakat_server.services.queue.local.consuming.ASKED_MAX", 2)
    await put_behind_old_ones(served)
    key = {"Idempotency-Key": "k"}

    status, answer = await served.post("deq", {"queue": "q"}, headers=key)
    while status == 429:
        said, (status, answer) = answer["reason"], await served.post("deq", {"queue": "q"}, headers=key)

    assert said == "overloaded"
    assert answer["payload"] == "fresh"


@pytest.mark.parametrize("path", ["deq", "pop"])
async def test_that_nothing_was_there_is_kept(
    served: Queues, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    """Another try of the same request may come later than the answer: it must not take a message for nobody."""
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
async def test_an_answer_that_was_kept_before_an_upgrade_is_given_again(
    served: Queues, is_there: bool, told: dict[str, Any]
) -> None:
    """Nodes of the release before asked with other words, and kept that a queue was empty."""
    if is_there:
        await served.ok("push", {"queue": "q", "payload": 1})
    asked = Dequeue("q")
    served.node.apply(encode_command(asked, idempotency_key="k", fingerprint=fingerprint(asked)))
    await served.ok("push", {"queue": "q", "payload": 2})

    answer = await served.ok("deq", {"queue": "q"}, headers={"Idempotency-Key": "k"})

    assert answer["replayed"] is True
    assert told.items() <= answer.items()
