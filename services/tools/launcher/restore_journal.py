"""Keeps a journal file during the restore of a backup, so that an interrupted restore can be detected.

The journal is `restoring.json` (mode 0600) in the cluster's home folder. The steps of a restore are:

    write a temporary folder per node -> write the journal -> give each folder its final name -> delete the journal

While the journal exists, some nodes may have the restored data and others may be empty, so no node may start.
Running `mufakat restore` again resumes the restore. `mufakat restore --abandon` deletes the restored folders, unless
a node has already started with that data.
"""

import json
import shlex
import shutil
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path

from mufakat_server.raft.storage.files import RealFiles
from mufakat_server.raft.storage.side_directories import RESTORING_SUFFIX

from .errors import ClusterError
from .home import write_file

JOURNAL_NAME = "restoring.json"


@dataclass(frozen=True, slots=True)
class Restoring:
    """The journal's content: a restore into a local cluster. `topology` names the layout of that cluster."""

    group: str
    topology: str
    #: The path and `Backup.checksum` of the backup.
    file: str
    checksum: int
    #: The group's new identity, which keeps restored data from mixing with old data. A resumed restore reuses it.
    life: str
    #: The group's folder on each node, by node id and relative to the home folder.
    folders: Mapping[str, str]

    def __str__(self) -> str:
        return (
            f"A restore of the group {self.group} into the {self.topology} topology was interrupted. To finish it, "
            f"run `mufakat restore {shlex.quote(self.file)} --topology {self.topology}` with the unchanged file. To "
            "abandon it, run `mufakat restore --abandon`."
        )


def unfinished_restore(home_root: Path) -> str | None:
    """Returns an error message if an interrupted restore prevents nodes from starting, otherwise None."""
    try:
        pending = read_journal(home_root)
    except ClusterError as error:
        return str(error)
    return None if pending is None else str(pending)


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
        restoring = Restoring(**json.loads(path.read_text(encoding="utf-8")))
        Path(*restoring.folders.values())
    except FileNotFoundError:
        return None
    except (OSError, ValueError, TypeError, AttributeError) as error:
        raise ClusterError(
            f"A restore was interrupted, and its journal {path} cannot be read. On every node, move away the folder "
            "of the group that was being restored. Then delete the journal."
        ) from error
    return restoring


def write_journal(home_root: Path, restoring: Restoring) -> None:
    """Writes the journal durably. Raises OSError."""
    write_file(home_root / JOURNAL_NAME, json.dumps(asdict(restoring)) + "\n", mode=0o600)
    RealFiles().sync_directory(home_root)


def remove_journal(home_root: Path) -> None:
    """Deletes the journal durably. Raises OSError."""
    (home_root / JOURNAL_NAME).unlink(missing_ok=True)
    RealFiles().sync_directory(home_root)


def remove_temporary_folders(home_root: Path) -> None:
    """Deletes the temporary folders of interrupted restores. The caller must hold the lock `Home.exclusive`."""
    for temporary in home_root.glob(f"*/*/data/*{RESTORING_SUFFIX}"):
        shutil.rmtree(temporary, ignore_errors=True)
