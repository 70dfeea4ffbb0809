"""Names and renames *side directories*, which the commands `mufakat repair`, `recover` and `restore` create next to
the directory of a Raft group. For the group named `queue`, a node's data directory can contain:

    queue                              the live data
    queue.damaged-20260131T120000      damaged data that `repair` set aside
    queue.recovered-20260131T120000    the old data, which `recover` set aside after building new live data from it
    queue.restoring                    output of a `restore` that is running or was interrupted
    queue.incoming-LIFE                a backup that a running node receives from `restore`
    queue.recovering-20260131T120000   output of a `recover` that is running or was interrupted

A recovery ends with two renames: `queue` to `queue.recovered-*`, then `queue.recovering-*` to `queue`. If `queue`
is missing and both of these side directories exist, the recovery was interrupted between the two renames.

Group names contain no dot, so a directory with a dot in its name is a side directory. A node never uses the data
in a side directory, and only the command or the node that wrote it may delete it.
"""

import os
import shlex
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import chain, count
from pathlib import Path

from mufakat_server.common.clock import wall_us

from .errors import RecoveryUnfinished
from .files import REAL_FILES, Files

#: Suffixes of directories that were set aside. A timestamp follows the suffix.
DAMAGED_SUFFIX, RECOVERED_SUFFIX = ".damaged-", ".recovered-"
#: Suffix of the directory that a recovery writes. Its timestamp equals that of the matching `.recovered-` directory.
RECOVERING_SUFFIX = ".recovering-"
#: Suffix of the directory that a restore writes.
RESTORING_SUFFIX = ".restoring"
#: Suffix of the directory in which a node receives a backup. The new group identity follows the suffix.
INCOMING_SUFFIX = ".incoming-"


def is_side_directory(directory: Path) -> bool:
    return "." in directory.name


def real(directory: Path) -> Path:
    """Resolves a symlink, for example to another disk, so that callers rename the real directory and not the link."""
    return directory.resolve() if directory.is_symlink() else directory


def unfinished_recovery(directory: Path, *, files: Files = REAL_FILES) -> Path | None:
    """Returns the new directory of a recovery that was interrupted between its two renames, or None."""
    directory = real(directory)
    try:
        names = set(files.names(directory.parent))
    except FileNotFoundError, NotADirectoryError:
        return None
    if directory.name in names:
        return None
    before = directory.name + RECOVERING_SUFFIX
    stamps = [name.removeprefix(before) for name in names if name.startswith(before)]
    whole = [stamp for stamp in stamps if directory.name + RECOVERED_SUFFIX + stamp in names]
    return directory.with_name(before + max(whole)) if whole else None


def check_recovered(directory: Path, *, files: Files) -> None:
    """Raises RecoveryUnfinished if a recovery of `directory` was interrupted between its two renames."""
    if unfinished_recovery(directory, files=files) is not None:
        again = f"`mufakat recover {shlex.quote(str(directory))}`"
        raise RecoveryUnfinished(f"the recovery of {directory} was interrupted; {again} finishes it")


def new_stamp(
    directories: Iterable[Path], *suffixes: str, files: Files = REAL_FILES, wall_us: Callable[[], int] = wall_us
) -> str:
    """Returns a timestamp that gives each directory an unused name with each suffix. Adds a counter if needed."""
    taken: set[str] = set()
    for directory in directories:
        with suppress(FileNotFoundError):
            names, prefixes = files.names(directory.parent), [directory.name + suffix for suffix in suffixes]
            taken |= {name.removeprefix(each) for name in names for each in prefixes if name.startswith(each)}
    now = time.strftime("%Y%m%dT%H%M%S", time.gmtime(wall_us() // 1_000_000))
    return next(stamp for stamp in chain([now], (f"{now}-{number}" for number in count(1))) if stamp not in taken)


def put_aside(
    directory: Path,
    suffix: str,
    *,
    stamp: str = "",
    files: Files = REAL_FILES,
    wall_us: Callable[[], int] = wall_us,
) -> Path:
    """Durably renames a group's directory to a side directory, and returns the new path.

    After an OSError, the directory either has its old name, or has a new name that may not be durable.
    """
    stamp = stamp or new_stamp([directory], suffix, files=files, wall_us=wall_us)
    aside = directory.with_name(directory.name + suffix + stamp)
    publish(directory, aside, files=files)
    return aside


def publish(temporary: Path, directory: Path, *, files: Files = REAL_FILES) -> None:
    """Gives a temporary directory its final name, atomically and durably.

    After an OSError, the directory either has its old name, or has a new name that may not be durable.
    """
    files.rename(temporary, directory)
    files.sync_directory(directory.parent)


def copy_ownership(model: Path, temporary: Path) -> None:
    """Gives the directory `temporary` and its files the owner and group of `model`.

    An administrator may have created the files, while the node runs as another user. Nothing changes if root owns
    `model`: the node then runs as root, or has access through its Unix group, as on a Kubernetes volume."""
    owner = model.stat()
    if owner.st_uid == 0:
        return
    for path in (temporary, *temporary.iterdir()):
        found = path.stat()
        if (found.st_uid, found.st_gid) != (owner.st_uid, owner.st_gid):
            os.chown(path, owner.st_uid, owner.st_gid)
