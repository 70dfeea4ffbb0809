"""Test driver that applies commands to a `QueueMachine` as the Raft log would."""

from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.queue.replicated.features import Features
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.machine import QueueMachine
from tests.services.log import MachineLog


class Driver(MachineLog):
    """Applies one command per call and collects all events in `events`."""

    def __init__(self, machine: QueueMachine | None = None, time_ms: int = 1_000_000) -> None:
        super().__init__(machine or QueueMachine())
        self.time_ms = time_ms
        #: The active log version.
        self.version = KNOWN

    __call__ = MachineLog.apply

    @property
    def features(self) -> Features:
        return self.machine.features

    def entry(self, after_ms: int = 0) -> ApplyContext:
        events = self.events
        super().entry(after_ms).events = events
        self.context.version = self.version
        return self.context

    def raise_to(self, version: int) -> None:
        """Applies an entry that raises the log version."""
        self.advance(0)
        before, self.version = self.version, version
        self.machine.on_raised(before, version)

    def restored(self) -> Driver:
        """Returns a new driver, restored from a snapshot of the current state."""
        machine = QueueMachine()
        machine.limits.restore(self.machine.limits.row())
        machine.restore(list(self.machine.snapshot()))
        twin = Driver(machine, self.time_ms)
        twin.index, twin.joins, twin.version = self.index, self.joins, self.version
        return twin

    def state(self) -> list[Any]:
        """Returns all replicated state as snapshot records."""
        return list(self.machine.snapshot())

    def all_pages(self, state: str, limit: int, contains: str = "", queue: str = "q") -> list[int]:
        """Follows the cursor of `peek` through all pages and returns the message ids."""
        ids: list[int] = []
        after = None
        while True:
            page = queries.peek(self.machine.store, queue, state, limit, self.time_ms, after, contains, wall_ms=0)
            ids += [int(message.msg_id) for message in page.messages]
            assert len(ids) <= len(self.machine.store.messages), "the pagination does not end"
            if page.next is None:
                return ids
            after = queries.parse_cursor(page.next, state)
            assert after is not None
