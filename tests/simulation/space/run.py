"""Runs one seed with small disks, which a client fills. With an even seed, nodes stop, return and are replaced in
rounds. An odd seed has a *crisis*: a disk hangs or is lost, or all nodes restart, while a follower catches up.

1. While a majority runs, an operation that removes data succeeds, and so do reads and a backup.
2. After the data is removed, the group can be filled again, even before a hung or lost disk is repaired.
3. Then every node catches up.
4. A cluster with ample space rejects nothing.

A node whose disk cannot hold the data is of no use to a majority. On equal volumes, that must never happen. On one
volume, a node is stopped only if the others have caught up. If a majority needs the node with the smaller volume, the
first check may fail until the stopped node has returned. On both kinds, a crisis loses a disk only if the data fits
on the returning follower.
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
from tests.simulation.space.crisis import FAULTS, HANG, LEADER_LOST, OTHER_LOST, RESTART, Crisis
from tests.simulation.space.layout import AMPLE, MIB, OWN, SHARED, UNEQUAL, Layout

#: After the first data, this many rounds replace it while a node is stopped.
ROUNDS = 2
#: Deadlines for a node to catch up: after the data is removed, and before another node is stopped.
CATCH_UP_S, OPTIONAL_CATCH_UP_S = 60.0, 12.0
#: The kind of data that fills a group again, and the part of the usable space that it must reach. Half of that is
#: enough while the others reserve space for a voter. The deadline covers a transfer that stalls.
REFILLS = {"queue": ("payloads", 0.5), "cache": ("values", 0.2)}
REFILL_S = 90.0
#: A crisis waits this long for its moment.
MOMENT_S = 15.0
#: Coverage counters that a campaign must reach.
SITUATIONS = (
    *(f"space: {kind}" for kind in (OWN, SHARED, UNEQUAL, AMPLE, "nine nodes")),
    *(f"space: {kind} rejected" for kinds in KINDS.values() for kind in kinds),
    *(f"space: {event}" for event in ("kill", "stop", "power_off", "replaced", "payloads given up", *FAULTS)),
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
        if layout.seed % 2:
            self._run_crisis(Crisis.of(layout))
        else:
            self._run_rounds()
        self._until(self._have_caught_up, CATCH_UP_S, "all nodes catch up")
        self.phase = "filling again"
        self._refill(self._random.choice([each for each in layout.groups if each in REFILLS]), 1)
        for group in layout.groups:
            for name in layout.members(group):
                world.run(self._client.write_again(group, name))

    def _run_rounds(self) -> None:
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

    def _run_crisis(self, crisis: Crisis) -> None:
        world, layout, group = self.world, self.layout, crisis.group
        world.tell(str(crisis))
        members = [world.nodes[name] for name in layout.members(group)]
        follower = world.nodes.get(layout.small_node) or self._random.choice(members)
        self._fill_with(crisis.old_data)
        follower.kill()
        world.run(self._client.remove(group, 1))
        world.sleep(25)
        if crisis.restarts:
            self._restart_all()
        self._fill_with(crisis.new_data)
        world.sleep(3)
        lost = self._disturb_copy(crisis, follower, members)
        self.phase = "emptying"
        world.run(self._client.probe(group))
        world.run(self._client.remove(group, 1))
        self._refill(group, 0.5)
        follower.disk.resume()
        self._client.avoided.clear()
        if lost is not None:
            self._add_again(lost)

    def _disturb_copy(self, crisis: Crisis, follower: Node, members: list[Node]) -> Node | None:
        """Starts the follower, and injects the fault. Returns the node that has lost its disk."""
        world, fault = self.world, crisis.fault
        if fault in (LEADER_LOST, OTHER_LOST) and not self._is_sure_to_fit(follower, members):
            fault = RESTART
        follower.disk.bytes_per_s = crisis.bytes_per_s
        follower.start()
        until_s = world.loop.time() + MOMENT_S
        while world.loop.time() < until_s and not _is_at(follower, crisis):
            world.sleep(0.02)
        leader, lost = world.leader(crisis.group), None
        world.tell(f"{fault}: {self._standing()}")
        world.count(f"space: {fault}")
        if fault == HANG:
            follower.disk.hang()
            self._client.avoided.add(follower.name)
        elif fault == RESTART:
            self._restart_all()
        else:
            others = [each for each in members if each is not follower]
            lost = max(others, key=lambda each: (each is leader) == (fault == LEADER_LOST))
            lost.lose_disk()
            self._client.avoided.add(lost.name)
            world.sleep(self._random.choice((0, 5)))
            lost.start()
        world.sleep(5)
        follower.disk.bytes_per_s = self.layout.bytes_per_s
        return lost

    def _is_sure_to_fit(self, follower: Node, members: list[Node]) -> bool:
        """Returns True if the stopped follower can copy the data of another member, which then loses its disk."""
        if self.layout.kind in (OWN, AMPLE):
            return True
        others, space = [each for each in members if each is not follower], follower.disk.space()
        usages = [[replica.disk_usage() for replica in each.context.nodes.values()] for each in others]
        needed = max(
            sum(each.snapshot_bytes + each.new_log_bytes + each.payload_bytes for each in of) for of in usages
        )
        freed = min(each.disk.used_bytes() for each in others) if self.layout.kind == SHARED else 0
        # A copy leaves the floor free, which is a thirty-second of a small volume.
        return needed + space.total_bytes // 32 + MIB <= space.free_bytes + freed

    # Data

    def _fill_with(self, kind: str) -> None:
        amount = 4 * MIB if self.layout.kind == AMPLE else 3 * self.layout.node_bytes
        self.world.tell(f"filling with {kind or 'nothing'}")
        if kind and self.world.run(self._client.write(kind, amount)) and self.layout.kind == AMPLE:
            raise WorldFailed("a write was rejected although the disk has ample space")

    def _refill(self, group: str, share: float) -> None:
        """Fills an empty group, and empties it again."""
        kind, part = REFILLS[group]
        self.world.tell(f"filling again: {self._standing()}")
        self.world.run(self._client.write_all(kind, int(share * part * self.layout.usable_bytes), REFILL_S))
        self.world.run(self._client.remove(group, 1))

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
        # Snapshots free the space.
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

    def _restart_all(self) -> None:
        """Kills the running nodes at the same moment, or cuts their power, and starts them again."""
        running = [each for each in self.world.nodes.values() if each.is_running]
        for node in running:
            self._random.choice((node.kill, node.power_off))()
        for node in running:
            node.power_on()
            node.start()
        self.world.sleep(5)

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


def _is_at(follower: Node, crisis: Crisis) -> bool:
    replica = follower.context.nodes.get(crisis.group) if follower.context else None
    return replica is not None and crisis.moment is not None and crisis.moment in replica.status().not_ready_reason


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
