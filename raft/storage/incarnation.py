"""What a data directory says of itself, each in a small file of one line.

    INCARNATION     32 hexadecimal digits: a random name to which the group binds a node's id
    LIFE            the life of the group (`raft.group_identity`), once the node knows that it is committed
    VERSION         the version of the log (`raft.versions`) that it began with; if there is no such file: 1
    *.new           a draft, synced and then renamed; one that a crash left counts for nothing

A directory without a log is a new one, whatever else is in it: it gets a new name, and its data is of no life. So a
node whose disk was wiped does not count as the earlier one, whose votes and acknowledgements are lost with the disk
(docs/membership.md). The log has the life, too. The file tells it from the first moment after a start, when nobody
has said yet how far the log is committed.
"""

import re
from contextlib import closing
from pathlib import Path
from random import Random

from mufakat_server.common.randomness import SYSTEM_RANDOM
from mufakat_server.raft.state_machine import FIRST_VERSION, VERSION_0
from mufakat_server.raft.storage.errors import CorruptStorage
from mufakat_server.raft.storage.files import REAL_FILES, Files

INCARNATION_NAME = "INCARNATION"
LIFE_NAME = "LIFE"
VERSION_NAME = "VERSION"
_INCARNATION = re.compile(rb"[0-9a-f]{32}")
_LIFE = re.compile(rb"[!-~]{1,60}")
_VERSION = re.compile(rb"%d|%d" % (VERSION_0, FIRST_VERSION))

#: How many bytes are read; a longer file is not ours.
_READ_BYTES = 64


def read_line(files: Files, path: Path, form: re.Pattern[bytes]) -> str:
    """The one line that the file holds; empty if there is no such file.

    Raises:
        CorruptStorage: it holds anything else than `form`.
    """
    if path.name not in files.names(path.parent):
        return ""
    with closing(files.open_readonly(path)) as file:
        content = file.read(0, _READ_BYTES)
    if not content.endswith(b"\n") or not form.fullmatch(content[:-1]):
        raise CorruptStorage(str(path), 0, f"no {path.name} of a data directory")
    return content[:-1].decode()


def write_line(files: Files, path: Path, line: str) -> None:
    """Make the file hold this line, durably.

    Raises:
        OSError: the disk does not do as asked; the file is as before, or already as it should be.
    """
    draft = path.with_name(path.name + ".new")
    with closing(files.create(draft)) as file:
        file.write(0, line.encode() + b"\n")
        file.sync()
    files.rename(draft, path)
    files.sync_directory(path.parent)


def take_incarnation(
    directory: Path, *, fresh: bool, files: Files = REAL_FILES, random: Random = SYSTEM_RANDOM
) -> str:
    """The directory's incarnation; if there is none, make one, durably. The caller must hold the directory's lock.

    Args:
        fresh: the directory held no log when it was opened (`Recovered.fresh`).
        random: of it a new one is made.

    Raises:
        CorruptStorage: the file is there and cannot be read.
    """
    path = directory / INCARNATION_NAME
    kept = "" if fresh else read_line(files, path, _INCARNATION)
    if kept:
        return kept
    incarnation = random.randbytes(16).hex()
    write_line(files, path, incarnation)
    return incarnation


def kept_life(directory: Path, *, fresh: bool, files: Files = REAL_FILES) -> str:
    """The life of the directory's data; empty if it does not say one. Arguments and errors are those of
    `take_incarnation`."""
    return "" if fresh else read_line(files, directory / LIFE_NAME, _LIFE)


def keep_life(directory: Path, life: str, *, files: Files = REAL_FILES) -> None:
    """Note durably that the directory's data is of this life. Raises OSError."""
    write_line(files, directory / LIFE_NAME, life)


def kept_beginning(directory: Path, *, fresh: bool, files: Files = REAL_FILES) -> int:
    """The version that the directory's log began with. Arguments and errors are those of `take_incarnation`."""
    kept = read_line(files, directory / VERSION_NAME, _VERSION)
    if kept and fresh:
        # Of a log that was there before; what begins now is no part of it.
        keep_beginning(directory, FIRST_VERSION, files=files)
        return FIRST_VERSION
    return int(kept) if kept else FIRST_VERSION


def keep_beginning(directory: Path, version: int, *, files: Files = REAL_FILES) -> None:
    """Note durably which version the directory's log begins with. Raises OSError."""
    write_line(files, directory / VERSION_NAME, str(version))
