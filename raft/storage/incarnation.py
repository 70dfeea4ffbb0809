"""Reads and writes the one-line files that identify a Raft group's data directory.

    INCARNATION     the *incarnation*: a random id of this directory (32 hex digits). The Raft configuration
                    stores each member's incarnation.
    LIFE            the *group identity*: a unique id of the group. Written once the id is committed in the log.
    JOINING         exists while the directory must join an existing group: `empty`, or `reverted` if it has lost
                    entries that it acknowledged. It forbids a new group.
    VERSION         the log version (set of supported commands) with which the log began; 1 if the file is missing
    *.new           a temporary file that is synced and then renamed; ignored if a crash leaves it behind

A directory without a log is treated as new, even if it has other files: it gets a new incarnation and has no group
identity. The new incarnation differs from the one in the Raft configuration. This tells the group that the node has
lost its votes and acknowledged entries (docs/operate/membership.md). The group identity is in the log too, but a
starting node does not know yet which entries are committed. With LIFE, the node knows the identity at once.
"""

import re
from contextlib import closing
from pathlib import Path
from random import Random

from mufakat_server.common.randomness import SYSTEM_RANDOM

from ..core.admission_state import AdmissionState
from ..core.membership import decode_configuration
from ..core.types import EntryKind
from ..state_machine import FIRST_VERSION, VERSION_0
from .errors import CorruptStorage
from .files import REAL_FILES, Files
from .reading import Recovered

INCARNATION_NAME = "INCARNATION"
JOINING_NAME = "JOINING"
GROUP_ID_NAME = "LIFE"
VERSION_NAME = "VERSION"
_INCARNATION = re.compile(rb"[0-9a-f]{32}")
_JOINING = re.compile(rb"empty|reverted")
_GROUP_ID = re.compile(rb"[!-~]{1,60}")
_VERSION = re.compile(rb"%d|%d" % (VERSION_0, FIRST_VERSION))

#: Maximum number of bytes to read. A valid file is never longer.
_READ_BYTES = 64


def read_line(files: Files, path: Path, form: re.Pattern[bytes]) -> str:
    """Returns the single line in the file, or an empty string if the file does not exist.

    Raises CorruptStorage if the content does not match `form`.
    """
    if path.name not in files.names(path.parent):
        return ""
    with closing(files.open_readonly(path)) as file:
        content = file.read(0, _READ_BYTES)
    if not content.endswith(b"\n") or not form.fullmatch(content[:-1]):
        raise CorruptStorage(str(path), 0, f"not a valid {path.name} file")
    return content[:-1].decode()


def write_line(files: Files, path: Path, line: str) -> None:
    """Replaces the content of the file with `line`, atomically and durably.

    After an OSError, the file has either its old or its new content.
    """
    temporary = path.with_name(path.name + ".new")
    with closing(files.create(temporary)) as file:
        file.write(0, line.encode() + b"\n")
        file.sync()
    files.rename(temporary, path)
    files.sync_directory(path.parent)


def take_incarnation(
    directory: Path, *, fresh: bool, files: Files = REAL_FILES, random: Random = SYSTEM_RANDOM
) -> str:
    """Returns the directory's incarnation, and durably creates one if needed. The caller must hold the directory
    lock.

    Args:
        fresh: True if the directory had no log when it was opened (`Recovered.fresh`).
        random: the source of a new incarnation.

    Raises:
        CorruptStorage: the file exists but is invalid.
    """
    path = directory / INCARNATION_NAME
    stored = "" if fresh else read_line(files, path, _INCARNATION)
    if stored:
        return stored
    incarnation = new_incarnation(random)
    save_incarnation(directory, incarnation, files=files)
    return incarnation


def new_incarnation(random: Random) -> str:
    return random.randbytes(16).hex()


def save_incarnation(directory: Path, incarnation: str, *, files: Files = REAL_FILES) -> None:
    """Stores the incarnation durably. Raises OSError."""
    write_line(files, directory / INCARNATION_NAME, incarnation)


def save_joining(directory: Path, joining: str, *, files: Files = REAL_FILES) -> None:
    """Durably stores why the directory must join a group, or deletes the file for an empty text. Raises OSError."""
    if joining:
        write_line(files, directory / JOINING_NAME, joining)
    elif JOINING_NAME in files.names(directory):
        files.remove(directory / JOINING_NAME)
        files.sync_directory(directory)


def load_admission(
    directory: Path, recovered: Recovered, *, files: Files = REAL_FILES, random: Random = SYSTEM_RANDOM
) -> AdmissionState:
    """Reads the files INCARNATION, LIFE and JOINING. See `take_incarnation` for arguments and errors."""
    incarnation = take_incarnation(directory, fresh=recovered.fresh, files=files, random=random)
    saved = load_group_id(directory, fresh=recovered.fresh, files=files)
    joining = read_line(files, directory / JOINING_NAME, _JOINING)
    return AdmissionState(incarnation, _group_id_of(recovered, saved), joining, has_had_entries=bool(saved))


def _group_id_of(recovered: Recovered, saved: str) -> str:
    """The log takes precedence over the file, which may be left from another log or be written before the entry."""
    if recovered.snapshot is not None and recovered.snapshot.configuration.group_id:
        return recovered.snapshot.configuration.group_id
    changes = (entry for entry in recovered.entries if entry.kind is EntryKind.CONFIGURATION)
    return saved if saved and any(decode_configuration(entry.data).group_id == saved for entry in changes) else ""


def load_group_id(directory: Path, *, fresh: bool, files: Files = REAL_FILES) -> str:
    """Returns the stored group identity, or an empty string. See `take_incarnation` for arguments and errors."""
    return "" if fresh else read_line(files, directory / GROUP_ID_NAME, _GROUP_ID)


def save_group_id(directory: Path, group_id: str, *, files: Files = REAL_FILES) -> None:
    """Stores the group identity durably. Raises OSError."""
    write_line(files, directory / GROUP_ID_NAME, group_id)


def load_initial_version(directory: Path, *, fresh: bool, files: Files = REAL_FILES) -> int:
    """Returns the log version with which the log began. See `take_incarnation` for arguments and errors."""
    stored = read_line(files, directory / VERSION_NAME, _VERSION)
    if stored and fresh:
        # Overwrite the file, because it is left over from an earlier log and does not apply to the new log.
        save_initial_version(directory, FIRST_VERSION, files=files)
        return FIRST_VERSION
    return int(stored) if stored else FIRST_VERSION


def save_initial_version(directory: Path, version: int, *, files: Files = REAL_FILES) -> None:
    """Durably stores the log version with which the log begins. Raises OSError."""
    write_line(files, directory / VERSION_NAME, str(version))
