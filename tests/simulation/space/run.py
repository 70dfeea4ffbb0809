"""Runs one seed with small disks. A client fills them, while nodes stop, return and are replaced. The checks are:

1. While a majority runs, an operation that removes data succeeds, and so do reads and a backup.
2. After the data is removed, every node catches up, and writes resume.
3. A cluster with ample space rejects nothing.

A node whose disk cannot hold the data is of no use to a majority. On equal volumes, that must never happen. On one
volume, a node is stopped only if the others have caught up. If a majority needs the node with the smaller volume, the
first check may fail until the stopped node has returned.
"""

import gc
import traceback
import zlib
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from random import Random
from unittest.mock import patch

from mufakat_server.raft.payloads.keeper import PayloadKeeper
from mufakat_server.services.simulation.node import Node
from mufakat_server.services.simulation.world import WorldFailed, captured_logs, virtual_keepalive
from tests.simulation.harness.campaign import Outcome
from tests.simulation.harness.run import STORY_LINES, fixed_version
from tests.simulation.space.clients import KINDS, Client, KeepsFailing
from tests.simulation.space.layout import AMPLE, MIB, OWN, SHARED, UNEQUAL, Layout

#: After the first data, this many rounds replace it while a node is stopped.
ROUNDS = 2
#: Deadlines for a node to catch up: after the data is removed, and before another node is stopped.
CATCH_UP_S, OPTIONAL_CATCH_UP_S = 60.0, 12.0
#: Coverage counters that a campaign must reach.
SITUATIONS = (
    *(f"space: {kind}" for kind in (OWN, SHARED, UNEQUAL, AMPLE, "nine nodes")),
    *(f"space: {kind} rejected" for kinds in KINDS.values() for kind in kinds),
    *(f"space: {event}" for event in ("kill", "stop", "power_off", "replaced", "payloads given up")),
    "log: no disk space for the leader's snapshot",
    "log: snapshot installed",
)


class SpaceRun:
    def __init__(self, layout: Layout) -> None:
        self.layout, self.world = layout, layout.build()
        self.phase = "start"
        self._random = Random(f"run {layout.seed}")
        self._client = Client(self.world, layout)
        #: The stopped node, and the node that has an empty disk and is not a voter again yet.
        self._stopped: Node | None = None
        self._replaced: Node | None = None
        #: The kinds of data that were written last.
        self._chosen: list[str] = []

    def run(self) -> None:
        world, layout = self.world, self.layout
        world.count(f"space: {layout.kind}")
        world.cover["space: nine nodes"] += layout.is_separated
        world.start()
        self._until(self._have_caught_up, CATCH_UP_S, "all nodes start")
        self.phase = "filling"
        self._fill()
        for _ in range(ROUNDS):
            self._change_nodes()
            self._probe()
            if self._random.random() < 0.8:
                self._remove(self._random.choice((0.5, 1, 1, 1)))
            self._fill()
            self._probe()
        self._change_nodes()
        self._probe()
        self.phase = "emptying"
        self._remove(1)
        self._start_stopped()
        self._until(self._have_caught_up, CATCH_UP_S, "all nodes catch up")
        for group in layout.groups:
            for name in layout.members(group):
                world.run(self._client.write_again(group, name))

    # Data

    def _fill(self) -> None:
        world, layout, random = self.world, self.layout, self._random
        kinds = [kind for group in layout.groups for kind in KINDS[group]]
        if not self._chosen or random.random() < 0.5:
            self._chosen = random.sample(kinds, random.choice((1, 1, 1, 2, 3)))
        # The amount for a small disk is reached only if the guard never stops the data.
        amount = 4 * MIB if layout.kind == AMPLE else random.choice((0.2, 3, 3, 3)) * layout.node_bytes
        work = [(kind, int(amount)) for kind in self._chosen]
        world.tell(f"filling with {self._chosen}")
        writers = [world.new_client().start(self._client.write(*each), "write") for each in work]
        if random.random() < 0.25:
            world.sleep(random.uniform(0, 2))
            self._change_nodes()
        self._until(lambda: all(each.done() for each in writers), 600, "the writers end")
        if any([each.result() for each in writers]) and layout.kind == AMPLE:
            raise WorldFailed("a write was rejected although the disk has ample space")
        if "cache" in layout.groups and random.random() < 0.5:
            world.tell("overwriting")
            world.run(self._client.write("overwrites", min(layout.node_bytes // 2, 24 * MIB)))

    def _remove(self, share: float) -> None:
        self.world.tell(f"removing {share:.0%}")
        for group in self.layout.groups:
            self._run_with_majority(partial(self._client.remove, group, share))
        # The report of a stopped node's short disk expires, and snapshots free the space.
        self.world.sleep(self._random.choice((0, 18, 18)))

    def _probe(self) -> None:
        self.world.tell(f"probing: {self._standing()}")
        for group in self.layout.groups:
            self._run_with_majority(partial(self._client.probe, group))

    def _run_with_majority(self, work: Callable[[], Coroutine]) -> None:
        try:
            self.world.run(work())
        except KeepsFailing:
            if not self.layout.small_node or self._stopped in (None, self.world.nodes[self.layout.small_node]):
                raise
            self.world.count("space: the small node could not help")
            self._start_stopped()
            self.world.run(work())

    # Nodes

    def _change_nodes(self) -> None:
        """Starts the stopped node. Mostly stops another one, at once or later."""
        world, random = self.world, self._random
        returned = self._start_stopped()
        if random.random() < 0.15:
            return
        node = random.choice([each for each in world.nodes.values() if each is not returned])
        fault = random.choice(("kill", "kill", "stop", "power_off", "replaced"))
        if fault == "replaced" and self.layout.small_node not in ("", node.name):
            fault = "kill"  # The small node and one other might be unable to add a member.
        if self.layout.kind == SHARED or fault == "replaced" or self._replaced:
            with suppress(WorldFailed):
                self._until(self._have_caught_up, OPTIONAL_CATCH_UP_S, "")
            if not self._have_caught_up():
                return
        world.sleep(random.choice((0, 0, 2)))
        world.tell(f"{node.name}: {fault}")
        world.count(f"space: {fault}")
        self._stopped, self._replaced = node, None
        if fault == "replaced":
            node.lose_disk()
            self._replaced = node
        else:
            getattr(node, fault)()
            self._until(lambda: not node.is_running, 30, f"{node.name} stops")

    def _start_stopped(self) -> Node | None:
        node, self._stopped = self._stopped, None
        if node is not None:
            self.world.tell(f"{node.name} starts")
            node.power_on()
            node.start()
            if node is self._replaced:
                self._add_again(node)
        return node

    def _add_again(self, node: Node) -> None:
        world, groups = self.world, [each for each in self.layout.groups if node.name in self.layout.members(each)]
        other = next(name for name in self.layout.members(groups[0]) if name != node.name)
        for body in ({"remove": {"id": node.name}}, {"add": {"id": node.name, "address": world.address(node.name)}}):
            world.run(self._client.insist(groups[0], "/admin/members", body, also="not_a_member", node=other))

    def _have_caught_up(self) -> bool:
        for group in self.layout.groups:
            contexts = [self.world.nodes[name].context for name in self.layout.members(group)]
            if not all(each and group in each.nodes and not each.starting for each in contexts):
                return False
            statuses = [each.nodes[group].status() for each in contexts]
            if not all(each.ready and not each.lag and len(each.voters) == 3 for each in statuses):
                return False
        return True

    def _until(self, holds: Callable[[], bool], within_s: float, what: str) -> None:
        until_s = self.world.loop.time() + within_s
        while not holds():
            if self.world.loop.time() > until_s:
                raise WorldFailed(f"not within {within_s} s: {what}")
            self.world.sleep(0.1)

    def _standing(self) -> str:
        return ", ".join(
            f"{name} uses {node.disk.used_bytes() / MIB:.0f} and has {node.disk.space().free_bytes / MIB:.0f} MiB"
            for name, node in self.world.nodes.items()
        )

    def describe(self) -> str:
        lines = [str(self.layout), self._standing()]
        for name, node in self.world.nodes.items():
            for group, replica in node.context.nodes.items() if node.context else ():
                status = replica.status()
                lines.append(
                    f"{name} {group}: {status.role.name} at {status.applied_index} of {status.last_index}, "
                    f"{status.not_ready_reason or 'ready'}; {tuple(replica.disk_usage())} "
                    f"{replica.condition.disk_limits[:3]}"
                )
        return "\n".join(lines)


def run_seed(seed: int) -> Outcome:
    """Runs one seed, and returns failures in the outcome instead of raising them. Call it in a throwaway process."""
    gc.disable()
    run, outcome = SpaceRun(Layout.of(seed)), Outcome(seed, " --space")
    world, give_up = run.world, PayloadKeeper.give_up

    def counted_give_up(*arguments):
        world.count("space: payloads given up")
        return give_up(*arguments)

    try:
        with (
            captured_logs(world),
            virtual_keepalive(world),
            fixed_version(),
            patch.object(PayloadKeeper, "give_up", counted_give_up),
        ):
            run.run()
    except WorldFailed as error:
        outcome.failure, outcome.detail = str(error), run.describe()
    except Exception as error:
        outcome.failure, outcome.detail = f"{type(error).__name__}: {error}", traceback.format_exc()
    outcome.failure = next(iter(world.failures), outcome.failure)
    outcome.phase, outcome.events, outcome.cover = run.phase, world.loop.events, world.cover
    outcome.digest = zlib.crc32(str(world.loop.now_us).encode(), world.loop.digest)
    if outcome.failure:
        outcome.story = [f"{at_us / 1_000_000:9.3f} {text[:200]}" for at_us, text in world.story][-STORY_LINES:]
    world.close()
    return outcome
