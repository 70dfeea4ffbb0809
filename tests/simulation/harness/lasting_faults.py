"""The phase `network` of some whole-node seeds: faults of real networks that last until the clients are served.

The nemesis ends each fault after a few seconds, which hides a cluster that only waits for the repair. Here one fault
at a time stays, and leaves a connected majority. Programs that use the library must be served within `SERVED_S` of
its start, and of a kill that may follow. The phase begins and ends with stopped nodes.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING

from mufakat_server.services.simulation.node import Node
from mufakat_server.services.simulation.world import WorldFailed
from tests.simulation.checkers.service_deadline import SERVED_S
from tests.simulation.clients.library_clients import Programs, library_simulated
from tests.simulation.harness.nemesis import RESTART_S

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: The kinds of faults, each with its weight.
KINDS = {"black_hole": 4, "black_hole_to_clients": 1, "swapped_addresses": 2, "foreign_address": 2, "no_lookups": 2}
#: The number of faults in a seed.
FAULT_COUNT = 2
#: When a node is killed: never, as the fault begins, or once the clients are served in spite of the fault.
KILLS = ("no kill", "a kill at once", "a later kill")
#: Choices for the time after which a name follows its node.
NAME_DELAYS_S = (0.0, 1.0, 5.0, 5.0)
#: Choices for the time after which a lookup fails. glibc gives up after 10 s for each name server.
LOOKUP_WAITS_S = (0.0, 10.0, 30.0)
#: Share of the faults that stay for `SERVED_S` more, so that a client that returns to a faulty node is noticed.
STAY_SHARE = 0.15
#: The interval between two checks.
STEP_S = 0.02

LASTING_FAULTS = tuple(f"lasting: {name}" for name in (*KINDS, *KILLS))
RARE_LASTING_FAULTS = tuple(f"lasting: {kind} with {kill}" for kind in KINDS for kill in KILLS)


def run_lasting_faults(run: Run) -> None:
    """Runs the phase if the plan has it. All nodes must be stopped. Raises `WorldFailed`."""
    if run.failed or not run.plan.has_real_network:
        return
    run.phase = "network"
    with library_simulated(run.world):
        for number in range(FAULT_COUNT):
            LastingFault(run, number).run()
    run.stop_when_equal()


class LastingFault:
    def __init__(self, run: Run, number: int) -> None:
        self._run, self._world, self._number = run, run.world, number
        self._random = random = Random(f"lasting fault {run.plan.seed} {number}")
        (self._kind,) = random.choices(tuple(KINDS), tuple(KINDS.values()))
        self._kill = random.choice(KILLS)
        self._nodes = list(run.world.nodes.values())
        #: The nodes that may be unable to take part in a majority for as long as the fault lasts.
        self._lost: set[Node] = set()
        self._foreign: Node | None = None
        #: The number of restarts and updates of names that are not due yet.
        self._pending = 0
        #: A lookup that began before the repair may hang for this long.
        self._lookup_wait_s = 0.0

    def run(self) -> None:
        world, random = self._world, self._random
        self._heal("all nodes serve before a fault")
        if self._kind == "foreign_address":
            self._found_other_cluster()
        self._programs = Programs(self._run, f"lasting{self._number}/")
        self._run.set_links()
        self._until_served("the start")
        world.mend()
        self._sleep(random.random())

        for name in (self._kind, self._kill, f"{self._kind} with {self._kill}"):
            world.count(f"lasting: {name}")
        getattr(self, "_" + self._kind)()
        if self._kill == "a later kill":
            self._until_served(self._kind)
        if self._kill != "no kill":
            self._kill_a_node()
        self._until_served(self._kind, stay_s=SERVED_S * (random.random() < STAY_SHARE))

        self._programs.kill()
        self._heal(f"all nodes serve after {self._kind}")
        if self._foreign is not None:
            self._foreign.kill()

    # Faults

    def _black_hole(self) -> None:
        """The targets are chosen by role, so that a seed keeps its kind of fault if another node leads."""
        random, leader = self._random, self._leader()
        follower = random.choice([each for each in self._nodes if each is not leader])
        node, other = random.choice(((follower, leader.name), (follower, "nodes"), (leader, "nodes")))
        self._lose_large_packets(node.name, other)
        self._lost.add(node)

    def _black_hole_to_clients(self) -> None:
        self._lose_large_packets(self._any_or_leader().name, "clients")

    def _lose_large_packets(self, one: str, other: str) -> None:
        out, back = (one, other), (other, one)
        # A node that only fails to receive has no failed request that could reveal the fault, so it comes twice.
        for sender, to in self._random.choice(([out], [back], [back], [out, back])):
            self._world.tell(f"large packets from {sender} to {to} are lost")
            self._world.lose_large_packets(sender, to, both_ways=False)

    def _swapped_addresses(self) -> None:
        self._swap(*self._random.sample(self._nodes, 2))

    def _foreign_address(self) -> None:
        assert self._foreign is not None
        self._swap(self._moved, self._foreign)

    def _found_other_cluster(self) -> None:
        """The other cluster has its own tokens, because a client trusts every address that it was given."""
        random = self._random
        self._moved = self._any_or_leader()
        foreign = self._foreign = self._world.add_foreign_node(random.choice((self._moved, *self._nodes)).name)
        foreign.variables["MUFAKAT_AUTH_TOKENS"] = "admin:" + "t" * 32
        if random.random() < 0.3:
            foreign.variables["MUFAKAT_CLUSTER_SECRET"] = "s" * 32
        foreign.start()

        def has_leaders() -> bool:
            return foreign.is_serving and all(each.leads for each in foreign.context.nodes.values())

        self._until(has_leaders, "the other cluster serves")

    def _swap(self, one: Node, other: Node) -> None:
        world, delay_s = self._world, self._random.choice(NAME_DELAYS_S)
        world.tell(f"{one.name} and {other.name} swap their addresses, and their names follow in {delay_s} s")
        world.swap_addresses(one, other)
        self._restart(one)
        self._restart(other)
        self._after(delay_s, world.update_names)

    def _no_lookups(self) -> None:
        wait_s = self._lookup_wait_s = self._random.choice(LOOKUP_WAITS_S)
        self._world.tell(f"the lookups of all nodes fail after {wait_s} s")
        self._world.break_lookups("nodes", wait_s=wait_s)
        # Open connections would hide that a node needs a lookup.
        if self._random.random() < 0.5:
            self._world.tell("all connections are reset")
            for each in [each for node in self._nodes for each in node.host.sockets]:
                each.reset_by_network()

    def _kill_a_node(self) -> None:
        """The node may stay down if a majority remains."""
        node = self._any_or_leader()
        self._world.tell(f"{node.name} is killed")
        node.kill()
        if 2 * len(self._lost | {node}) >= len(self._nodes) or self._random.random() < 0.5:
            self._restart(node)

    def _restart(self, node: Node) -> None:
        self._after(self._random.uniform(*RESTART_S), node.start)

    def _any_or_leader(self) -> Node:
        return self._random.choice((self._leader(), self._random.choice(self._nodes)))

    def _leader(self) -> Node:
        return self._world.leader(self._random.choice(self._run.plan.groups)) or self._nodes[0]

    # Time

    def _after(self, seconds: float, call: Callable[[], None]) -> None:
        self._pending += 1

        def on_due() -> None:
            self._pending -= 1
            call()

        self._world.loop.after(round(seconds * 1_000_000), on_due)

    def _heal(self, what: str) -> None:
        self._until(lambda: not self._pending, "the nodes have restarted, and their names have followed")
        self._world.tell("all is healed")
        self._world.heal()
        self._run.set_links()
        self._until(self._world.all_serve, what, SERVED_S + self._lookup_wait_s)

    def _until_served(self, cause: str, stay_s: float = 0.0) -> None:
        deadline, loop = self._programs.deadline, self._world.loop
        deadline.on_fault()
        until_us = loop.now_us + round(stay_s * 1_000_000)
        while not deadline.are_all_served() or loop.now_us < until_us:
            if overdue := deadline.overdue():
                self._run.fail(f"not served after {cause}: {', '.join(overdue)} ({self._run.standing()})")
            self._sleep(STEP_S)
        self._world.tell("all programs are served")

    def _until(self, holds: Callable[[], bool], what: str, within_s: float = SERVED_S) -> None:
        until_us = self._world.loop.now_us + round(within_s * 1_000_000)
        while not holds():
            if self._world.loop.now_us > until_us:
                self._run.fail(f"liveness: not within {within_s} s: {what} ({self._run.standing()})")
            self._sleep(STEP_S)

    def _sleep(self, seconds: float) -> None:
        self._world.sleep(seconds)
        if self._run.failed:
            raise WorldFailed(self._run.failed)
