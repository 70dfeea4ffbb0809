"""Deletes the temporary files of killed commands, and protects those of running commands.

A command holds a file lock on each of its temporary files and folders. The system releases that lock when the command
ends in any way. Such files can be as large as a backup, so the next command deletes them.
"""

import os
import shutil
import stat
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

try:
    import fcntl
except ImportError:  # Windows.
    fcntl = None  # type: ignore[assignment]  # mypy expects a module

#: On a file system without locks, a temporary file counts as abandoned if it has not changed for this long.
UNCHANGED_SECONDS_MAX = 3_600

#: TMPDIR is shared, so these folders need a name that no user would choose.
_FOLDER_PREFIX, _FOLDER_SUFFIX = "mufakat-", ".deleted-when-unlocked"
#: The name that the user knows, for each temporary copy.
_originals: dict[Path, str] = {}


@contextmanager
def known_as(path: Path, name: str) -> Iterator[None]:
    """Makes `name_of` return `name` for this path."""
    _originals[path] = name
    try:
        yield
    finally:
        del _originals[path]


def name_of(path: Path) -> str:
    """Returns the name of a file for a message. A temporary copy has the name of its original."""
    return _originals.get(path, str(path))


@contextmanager
def in_use(path: Path) -> Iterator[None]:
    """Protects a temporary file or folder from `delete_abandoned`."""
    with ExitStack() as stack:
        with suppress(OSError):
            stack.enter_context(_locked(path))
        yield


def delete_abandoned(paths: Iterable[Path]) -> None:
    """Deletes the files and folders that no command uses. Skips those that cannot be deleted."""
    for path in paths:
        with suppress(OSError):
            status = path.lstat()
            if stat.S_ISREG(status.st_mode) and _is_abandoned(path, status):
                path.unlink()
            elif stat.S_ISDIR(status.st_mode) and _is_abandoned(path, status):
                shutil.rmtree(path)


@contextmanager
def temporary_folder() -> Iterator[Path]:
    """Yields a new private folder in TMPDIR. Raises OSError."""
    delete_abandoned(Path(tempfile.gettempdir()).glob(f"{_FOLDER_PREFIX}*{_FOLDER_SUFFIX}"))
    with tempfile.TemporaryDirectory(_FOLDER_SUFFIX, _FOLDER_PREFIX) as name, in_use(Path(name)):
        yield Path(name)


def _is_abandoned(path: Path, status: os.stat_result) -> bool:
    try:
        with _locked(path):
            return True
    except BlockingIOError:
        return False
    except OSError:
        return time.time() - status.st_mtime > UNCHANGED_SECONDS_MAX


@contextmanager
def _locked(path: Path) -> Iterator[None]:
    """Raises BlockingIOError if another command has the lock, and another OSError if the path cannot be locked."""
    if fcntl is None:
        raise OSError("Windows has no `flock`")
    # NFS locks a file only if it is open for writing.
    descriptor = os.open(path, os.O_RDONLY if path.is_dir() else os.O_WRONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)
