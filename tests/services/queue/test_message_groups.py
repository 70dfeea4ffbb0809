"""Tests message groups, which deliver their messages one at a time, in order, without blocking other messages."""

from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
import pytest_asyncio

from mufakat_server.services.queue.replicated.commands import (
    Ack,
    Cancel,
    Configure,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    Extend,
    GiveBack,
    Nack,
    Reject,
)
from mufakat_server.services.replicated.limits import text_bytes
from mufakat_server.services.replicated.versions import KNOWN
from tests.helpers import count_instructions
from tests.services.queue.driver import Driver
from tests.services.queue.server import Queues, queues


@pytest_asyncio.fixture
async def served(over: Any) -> AsyncIterator[Queues]:
    async with queues(over) as served:
        yield served.upgrade()


def put_in(queue: Driver, *groups: str) -> None:
    """Enqueues one message for each given message group. The payload is the index of the message."""
    for place, group in enumerate(groups):
        queue(Enqueue("q", b"%d" % place, group=group))


def take(queue: Driver, count: int = 1, **more: Any) -> list[dict[str, Any]]:
    return queue(Dequeue("q", count, **more))["messages"]


def payloads(messages: list[dict[str, Any]]) -> list[int]:
    return [int(each["payload"]) for each in messages]


def test_message_groups_are_served_fairly() -> None:
    """A large message group delays a small one by at most one message."""
    queue = Driver()
    put_in(queue, "large", "large", "large", "small", "")

    (first,) = take(queue)
    rest = take(queue, 9)

    assert (payloads([first]), payloads(rest)) == ([0], [3, 4])
    queue(Ack(int(first["msg_id"])))
    assert payloads(take(queue, 9)) == [1]


@pytest.mark.parametrize("is_restarted", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("pause_ms", [0, 5_000])
def test_requeued_message_blocks_only_its_own_message_group(pause_ms: int, is_restarted: bool) -> None:
    queue = Driver()
    put_in(queue, "a", "a", "b")
    (first,) = take(queue)
    queue(Nack(int(first["msg_id"]), delay_ms=pause_ms))
    if is_restarted:
        queue = queue.restored()

    during = payloads(take(queue, 9))
    queue.advance(pause_ms)
    after = payloads(take(queue, 9))

    assert (during, after) == (([2], [0]) if pause_ms else ([0, 2], []))


@pytest.mark.parametrize(
    "end",
    [
        lambda queue, id: queue(Ack(id)),
        lambda queue, id: queue(Reject(id)),
        lambda queue, id: (queue(Cancel((id,))), queue(Nack(id))),
    ],
    ids=["ack", "reject", "cancel"],
)
def test_next_message_is_ready_when_the_previous_one_ends(end: Any) -> None:
    """Waiting consumers are woken at that moment and not earlier."""
    queue = Driver()
    put_in(queue, "a", "a")
    (first,) = take(queue)
    assert queue.events == [("queue:q", 1)]

    end(queue, int(first["msg_id"]))

    assert queue.events == [("queue:q", 1), ("queue:q", 1)]
    assert payloads(take(queue)) == [1]


def test_one_request_can_get_several_messages_of_a_message_group_in_order() -> None:
    """Each message group is served once first. A requeued message waits for the other deliveries of its group."""
    queue = Driver()
    put_in(queue, "a", "a", "a", "a", "b", "b")

    taken = take(queue, 5, several=True)
    ids = [int(each["msg_id"]) for each in taken]
    queue(GiveBack(((ids[0], taken[0]["receipt"]),)))

    assert payloads(taken) == [0, 4, 1, 5, 2]
    assert take(queue, 9) == []
    for message_id in ids[1:]:
        queue(Ack(message_id))
    assert payloads(take(queue, 9, several=True)) == [0, 3]


def test_delayed_message_does_not_block_its_message_group() -> None:
    """The message joins its message group when the delay ends."""
    queue = Driver()
    queue(Enqueue("q", b"0", delay_ms=1_000, group="a"))
    put_in(queue, "", "a")

    assert payloads(take(queue, 9)) == [0, 1]
    queue.advance(1_000)
    assert take(queue, 9) == []
    queue(Extend(3, visibility_ms=500))
    queue.advance(500)
    assert payloads(take(queue, 9)) == [0], "the message that was enqueued first"


def test_consumer_blocked_by_a_message_group_gets_no_in_flight_limit_error() -> None:
    queue = Driver()
    queue.machine.limits.set([("in_flight_per_queue_max", 1)])
    put_in(queue, "a", "a")
    take(queue)

    assert queue(Dequeue("q", waits=True)) == {"waiting": True}


def test_expired_messages_of_a_message_group_are_dropped_together() -> None:
    """Otherwise each message would need its own log entry, and consumers would see an empty queue in the meantime."""
    queue = Driver()
    queue(Configure("q", message_ttl_ms=10_000))
    put_in(queue, *["a"] * 100)
    queue.advance(9_000)
    put_in(queue, "a")
    queue.time_ms += 2_000

    assert payloads(take(queue)) == [0]
    assert queue.machine.store.queues["q"].counters.expired == 100


def test_delayed_message_does_not_move_its_message_group_forward() -> None:
    queue = Driver()
    messages = tuple(("q", b"%d" % place, 0, delay_ms, 0) for place, delay_ms in enumerate((9_000, 0, 0)))
    queue(EnqueueBatch(messages, tuple((group, "", False, b"") for group in "aba")))

    assert payloads(take(queue, 9)) == [1, 2]


def test_message_group_bytes_are_counted_and_freed() -> None:
    queue = Driver()
    put_in(queue, "a", "ü")

    sizes = [1 + 300 + 200 + text_bytes(group) for group in ("a", "ü")]
    assert queue.machine.used()["bytes_max"] == sum(sizes)
    for message in take(queue, 2):
        queue(Ack(int(message["msg_id"])))
    assert queue.machine.used()["bytes_max"] == 0


async def test_several_per_group_delivers_messages_in_order(served: Queues) -> None:
    messages = [{"payload": number, "group": "customer-7"} for number in range(3)]
    await served.ok("enq_batch", {"messages": messages})

    one = await served.ok("deq", {})
    nothing = await served.ok("deq", {"wait": 0.01})
    stats = (await served.get("stats"))[1]
    _, page = await served.get("peek", state="ready")
    await served.ok("nack", {"msg_id": one["msg_id"]})
    several = await served.ok("deq", {"max": 5, "several_per_group": True})

    assert (one["payload"], nothing["reason"], stats["ready"], stats["held_up"]) == (0, "empty", 2, 2)
    assert [(each["payload"], each["group"]) for each in page["messages"]] == [(1, "customer-7"), (2, "customer-7")]
    assert [each["payload"] for each in several["messages"]] == [0, 1, 2]


async def test_message_groups_are_rejected_until_all_nodes_are_upgraded(over: Any) -> None:
    """Older nodes would stop at the unknown log entry."""
    async with queues(over) as served:
        status, answer = await served.post("enq", {"value": 1, "group": "a"})

    assert (status, answer["reason"]) == (503, "not_ready")
    assert KNOWN >= Enqueue.FIELDS_SINCE["group"]


@pytest.mark.parametrize(
    "name", [lambda place: f"group{place}", lambda place: "one"], ids=["many groups", "one large group"]
)
def test_request_cost_is_independent_of_the_message_group_backlog(name: Callable[[int], str]) -> None:
    """Measures enqueue, delivery and ack with a backlog of 1,000 and of 20,000 messages."""

    def cost(there: int) -> int:
        queue = Driver()
        more = tuple((name(place), "", False, b"") for place in range(there))
        queue(EnqueueBatch((("q", b"1", 0, 0, 0),) * there, more))
        (first,) = take(queue)

        def go_on() -> None:
            queue(Enqueue("q", b"1", group="new"))
            queue(Ack(int(first["msg_id"])))
            queue(Ack(int(take(queue)[0]["msg_id"])))

        return count_instructions(go_on)

    assert cost(20_000) < 1.1 * cost(1_000)
