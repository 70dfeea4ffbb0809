"""Writes a file so that a power loss leaves it complete or absent."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from .errors import DiskFull
from .files import DISK_FULL_ERRNOS, File, Files
from .segment import TEMPORARY_SUFFIX


def write_atomically(files: Files, path: Path, write: Callable[[File], None]) -> None:
    """Calls `write` with a temporary file, and then durably renames that file to `path`.

    Raises:
        DiskFull: there is no space. No file is left behind.
        OSError: the disk has failed and must not be used any more.
    """
    temporary = path.with_name(path.name + TEMPORARY_SUFFIX)
    file = None
    try:
        file = files.create(temporary)
        write(file)
        file.sync()
    except BaseException as error:
        if file is not None:
            file.close()
        if isinstance(error, OSError) and error.errno not in DISK_FULL_ERRNOS:
            raise
        with suppress(OSError):
            files.remove(temporary)
        if isinstance(error, OSError):
            raise DiskFull(str(error)) from error
        raise
    file.close()
    publish_file(files, temporary, path)


def publish_file(files: Files, temporary: Path, path: Path) -> None:
    """Durably renames a file that is synced and closed."""
    files.rename(temporary, path)
    files.sync_directory(path.parent)
