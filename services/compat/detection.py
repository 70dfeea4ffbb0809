"""Detects Raft logs from the old release `fc3f489`. They must be applied with that release's rules (log version 0).

The files of a Raft group do not always show which release wrote them. But all later releases (from `a6f0564` on)
create a file named PROCESS in the data directory when they start. If that file is missing, `fc3f489` wrote the logs.
So call `mark_version0_logs` before you create PROCESS. It records the version in a file next to each log.
"""

from pathlib import Path

from mufakat_server.common.settings.parsers import GROUPS
from mufakat_server.raft.admission.group_identity import is_restored
from mufakat_server.raft.core.types import SnapshotMeta
from mufakat_server.raft.state_machine import FIRST_VERSION, VERSION_0
from mufakat_server.raft.storage.files import Files, RealFiles
from mufakat_server.raft.storage.incarnation import (
    GROUP_ID_NAME,
    VERSION_NAME,
    load_initial_version,
    save_initial_version,
)
from mufakat_server.raft.storage.recovery import segment_sequences


def mark_version0_logs(data_dir: Path, *, files: Files | None = None) -> None:
    """Records that the logs begin with version 0. Call this only if the data directory has no file PROCESS.

    Raises:
        OSError: a disk operation failed. It is safe to call the function again.
    """
    files = files if files is not None else RealFiles()
    # Open only the folders of groups. Other folders, such as lost+found, may not be readable.
    names = files.names(data_dir)
    for name in GROUPS:
        if name in names and _is_unmarked(files, data_dir / name):
            save_initial_version(data_dir / name, VERSION_0, files=files)


def beginning_of(
    directory: Path,
    snapshot: SnapshotMeta | None,
    *,
    fresh: bool = False,
    has_process_file: bool = True,
    files: Files | None = None,
) -> int:
    """Returns the version that the log in a group's folder began with.

    Args:
        snapshot: the snapshot that the log starts from.
        fresh: True if the folder had no log when it was opened.
        has_process_file: True if the data directory has the file PROCESS.

    Raises:
        CorruptStorage: the file with the version is damaged.
        OSError: a disk operation failed.
    """
    files = files if files is not None else RealFiles()
    if snapshot is not None and is_restored(snapshot.configuration.group_id):
        # The log was restored from a backup. `fc3f489` cannot restore backups, so a later release began this log.
        return FIRST_VERSION
    if not has_process_file and _is_unmarked(files, directory):
        return VERSION_0
    return load_initial_version(directory, fresh=fresh, files=files)


def _is_unmarked(files: Files, directory: Path) -> bool:
    """Returns True if the folder has a log, but none of the files that only later releases write."""
    try:
        names = files.names(directory)
    except NotADirectoryError:
        return False
    return bool(segment_sequences(names)) and GROUP_ID_NAME not in names and VERSION_NAME not in names
