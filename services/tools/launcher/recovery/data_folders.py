"""Resolves the DIR argument of commands that read a node's files, and converts read errors to user messages.

DIR is either a node's data directory, which has one folder per Raft group, or the folder of one group.
"""

import contextlib
import shlex
from collections.abc import Iterable, Iterator
from pathlib import Path

from mufakat_server.common.settings.parsers import GROUPS, parse_node_id
from mufakat_server.raft.storage import DataDirectoryInUse, StorageError
from mufakat_server.raft.storage.dump import Found, data_directories

from ..errors import ClusterError, Conflict, UsageError, as_usage_error, unreadable


def quoted(paths: Iterable[Path]) -> str:
    return ", ".join(shlex.quote(str(path)) for path in paths)


@contextlib.contextmanager
def reading_under(root: Path) -> Iterator[None]:
    """Converts storage and OS errors under `root` to CLI errors that name the file."""
    try:
        yield
    except DataDirectoryInUse as error:
        raise Conflict(f"A node is using this data: {error}. Stop it first.") from error
    except StorageError as error:
        raise ClusterError(f"{error}.") from error
    except OSError as error:
        raise ClusterError(f"{unreadable(error, root)}.") from error


def found_in(root: Path) -> Found:
    """Finds the Raft logs in `root` or in its subfolders. Raises UsageError if there is no log.

    Raises:
        OSError: a directory cannot be read.
    """
    if not root.is_dir():
        raise UsageError(f"There is no folder {root}.")
    found = data_directories(root)
    if found.groups:
        return found
    problem = f"There is no log in {root} or in its group folders."
    if found.unused:
        problem += f" To inspect a folder that was moved aside, give its path: {quoted(found.unused)}."
    raise UsageError(problem)


def group_folders(root: Path, group: str = "") -> dict[str, Path]:
    """Maps each group name to its folder (`root` or a subfolder). If `group` is given, returns only that group.

    Raises:
        OSError: a directory cannot be read.
    """
    if group and group not in GROUPS:
        raise UsageError(f"There is no group {group!r}; the groups are {', '.join(GROUPS)}.")
    found = found_in(root)
    if found.groups == (root,):
        return {_group_of(root, group): root}
    by_name = {path.name: path for path in found.groups}
    folders = {name: by_name[name] for name in GROUPS if name in by_name and group in ("", name)}
    if not folders:
        raise UsageError(f"{root} has no data of {f'the group {group}' if group else 'any group'}.")
    return folders


def _group_of(folder: Path, group: str) -> str:
    """Derives the group from a folder name such as `lock` or `lock.damaged-20260131T120000`."""
    name = folder.absolute().name.partition(".")[0]
    if name not in GROUPS:
        if not group:
            raise UsageError(f"The name of {folder} does not identify its group: use `--group`.")
        return group
    if group not in ("", name):
        raise UsageError(f"{folder} belongs to the group {name}, not {group}.")
    return name


def checked_id(node: str) -> str:
    """Validates the value of `--id`, which may be empty."""
    with as_usage_error(ValueError, "--id: "):
        return parse_node_id(node) if node else ""
