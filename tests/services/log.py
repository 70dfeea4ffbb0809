"""Logs without Raft: of one machine, and of one group's replica."""

from typing import Any

from mufakat_server.raft.state_machine import FIRST_VERSION, ApplyContext
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.replicated.envelope import encode_command, fingerprint
from mufakat_server.services.replicated.versions import KNOWN


class MachineLog:
    """Gives a machine one entry after the other: indexes rise by one, time never falls."""

    def __init__(self, machine: Any) -> None:
        self.machine = machine
        self.index = 0
        self.time_ms = 1_000
        #: Of the last entry.
        self.context = ApplyContext(0, 0)
        #: Whether commands share an entry wherever they may, as those of one turn do.
        self.joins = False
        #: The machine that the last entry left open for another command.
        self._open: Any = None

    @property
    def events(self) -> list[tuple[str, Any]]:
        """What the last entry announced."""
        return self.context.events

    def apply(self, command: Any, after_ms: int = 0) -> dict[str, Any]:
        shares = self.joins and self.machine.may_share(command)
        part = self.context.part + 1 if shares and self._open is self.machine and not after_ms else 0
        if part:
            self.index -= 1
        context = self.entry(after_ms)
        context.part = part
        self._open = self.machine if shares else None
        return self.machine.apply(context, command)

    def advance(self, after_ms: int) -> Any:
        """Let cluster time pass, with an entry that carries nothing but the time."""
        self.machine.advance(self.entry(after_ms))

    def entry(self, after_ms: int = 0) -> ApplyContext:
        self._open = None
        self.index += 1
        self.time_ms += after_ms
        self.context = ApplyContext(self.index, self.time_ms, version=KNOWN)
        return self.context


class Log(MachineLog):
    """With the envelope around each command, and what keeps answers."""

    def __init__(self, group: str, begins: int = FIRST_VERSION) -> None:
        super().__init__(SERVICES[group].replicated(begins))
        self.group = group

    def __call__(self, command: Any, key: str | None = None, *, passed_ms: int = 0) -> dict[str, Any]:
        mark = None if key is None else fingerprint(command)
        data = encode_command(command, idempotency_key=key, fingerprint=mark)
        return self.apply(data, passed_ms)

    def restored(self) -> "Log":
        """The log as it goes on at a replica that was restored from a snapshot."""
        twin = Log(self.group)
        twin.machine.restore(list(self.machine.snapshot()))
        twin.index, twin.time_ms = self.index, self.time_ms
        return twin
