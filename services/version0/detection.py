"""Which data `fc3f489` alone has written, so that its log begins with version 0 (`services.replicated.versions`).

That release leaves no word of it, and `a6f0564`, which carried out the same logs by later rules, leaves none in a
group's folder either, unless all members of the group have met. But it makes the file PROCESS of the data directory
before it opens anything, and so does each later release. The rule of the file: whoever is about to make PROCESS first
calls `mark_version0_logs`, which writes the version beside each log.
"""

from pathlib import Path

from mufakat_server.common.parsers import GROUPS
from mufakat_server.raft.core.types import SnapshotMeta
from mufakat_server.raft.group_identity import is_restored
from mufakat_server.raft.state_machine import FIRST_VERSION, VERSION_0
from mufakat_server.raft.storage.files import Files, RealFiles
from mufakat_server.raft.storage.incarnation import LIFE_NAME, VERSION_NAME, keep_beginning, kept_beginning
from mufakat_server.raft.storage.recovery import segment_sequences


def mark_version0_logs(data_dir: Path, *, files: Files | None = None) -> None:
    """In a data directory without PROCESS: write down that the logs in it begin with version 0.

    Raises:
        OSError: the disk does not do as asked; it is safe to call again.
    """
    files = files if files is not None else RealFiles()
    # Another folder, such as lost+found at the root of a volume, may not be ours to read.
    names = files.names(data_dir)
    for name in GROUPS:
        if name in names and _is_unmarked(files, data_dir / name):
            keep_beginning(data_dir / name, VERSION_0, files=files)


def beginning_of(
    directory: Path,
    snapshot: SnapshotMeta | None,
    *,
    fresh: bool = False,
    is_noted: bool = True,
    files: Files | None = None,
) -> int:
    """The version that the log in a group's folder began with.

    Args:
        snapshot: what the log starts from.
        fresh: the folder held no log when it was opened.
        is_noted: the data directory has PROCESS.

    Raises:
        CorruptStorage: the file that says it cannot be read.
        OSError: the disk does not do as asked.
    """
    files = files if files is not None else RealFiles()
    if snapshot is not None and is_restored(snapshot.configuration.life):
        # A later release has restored it, and perhaps no node has run on it yet.
        return FIRST_VERSION
    if not is_noted and _is_unmarked(files, directory):
        return VERSION_0
    return kept_beginning(directory, fresh=fresh, files=files)


def _is_unmarked(files: Files, directory: Path) -> bool:
    """Whether there is a log here without any file that only later releases write."""
    try:
        names = files.names(directory)
    except NotADirectoryError:
        return False
    return bool(segment_sequences(names)) and LIFE_NAME not in names and VERSION_NAME not in names
