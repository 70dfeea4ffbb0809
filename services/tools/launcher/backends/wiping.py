"""Deletes the data of a cluster's nodes, and reports everything that could not be deleted.

The folders are nested as TOPOLOGY/NODE/data/GROUP. An operator may replace a folder at any of these levels with a
symbolic link to another disk. Such a link is kept, and its target is emptied. Any other link is just deleted.
"""

import os
from collections.abc import Callable
from pathlib import Path

from mufakat_server.common.settings.parsers import GROUPS

from ..errors import ClusterError, format_os_error

#: Maximum number of failures that the error message lists.
NAMED_MAX = 3


def wipe_nodes(topology_folder: Path) -> None:
    """Deletes all data and log files of a topology's nodes."""
    problems: list[str] = []
    if _empty(topology_folder, 0, problems) and not topology_folder.is_symlink():
        _remove(topology_folder, os.rmdir, problems)
    if problems:
        more = f" And {len(problems) - NAMED_MAX} more." if len(problems) > NAMED_MAX else ""
        raise ClusterError(f"Not everything could be deleted. {' '.join(problems[:NAMED_MAX])}{more}")


def holds_anything(topology_folder: Path) -> bool:
    """Returns True if a topology's nodes still have data. Links to folders do not count."""
    return any(path.is_file() or (path.is_symlink() and not path.is_dir()) for path in topology_folder.glob("*/**/*"))


def _empty(folder: Path, depth: int, problems: list[str]) -> bool:
    """Empties a folder and appends failures to `problems`. Returns True if the folder exists and is now empty."""
    try:
        entries = list(os.scandir(folder))
    except FileNotFoundError:
        return False
    except OSError as error:
        problems.append(format_os_error(error))
        return False
    is_empty = True
    for entry in entries:
        path = Path(entry.path)
        if entry.is_symlink() and entry.is_dir() and _is_followed(entry.name, depth):
            _empty(path, depth + 1, problems)
            is_empty = False
        elif entry.is_dir(follow_symlinks=False):
            is_empty = _empty(path, depth + 1, problems) and _remove(path, os.rmdir, problems) and is_empty
        else:
            is_empty = _remove(path, os.unlink, problems) and is_empty
    return is_empty


def _is_followed(name: str, depth: int) -> bool:
    """Returns True if a symbolic link takes the place of NODE, `data` or GROUP."""
    return depth == 0 or (depth == 1 and name == "data") or (depth == 2 and name in GROUPS)


def _remove(path: Path, remove: Callable[[Path], None], problems: list[str]) -> bool:
    try:
        remove(path)
    except OSError as error:
        if os.path.lexists(path):
            problems.append(format_os_error(error))
            return False
    return True
