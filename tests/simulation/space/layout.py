"""Draws the nodes and the volumes of a seed with small disks."""

from dataclasses import dataclass
from random import Random

from mufakat_server.services.base.node.space.disk import MARGIN_DIVISOR
from mufakat_server.services.simulation.disk import Volume
from mufakat_server.services.simulation.world import World
from tests.simulation.harness.plan import REDIS_PORT, SERVICES

MIB = 1 << 20
#: Each node has its own volume; all share one; one node has a smaller one; all share one that cannot fill up.
OWN, SHARED, UNEQUAL, AMPLE = "own volumes", "one volume", "unequal volumes", "ample space"
KINDS = (OWN, OWN, OWN, SHARED, SHARED, SHARED, UNEQUAL, UNEQUAL, AMPLE)
#: Heartbeats would take most of the time of a run.
SETTINGS = {"MUFAKAT_REDIS_PORT": str(REDIS_PORT), "MUFAKAT_HEARTBEAT_MS": "100"}


@dataclass(frozen=True)
class Layout:
    seed: int
    kind: str
    groups: tuple[str, ...]
    #: True if each group has three nodes of its own, as under `make up`.
    is_separated: bool
    #: The space for each node, and the space that other programs use on each volume.
    node_bytes: int
    other_bytes: int
    #: The throughput of a disk. 0 means that a sync takes no time.
    bytes_per_s: int

    @classmethod
    def of(cls, seed: int) -> Layout:
        random = Random(f"layout {seed}")
        kind = random.choice(KINDS)
        groups = random.choice((("queue",), ("queue",), ("cache",), SERVICES, SERVICES))
        is_separated = groups == SERVICES and kind == SHARED and random.random() < 0.5
        node_mib = random.randint(24, 40) + 12 * (len(groups) > 1) - 20 * is_separated
        other_mib = random.choice((0, 0, 0, node_mib))
        if kind == AMPLE:
            node_mib, other_mib = 400, random.choice((0, 100_000))
        return cls(seed, kind, groups, is_separated, node_mib * MIB, other_mib * MIB, random.choice((0, 100 * MIB)))

    @property
    def small_node(self) -> str:
        return f"n{1 + self.seed % 3}" if self.kind == UNEQUAL else ""

    @property
    def usable_bytes(self) -> int:
        """The space of the smallest node, without the margin and a short log. Ample space is not filled."""
        if self.kind == AMPLE:
            return 8 * MIB
        size = self.node_bytes // (2 if self.small_node else 1)
        return size - (size + self.other_bytes) // MARGIN_DIVISOR - 2 * MIB

    def members(self, group: str) -> list[str]:
        first = 3 * self.groups.index(group) if self.is_separated else 0
        return [f"n{first + number}" for number in (1, 2, 3)]

    def build(self) -> World:
        count = 3 * len(self.groups) if self.is_separated else 3
        world = World(self.seed, nodes=count, groups=self.groups, settings=SETTINGS)
        for group in self.groups if self.is_separated else ():
            cluster = ",".join(f"{name}={world.address(name)}" for name in self.members(group))
            for name in self.members(group):
                world.nodes[name].variables |= {"MUFAKAT_GROUPS": group, "MUFAKAT_CLUSTER": cluster}
        disks = [node.disk for node in world.nodes.values()]
        sharers = [disks] if self.kind in (SHARED, AMPLE) else [[disk] for disk in disks]
        for name, each in zip(world.nodes, sharers, strict=False):
            size = len(each) * self.node_bytes // (2 if name == self.small_node else 1)
            Volume(size + self.other_bytes, each, other_bytes=self.other_bytes)
        for disk in disks:
            disk.bytes_per_s = self.bytes_per_s
        return world
