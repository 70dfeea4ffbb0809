"""Runs one seed of the Raft core simulation. A run has these phases:

chaos      the nemesis injects faults for `EVENTS` events, or the host is only busy and the leader must stay
majority   a random majority is healed and the rest is frozen; it must elect a leader, commit and serve in time
all        all nodes are healed and must converge to the same state
after      no acknowledged write may be missing
"""

from __future__ import annotations

from collections.abc import Callable
from traceback import format_exc
from zlib import crc32

from mufakat_server.raft.core.quorum import quorum_size
from tests.simulation.core.clients import Clients, Operation
from tests.simulation.core.nemesis import Nemesis
from tests.simulation.core.node import SimNode
from tests.simulation.core.plan import Plan
from tests.simulation.core.reconfiguration import configurations_in_force, has_living_quorum
from tests.simulation.core.world import World
from tests.simulation.harness.campaign import Outcome
from tests.simulation.invariants.observer import Violation

#: Number of events in the fault phase.
EVENTS = 2_500
#: Deadlines in election timeouts: for the healed majority to serve, and for all nodes to converge.
SERVE_TIMEOUTS_MAX = 60
CONVERGE_TIMEOUTS_MAX = 150


class Run:
    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        self.plan = plan
        self.phase = "start"
        self.world = World(plan, trace)
        self.clients = self.world.clients = Clients(self.world)
        self.nemesis = Nemesis(self.world)
        self._probes: list[Operation] = []

    def run(self) -> None:
        """Raises `Violation` if an invariant fails. The core's own assertions may also fail."""
        self.phase = "chaos"
        if self.plan.load and self.plan.load.is_alone:
            self._run_on_busy_host()
        else:
            self.nemesis.begin()
            while self.world.events < EVENTS:
                self.world.run_event()
        self._heal_majority()
        self._heal_all()
        self._check_after()

    def _run_on_busy_host(self) -> None:
        world, timeout_us = self.world, self.plan.election_timeout_min_ms * 1000
        nodes = world.nodes.values()
        if not world.run_until(lambda: all(node.applied_index for node in nodes), SERVE_TIMEOUTS_MAX * timeout_us):
            world.fail("liveness: no first leader")
        world.must_keep_leader = True
        self.nemesis.begin()
        world.run_until(lambda: False, self.plan.load.timeouts * timeout_us)
        world.must_keep_leader = False

    # Phase "majority"

    def _heal_majority(self) -> None:
        self.phase = "majority"
        self.clients.patient = True
        world = self.world
        self.nemesis.stop()
        chosen = self._choose_majority()
        if chosen is None:
            return
        world.log("majority", sorted(chosen))
        for node in world.nodes.values():
            if node.id in chosen:
                node.resume()
                self.nemesis.restart(node)
            else:
                self._freeze(node)
        limit_us = self._serve_limit_us(chosen)
        if not world.run_until(self._has_served, limit_us):
            world.fail(f"liveness: {sorted(chosen)} did not elect, commit and serve in {limit_us} us")

    def _serve_limit_us(self, chosen: set[str]) -> int:
        """Returns the deadline for the probes, with extra time for the entries that must be replicated before them.

        These are uncommitted client entries and the entries that a new member lacks. With a small window, each
        entry takes a round trip, or a heartbeat interval if a message is lost.
        """
        ends = {node.id: node.core.log.last_index for node in self.world.nodes.values() if node.core is not None}
        known = min([self.world.truth.commit_index, *(ends.get(id, 0) for id in chosen)])
        waiting = max(0, max(ends.values(), default=0) - known)
        plan = self.plan
        return (SERVE_TIMEOUTS_MAX * plan.election_timeout_max_ms + waiting * plan.heartbeat_ms) * 1000

    def _freeze(self, node: SimNode) -> None:
        if node.up:
            node.pause()
        self.world.network.cuts.update(self.world.links_of(node.id))

    def _choose_majority(self) -> set[str] | None:
        """Returns a random set of live nodes that has a quorum in every configuration in force, or None."""
        world = self.world
        forces = configurations_in_force(world)
        if not all(has_living_quorum(world, one) for one in forces):
            return None
        members = sorted({member for one in forces for member in one.voters if not world.nodes[member].dead})
        world.random.shuffle(members)
        chosen: set[str] = set()
        for member in members:
            needed = any(
                member in one.voters and len(chosen.intersection(one.voters)) < quorum_size(len(one.voters))
                for one in forces
            )
            if needed:
                chosen.add(member)
        # A learner that has caught up may be promoted at any moment and then be needed for the quorum (seed 6319).
        learners = {learner for one in forces for learner in one.learners if not world.nodes[learner].dead}
        return chosen | learners

    def _has_served(self) -> bool:
        """Returns True once a write and a read that began in this phase have succeeded. Starts new probes if
        needed."""
        waiting = [probe for probe in self._probes if not probe.done]
        if not waiting:
            if {probe.command is None for probe in self.clients.served} == {True, False}:
                return True
            self._probes = self.clients.probe()
        return False

    # Phase "all"

    def _heal_all(self) -> None:
        self.phase = "all"
        world = self.world
        world.network.cuts.clear()
        self.clients.stopped = True
        for node in world.nodes.values():
            node.resume()
            self.nemesis.restart(node)
        limit_us = CONVERGE_TIMEOUTS_MAX * self.plan.election_timeout_max_ms * 1000
        if not all(has_living_quorum(world, one) for one in configurations_in_force(world)):
            return
        if not world.run_until(self._has_converged, limit_us):
            world.fail("liveness: not converged: " + "; ".join(self._standing()))

    def _has_converged(self) -> bool:
        world = self.world
        leader = max(world.leaders(), key=lambda node: node.core.state.term, default=None)
        if leader is None or leader.core.log.commit_index != leader.core.log.last_index:
            return False
        due_ms = leader.driver.machine.next_due_ms()
        if due_ms is not None and due_ms <= leader.core.cluster_time_ms(leader.now_ms()):
            # Expiries must happen even without client traffic (known bug 76).
            return False
        members = [world.nodes[id] for id in leader.core.configuration.members]
        return all(node.dead or (node.up and node.applied_index == leader.core.log.last_index) for node in members)

    def _standing(self) -> list[str]:
        return [
            f"{node.id} {'dead' if node.dead else node.core.status() if node.up else 'down'}"
            for node in self.world.nodes.values()
        ]

    # Phase "after"

    def _check_after(self) -> None:
        self.phase = "after"
        world = self.world
        for node in world.nodes.values():
            if node.up:
                world.check_state(node)
        if self.clients.answered_index > world.truth.commit_index:
            world.fail("durability: something was acknowledged and is not committed")


def run_seed(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Runs one seed, and returns failures in the outcome instead of raising them."""
    outcome = Outcome(seed, " --core")
    run: Run | None = None
    try:
        run = Run(Plan(seed), trace)
        run.run()
    except Violation as violation:
        outcome.failure = str(violation)
    except Exception as error:
        outcome.failure = f"{type(error).__name__}: {error}"
        outcome.detail = format_exc()
    if run is not None:
        outcome.events, outcome.phase, outcome.cover = run.world.events, run.phase, run.world.cover
        outcome.digest = crc32(repr((run.world.now_us, run.world.results)).encode())
        if outcome.failure:
            outcome.story = [" ".join(map(str, words)) for words in run.world.trace_tail]
    return outcome
