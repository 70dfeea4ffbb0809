"""Invariants of the wait lists of locks. They hold under all faults and are checked every 20 ms.

cycles       the wait-for graph of all holders and waiters has no cycle
parts        an owner that waits for several locks holds none of them
dead nodes   the leader removes the waiters of a node that has died
responses    a request gets its response once its node has applied the decision
time         under one leader, cluster time advances at least as fast as the leader's clock, except in pauses
"""

from __future__ import annotations

from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from typing import TYPE_CHECKING, Any

from mufakat_server.raft.node.node import RaftNode
from mufakat_server.services.lock.local.absent_nodes import LOOK_S
from mufakat_server.services.lock.local.parts import local_locks
from mufakat_server.services.lock.local.waiting import LockWaits
from mufakat_server.services.lock.replicated.machine import LockMachine
from mufakat_server.services.simulation.node import Node

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Extra time for a leader to notice a silent node. Messages may still be in flight, or the leader may be busy.
NOTICE_US = 700_000
#: Allowed delay between a decision and its response. A node announces a restored state machine a moment late.
UNTOLD_US = 500_000
#: If `MUFAKAT_PROPOSALS_MAX` is below this value, the proposals that remove waiters may be delayed for a long time.
PROPOSALS_FEW = 10
#: Time after healing by which a restarted node must have removed the waiters of its earlier boots.
CLEARED_US = 3_500_000

#: How often cluster time is compared with the leader's clock.
TIME_LOOK_MS = 500

#: Node name and boot id.
Boot = tuple[str, str]


@dataclass(slots=True)
class DeadBoot:
    """Tracks an ended boot of a node during the term of one leader."""

    since_us: int
    #: `waiters` still existed at `marked_us`, when the leader must have noticed the failure. They must be removed
    #: once the index `ended_by` is applied. 0 means not set yet.
    waiters: frozenset[str] = frozenset()
    marked_us: int = 0
    ended_by: int = 0


@dataclass(slots=True)
class UnansweredWait:
    """A request that has left the wait list but has no response yet."""

    since_us: int
    rounds: int


@dataclass(slots=True)
class LockInvariants:
    """Checks the invariants on all nodes of a run that uses locks."""

    run: Run
    #: The time at which a node that was killed after the healing counts as healed too.
    restarted_us: int = 0
    #: Name, boot id and term of the observed leader.
    _leading: tuple[str, str, int] = ("", "", 0)
    #: The leader's clock and the cluster time at the last comparison, in milliseconds.
    _time_from: tuple[int, int] = (0, 0)
    _gone: dict[Boot, DeadBoot] = field(default_factory=dict)
    #: Boot id and applied index at the last check, by node.
    _looked: dict[str, tuple[str, int]] = field(default_factory=dict)
    #: Requests, identified by their futures, that were seen in a wait list, and that left it without a response.
    _in_line: set[Any] = field(default_factory=set)
    _undecided: dict[Any, UnansweredWait] = field(default_factory=dict)

    def look(self) -> None:
        for node in self.run.world.nodes.values():
            here = node.context
            replica = here.nodes.get("lock") if here is not None else None
            if here is None or replica is None or not replica.machine.has_state:
                continue
            machine: LockMachine = replica.machine.inner
            state = (here.boot, replica.applier.applied_index)
            if machine.statistics().waiters and self._looked.get(node.name) != state:
                self._looked[node.name] = state
                self._check_parts(node, machine)
                self._check_cycles(node, machine)
            if here.services.lock is not None:
                self._check_told(node, local_locks(here).waits)
        self._look_at_the_dead()

    def _check_cycles(self, node: Node, machine: LockMachine) -> None:
        cycle = cycle_in(waits_in(machine))
        if cycle:
            self.run.fail(f"{node.name}: owners wait for each other: {' '.join(cycle)}")

    def _check_parts(self, node: Node, machine: LockMachine) -> None:
        tables = machine._tables
        for place in tables.waiters.values():
            if place.also and any(tables.locks[key].hold_of(place.owner) for key in place.keys):
                self.run.fail(f"{node.name}: {place.owner} waits for {place.keys}, and has a part of them")

    def _check_told(self, node: Node, waits: LockWaits) -> None:
        now_us, machine = self.run.world.loop.now_us, waits.machine
        for wait in waits._waits.values():
            command, outcome = wait.command, wait.outcome
            if outcome.done():
                continue
            if machine.is_waiting(command.key, command.owner, command.waiter):
                self._in_line.add(outcome)
            elif outcome in self._in_line and not node.is_frozen:
                since = self._undecided.setdefault(outcome, UnansweredWait(now_us, 0))
                since.rounds += 1
                if now_us - since.since_us > UNTOLD_US and since.rounds > 10:
                    self.run.fail(f"{node.name}: {command.owner} waits for {command.key}, and is in line no more")

    # Dead nodes

    def _look_at_the_dead(self) -> None:
        run, world = self.run, self.run.world
        leader = world.leader("lock")
        if leader is None or leader.context is None or not leader.context.nodes["lock"].machine.has_state:
            self._leading = ("", "", 0)
            return
        replica = leader.context.nodes["lock"]
        leading = (leader.name, leader.context.boot, replica.core.state.term)
        self._check_time(leader, replica, is_same=leading == self._leading)
        if leading != self._leading or leader.is_frozen or replica.condition.is_disk_full:
            self._leading = leading
            self._gone.clear()
        few = int(run.plan.settings["MUFAKAT_PROPOSALS_MAX"]) < PROPOSALS_FEW
        for boot in () if few else tuple(replica.machine.inner.boots):
            self._check_gone(boot, replica)
        for boot in set(self._gone) - set(replica.machine.inner.boots):
            del self._gone[boot]

    def _check_time(self, leader: Node, replica: RaftNode, *, is_same: bool) -> None:
        now_ms = replica.core.now_ms
        time_ms = replica.core.cluster_time_ms(now_ms)
        passed_ms = self.run.groups["lock"].nodes[leader.name].awake_ms(self._time_from[0])
        # A long pause stops cluster time from the last turn on, which is before the measured start of the pause.
        if not is_same or now_ms - self._time_from[0] - passed_ms > self.run.plan.timeout_ms:
            self._time_from = (now_ms, time_ms)
            return
        if passed_ms < TIME_LOOK_MS:
            return
        if time_ms - self._time_from[1] < passed_ms:
            went_ms = time_ms - self._time_from[1]
            self.run.fail(f"{leader.name} leads, and cluster time went on by {went_ms} ms in {passed_ms} ms")
        self._time_from = (now_ms, time_ms)

    def _check_gone(self, boot: Boot, replica: RaftNode) -> None:
        node, now_us = self.run.world.nodes[boot[0]], self.run.world.loop.now_us
        is_silent = node.name == self.run.nemesis.silent and node.name != replica.id
        if not is_silent and node.context is not None and node.context.boot == boot[1]:
            return
        voters, nodes = replica.core.configuration.voters, self.run.world.nodes
        if self.run.phase == "stopped" and 2 * sum(nodes[each].is_running for each in voters) <= len(voters):
            # The last nodes of a run cannot commit the removal of a waiter.
            return
        healed_us = self.run.healed_us
        if healed_us is not None and now_us > max(healed_us, self.restarted_us) + CLEARED_US:
            self.run.fail(f"requests wait at {boot[0]} in a boot of it that has ended")
        if node.process is not None and not is_silent:
            # The restarted node removes its old waiters itself once it reaches the leader.
            self._gone.pop(boot, None)
            return
        gone = self._gone.setdefault(boot, DeadBoot(now_us))
        gone_us = int(self.run.plan.settings["MUFAKAT_WAITER_GONE_MS"]) * 1000
        look_us = round(LOOK_S * 1_000_000)
        waiters = replica.machine.inner._tables.waiters
        here = frozenset(
            place.id for place in waiters.values() if any((one.node, one.boot) == boot for one in place.listeners)
        )
        if not gone.marked_us:
            if now_us - gone.since_us > gone_us + look_us + NOTICE_US:
                gone.marked_us, gone.waiters = now_us, here
            return
        if not gone.ended_by:
            # By now the leader has run its periodic check and has appended the removal to its log.
            if now_us - gone.marked_us > 2 * look_us:
                gone.ended_by = replica.core.log.last_index
        elif replica.applier.applied_index >= gone.ended_by and gone.waiters & here:
            self.run.fail(f"requests wait at {boot[0]}, which has gone, and the leader does not end them")


def waits_in(machine: LockMachine) -> dict[str, set[str]]:
    """Builds the wait-for graph. An owner waits for conflicting holders and for conflicting waiters ahead of it."""
    tables, waits = machine._tables, {}
    for lock in (lock for part in tables.locks.parts for lock in part.values()):
        before: list[tuple[str, bool]] = [
            (hold.owner, hold.exclusive) for hold in lock.holds() if not hold.has_ended(tables.time_ms)
        ]
        for waiter in (lock.queue or {}).values():
            place = waiter.at(tables.time_ms)
            if place is None:
                continue
            behind = {owner for owner, exclusive in before if exclusive or place.exclusive}
            waits.setdefault(place.owner, set()).update(behind)
            # A request for several locks blocks all waiters behind it, regardless of their mode.
            before.append((place.owner, place.exclusive or bool(place.also)))
    return waits


def cycle_in(waits: dict[str, set[str]]) -> list[str]:
    """Returns the owners along a cycle, or an empty list if there is no cycle."""
    try:
        TopologicalSorter(waits).prepare()
    except CycleError as error:
        # `graphlib` lists the cycle backwards, and repeats its first owner.
        return error.args[1][:0:-1]
    return []
