"""Helpers for tests of log versions."""

from pathlib import Path
from typing import Any

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, Entry, EntryKind, HardState, SnapshotMeta
from mufakat_server.raft.storage import open_storage
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.replicated.versions import RaiseVersion
from tests.services.releases import NEXT, nexts
from tests.services.sample_states import live


def applied(machine: ReplicatedMachine, *commands: Any) -> list[tuple[dict, list]]:
    """Applies the commands and returns the result and the events of each."""
    return live(machine, [(1_000, command, None) for command in commands], first_index=1)


class Node:
    """A fake `RaftNode` that records proposals."""

    def __init__(self, machine: ReplicatedMachine) -> None:
        self.machine = machine
        self.proposed: list[bytes] = []

    async def propose(self, command: bytes, *, is_cleanup: bool = False, **_: Any) -> dict[str, Any]:
        self.proposed.append(command)
        return {"ok": True}


def write_raised(directory: Path, *, snapshot: bool) -> None:
    """Writes the data of a single-node group at the next log version, optionally with a snapshot."""
    machine = nexts()
    applied(machine, RaiseVersion(NEXT))
    entry = Entry(1, 1, 1_000, EntryKind.COMMAND, encode_command(RaiseVersion(NEXT)))
    storage, _ = open_storage(directory)
    storage.write([Persist(HardState(1), (entry,))])
    if snapshot:
        meta = SnapshotMeta(1, 1, 1_000, Configuration(("node1",)))
        storage.save_snapshot(meta, machine.snapshot())
        storage.mark_snapshot(meta)
    storage.close()
