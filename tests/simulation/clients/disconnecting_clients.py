"""Clients that send a request after all faults are healed, and disconnect before the response arrives.

A node must assume that the client received every byte that the node wrote to the connection, and nothing else. The
simulation records these bytes, so it knows exactly which clients may have a response.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from tests.simulation.clients.client import Client, NotDone, Unknown

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Slightly more than the duration of a request when there are no faults.
REQUEST_S = 0.006
#: Range of a freeze that is too short for an election. Afterwards, the node sees all pending input at once.
STILL_S = (0.005, 0.03)


class DisconnectingClient(Client):
    def __init__(self, run: Run, name: str, node: str) -> None:
        super().__init__(run, name)
        self.node = node

    @property
    def may_know(self) -> bool:
        """True if the node has written a response to this client."""
        return any(each.written for each in self.tries)

    async def ask_and_leave(self, path: str, body: dict[str, Any], leaves_s: float, key: str = "") -> None:
        with suppress(TimeoutError, NotDone, Unknown):
            await self.post_within(leaves_s, path, body, key)


async def freeze_briefly(run: Run, names: Iterable[str], client: Client, after_s: float = 0.0) -> None:
    """Freezes one of these nodes briefly, starting shortly after `after_s`."""
    node = run.world.nodes[client.random.choice(tuple(names))]
    await asyncio.sleep(after_s + client.random.random() * REQUEST_S)
    node.freeze()
    await asyncio.sleep(client.random.uniform(*STILL_S))
    node.thaw()


def leadership(run: Run, group: str) -> tuple[str, int]:
    """Returns the name and the term of the group's leader, or ("", 0) if there is no leader."""
    leader = run.world.leader(group)
    if leader is None or leader.context is None:
        return "", 0
    return leader.name, leader.context.nodes[group].core.state.term
