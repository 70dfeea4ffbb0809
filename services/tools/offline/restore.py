"""Restores a Raft group from a backup by writing the data directories of stopped nodes.

All nodes get the same initial snapshot, the same members and the same new `group_id`. That group identity
distinguishes the restored group from the original. The backup is verified and loaded before any write. No data is
overwritten.

A restored group must not reuse a counter value: a fencing token, message id, receipt, log index or version. Clients
may have received such values from the original group or from an earlier restore. Each counter therefore jumps to a
value that is based on the wall clock time of the restore, which is recorded in `group_id`:

    floor      = microseconds since 2020-01-01
    next value = max(floor, value in the backup + a fixed margin + microseconds since the backup was taken)

The floor grows by a million per second, faster than a state machine can issue values. So a later restore starts above
all earlier values, whichever backup it uses, and needs no record of earlier restores. If a clock was wrong, the
counters in a backup may already be above the floor. The second argument of `max` covers that case. The floor
reaches the upper limit of the counters, 2**53, in the year 2305.
"""

import os
import shutil
import time
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path

from mufakat_server.common.clock import wall_us
from mufakat_server.raft.admission.group_identity import (
    UNKNOWN_GROUP_ID,
    is_restored_from,
    made_us,
    restored_group_id,
)
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, HardState, Index, SnapshotMeta, Term
from mufakat_server.raft.payload_refs import Manifest, bytes_of, listed_in_all
from mufakat_server.raft.state_machine import FIRST_VERSION, VERSION_0
from mufakat_server.raft.storage import CorruptSnapshot, StorageError, open_storage
from mufakat_server.raft.storage.backup import Backup, backup_chunks, backup_payloads, verify_backup
from mufakat_server.raft.storage.checking import Progress, no_progress
from mufakat_server.raft.storage.incarnation import INCARNATION_NAME
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.raft.storage.side_directories import RESTORING_SUFFIX, copy_ownership, publish, real
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.operations.catalogue import SERVICES

from .disks import loaded_machine
from .payloads import in_files, payloads_of

#: The epoch of the counters (2020-01-01), in microseconds since 1970.
NUMBERS_SINCE_US = 1_577_836_800_000_000
#: Added to each counter as a margin for clock skew. A counter needs at least ten seconds to advance this far.
NUMBERS_SKIPPED = 10_000_000
#: The upper limit of the counters. JavaScript represents integers exactly up to this value.
NUMBERS_MAX = 2**53
#: Maximum time by which this host's clock may be behind the timestamp of the backup.
CLOCK_BEHIND_US_MAX = NUMBERS_SKIPPED // 2
#: All nodes must be restored within one day of the first node. Later, a node may be empty because it lost its disk
#: after voting in the restored group. If restored again, it would not know its vote and could vote twice in a term.
GROUP_ID_AGE_US_MAX = 86_400_000_000


class RestoreRefused(StorageError):
    """The backup is valid, but the restore could reuse counter values."""


@dataclass(frozen=True, slots=True)
class RestorableGroup:
    """A verified and loaded backup that can be written to any number of nodes."""

    backup: Backup
    #: The state with its advanced counters. It is encoded while it is written, so that memory holds it only once.
    machine: ReplicatedMachine
    #: The new group identity.
    group_id: str
    #: The index at which the new log starts.
    index: Index
    #: The payloads that the state refers to. Their bytes stay in the backup file until they are written.
    manifest: Manifest


@dataclass(frozen=True, slots=True)
class CounterJump:
    """Advances a counter past every value that a client may have received."""

    skipped: int
    floor: int

    @classmethod
    def since(cls, taken_us: int, group_id: str) -> CounterJump:
        """Returns the jump for a state saved at `taken_us` (microseconds since 1970) and restored as `group_id`.

        Raises:
            RestoreRefused: the clock is wrong.
        """
        began_us = made_us(group_id)
        if began_us < taken_us - CLOCK_BEHIND_US_MAX:
            raise RestoreRefused(
                f"it is dated {_utc(taken_us)}, but the clock of this machine says {_utc(began_us)}; tokens, "
                "versions and message ids depend on the clock, so correct the clock first, or wait until that time"
            )
        jump = cls(NUMBERS_SKIPPED + began_us - taken_us, began_us - NUMBERS_SINCE_US)
        if jump.floor > NUMBERS_MAX:
            raise RestoreRefused(f"the clock of this machine says {_utc(began_us)}: correct the clock first")
        return jump

    def index(self, index: Index) -> Index:
        """Returns the index at which the new log starts, for a state that was taken at `index`.

        Raises:
            RestoreRefused: the result would exceed `NUMBERS_MAX`.
        """
        begins = self(index)
        if begins > NUMBERS_MAX:
            raise RestoreRefused(f"its index {index} is too large for the current date; check the clock")
        return begins

    def __call__(self, number: int) -> int:
        return max(number + self.skipped, self.floor)


def load_backup(source: Path | Backup, *, group_id: str = "", is_age_checked: bool = False) -> RestorableGroup:
    """Loads a backup into a state machine and advances its counters.

    Args:
        source: a verified backup, or the path of a file, which is then verified first.
        group_id: the group identity, if another node was already restored. If empty, a new identity is created.
        is_age_checked: accepts a `group_id` older than a day. The caller must know that this node has never run with
        it.

    Raises:
        CorruptSnapshot: the backup is damaged or invalid.
        UnknownFormat: a newer release wrote the backup.
        RestoreRefused: the clock is wrong, or `group_id` is too old or belongs to another backup.
        OSError: the file cannot be read.
    """
    backup = source if isinstance(source, Backup) else verify_backup(source)
    group_id = group_id or restored_group_id(backup.checksum)
    if not is_restored_from(group_id, backup.checksum):
        raise RestoreRefused(
            f"{group_id!r} is not the `--life` value of a restore of this backup; use the same file as in the first "
            "restore, and the value that it printed"
        )
    if not is_age_checked and wall_us() - made_us(group_id) > GROUP_ID_AGE_US_MAX:
        raise RestoreRefused(
            f"the group identity {group_id} was created at {_utc(made_us(group_id))}, "
            "and this node may have voted or "
            "acknowledged writes since then; start it with an empty data directory, and it will join the group"
        )
    jump = CounterJump.since(backup.head.taken_ms * 1_000, group_id)
    index = jump.index(backup.meta.index)
    machine = machine_of(backup)
    machine.leave_version0()
    machine.inner.skip_numbers(jump.skipped, jump.floor)
    return RestorableGroup(backup, machine, group_id, index, payloads_of(machine).manifest)


def machine_of(backup: Backup) -> ReplicatedMachine:
    """Returns the state of a verified backup. Raises like `load_backup`."""
    name, path = backup.head.group, backup.path
    if name not in SERVICES:
        raise CorruptSnapshot(str(path), 0, f"it belongs to the unknown group {name!r}")
    begins = VERSION_0 if backup.head.is_version0 else FIRST_VERSION
    return loaded_machine(name, backup_chunks(path, backup.span), str(path), begins=begins)


def _utc(us: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(us / 1_000_000))


def is_empty(directory: Path) -> bool:
    """Returns True if a group's directory is missing or contains at most a lock file."""
    return not directory.exists() or not any(name != "LOCK" for name in os.listdir(directory))


def temporary_of(directory: Path) -> Path:
    """Returns the directory in which a restore writes a group before it gets its final name."""
    directory = real(directory)
    return directory.with_name(directory.name + RESTORING_SUFFIX)


def write_group(
    group: RestorableGroup, *directories: Path, voters: Sequence[str], progress: Progress = no_progress
) -> SnapshotMeta:
    """Writes the data directories of the group's nodes, and returns the metadata of their initial snapshot.

    All directories are written under temporary names and then renamed. An interruption between two renames leaves
    some nodes empty. That is safe: if a majority is restored, the empty nodes join it. Otherwise the group waits.

    Raises:
        FileExistsError: a directory is not empty.
        CorruptSnapshot: the backup lacks a payload, or has changed since it was verified.
        DiskFull, OSError: a write failed.
    """
    directories = tuple(map(real, directories))
    for directory in directories:
        if not is_empty(directory):
            raise FileExistsError(f"{directory} is not empty")
    meta = _first_meta(group.backup, group.group_id, voters)
    temporaries = [temporary_of(directory) for directory in directories]
    try:
        for temporary in temporaries:
            shutil.rmtree(temporary, ignore_errors=True)
        if group.manifest:
            _write_payloads(group, temporaries, progress)
        for temporary in temporaries:
            write_initial_log(temporary, meta, group.machine.snapshot(), group.manifest)
            copy_ownership(temporary.parent, temporary)
    except BaseException:
        for temporary in temporaries:
            shutil.rmtree(temporary, ignore_errors=True)
        raise
    for temporary, directory in zip(temporaries, directories, strict=True):
        if directory.exists():
            shutil.rmtree(directory)
        publish(temporary, directory)
    return meta


def _write_payloads(group: RestorableGroup, directories: Sequence[Path], progress: Progress) -> None:
    """Reads the payloads of the backup once. Each directory gets its own files, so that no damage affects all."""
    done, total = 0, bytes_of(listed_in_all(group.backup.manifest))
    with ExitStack() as stack:
        storages = [stack.enter_context(closing(open_storage(each)[0])) for each in directories]
        for payloads in in_files(backup_payloads(group.backup.path, group.backup.span)):
            for storage in storages:
                storage.payloads.add(payloads)
            done += sum([len(each.data) for each in payloads])
            progress(done, total)
        for storage in storages:
            if lacking := storage.payloads.lacking(listed_in_all(group.manifest)):
                raise CorruptSnapshot(str(group.backup.path), 0, f"the payload of message {lacking[0][0]} is missing")


def write_initial_log(
    directory: Path, meta: SnapshotMeta, chunks: Iterable[bytes], manifest: Manifest = (), *, term: Term = 0
) -> None:
    """Durably starts the log of a directory with this snapshot. Write the payloads of `manifest` first.

    Stores `term`, or the snapshot's term if that is higher.

    Raises:
        DiskFull, OSError: a write failed.
    """
    with closing(open_storage(directory)[0]) as storage:
        storage.save_snapshot(meta, chunks, manifest)
        storage.write([Persist(HardState(max(term, meta.term)), (), meta)])


def group_id_of(directory: Path) -> str:
    """Returns the group identity in the directory's snapshot, or "" if there is none or it is unreadable."""
    try:
        found = read_directory(directory)
    except StorageError, OSError:
        return ""
    return found.snapshot.configuration.group_id if found.snapshot is not None else UNKNOWN_GROUP_ID


def was_started(directory: Path) -> bool:
    """Returns True if a node has started on a restored directory, and so may have voted or acknowledged entries.

    Raises:
        StorageError, OSError: the directory cannot be read.
    """
    found = read_directory(directory)
    # A starting node first writes its random id to the file `INCARNATION`. That file may have been deleted, so also
    # check for log entries and for a changed term or vote.
    beginning = found.snapshot is not None and found.hard_state == HardState(found.snapshot.term)
    return (directory / INCARNATION_NAME).exists() or bool(found.entries) or not beginning


def first_index(backup: Backup, group_id: str) -> Index:
    """Returns the index at which the log starts if `backup` is restored as `group_id`. Raises RestoreRefused."""
    return CounterJump.since(backup.head.taken_ms * 1_000, group_id).index(backup.meta.index)


def unused_group_id(backup: Backup, directories: Sequence[Path], voters: Sequence[str]) -> str:
    """Returns the group identity if all directories hold one restore of `backup` for these voters, and no node has
    started on them. Otherwise returns "". Raises like `was_started`."""
    group_id = group_id_of(directories[0])
    if not is_restored_from(group_id, backup.checksum) or any(group_id_of(each) != group_id for each in directories):
        return ""
    expected = _first_meta(backup, group_id, voters)
    is_unused = all(read_directory(each).snapshot == expected and not was_started(each) for each in directories)
    return group_id if is_unused else ""


def _first_meta(backup: Backup, group_id: str, voters: Sequence[str]) -> SnapshotMeta:
    members = Configuration(tuple(sorted(voters)), group_id=group_id)
    return replace(backup.meta, index=first_index(backup, group_id), configuration=members)
