"""One Raft group, as the invariant checks see it."""

from mufakat_server.raft.core.types import Configuration, NodeId
from tests.simulation.invariants import elections, logs, members, replication, snapshots, times
from tests.simulation.invariants.observer import Observers, Violation, observers_in
from tests.simulation.invariants.replica import Replica
from tests.simulation.invariants.truth import Truth

INVARIANTS = observers_in(elections, logs, members, replication, snapshots, times)


class Group:
    def __init__(self, first_configuration: Configuration, *more_checks: type) -> None:
        self.first_configuration = first_configuration
        self.nodes: dict[NodeId, Replica] = {}
        #: True while a busy host is the only fault.
        self.must_keep_leader = False
        self.truth = Truth(self)
        self.checks = [self.truth, *(check(self) for check in (*INVARIANTS, *more_checks))]
        self.observers = Observers(self.checks)

    def fail(self, text: str) -> None:
        raise Violation(text)
