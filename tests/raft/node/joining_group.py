"""A `Group` in which a node with an empty disk must be admitted first, as in production."""

import asyncio
from typing import Any

import pytest

from mufakat_server.raft.admission.applicant import JoinSettings
from mufakat_server.raft.admission.joining import Joining
from mufakat_server.raft.node.node import RaftNode
from tests.helpers import eventually
from tests.raft.node.group import Group
from tests.raft.storage.memory import MEMORY_DIRECTORY


class AdmittingGroup(Group):
    """`ids` are the founding members. A node's address is `<id>:1`."""

    def __init__(self, ids: str = "abc", **config: Any) -> None:
        super().__init__(ids, **config)
        self._admissions: dict[str, asyncio.Task] = {}
        #: Nodes that act as an earlier release, which has no group identities.
        self.earlier_version: set[str] = set()
        self.bootstrap = "all"

    async def __aenter__(self) -> AdmittingGroup:
        return self

    def run(self, id: str, *, joins: bool = False, joins_itself: bool = False, **config: Any) -> RaftNode:
        """Starts a node as `raft.host` does. The node needs admission if its disk is empty."""
        node = self.start(id, voters=() if joins else self.ids, must_be_admitted=True, **config)
        founders = {founder: f"{founder}:1" for founder in self.ids}
        admission = Joining(
            JoinSettings(
                address=f"{id}:1", founders=founders, joins=joins, joins_itself=joins_itself, bootstrap=self.bootstrap
            ),
            group=node.group,
            core=node.core,
            condition=node.condition,
            machine=node.machine,
            responder=node.join_responder,
            now_ms=node.now_ms,
            admit=node.admit,
            directory=MEMORY_DIRECTORY,
            files=self.files[id],
            ask=lambda _, address, request: self.network.ask(id, address.removesuffix(":1"), request),
            is_connected=lambda peer: peer in self.nodes and peer not in self.earlier_version,
            announce=lambda _: pytest.fail("no disk went back in time"),
        )
        if id in self.earlier_version:
            node.core.admission.new_group_id = None
        self._admissions[id] = asyncio.create_task(admission.run())
        return node

    async def found(self) -> RaftNode:
        """Starts all founding members. Returns the leader once it has applied its no-op and bound all ids."""
        for id in self.ids:
            self.run(id)
        leader = await self.leader()
        await self.all_bound()
        await eventually(lambda: leader.applier.applied_index >= leader.core.term_start_index)
        return leader

    async def all_bound(self) -> None:
        """Waits until every node knows the incarnation of every running node."""
        nodes = self.nodes.values()
        await eventually(lambda: all(one.core.configuration.incarnation_of(id) for one in nodes for id in self.nodes))

    async def crash(self, *ids: str) -> None:
        for id in ids:
            task = self._admissions.pop(id)
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            await super().crash(id)

    def wipe(self, *ids: str) -> None:
        """Replaces the disks of the nodes with empty disks."""
        for id in ids:
            del self.files[id]
