"""Simulated clients that send commands and reads to random nodes, and retry until they get a response.

The simulator sees the log index at which each operation took effect. That index must come after the indexes of all
operations that completed before this operation was called. This single comparison checks linearizability of the
whole state.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.raft.core.ready import ReadState
from mufakat_server.raft.core.types import Entry, Index, Term
from tests.sim.machine import encode
from tests.sim.observer import Violation

if TYPE_CHECKING:
    from tests.sim.node import SimNode
    from tests.sim.world import World

#: Number of attempts after which a client gives up and treats the outcome as unknown.
ATTEMPTS_MAX = 6
#: Largest number of commands that the nemesis proposes at once.
BURST_MAX = 40


@dataclass(slots=True)
class Operation:
    """One operation of a client, including its retries."""

    #: None for a read.
    command: bytes | None
    #: Highest log index of any operation that completed before this one was called.
    floor: Index
    #: True if the simulator sends this operation to check liveness.
    is_probe: bool = False
    attempts: int = 0
    done: bool = False


@dataclass(slots=True)
class ReadAsked:
    """A read that waits to receive its read index, or for that index to be applied."""

    operation: Operation
    attempt: int
    #: Highest commit index of any node when the read was requested.
    floor: Index
    index: Index = 0


class Clients:
    """All clients of a run, and the part of the Raft driver that responds to them."""

    def __init__(self, world: World) -> None:
        self.world = world
        #: Probes that received a response.
        self.served: list[Operation] = []
        self._commands = 0
        #: Highest log index of any completed operation.
        self.answered_index: Index = 0
        #: Commands that wait to be applied at a node: (node, boot number) -> index -> [(term, operation, attempt)].
        self._waiting: dict[tuple[str, int], dict[Index, list[tuple[Term, Operation, int]]]] = {}
        #: Reads that wait for a `ReadState`, by context. Contexts are unique within a run.
        self._reads: dict[int, tuple[tuple[str, int], ReadAsked]] = {}
        #: Reads that wait for their read index to be applied, by (node, boot number).
        self._read_later: dict[tuple[str, int], list[ReadAsked]] = {}
        self._contexts = 0
        self.stopped = False
        #: If True, the timeout doubles with each attempt. Without this backoff, retries overload a slow but healthy
        #: group, and no request completes in time (seed 3116).
        self.patient = False
        for _ in range(world.plan.client_count):
            world.after(world.random.randint(0, world.plan.think_us), self._begin)

    # Client side

    def _begin(self) -> None:
        world = self.world
        if self.stopped:
            return
        reads = world.random.random() * 1000 < world.plan.read_permille
        self._attempt(Operation(None if reads else self._new_command(), self.answered_index))

    def probe(self) -> list[Operation]:
        """Starts a write and a read that check liveness."""
        probes = [Operation(command, self.answered_index, is_probe=True) for command in (self._new_command(), None)]
        for probe in probes:
            self._attempt(probe)
        return probes

    def _new_command(self) -> bytes:
        """Returns a command that writes a unique value to a random register, sometimes with a TTL."""
        self._commands += 1
        plan, random = self.world.plan, self.world.random
        value = f"{self._commands}" + "." * plan.value_bytes
        ttl_ms = random.choice((0, 0, 0, plan.election_timeout_max_ms))
        return encode(self._commands, f"r{random.randrange(plan.key_count)}", value, ttl_ms)

    def burst(self, node: SimNode, count: int) -> None:
        """Proposes many commands at once. No client waits for them."""
        commands = [self._new_command() for _ in range(count)]
        try:
            node.propose(commands)
        except ProposalRefused:
            return
        node.finish_step()

    def _attempt(self, operation: Operation) -> None:
        world = self.world
        if operation.done:
            return
        if operation.attempts >= ATTEMPTS_MAX:
            self._end(operation, answered=False)
            return
        operation.attempts += 1
        candidates = [node for node in world.nodes.values() if not node.dead]
        node = world.random.choice(candidates)
        delay_us = world.random.randint(50, 1_000)
        world.after(delay_us, self._arrive, node, operation, operation.attempts)
        timeout_us = world.plan.election_timeout_max_ms * 1000
        if self.patient and not operation.is_probe:
            timeout_us <<= operation.attempts - 1
        world.after(timeout_us, self._retry, operation, operation.attempts)

    def _retry(self, operation: Operation, attempt: int) -> None:
        if not operation.done and operation.attempts == attempt:
            self._attempt(operation)

    def _end(self, operation: Operation, *, answered: bool) -> None:
        world = self.world
        operation.done = True
        if operation.is_probe:
            if answered:
                self.served.append(operation)
            return
        world.log("end", operation.command, answered)
        if not self.stopped:
            world.after(world.random.randint(1, world.plan.think_us), self._begin)

    # Node side

    def _arrive(self, node: SimNode, operation: Operation, attempt: int) -> None:
        world = self.world
        if operation.done or not node.runs:
            return
        if operation.command is None:
            self._read(node, operation, attempt)
        elif node.leads:
            self._propose(node, node, node.life, operation, attempt)
        else:
            leader = world.nodes.get(node.core.state.leader)
            if leader is None:
                world.after(world.plan.heartbeat_ms * 1000, self._retry, operation, attempt)
            elif not world.network.is_cut(node.id, leader.id):
                delay_us = world.random.randint(world.plan.delay_min_us, world.plan.delay_max_us)
                world.after(delay_us, self._propose, node, leader, node.life, operation, attempt)

    def _propose(self, node: SimNode, leader: SimNode, life: int, operation: Operation, attempt: int) -> None:
        """Proposes a command at `leader`. `node` received the request, and responds when it applies the entry."""
        world = self.world
        if not leader.runs or node.life != life:
            return
        try:
            index = leader.propose([operation.command])
        except ProposalRefused:
            world.after(world.plan.heartbeat_ms * 1000, self._retry, operation, attempt)
            return
        term = leader.core.state.term
        world.log("propose", leader.id, term, index, operation.command)
        waiting = self._waiting.setdefault((node.id, node.life), {})
        waiting.setdefault(index, []).append((term, operation, attempt))
        if node is not leader:
            world.after(world.plan.delay_min_us, self._catch_up, node, life, index)
        leader.finish_step()

    def _catch_up(self, node: SimNode, life: int, index: Index) -> None:
        """Called when a follower learns the index of its command, which it may have applied already."""
        if node.life == life and node.core is not None and index in node.applied:
            self._answer_at(node, index)

    def on_applied(self, node: SimNode, entries: tuple[Entry, ...]) -> None:
        waiting = self._waiting.get((node.id, node.life))
        if waiting:
            for entry in entries:
                if entry.index in waiting:
                    self._answer_at(node, entry.index)
        later = self._read_later.get((node.id, node.life))
        if later:
            ripe = [asked for asked in later if asked.index <= node.applied_index]
            if ripe:
                later[:] = [asked for asked in later if asked.index > node.applied_index]
                for asked in ripe:
                    self._serve(node, asked)

    def _answer_at(self, node: SimNode, index: Index) -> None:
        world = self.world
        applied_term = node.applied[index]
        for term, operation, attempt in self._waiting[(node.id, node.life)].pop(index, ()):
            if applied_term != term:
                # Another leader's entry was committed at this index, so this attempt can never be applied.
                self._retry(operation, attempt)
            elif world.random.random() * 2000 >= world.network.loss_permille:
                # Otherwise the response is lost.
                self._acknowledge(operation, index)

    def _acknowledge(self, operation: Operation, index: Index) -> None:
        world = self.world
        if operation.done:
            return
        first = world.truth.effects.get(operation.command, index)
        if first <= operation.floor:
            raise Violation(
                f"linearizability: a command took effect at {first}, but {operation.floor} was answered "
                f"before it was called"
            )
        self.answered_index = max(self.answered_index, index)
        self._end(operation, answered=True)

    # Reads

    def _read(self, node: SimNode, operation: Operation, attempt: int) -> None:
        self._contexts += 1
        asked = ReadAsked(operation, attempt, floor=self.world.truth.commit_index)
        self._reads[self._contexts] = ((node.id, node.life), asked)
        node.read(self._contexts)
        node.finish_step()

    def on_read_state(self, node: SimNode, state: ReadState) -> None:
        world = self.world
        place, asked = self._reads.pop(state.context, (None, None))
        if place != (node.id, node.life) or asked is None:
            return
        for hook in world.observers.on_read_state:
            hook(node, state, asked.floor)
        if state.index == 0:
            world.after(world.plan.heartbeat_ms * 1000, self._retry, asked.operation, asked.attempt)
            return
        asked.index = state.index
        if node.applied_index >= state.index:
            self._serve(node, asked)
        else:
            self._read_later.setdefault(place, []).append(asked)

    def _serve(self, node: SimNode, asked: ReadAsked) -> None:
        operation = asked.operation
        if operation.done:
            return
        if node.applied_index < operation.floor:
            raise Violation(
                f"stale read at {node.id}: applied {node.applied_index}, but {operation.floor} was answered "
                f"before the read was called (thesis 6.4)"
            )
        self.answered_index = max(self.answered_index, node.applied_index)
        self._end(operation, answered=True)
