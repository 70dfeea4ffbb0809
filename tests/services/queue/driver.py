"""Test driver that applies commands to a `QueueMachine` as the Raft log would."""

from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.replicated.versions import KNOWN
from tests.services.log import MachineLog


class Driver(MachineLog):
    """Applies one command per call and collects all events in `events`."""

    def __init__(self, machine: QueueMachine | None = None, time_ms: int = 1_000_000) -> None:
        super().__init__(machine or QueueMachine())
        self.time_ms = time_ms
        #: The active log version.
        self.version = KNOWN

    __call__ = MachineLog.apply

    def entry(self, after_ms: int = 0) -> ApplyContext:
        events = self.events
        super().entry(after_ms).events = events
        self.context.version = self.version
        return self.context

    def restored(self) -> "Driver":
        """Returns a new driver, restored from a snapshot of the current state."""
        machine = QueueMachine()
        machine.restore(list(self.machine.snapshot()))
        twin = Driver(machine, self.time_ms)
        twin.index, twin.joins, twin.version = self.index, self.joins, self.version
        return twin

    def state(self) -> list[Any]:
        """Returns all replicated state as snapshot records."""
        return list(self.machine.snapshot())
