"""Writes a backup file atomically: the file gets its final name only when it is complete and verified.

The target must be a regular file or must not exist. Otherwise the rename could replace a device, such as /dev/null,
for all users of the host. A symbolic link is rejected too, because the file behind it is managed elsewhere.
"""

import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from glob import escape
from pathlib import Path
from typing import BinaryIO

from mufakat_server.raft.storage import StorageError
from mufakat_server.raft.storage.backup import Backup
from mufakat_server.raft.storage.errors import NoDirectorySync
from mufakat_server.raft.storage.files import RealFiles, sync_descriptor

from ..errors import ClusterError, UsageError, reason
from .backup_archive import verify_all
from .backup_folder import check_replacement
from .temporary_files import delete_abandoned, in_use, name_of

#: The effects of a restore on each group.
RESTORE_EFFECTS = {
    "lock": (
        "Locks in the backup are held again for the rest of their TTL. Later locks are free, so stop their holders. "
        "Jobs that finished a period since then can run again. New fencing tokens need 64 bits."
    ),
    "queue": (
        "Messages that were acknowledged since the backup are delivered again, and later messages are lost. "
        "`ttl` and `delay` do not count the age of the backup. Schedules treat the runs since the backup as missed."
    ),
    "cache": "Cached values that were changed or deleted since the backup are back, unless they have expired.",
}

#: File types that a backup must not replace, and their names in error messages.
_KINDS: tuple[tuple[Callable[[int], bool], str], ...] = (
    (stat.S_ISDIR, "a folder"),
    (stat.S_ISLNK, "a symbolic link"),
    (stat.S_ISFIFO, "a named pipe"),
    (stat.S_ISSOCK, "a socket"),
    (stat.S_ISCHR, "a device"),
    (stat.S_ISBLK, "a device"),
)


def check_target(file: Path) -> None:
    """Checks, without writing, that `file` is a valid target for a backup."""
    try:
        mode = file.lstat().st_mode
    except FileNotFoundError:
        if not file.parent.is_dir():
            raise UsageError(f"There is no folder {file.parent}. Create it first, or choose another FILE.") from None
        return
    except NotADirectoryError:
        raise UsageError(f"{file.parent} is not a folder. Choose another FILE.") from None
    except OSError as error:
        raise ClusterError(f"No backup was written: {_describe_error(error, file)}.") from error
    if not stat.S_ISREG(mode):
        kind = next((name for is_kind, name in _KINDS if is_kind(mode)), "not a regular file")
        raise UsageError(f"{file} is {kind}, and a backup can only replace a regular file. Choose another FILE.")


def write_backup(file: Path, pieces: Iterable[bytes]) -> Backup:
    """Writes `pieces` to `file` and verifies the backup. Opens the temporary file before it reads `pieces`."""
    return write_verified(file, lambda output: output.writelines(pieces))[0]


def write_verified(file: Path, write: Callable[[BinaryIO], None], *, may_lag: bool = False) -> list[Backup]:
    """Lets `write` fill a temporary file with a backup or an archive, verifies it, and renames it to `file`.

    Raises:
        Conflict: see `check_replacement`, which also explains `may_lag`.
    """
    with replacing(file) as output:
        write(output)
        output.flush()
        try:
            backups = verify_all(Path(output.name))
        except StorageError as error:
            raise ClusterError(f"The backup is incomplete: {error}. Nothing was written; try again.") from error
        check_replacement(file, backups, may_lag=may_lag)
    return [replace(each, path=file) for each in backups]


@contextmanager
def replacing(file: Path) -> Iterator[BinaryIO]:
    """Yields a temporary file that only its owner can read. It replaces `file` if the block succeeds."""
    check_target(file)
    temporary = file.with_name(f"{file.name}.{os.getpid()}.partial")
    delete_partial(file.parent, escape(file.name))
    try:
        temporary.unlink(missing_ok=True)
        with ExitStack() as stack:
            with open(temporary, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as output:
                stack.enter_context(in_use(temporary))
                yield output
                output.flush()
                sync_descriptor(output.fileno())
            check_target(file)
            os.replace(temporary, file)
    except OSError as error:
        raise ClusterError(f"No backup was written: {_describe_error(error, file)}.") from error
    finally:
        # On a read-only file system, this fails even for a missing file, and would hide the first error.
        with suppress(OSError):
            temporary.unlink()
    _sync_name(file)


def delete_partial(folder: Path, pattern: str) -> None:
    """Deletes the temporary files that killed commands have left for the names that match the glob `pattern`."""
    with suppress(OSError):
        for path in folder.glob("*.partial"):
            name, _, pid = path.stem.rpartition(".")
            if pid.isdigit() and fnmatchcase(name, pattern):
                delete_abandoned([path])


def _sync_name(file: Path) -> None:
    """Makes the new name of a complete file durable, if its folder allows that."""
    try:
        RealFiles().sync_directory(file.absolute().parent)
    except NoDirectorySync, PermissionError:
        # Some shared folders have no such sync, and a folder without read permission cannot be opened for it.
        pass
    except OSError as error:
        raise ClusterError(
            f"{file} was written, but a power failure may undo this, because its folder could not be synced: "
            f"{reason(error)}. Check the disk, and repeat the command."
        ) from error


def describe_backup(backup: Backup) -> str:
    """Returns a one-line description of a backup."""
    head, taken = backup.head, time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(backup.head.taken_ms / 1000))
    group_id = (
        f", with the group identity {backup.meta.configuration.group_id}"
        if backup.meta.configuration.group_id
        else ""
    )
    of_cluster = f" of the cluster {head.cluster}" if head.cluster else ""
    return (
        f"{name_of(backup.path)}: group {head.group} at index {backup.meta.index}, {backup.size} bytes, "
        f"taken {taken} at {head.node}{of_cluster} by version {head.version}{group_id}"
    )


def _describe_error(error: OSError, file: Path) -> str:
    """Formats an OS error. The text names the folder for a permission error, and the file for other errors."""
    return f"{file.parent if isinstance(error, PermissionError) else file}: {reason(error)}"
