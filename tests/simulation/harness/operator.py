"""A simulated operator that changes the membership of all groups, one change at a time, and retries until it
succeeds.

At most one server at a time has lost its disk or is out of a group. docs/operate/membership.md guarantees nothing
beyond that.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any

from mufakat_server.services.simulation.node import Node
from tests.simulation.clients.client import Client, NotDone, Unknown

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Longest time that a node may take for a membership change (`raft.group.membership`).
CHANGE_S = 8.0
#: Pause between retries and between polls.
AGAIN_S = 0.1


class Operator(Client):
    def __init__(self, run: Run) -> None:
        super().__init__(run, "operator")
        self.is_busy = False
        #: The node that is being added or removed. The operator sends no requests to it.
        self._about = ""

    def any_node(self) -> str:
        return self.random.choice([name for name in self.world.nodes if name != self._about])

    def begin(self, work: Coroutine[Any, Any, None]) -> None:
        """Starts a membership change in the background. No other change may be in progress."""
        self.is_busy = True
        self.process.start(work, self.name).add_done_callback(self._on_done)

    def _on_done(self, work: asyncio.Task[None]) -> None:
        self.is_busy = False
        self._on_end(work)

    # Membership changes

    async def replace(self, node: Node) -> None:
        """Removes a node that has lost its disk, and adds it again."""
        await self.remove(node)
        await self.add(node)

    async def move_out_and_in(self, node: Node, away_s: float) -> None:
        """Removes a node, leaves it running for `away_s`, and adds it again."""
        await self.remove(node)
        await asyncio.sleep(away_s)
        await self.add(node)

    async def remove(self, node: Node) -> None:
        await self._change(node, {"remove": {"id": node.name}})
        self.world.tell(f"{node.name} was removed")
        self.world.count("member removed")

    async def add(self, node: Node) -> None:
        await self._change(node, {"add": {"id": node.name, "address": self.world.address(node.name)}})
        self.world.tell(f"{node.name} was added")
        while True:
            await asyncio.sleep(AGAIN_S)
            if await self._is_voter(node):
                break
        self.world.tell(f"{node.name} is a voter")
        self.world.count("member added")

    async def _change(self, node: Node, body: dict[str, Any]) -> None:
        self._about = node.name
        while True:
            try:
                told = await self.ask("/admin/members", body, wait_s=CHANGE_S)
                if told["ok"] or told["reason"] == "not_a_member":
                    return
                self.world.count(f"told {told['reason']}")
            except NotDone, Unknown:
                pass
            await asyncio.sleep(AGAIN_S)

    async def _is_voter(self, node: Node) -> bool:
        try:
            told = await self.ask_get("/admin/members")
        except NotDone, Unknown:
            return False
        ours = [each for group in told["groups"].values() for each in group["members"] if each["id"] == node.name]
        voters = [each for each in ours if each["role"] == "voter" and each["bound"]]
        return len(voters) == len(self.run.plan.groups)
