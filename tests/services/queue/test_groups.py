"""Messages of one group come in order, one after the other, and hold up nobody else."""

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
from tests.helpers import steps_of
from tests.services.queue.driving import Driver
from tests.services.queue.hosting import Queues, queues


@pytest_asyncio.fixture
async def served(over: Any) -> AsyncIterator[Queues]:
    async with queues(over) as served:
        yield served.upgrade()


def put_in(queue: Driver, *groups: str) -> None:
    """Messages of these groups, each with its place among them."""
    for place, group in enumerate(groups):
        queue(Enqueue("q", b"%d" % place, group=group))


def take(queue: Driver, count: int = 1, **more: Any) -> list[dict[str, Any]]:
    return queue(Dequeue("q", count, **more))["messages"]


def payloads(messages: list[dict[str, Any]]) -> list[int]:
    return [int(each["payload"]) for each in messages]


def test_groups_take_turns() -> None:
    """A group with many messages delays one with a single message by no more than its own turn."""
    queue = Driver()
    put_in(queue, "large", "large", "large", "small", "")

    (first,) = take(queue)
    rest = take(queue, 9)

    assert (payloads([first]), payloads(rest)) == ([0], [3, 4])
    queue(Ack(int(first["msg_id"])))
    assert payloads(take(queue, 9)) == [1]


@pytest.mark.parametrize("is_restarted", [False, True], ids=["going on", "restarted"])
@pytest.mark.parametrize("pause_ms", [0, 5_000])
def test_a_message_that_comes_back_holds_up_its_group_and_nobody_else(pause_ms: int, is_restarted: bool) -> None:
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
def test_the_next_comes_once_one_has_ended(end: Any) -> None:
    """And whoever waits hears of it then, and not before."""
    queue = Driver()
    put_in(queue, "a", "a")
    (first,) = take(queue)
    assert queue.events == [("queue:q", 1)]

    end(queue, int(first["msg_id"]))

    assert queue.events == [("queue:q", 1), ("queue:q", 1)]
    assert payloads(take(queue)) == [1]


def test_one_request_may_bring_several_of_a_group_in_order() -> None:
    """After one of each group. If one of them comes back, it waits for the others, and is the next."""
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


def test_a_message_with_a_delay_holds_nobody_up() -> None:
    """It takes its place in the group when it can be delivered."""
    queue = Driver()
    queue(Enqueue("q", b"0", delay_ms=1_000, group="a"))
    put_in(queue, "", "a")

    assert payloads(take(queue, 9)) == [0, 1]
    queue.advance(1_000)
    assert take(queue, 9) == []
    queue(Extend(3, visibility_ms=500))
    queue.advance(500)
    assert payloads(take(queue, 9)) == [0], "the one that was put in first"


def test_who_has_to_wait_for_a_group_is_not_told_that_too_many_are_with_consumers() -> None:
    queue = Driver()
    queue.machine.limits.set([("in_flight_per_queue_max", 1)])
    put_in(queue, "a", "a")
    take(queue)

    assert queue(Dequeue("q", waits=True)) == {"waiting": True}


def test_what_is_too_old_in_a_group_goes_at_once() -> None:
    """Else each would take an entry of the log, and who asks meanwhile would be told that there is nothing."""
    queue = Driver()
    queue(Configure("q", message_ttl_ms=10_000))
    put_in(queue, *["a"] * 100)
    queue.advance(9_000)
    put_in(queue, "a")
    queue.time_ms += 2_000

    assert payloads(take(queue)) == [0]
    assert queue.machine.store.queues["q"].counters.expired == 100


def test_a_message_with_a_delay_gives_its_group_no_earlier_place() -> None:
    queue = Driver()
    messages = tuple(("q", b"%d" % place, 0, delay_ms, 0) for place, delay_ms in enumerate((9_000, 0, 0)))
    queue(EnqueueBatch(messages, tuple((group, "", False, b"") for group in "aba")))

    assert payloads(take(queue, 9)) == [1, 2]


def test_a_group_costs_as_much_however_many_there_are() -> None:
    """Bytes are counted, and given back."""
    queue = Driver()
    put_in(queue, "a", "ü")

    sizes = [1 + 300 + 200 + text_bytes(group) for group in ("a", "ü")]
    assert queue.machine.used()["bytes_max"] == sum(sizes)
    for message in take(queue, 2):
        queue(Ack(int(message["msg_id"])))
    assert queue.machine.used()["bytes_max"] == 0


async def test_who_wants_several_of_a_group_has_them_in_their_order(served: Queues) -> None:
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


async def test_a_group_waits_until_every_node_knows_of_groups(over: Any) -> None:
    """Older nodes would stop at such an entry."""
    async with queues(over) as served:
        status, answer = await served.post("enq", {"value": 1, "group": "a"})

    assert (status, answer["reason"]) == (503, "not_ready")
    assert KNOWN >= Enqueue.FIELDS_SINCE["group"]


@pytest.mark.parametrize(
    "name", [lambda place: f"group{place}", lambda place: "one"], ids=["many groups", "one large group"]
)
def test_what_groups_hold_does_not_matter_to_the_next_request(name: Callable[[int], str]) -> None:
    """A message of another group goes its whole way, behind 1,000 and behind 20,000."""

    def cost(there: int) -> int:
        queue = Driver()
        more = tuple((name(place), "", False, b"") for place in range(there))
        queue(EnqueueBatch((("q", b"1", 0, 0, 0),) * there, more))
        (first,) = take(queue)

        def go_on() -> None:
            queue(Enqueue("q", b"1", group="new"))
            queue(Ack(int(first["msg_id"])))
            queue(Ack(int(take(queue)[0]["msg_id"])))

        return steps_of(go_on)

    assert cost(20_000) < 1.1 * cost(1_000)
