"""Simulated clients that send commands and reads to random nodes, and retry until they get a response.

The simulator sees the log index at which each operation took effect. That index must come after the indexes of all
operations that completed before this operation was called. This single comparison checks linearizability of the
whole state.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.raft.core.types import Index
from mufakat_server.raft.requests.proposals import Proposal
from tests.simulation.core.machine import encode

if TYPE_CHECKING:
    from tests.simulation.core.node import SimNode
    from tests.simulation.core.world import World

#: Number of attempts after which a client gives up and treats the outcome as unknown.
ATTEMPTS_MAX = 6
#: Largest number of commands that the nemesis proposes at once.
BURST_MAX = 40
#: A node waits this long for the result of an appended command.
SETTLE_MS = 10_000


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


class Pending:
    """Replaces the asyncio future of a proposal or a read. It calls back at once, within the driver's turn."""

    def __init__(self, on_result: Callable[[Any], None], on_error: Callable[[Exception], None]) -> None:
        self._on_result, self._on_error = on_result, on_error
        self._is_done = False

    def done(self) -> bool:
        return self._is_done

    def set_result(self, result: Any) -> None:
        self._is_done = True
        self._on_result(result)

    def set_exception(self, error: Exception) -> None:
        self._is_done = True
        self._on_error(error)


class Clients:
    """All clients of a run."""

    def __init__(self, world: World) -> None:
        self.world = world
        #: Probes that received a response.
        self.served: list[Operation] = []
        self._commands = 0
        #: Highest log index of any completed operation.
        self.answered_index: Index = 0
        self.stopped = False
        #: If True, the timeout doubles with each attempt. Without this backoff, retries overload a slow but healthy
        #: group, and no request completes in time (seed 3116).
        self.patient = False
        for _ in range(world.plan.client_count):
            world.after(world.random.randint(0, world.plan.think_us), self._begin)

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
        with suppress(ProposalRefused):
            node.core.propose([self._new_command() for _ in range(count)], node.now_ms())
        node.run_turns()

    def read_at(self, node: SimNode) -> None:
        """Starts a read at this node. Only the invariants check it; no client waits for it."""
        if node.runs:
            node.driver.reads.add(Pending(lambda result: None, lambda error: None), give_up_ms=node.now_ms() + 100)
            node.run_turns()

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

    def _arrive(self, node: SimNode, operation: Operation, attempt: int) -> None:
        if operation.done or not node.runs:
            return
        pending = Pending(partial(self._on_result, node, operation), partial(self._on_error, operation, attempt))
        now_ms, timeout_ms = node.now_ms(), self.world.plan.election_timeout_max_ms
        if operation.command is None:
            node.driver.reads.add(pending, give_up_ms=now_ms + 4 * timeout_ms)
        else:
            node.driver.proposals.add(Proposal(operation.command, pending, now_ms + timeout_ms, now_ms + SETTLE_MS))
        node.run_turns()

    def _on_error(self, operation: Operation, attempt: int, error: Exception) -> None:
        self.world.after(self.world.plan.heartbeat_ms * 1000, self._retry, operation, attempt)

    def _on_result(self, node: SimNode, operation: Operation, result: Any) -> None:
        world = self.world
        is_lost = world.random.random() * 2000 < world.network.loss_permille
        if operation.done or is_lost:
            return
        if operation.command is None:
            index = node.applied_index
            if index < operation.floor:
                world.fail(f"stale read (thesis 6.4): {node.id} applied {index}, a client saw {operation.floor}")
        else:
            if result is None or result != world.results.get(operation.command):
                world.fail(f"wrong result: {node.id} returned {result} for {operation.command}")
            index = result[0]
            if index <= operation.floor:
                world.fail(f"linearizability: a command took effect at {index}, a client saw {operation.floor}")
        self.answered_index = max(self.answered_index, index)
        self._end(operation, answered=True)
