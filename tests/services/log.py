"""Test logs that apply commands to a state machine without Raft."""

from typing import Any

from mufakat_server.raft.state_machine import FIRST_VERSION, ApplyContext
from mufakat_server.services.base.replicated.envelope import encode_command, fingerprint
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.operations.catalogue import SERVICES


class MachineLog:
    """Applies entries to a state machine one by one. The index rises by one, and the time never decreases."""

    def __init__(self, machine: Any) -> None:
        self.machine = machine
        self.index = 0
        self.time_ms = 1_000
        #: Context of the last entry.
        self.context = ApplyContext(0, 0)
        #: If True, commands share an entry whenever allowed, like commands that are proposed together.
        self.joins = False
        #: The state machine that applied the last entry, if another command may still join that entry.
        self._open: Any = None

    @property
    def events(self) -> list[tuple[str, Any]]:
        """The events that the last entry emitted."""
        return self.context.events

    def apply(self, command: Any, after_ms: int = 0) -> dict[str, Any]:
        shares = self.joins and self.machine.can_batch(command)
        part = self.context.part + 1 if shares and self._open is self.machine and not after_ms else 0
        if part:
            self.index -= 1
        context = self.entry(after_ms)
        context.part = part
        self._open = self.machine if shares else None
        return self.machine.apply(context, command)

    def advance(self, after_ms: int) -> Any:
        """Applies an entry that only advances the cluster time."""
        self.machine.advance(self.entry(after_ms))

    def entry(self, after_ms: int = 0) -> ApplyContext:
        self._open = None
        self.index += 1
        self.time_ms += after_ms
        self.context = ApplyContext(self.index, self.time_ms, version=KNOWN)
        return self.context


class Log(MachineLog):
    """A log for a whole `ReplicatedMachine`, including command envelopes and idempotency keys."""

    def __init__(self, group: str, begins: int = FIRST_VERSION) -> None:
        super().__init__(SERVICES[group].replicated(begins))
        self.group = group

    def __call__(self, command: Any, key: str | None = None, *, passed_ms: int = 0) -> dict[str, Any]:
        mark = None if key is None else fingerprint(command)
        data = encode_command(command, idempotency_key=key, fingerprint=mark)
        return self.apply(data, passed_ms)

    def restored(self) -> Log:
        """Returns a copy of this log with a state machine that was restored from a snapshot."""
        twin = Log(self.group)
        twin.machine.restore(list(self.machine.snapshot()))
        twin.index, twin.time_ms = self.index, self.time_ms
        return twin


def replayed(group, entries):
    log = Log(group)
    for entry in entries:
        log.apply(entry, 1)
    return log
