"""Keeps nodes from starting while a restore or a wipe of the local cluster is unfinished.

Both commands change many folders, one after another. Each writes a journal into the home folder before its first
change, and deletes the journal after its last one:

    restoring.json    repeating `mufakat restore` finishes the restore, and `mufakat restore --abandon` undoes it
    wiping            an empty file; repeating `mufakat down --wipe` finishes the wipe
"""

import json
import shlex
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from mufakat_server.raft.storage.errors import NoDirectorySync
from mufakat_server.raft.storage.files import DISK_FULL_ERRNOS, REAL_FILES

from .errors import ClusterError
from .home import temporary_file_of, write_file
from .topology import TOPOLOGIES

JOURNAL_NAME = "restoring.json"
WIPING_NAME = "wiping"

UNFINISHED_WIPE = "`mufakat down --wipe` did not finish, so the data may be incomplete. Repeat that command."


class RestoringGroup(msgspec.Struct, frozen=True):
    #: `Backup.checksum` of the backup.
    checksum: int
    #: The group's new identity. It tells the folders of this restore from other data.
    life: str
    #: The group's folder on each node, by node id and relative to the home folder.
    folders: Mapping[str, str]


class Restoring(msgspec.Struct, frozen=True):
    """The journal of a restore. `topology` names the layout of the cluster."""

    topology: str
    #: The path of the backup.
    file: str
    groups: Mapping[str, RestoringGroup]
    #: The value of `--group`.
    chosen_group: str = ""

    @property
    def subject(self) -> str:
        return f"the group{'s' * (len(self.groups) > 1)} {', '.join(self.groups)}"

    def __str__(self) -> str:
        option = f" --group {self.chosen_group}" if self.chosen_group else ""
        return (
            f"A restore of {self.subject} into the {self.topology} topology was interrupted. To finish it, run "
            f"`mufakat restore {shlex.quote(self.file)} --topology {self.topology}{option}` with the unchanged file. "
            "To abandon it, run `mufakat restore --abandon`."
        )


def check_finished(home_root: Path) -> None:
    """Raises ClusterError if an interrupted restore or wipe has left incomplete data."""
    if is_wiping(home_root):
        raise ClusterError(UNFINISHED_WIPE)
    if (pending := read_journal(home_root)) is not None:
        raise ClusterError(str(pending))


def restores_into(home_root: Path, topology: str) -> bool:
    """Returns True if a restore into this topology was interrupted, or if the journal is unreadable."""
    try:
        pending = read_journal(home_root)
    except ClusterError:
        return True
    return pending is not None and pending.topology == topology


def read_journal(home_root: Path) -> Restoring | None:
    path = home_root / JOURNAL_NAME
    try:
        fields = json.loads(path.read_text(encoding="utf-8"))
        if "groups" not in fields:
            # Releases up to 0.3.0 write the fields of one group at the top level.
            fields = {**fields, "groups": {fields["group"]: fields}}
        if fields["topology"] not in TOPOLOGIES:
            raise ValueError("unknown topology")
        return msgspec.convert(fields, Restoring)
    except FileNotFoundError:
        return None
    except (OSError, ValueError, TypeError, KeyError, msgspec.ValidationError) as error:
        raise ClusterError(
            f"A restore was interrupted, and its journal {path} cannot be read. On every node, move away the folders "
            "of the groups that were being restored. Then delete the journal."
        ) from error


def write_journal(home_root: Path, restoring: Restoring) -> None:
    """Writes the journal durably. Raises OSError."""
    write_file(home_root / JOURNAL_NAME, json.dumps(msgspec.to_builtins(restoring)) + "\n", mode=0o600)
    REAL_FILES.sync_directory(home_root)


def remove_journal(home_root: Path) -> None:
    """Deletes the journal durably. Raises OSError."""
    temporary_file_of(home_root / JOURNAL_NAME).unlink(missing_ok=True)
    (home_root / JOURNAL_NAME).unlink(missing_ok=True)
    REAL_FILES.sync_directory(home_root)


def is_wiping(home_root: Path) -> bool:
    return (home_root / WIPING_NAME).exists()


def begin_wipe(home_root: Path) -> None:
    """Writes the journal of a wipe, unless the disk is too full even for an empty file. A wipe must work then."""
    try:
        (home_root / WIPING_NAME).touch()
    except OSError as error:
        if error.errno not in DISK_FULL_ERRNOS:
            raise
    # A home folder for containers may be on a file system that has no such sync.
    with suppress(NoDirectorySync):
        REAL_FILES.sync_directory(home_root)


def end_wipe(home_root: Path) -> None:
    (home_root / WIPING_NAME).unlink(missing_ok=True)
