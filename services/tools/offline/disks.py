"""Loads the state of a group from one data directory, without a cluster.

A single disk does not know the commit index, so all its entries are applied. The last entries may never have been
committed, and entries that only other nodes stored are missing. Callers must warn the user about both.
"""

import json
import os
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from mufakat_server.common.settings.parsers import parse_node_id
from mufakat_server.common.wire import Unreadable
from mufakat_server.raft.core.membership import ConfigurationHistory
from mufakat_server.raft.core.types import HardState, SnapshotMeta
from mufakat_server.raft.hooks import UNTIMED
from mufakat_server.raft.runtime.applier import Applier
from mufakat_server.raft.state_machine import FIRST_VERSION
from mufakat_server.raft.storage import CorruptLog, CorruptSnapshot, Recovered, UnknownFormat
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.replicated.versions import UnknownCommand
from mufakat_server.services.compat.detection import beginning_of
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.server.process_file import PROCESS_NAME

#: Each node writes its id to a small file named `PROCESS`. At most this many bytes of it are read.
_PROCESS_BYTES_MAX = 64 << 10
#: Errors that a state machine may raise for corrupt data.
_DECODE_ERRORS = (ValueError, TypeError, KeyError, IndexError, StopIteration, Unreadable)


@dataclass(frozen=True, slots=True)
class Disk:
    """The state in a group's data directory."""

    group: str
    directory: Path
    #: The state machine after the last entry was applied.
    machine: ReplicatedMachine
    #: The index, term, time and members at that entry. There are no voters if the log records no members.
    meta: SnapshotMeta
    hard_state: HardState
    #: Time of the last write to the directory, in microseconds since 1970.
    written_us: int

    @property
    def is_empty(self) -> bool:
        return self.meta.index == 0


def load_disk(contents: Recovered, group: str) -> Disk:
    """Loads the snapshot and applies all later entries. Also converts data in the oldest format (version 0).

    Raises:
        CorruptSnapshot, CorruptLog: the data is invalid.
        UnknownFormat: a newer release wrote the data.
        OSError: the snapshot cannot be read.
    """
    base = contents.snapshot or SnapshotMeta()
    path = str(contents.directory)
    has_process_file = (contents.directory.absolute().parent / PROCESS_NAME).exists()
    begins = beginning_of(
        contents.directory, contents.snapshot, has_process_file=has_process_file, files=contents.files
    )
    if contents.snapshot is not None:
        machine = loaded_machine(group, contents.chunks(), path, begins=begins)
    else:
        machine = SERVICES[group].replicated(begins)
    applier = Applier(machine, UNTIMED, start=base)
    try:
        applier.apply(deque(contents.entries))
        machine.leave_version0()
        history = ConfigurationHistory(base.index, base.configuration, contents.entries)
    except UnknownCommand as error:
        raise UnknownFormat(f"{path}: {error}; use the version that wrote it, or a newer one") from error
    except _DECODE_ERRORS as error:
        where = f"entry {applier.applied_index + 1} cannot be applied: {error!r}"
        raise CorruptLog(path, 0, where) from error
    meta = SnapshotMeta(applier.applied_index, contents.last_term, applier.applied_time_ms, history.latest)
    return Disk(group, contents.directory, machine, meta, contents.hard_state, _written_us(contents.directory))


def loaded_machine(
    group: str, chunks: Iterable[bytes], path: str, *, begins: int = FIRST_VERSION
) -> ReplicatedMachine:
    """Returns a state machine restored from the snapshot `chunks`. `begins` is the log version (the set of
    supported commands) with which the group's log began.

    Raises:
        CorruptSnapshot: the chunks are not a valid snapshot of this group. The error names `path`.
        UnknownFormat: a newer release wrote the snapshot.
    """
    machine = SERVICES[group].replicated(begins)
    try:
        machine.restore(chunks)
    except UnknownCommand as error:
        raise UnknownFormat(f"{path}: {error}; use the version that wrote it, or a newer one") from error
    except _DECODE_ERRORS as error:
        raise CorruptSnapshot(path, 0, f"its content cannot be loaded: {error!r}") from error
    return machine


def _written_us(directory: Path) -> int:
    """Returns the latest modification time of the files. In a copied directory, it may be the time of copying."""
    with os.scandir(directory) as found:
        return max((each.stat().st_mtime_ns for each in found if each.is_file()), default=0) // 1_000


def recorded_node(directory: Path) -> str:
    """Returns the node id from the file `PROCESS` in `directory` or its parent, or "" if there is none."""
    for folder in (directory, directory.absolute().parent):
        try:
            with open(folder / PROCESS_NAME, "rb") as file:
                return parse_node_id(str(json.loads(file.read(_PROCESS_BYTES_MAX))["node"]))
        except OSError, ValueError, TypeError, KeyError:
            continue
    return ""
