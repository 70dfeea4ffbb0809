"""The waiting room of one node, without HTTP: what `test_waiting_consumers` cannot see."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from mufakat_server.common.api_error import ApiError
from mufakat_server.services.queue.local.waiting import WaitingRoom
from tests.services.queue.hosting import LoneNode


@pytest.fixture
def node() -> LoneNode:
    return LoneNode()


@pytest.fixture
def room(node: LoneNode) -> WaitingRoom:
    return WaitingRoom(node)


async def test_waking_costs_the_same_however_many_are_awake(node: LoneNode, room: WaitingRoom) -> None:
    """2,000 messages of one entry, one event each, and no consumer runs in between."""
    with ExitStack() as stack:
        tickets = [stack.enter_context(room.place("q")) for _ in range(2_000)]
        line = room._lines["q"]
        line.tickets = CountedTickets(line.tickets)

        for _ in tickets:
            node.tell("queue:q", 1)

        assert all(ticket.awake for ticket in tickets)
        assert line.tickets.looked_at <= len(tickets)


class CountedTickets(dict):
    """Tickets of a line, and how often one was looked at."""

    looked_at = 0

    def __getitem__(self, number: int):
        self.looked_at += 1
        return super().__getitem__(number)

    def __iter__(self) -> Iterator[int]:
        for each in super().__iter__():
            self.looked_at += 1
            yield each


async def test_who_goes_back_to_sleep_keeps_its_place(node: LoneNode, room: WaitingRoom) -> None:
    with room.place("q") as first, room.place("q") as second:
        node.tell("queue:q", 2)
        second.awake = False
        first.awake = False
        node.tell("queue:q", 1)

        assert (first.awake, second.awake) == (True, False)


async def test_whoever_leaves_awake_wakes_the_next(node: LoneNode, room: WaitingRoom) -> None:
    """A wake-up is not lost with a client that went away."""
    with ExitStack() as leaves, room.place("another"):
        leaves.enter_context(room.place("q"))
        with room.place("q") as stays:
            node.tell("queue:q", 1)
            leaves.close()

            assert stays.awake
    assert (room.waiting, room._lines) == (0, {})


async def test_a_wake_up_before_the_wait_is_not_lost(node: LoneNode, room: WaitingRoom) -> None:
    """Between joining the line and falling asleep a consumer asks: what comes meanwhile must wake it at once."""
    with room.place("q") as ticket:
        node.tell("queue:q", 1)

        assert await ticket.wait_woken(0.0)
        assert not await ticket.wait_woken(0.0)


async def test_a_sleeper_that_is_woken_and_cancelled_in_one_turn_ends(node: LoneNode, room: WaitingRoom) -> None:
    """A subscription that its client withdrew does not go on."""
    with room.place("q") as ticket:
        sleeping = asyncio.create_task(ticket.wait_woken(60))
        await asyncio.sleep(0)

        node.tell("queue:q", 1)
        sleeping.cancel()

        with pytest.raises(asyncio.CancelledError):
            await sleeping


async def test_too_many_waiting_consumers_are_refused(room: WaitingRoom, monkeypatch: pytest.MonkeyPatch) -> None:
    """429 with `quota`; the line is as before."""
    monkeypatch.setattr("mufakat_server.services.queue.local.waiting.WAITING_MAX", 1)

    with room.place("q"), pytest.raises(ApiError) as refused, room.place("q"):
        pass

    assert (refused.value.status, refused.value.reason) == (429, "quota")
    assert room.waiting == 0
