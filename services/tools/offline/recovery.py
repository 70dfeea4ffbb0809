"""Turns one surviving disk into a single-node Raft group, after a majority of the disks is permanently lost.

Recovery replaces the group's data directory in three steps. For a group whose directory is named `lock`:

    1. Write the new state to `lock.recovering-TIME`.
    2. Rename the old directory `lock` to `lock.recovered-TIME`.
    3. Rename `lock.recovering-TIME` to `lock`.

An interruption before step 2 changes nothing. After an interruption between steps 2 and 3, `finish_recovery` does
step 3. Until then, the node refuses to start, so that it does not create an empty `lock` directory.

The group gets a new identity, called its *life*, so that it rejects nodes that still have the old data.
Counters such as fencing tokens jump forward, because the lost nodes may have issued values that this disk lacks.

The new directory shares the payload files of the old one. A message with a damaged payload stays in the state.
"""

import secrets
import shutil
from contextlib import closing
from dataclasses import dataclass, replace
from glob import escape
from pathlib import Path

from mufakat_server.raft.core.types import Configuration, NodeId, SnapshotMeta
from mufakat_server.raft.group_identity import restored_life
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
    chunks: tuple[bytes, ...]
    payloads: StatePayloads

    @property
    def life(self) -> str:
        return self.meta.configuration.life


def plan_recovery(disk: Disk, node: NodeId) -> Recovery:
    """Builds the new state with `node` as the only voter. Modifies `disk.machine`, so `disk` cannot be reused.

    Raises:
        RestoreRefused: the clock is wrong.
    """
    # A new identity normally includes the checksum of the restored backup. With no backup, use a random number.
    life = restored_life(secrets.randbits(32))
    jump = CounterJump.since(disk.written_us, life)
    disk.machine.inner.skip_numbers(jump.skipped, jump.floor)
    addresses = tuple(pair for pair in disk.meta.configuration.addresses if pair[0] == node)
    members = Configuration((node,), addresses=addresses, life=life)
    meta = replace(disk.meta, index=jump.index(disk.meta.index), configuration=members)
    return Recovery(disk, meta, tuple(disk.machine.snapshot()), payloads_of(disk.machine))


def carry_out(recovery: Recovery, progress: Progress = no_progress) -> Path:
    """Replaces the group's directory, and returns the old directory's new path. The caller must hold its file lock.

    Raises:
        DiskFull, OSError: either nothing has changed, or `finish_recovery` can complete the recovery.
    """
    directory = real(recovery.disk.directory)
    for stale in directory.parent.glob(f"{escape(directory.name)}{RECOVERING_SUFFIX}*"):
        shutil.rmtree(stale)
    stamp = new_stamp(directory, RECOVERING_SUFFIX, RECOVERED_SUFFIX)
    temporary = directory.with_name(directory.name + RECOVERING_SUFFIX + stamp)
    try:
        manifest = recovery.payloads.manifest
        if manifest:
            _write_payloads(recovery, temporary, progress)
        write_initial_log(temporary, recovery.meta, recovery.chunks, manifest, term=recovery.disk.hard_state.term)
        copy_ownership(directory, temporary)
        aside = put_aside(directory, RECOVERED_SUFFIX, stamp=stamp)
    except BaseException:
        if directory.exists():
            shutil.rmtree(temporary, ignore_errors=True)
        raise
    publish(temporary, directory)
    return aside


def _write_payloads(recovery: Recovery, directory: Path, progress: Progress) -> None:
    REAL_FILES.make_directory(directory)
    share_files(recovery.disk.directory, directory, progress)
    with closing(open_storage(directory)[0]) as storage:
        storage.payloads.use(recovery.meta.index, recovery.payloads.manifest)
        for payloads in in_files(recovery.payloads.in_memory.values()):
            # A file may have a damaged copy of a payload from the log. Without the check, `add` would rely on it.
            storage.payloads.check([(key, ref) for key, ref, _ in payloads])
            storage.payloads.add(payloads)


def finish_recovery(directory: Path) -> bool:
    """Completes a recovery that was interrupted after the old directory was moved. Returns True if there was one.

    Raises:
        OSError: the rename failed. The call can be repeated.
    """
    temporary = unfinished_recovery(directory)
    if temporary is None:
        return False
    publish(temporary, real(directory))
    return True
