"""Checks each node's work and memory limits, and looks for unhandled errors, after each event loop iteration."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING

from mufakat_server.raft.core.types import Role
from mufakat_server.raft.messaging.limits import COMMAND_BYTES_MAX
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.simulation.loop import Process
from mufakat_server.services.simulation.node import Node

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Work limit for one entry. It covers the most expensive command of any state machine.
ENTRY_WORK_MAX = 20_000
#: Task limit of a node, in addition to the tasks of its connections.
TASKS_MAX = 400


class NodeInvariants:
    def __init__(self, run: Run) -> None:
        self._run = run
        self._world = run.world
        #: The latest term with a known leader, by group.
        self._led_terms: dict[str, int] = {}
        self._unhandled = 0

    def after_round(self, process: Process) -> None:
        loop = self._world.loop
        if len(loop.unhandled) > self._unhandled:
            self._look_at_unhandled()
        node = self._world.nodes.get(process.name)
        if node is None or node.process is not process or node.context is None:
            return
        if node.context.services.cache is not None:
            self._run.sharing.checker.after_round(local_cache(node.context).coherence)
        for group, replica in node.context.nodes.items():
            if replica.turn_work_max != self._run.plan.turn_work_max:
                # The node has just been created and does not use the plan's budget yet.
                replica.turn_work_max = self._run.plan.turn_work_max
                continue
            if replica.applier.turn_work:
                self._check(node, replica)
            state = replica.core.state
            if state.role is Role.LEADER and state.term > self._led_terms.get(group, 0):
                self._led_terms[group] = state.term
                self._world.tell(f"{process.name} leads {group} in term {state.term}")
                self._world.count("leader elected")

    def _check(self, node: Node, replica: RaftNode) -> None:
        where = f"{node.name}, {replica.group}"
        work, last = replica.applier.turn_work, replica.applier.last_work
        if last > ENTRY_WORK_MAX or work - last >= replica.turn_work_max:
            self._run.fail(f"{where}: one turn did {work} pieces of work, {last} of them with one entry")
        if replica.proposals.memory_bytes > replica.config.proposals_bytes_max + COMMAND_BYTES_MAX:
            self._run.fail(f"{where}: proposals take {replica.proposals.memory_bytes} bytes")
        if len(replica.proposals) > replica.config.proposals_max:
            self._run.fail(f"{where}: {len(replica.proposals)} proposals wait")
        process = node.process
        assert process is not None
        if len(process.tasks) > TASKS_MAX + 3 * len(node.host.sockets):
            self._run.fail(f"{where}: {len(process.tasks)} tasks")

    def _look_at_unhandled(self) -> None:
        for name, context in self._world.loop.unhandled[self._unhandled :]:
            error = context.get("exception")
            if isinstance(error, OSError) and error.errno == errno.EMFILE:
                self._world.count("no descriptor to accept with")
                continue
            self._run.fail(f"{name}: nobody handled {context.get('message')}: {error!r}", error)
        self._unhandled = len(self._world.loop.unhandled)
