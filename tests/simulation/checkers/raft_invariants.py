"""Checks Raft's invariants (`tests.simulation.invariants`) on the replicas of whole nodes.

The checks need the durable state of each replica. It is rebuilt here from what the node recovered at its start, and
from the writes that its disk queue has confirmed since. So a restart shows whether the real log files kept them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING
from unittest.mock import patch

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.services.simulation.loop import Process, State
from tests.simulation.invariants.durable import Durable, records_of
from tests.simulation.invariants.group import Group
from tests.simulation.invariants.observer import Observers
from tests.simulation.invariants.replica import Replica

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run


class _Replica(Replica):
    def observe(self, node: RaftNode, process: Process) -> None:
        core, persisted = node.core, node.core.persisted
        self._process, self.now_ms = process, node.now_ms
        self.first_configuration = Configuration(tuple(sorted(node.config.voters)))
        self.disk = Durable(core.log.snapshot, core.log._entries)
        self.disk.write(core.state.hard_state)

        def record_write(persist: Persist, now_ms: int) -> None:
            for record in records_of(persist):
                self.disk.write(record)
            self.on_durable(persist)
            persisted(persist, now_ms)

        core.persisted = record_write
        self.attach(node)

    @property
    def runs(self) -> bool:
        return self.core is not None and self._process.state is State.RUNS


class CheckedGroup(Group):
    def __init__(self, run: Run, name: str) -> None:
        super().__init__(Configuration(tuple(run.world.nodes)))
        self._run, self._name = run, name

    def fail(self, text: str) -> None:
        # A node would take an exception for a fatal error of its own, so report to the run instead.
        self._run.fail(f"{text}, in {self._name}")

    def observe(self, node: RaftNode) -> None:
        for id in self._run.world.nodes.keys() - self.nodes.keys():
            self.nodes[id] = _Replica(self, id, Configuration(), Durable())
        if self._run.world.cover["disk lost"]:
            self.observers = Observers([check for check in self.checks if not check.trusts_disks])
        self.nodes[node.id].observe(node, self._run.world.loop.process)


@contextmanager
def replicas_checked(run: Run) -> Iterator[None]:
    """Within this context, the run fails if a replica violates an invariant."""
    start = RaftNode.start

    def observed_start(node: RaftNode) -> None:
        if run.world.loop.process.name not in run.world.foreign_nodes:
            run.groups[node.group].observe(node)
        start(node)

    with patch.object(RaftNode, "start", observed_start):
        yield
