"""Tests `WaitLists`, a node's wait lists of consumers. `test_waiting_consumers` covers waiting over HTTP."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from mufakat_server.common.api_error import ApiError
from mufakat_server.services.queue.local.waiting import WaitLists
from tests.services.queue.server import LoneNode


@pytest.fixture
def node() -> LoneNode:
    return LoneNode()


@pytest.fixture
def lists(node: LoneNode) -> WaitLists:
    return WaitLists(node)


async def test_wake_up_cost_is_independent_of_awake_consumers(node, lists):
    """One entry announces 2,000 messages with one event each, and no consumer runs between the events."""
    with ExitStack() as stack:
        tickets = [stack.enter_context(lists.waiter_in("q")) for _ in range(2_000)]
        line = lists._lists["q"]
        line.waiters = CountedTickets(line.waiters)

        for _ in tickets:
            node.tell("queue:q", 1)

        assert all(ticket.awake for ticket in tickets)
        assert line.waiters.looked_at <= len(tickets)


class CountedTickets(dict):
    """A ticket dict for a wait list that counts the accesses to its items."""

    looked_at = 0

    def __getitem__(self, number: int):
        self.looked_at += 1
        return super().__getitem__(number)

    def __iter__(self) -> Iterator[int]:
        for each in super().__iter__():
            self.looked_at += 1
            yield each


async def test_consumer_that_sleeps_again_keeps_its_position(node, lists):
    with lists.waiter_in("q") as first, lists.waiter_in("q") as second:
        node.tell("queue:q", 2)
        second.awake = False
        first.awake = False
        node.tell("queue:q", 1)

        assert (first.awake, second.awake) == (True, False)


async def test_woken_consumer_that_leaves_wakes_the_next(node, lists):
    """A wake-up must not be lost when its client disconnects."""
    with ExitStack() as leaves, lists.waiter_in("another"):
        leaves.enter_context(lists.waiter_in("q"))
        with lists.waiter_in("q") as stays:
            node.tell("queue:q", 1)
            leaves.close()

            assert stays.awake
    assert (lists.waiting, lists._lists) == (0, {})


async def test_a_wake_up_before_the_wait_is_not_lost(node, lists):
    """A consumer tries to dequeue between joining the wait list and sleeping. A message can arrive in that gap."""
    with lists.waiter_in("q") as ticket:
        node.tell("queue:q", 1)

        assert await ticket.wait_woken(0.0)
        assert not await ticket.wait_woken(0.0)


async def test_cancellation_wins_over_a_simultaneous_wake_up(node, lists):
    """A subscription must stop when its client cancels it."""
    with lists.waiter_in("q") as ticket:
        sleeping = asyncio.create_task(ticket.wait_woken(60))
        await asyncio.sleep(0)

        node.tell("queue:q", 1)
        sleeping.cancel()

        with pytest.raises(asyncio.CancelledError):
            await sleeping


async def test_too_many_waiting_consumers_are_rejected(lists, monkeypatch):
    monkeypatch.setattr("mufakat_server.services.queue.local.waiting.WAITING_MAX", 1)

    with lists.waiter_in("q"), pytest.raises(ApiError) as refused, lists.waiter_in("q"):
        pass

    assert (refused.value.status, refused.value.reason) == (429, "quota")
    assert lists.waiting == 0
