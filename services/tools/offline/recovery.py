"""Turns one surviving disk into a single-node Raft group, after a majority of the disks is permanently lost.

Recovery replaces the directories of a node's groups in three steps. Each step handles all groups before the next one
begins. For a group whose directory is named `lock`:

    1. Write the new state to `lock.recovering-TIME`.
    2. Rename the old directory `lock` to `lock.recovered-TIME`.
    3. Rename `lock.recovering-TIME` to `lock`.

An interruption before step 2 changes nothing. From the first rename to the last, some group has no directory. The
node then refuses to start, and `finish_recovery` does the remaining renames. It finds the groups by their TIME.

The group gets a new identity, so that it rejects nodes that still have the old data.
Counters such as fencing tokens jump forward, because the lost nodes may have issued values that this disk lacks.

The new directory shares the payload files of the old one. A message with a damaged payload stays in the state.
"""

import secrets
import shutil
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from glob import escape
from pathlib import Path

from mufakat_server.common.settings.parsers import GROUPS
from mufakat_server.raft.admission.group_identity import restored_group_id
from mufakat_server.raft.core.types import Configuration, NodeId, SnapshotMeta
from mufakat_server.raft.payload_refs import listed_in_all
from mufakat_server.raft.payloads.keeper import StatePayloads
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.checking import Progress, no_progress
from mufakat_server.raft.storage.files import REAL_FILES
from mufakat_server.raft.storage.side_directories import (
    RECOVERED_SUFFIX,
    RECOVERING_SUFFIX,
    copy_ownership,
    new_stamp,
    publish,
    put_aside,
    real,
    unfinished_recovery,
)

from .disks import Disk
from .payloads import in_files, payloads_of, share_files
from .restore import CounterJump, write_initial_log


@dataclass(frozen=True, slots=True)
class Recovery:
    """The state of the new single-node group, ready to be written."""

    disk: Disk
    #: The snapshot that starts the new log. Its configuration has one voter and the new group identity.
    meta: SnapshotMeta
    payloads: StatePayloads

    @property
    def group_id(self) -> str:
        return self.meta.configuration.group_id


def plan_recovery(disk: Disk, node: NodeId) -> Recovery:
    """Builds the new state with `node` as the only voter. Modifies `disk.machine`, so `disk` cannot be reused.

    Raises:
        RestoreRefused: the clock is wrong.
    """
    # A new identity normally includes the checksum of the restored backup. With no backup, use a random number.
    group_id = restored_group_id(secrets.randbits(32))
    jump = CounterJump.since(disk.written_us, group_id)
    disk.machine.inner.skip_numbers(jump.skipped, jump.floor)
    addresses = tuple(pair for pair in disk.meta.configuration.addresses if pair[0] == node)
    members = Configuration((node,), addresses=addresses, group_id=group_id)
    meta = replace(disk.meta, index=jump.index(disk.meta.index), configuration=members)
    return Recovery(disk, meta, payloads_of(disk.machine))


def carry_out(recoveries: Sequence[Recovery], progress: Progress = no_progress) -> list[Path]:
    """Replaces the directories of these groups of one node, and returns the new paths of the old directories. The
    caller must hold their file locks.

    Raises:
        DiskFull, OSError: either nothing has changed, or `finish_recovery` can complete the recovery.
    """
    directories = [real(each.disk.directory) for each in recoveries]
    # The stamp must differ from the stamps of incomplete directories that other groups may have.
    stamp = new_stamp(_with_siblings(recoveries[0].disk.directory), RECOVERING_SUFFIX, RECOVERED_SUFFIX)
    try:
        for recovery, directory in zip(recoveries, directories, strict=True):
            _write(recovery, directory, stamp, progress)
        put_aside(directories[0], RECOVERED_SUFFIX, stamp=stamp)
    except BaseException:
        if directories[0].exists():
            for directory in directories:
                shutil.rmtree(_temporary(directory, stamp), ignore_errors=True)
        raise
    _replace(directories, stamp)
    return [each.with_name(each.name + RECOVERED_SUFFIX + stamp) for each in directories]


def _with_siblings(directory: Path) -> list[Path]:
    """Returns the real directories that the node of `directory` has or would have for its groups."""
    return [real(directory.with_name(group)) for group in GROUPS]


def _temporary(directory: Path, stamp: str) -> Path:
    return directory.with_name(directory.name + RECOVERING_SUFFIX + stamp)


def _write(recovery: Recovery, directory: Path, stamp: str, progress: Progress) -> None:
    for stale in directory.parent.glob(f"{escape(directory.name)}{RECOVERING_SUFFIX}*"):
        shutil.rmtree(stale)
    temporary, manifest, disk = _temporary(directory, stamp), recovery.payloads.manifest, recovery.disk
    if manifest:
        _write_payloads(recovery, temporary, progress)
    write_initial_log(temporary, recovery.meta, disk.machine.snapshot(), manifest, term=disk.hard_state.term)
    copy_ownership(directory, temporary)


def _replace(directories: Sequence[Path], stamp: str) -> None:
    for directory in directories:
        if directory.exists():
            put_aside(directory, RECOVERED_SUFFIX, stamp=stamp)
    for directory in directories:
        publish(_temporary(directory, stamp), directory)


def _write_payloads(recovery: Recovery, directory: Path, progress: Progress) -> None:
    REAL_FILES.make_directory(directory)
    # A disk without a snapshot has all payloads in its log, and its files may be left from another group.
    if any(key not in recovery.payloads.in_memory for key, _ in listed_in_all(recovery.payloads.manifest)):
        share_files(recovery.disk.directory, directory, progress)
    with closing(open_storage(directory)[0]) as storage:
        # After this, `add` relies on no shared file. Such a file may have a damaged copy of a payload from the log,
        # or the payload that another leader has committed with the key of an uncommitted entry.
        storage.payloads.settle()
        for payloads in in_files(recovery.payloads.in_memory.values()):
            storage.payloads.add(payloads)


def finish_recovery(directory: Path) -> list[str]:
    """Completes the recovery that has moved a group's directory aside, if any. Returns all groups that it completes.

    Raises:
        OSError: a rename failed. The call can be repeated.
    """
    temporary = unfinished_recovery(directory)
    if temporary is None:
        return []
    stamp = temporary.name.rpartition(RECOVERING_SUFFIX)[2]
    siblings = zip(GROUPS, _with_siblings(directory), strict=True)
    unfinished = {group: each for group, each in siblings if _temporary(each, stamp).exists()}
    _replace(list(unfinished.values()), stamp)
    return list(unfinished)
