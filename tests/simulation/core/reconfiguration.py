"""Random membership changes: new servers join, members leave, and lost servers are replaced."""

from __future__ import annotations

from typing import TYPE_CHECKING

from mufakat_server.raft.core.errors import ConfigurationRefused, ProposalRefused
from mufakat_server.raft.core.membership import changed, decode_configuration
from mufakat_server.raft.core.quorum import quorum_size
from mufakat_server.raft.core.types import Configuration, EntryKind, NodeId

if TYPE_CHECKING:
    from tests.simulation.core.node import SimNode
    from tests.simulation.core.world import World

MEMBERS_MAX = 8
IDENTITIES_MAX = 16


def configurations_in_force(world: World) -> list[Configuration]:
    """Returns the last committed configuration and all uncommitted ones in the logs of nodes that can still run."""
    committed = world.first_configuration
    for entry in world.truth.entries:
        if entry.kind is EntryKind.CONFIGURATION:
            committed = decode_configuration(entry.data)
    found = [committed]
    for node in world.nodes.values():
        if node.dead:
            continue
        held = list(node.disk.entries)
        for write in node.disk.queue:
            held.extend(write.persist.entries)
        if node.core is not None:
            held.extend(node.core.log._entries)
        for entry in held:
            if entry.kind is EntryKind.CONFIGURATION and entry.index > world.truth.commit_index:
                found.append(decode_configuration(entry.data))
    return found


def has_living_quorum(world: World, configuration: Configuration, without: NodeId = "") -> bool:
    living = [voter for voter in configuration.voters if voter != without and not world.nodes[voter].dead]
    return len(living) >= quorum_size(len(configuration.voters))


def can_lose(world: World, id: NodeId) -> bool:
    """Returns True if every configuration in force keeps a quorum without `id`."""
    return all(has_living_quorum(world, one, id) for one in configurations_in_force(world))


class Reconfiguration:
    """Proposes membership changes to the current leaders."""

    def __init__(self, world: World) -> None:
        self.world = world

    def random_change(self) -> None:
        random = self.world.random
        leader = self.world.any_leader()
        if leader is None:
            return
        current = leader.core.configuration
        if random.random() < 0.1 and len(current.voters) > 3:
            # An illegal change that the leader must reject: two voters become learners at once.
            learners = tuple(sorted(current.learners + current.voters[-2:]))
            two_less = Configuration(current.voters[:-2], learners)
            if has_living_quorum(self.world, two_less):
                self._propose(leader, two_less)
        elif random.random() < 0.5 and len(current.members) < MEMBERS_MAX:
            self.add_server()
        else:
            candidates = [leader.id] if random.random() < 0.45 else list(current.members)
            self._remove(leader, random.choice(candidates))

    def change_by(self, leader: SimNode, *, itself: bool) -> None:
        """Makes `leader` remove itself or a random member."""
        members = leader.core.configuration.members
        if members:
            self._remove(leader, leader.id if itself else self.world.random.choice(members))

    def add_server(self) -> None:
        """Adds a node with a new id, usually as a learner and sometimes directly as a voter."""
        world = self.world
        leader = self.world.any_leader()
        if leader is None or len(world.nodes) >= IDENTITIES_MAX:
            return
        current = leader.core.configuration
        node = world.new_node(Configuration())
        configuration = changed(current, add=node.id)
        if world.random.random() < 0.2:
            configuration = changed(configuration, add=node.id)
        if self._propose(leader, configuration):
            node.start()
        else:
            node.dead = True

    def replace(self, lost: SimNode, attempts: int = 0) -> None:
        """Removes `lost` and adds a new node. Retries until the removal has taken effect."""
        world = self.world
        if world.clients.stopped or attempts > 60:
            return
        leader = self.world.any_leader()
        if leader is not None:
            current = leader.core.configuration
            if lost.id not in current.members:
                self.add_server()
                return
            self._remove(leader, lost.id)
        world.after(world.plan.election_timeout_max_ms * 2_000, self.replace, lost, attempts + 1)

    def _remove(self, leader: SimNode, id: NodeId) -> None:
        world = self.world
        try:
            configuration = changed(leader.core.configuration, remove=id)
        except ConfigurationRefused:
            return
        if has_living_quorum(world, configuration):
            self._propose(leader, configuration)

    def _propose(self, leader: SimNode, configuration: Configuration) -> bool:
        world = self.world
        try:
            leader.core.propose_configuration(configuration, leader.now_ms())
        except ConfigurationRefused, ProposalRefused:
            return False
        world.log("configuration", leader.id, configuration)
        leader.run_turns()
        return True
