"""Helpers that drive a `QueueMachine` the way a log does."""

from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.replicated.versions import KNOWN
from tests.services.log import MachineLog


class Driver(MachineLog):
    """Applies one command per call; `events` holds every event so far."""

    def __init__(self, machine: QueueMachine | None = None, time_ms: int = 1_000_000) -> None:
        super().__init__(machine or QueueMachine())
        self.time_ms = time_ms
        #: The version of the log that is in force.
        self.version = KNOWN

    __call__ = MachineLog.apply

    def entry(self, after_ms: int = 0) -> ApplyContext:
        events = self.events
        super().entry(after_ms).events = events
        self.context.version = self.version
        return self.context

    def restored(self) -> "Driver":
        """A driver of a machine made from this one's snapshot."""
        machine = QueueMachine()
        machine.restore(list(self.machine.snapshot()))
        twin = Driver(machine, self.time_ms)
        twin.index, twin.joins, twin.version = self.index, self.joins, self.version
        return twin

    def state(self) -> list[Any]:
        """All replicated state."""
        return list(self.machine.snapshot())
