"""Tests that the cost of a request does not grow with the amount of data. It counts Python calls in a simulation."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from bench.calls import SETTLED_SECONDS, Client, count
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.cache.replicated.commands import Put
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.queue.replicated.model.commands import Enqueue
from mufakat_server.services.simulation.world import mufakat_world

#: Number of existing locks, queues or keys in the large case.
MANY = 2_000

#: Per group: a function that makes a command to fill the group, and request templates. `%d` differs per request.
USES: dict[str, tuple[Callable[[str], Any], tuple[tuple[str, str], ...]]] = {
    "lock": (
        lambda name: Acquire(name, "other"),
        (("/lock/acquire", '{"key":"new-%d","client_id":"me"}'),),
    ),
    "queue": (
        lambda name: Enqueue(name, b"1"),
        (("/queue/enq", '{"queue":"there-%d","value":1}'), ("/queue/pop", '{"queue":"there-%d"}')),
    ),
    "cache": (
        lambda name: Put(name, b"1", "n1"),
        (("/cache/put", '{"key":"there-%d","val":1}'),),
    ),
}


def costs(group: str, there: int) -> list[float]:
    """Returns the number of Python calls for each request, in a group with `there` existing items."""
    make, requests = USES[group]
    with mufakat_world(seed=1, groups=(group,)) as world:
        world.sleep(SETTLED_SECONDS)
        leader = world.leader(group)
        assert leader is not None and leader.context is not None and leader.process is not None
        replica = leader.context.nodes[group]

        async def fill() -> None:
            names = (f"there-{number}" for number in range(there))
            await asyncio.gather(*(replica.propose(encode_command(make(name))) for name in names))

        filling = leader.process.start(fill(), "fill")
        world.until(filling.done, 60, "it is filled")
        filling.result()
        world.sleep(1)
        clients = [Client(world, leader.host.address) for _ in requests]
        return [
            count(world, client.process, partial(client.ask, *request))
            for client, request in zip(clients, requests, strict=True)
        ]


@pytest.mark.long
@pytest.mark.parametrize("group", USES)
def test_a_request_costs_the_same_with_thousands_of_items(group):
    few, many = costs(group, 30), costs(group, MANY)

    assert [more / less < 1.03 for less, more in zip(few, many, strict=True)] == [True] * len(few), (few, many)
