"""Tests `WaitLists`, a node's wait lists of consumers. `test_waiting_consumers` covers waiting over HTTP."""

import asyncio
from math import inf

import pytest

from mufakat_server.common.api_error import ApiError
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.queue.local import waiting
from mufakat_server.services.queue.replicated.model.commands import Configure, Dequeue, Enqueue, Pop
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from tests.services.queue.server import LoneNode

AB, AC, PREFIX = QueueSet.of_list(["a", "b"]), QueueSet.of_list(["a", "c"]), QueueSet.of_prefix("a")


class Room:
    """Consumers that wait at one node. A woken consumer does nothing until the test tells it to."""

    def __init__(self):
        self.node = LoneNode()
        self.node.log.apply(RaiseVersion(KNOWN))
        self.lists = waiting.WaitLists(self.node, heartbeat_ms=50)
        #: Waiter -> its place in the wait list, and its latest sleep.
        self.places, self.sleeps = {}, {}

    async def join(self, source):
        place = self.lists.waiter_in(source)
        waiter = place.__enter__()
        self.places[waiter] = place
        await self.sleep(waiter)
        return waiter

    async def sleep(self, waiter):
        self.sleeps[waiter] = asyncio.create_task(self.lists.wait(waiter, inf))
        await asyncio.sleep(0)

    async def leave(self, waiter):
        self.sleeps[waiter].cancel()
        await asyncio.wait([self.sleeps[waiter]])
        self.places.pop(waiter).__exit__(None, None, None)

    async def send(self, *queues):
        for queue in queues:
            self.node.log.apply(Enqueue(queue, b"1"))
        await asyncio.sleep(0)

    def awake(self):
        return [waiter for waiter in self.places if waiter.future is None]


@pytest.fixture
async def room():
    room = Room()
    yield room
    for waiter in [*room.places]:
        await room.leave(waiter)
    assert (room.lists.waiting, room.lists.listed_names) == (0, 0)


async def test_each_message_wakes_the_consumer_that_has_waited_longest_in_any_list(room):
    waiters = [await room.join(source) for source in (AC, "a", PREFIX, AB, "a", AC, AB)]

    for count in range(1, len(waiters) + 1):
        await room.send("a")

        assert room.awake() == waiters[:count]


@pytest.mark.catches("end_of_a_delay_wakes_nobody", "end_of_a_visibility_wakes_nobody", "end_of_a_pause_wakes_nobody")
async def test_end_of_a_delay_a_visibility_timeout_or_a_pause_wakes_the_consumer(room):
    log = room.node.log
    log.apply(Enqueue("delayed", b"1", delay_ms=1_000))
    log.apply(Configure("paused", paused=True))
    await room.send("delivered", "paused")
    log.apply(Dequeue("delivered", visibility_ms=1_000))
    consumers = {await room.join(name): name for name in ("delayed", "delivered", "paused")}
    assert room.awake() == []

    log.advance(60_000)
    log.apply(Configure("paused", paused=False))
    await asyncio.sleep(0)

    assert [consumers[each] for each in room.awake()] == ["delayed", "delivered", "paused"]


@pytest.mark.parametrize("source", ["a", AB, PREFIX])
async def test_consumer_that_sleeps_again_keeps_its_position(room, source):
    first, second = await room.join(source), await room.join(source)
    await room.send("a", "a")
    room.node.log.apply(Pop("a"))
    room.node.log.apply(Pop("a"))
    await room.sleep(second)
    await room.sleep(first)

    await room.send("a")

    assert room.awake() == [first]


@pytest.mark.catches("wake_up_goes_with_its_consumer")
async def test_woken_consumer_that_leaves_wakes_the_next(room):
    """A wake-up must not be lost when its client disconnects."""
    leaves, stays = await room.join("a"), await room.join(PREFIX)
    await room.send("a")

    await room.leave(leaves)

    assert room.awake() == [stays]


async def test_consumer_that_takes_from_another_queue_passes_its_wake_up_on(room):
    of_set, of_queue = await room.join(AB), await room.join("a")
    await room.send("a", "b")

    room.node.log.apply(Pop("b"))
    await room.leave(of_set)

    assert room.awake() == [of_queue]


async def test_consumer_that_has_taken_its_message_wakes_nobody(room):
    first, *_ = [await room.join("a") for _ in range(3)]
    await room.send("a", "a")

    room.node.log.apply(Pop("a"))
    await room.leave(first)

    assert len(room.awake()) == 1


async def test_message_that_arrives_before_the_sleep_is_not_missed(room):
    """A consumer tries to dequeue between joining the wait list and sleeping. A message can arrive in that gap."""
    with room.lists.waiter_in("a") as waiter:
        await room.send("a")

        assert await room.lists.wait(waiter, inf)


async def test_cancellation_wins_over_a_simultaneous_wake_up(room):
    """A subscription must stop when its client cancels it."""
    sleeping = room.sleeps[await room.join("a")]

    room.node.log.apply(Enqueue("a", b"1"))
    sleeping.cancel()

    with pytest.raises(asyncio.CancelledError):
        await sleeping


async def test_consumer_of_a_set_counts_for_each_of_its_queues(room):
    room.node.log.apply(Configure("b", dead_letter_queue="a:failed"))
    for source in (AB, AB, AC, PREFIX, "a", "d"):
        await room.join(source)

    counts, _ = room.lists.waiting_for(("a", "b", "c", "a:new", "a:failed", "e"))

    assert counts == {"a": 5, "b": 2, "c": 1, "a:new": 1, "a:failed": 0, "e": 0}
    assert room.lists.waiting_for(["a", "b"])[1] == 3


@pytest.mark.parametrize(("limit", "value"), [("WAITING_MAX", 2), ("LISTED_NAMES_MAX", 3)])
async def test_too_many_consumers_or_listed_queues_are_rejected(room, monkeypatch, limit, value):
    monkeypatch.setattr(waiting, limit, value)
    await room.join(AB)
    await room.join(AB)

    with pytest.raises(ApiError) as refused:
        await room.join(AC)

    assert (refused.value.status, refused.value.reason) == (429, "quota")
