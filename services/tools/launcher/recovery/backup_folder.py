"""Manages the folder of `backup --keep`: names its archives, deletes old ones, and chooses one for a restore.

Nodes that have lost all disks may create a new, empty group with another identity. Its backups must not replace those
of the lost data. So the last backup of an earlier identity is *protected*, unless a group was restored from it.
`check_replacement` gives a single file the same protection.
"""

import re
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

from mufakat_server.raft.admission.group_identity import (
    UNKNOWN_GROUP_ID,
    is_restored,
    is_restored_from,
    may_be_the_same,
)
from mufakat_server.raft.storage import StorageError
from mufakat_server.raft.storage.backup import Backup, backup_group_id

from ..errors import ClusterError, Conflict, UsageError
from ..printing import echo, warn
from .backup_archive import member_spans, verify_all

#: Matches the names of all files that `backup --keep` writes.
NAME_PATTERN = "mufakat-*.zip*"
#: Maximum number of intact protected backups per group.
PROTECTED_MAX = 3

_DATED_NAME = re.compile(r"mufakat-\d{8}T\d{6}Z\.zip")
#: Incomplete backups have no date in their names, so that a long outage does not fill the folder's disk.
_UNDATED_NAME = "mufakat-latest.zip"
_WITHOUT = ".without-"
_COMPRESSED_SUFFIXES = (".gz", ".bz2", ".xz", ".zst")


class _LastBackup(NamedTuple):
    """The last backup of one identity of a group."""

    path: Path
    group: str
    size: int


def dated_name() -> str:
    return time.strftime("mufakat-%Y%m%dT%H%M%SZ.zip", time.gmtime())


def incomplete_path(file: Path, missing: list[str]) -> Path:
    """Returns the path for a backup that was meant for `file`, but lacks some groups."""
    name = _UNDATED_NAME if _DATED_NAME.fullmatch(file.name) else file.name
    return file.with_name(name + _WITHOUT + "-".join(sorted(missing)))


def newest_in(folder: Path) -> Path:
    if not (archives := _dated_archives(folder)):
        raise UsageError(f"The folder {folder} has no backup of `mufakat backup --keep`. Specify a file.")
    return archives[-1]


def check_newest(newest: Path, restoring: Collection[str] = ()) -> None:
    """Warns of protected and unreadable backups.

    Raises:
        Conflict: a group of `restoring` has started empty since a protected backup, or a newer backup is compressed.
    """
    if unread := sorted([*_unreadable(_others(newest)), *_compressed(newest.parent)]):
        if restoring and unread[-1] > newest:
            raise Conflict(f"Nothing was restored: {unread[-1]} is newer than {newest}. Specify one of these files.")
        warn(f"compressed or unreadable backups were not compared with {newest.name}. The last one is {unread[-1]}.")
    protected = _protected(newest)
    started_empty = [
        group for group, group_id in _group_ids(newest).items() if group in restoring and not is_restored(group_id)
    ]
    if lost := [each for each in protected if each.group in started_empty]:
        raise Conflict(
            f"Nothing was restored: the newest backup, {newest}, has a new group that started empty. "
            f"{' '.join(_describe(lost))} Specify one of these files instead of the folder."
        )
    for text in _describe(protected):
        warn(f"{text} {newest.name} may lack that data.")


def delete_older(newest: Path, keep: int, earlier: Collection[Path]) -> None:
    """Deletes old archives until `keep` remain, including `newest`. Protected and unreadable archives also stay.

    `earlier` lists the archives that existed when the backup began. Only these are counted and deleted, because two
    overlapping commands would otherwise delete each other's archives.

    Raises ClusterError instead of deleting a group that `newest` lacks.
    """
    protected = _protected(newest)
    for text in _describe(protected):
        warn(f"{text} The cluster may have lost that data, so the file is kept. Delete it if you do not need it.")
    others = [each for each in _others(newest) if each in earlier]
    spared = {each.path for each in protected}
    for each in _unreadable(others):
        warn(f"{each} cannot be read, so it is kept. `mufakat verify-backup` shows why.")
        spared.add(each)
    surplus = [each for each in others[: max(0, len(others) - keep + 1)] if each not in spared]
    for each in surplus:
        if lacking := _group_ids(each).keys() - _group_ids(newest).keys():
            raise ClusterError(
                f"{newest} was written, but no older backup was deleted: {each} also has "
                f"{', '.join(sorted(lacking))}. Move that file away if the group no longer exists."
            )
    for each in (*surplus, *_outdated_incomplete(newest)):
        each.unlink(missing_ok=True)
        echo(f"{each} was deleted.")


def check_replacement(file: Path, backups: Sequence[Backup], *, may_lag: bool) -> None:
    """Raises Conflict if `file` may have data that the new `backups` lack.

    Args:
        may_lag: the backups come from one disk, which may be older than `file`.
    """
    # A script may have created an empty file with `mktemp`.
    if not file.exists() or not file.stat().st_size:
        return
    old, new = _group_ids(file), {each.head.group: each.meta.configuration.group_id for each in backups}
    verify = cache(verify_all)
    if not old:
        problem = f"{file} cannot be read as a backup, and may have other data."
    elif lacking := old.keys() - new.keys():
        problem = f"{file} also has {', '.join(sorted(lacking))}."
    elif lost := [each for group in new for each in _last_backups(group, new[group], {file: old}, verify)]:
        problem = f"{' '.join(_describe(lost))} The cluster may have lost that data."
    elif may_lag and (newer := _newer_groups(file, backups, verify)):
        problem = f"{file} has a later state of {', '.join(newer)} than this disk."
    else:
        return
    raise Conflict(f"No backup was written: {problem} Choose another FILE, or delete that one if you do not need it.")


def _newer_groups(file: Path, backups: Sequence[Backup], verify: Callable[[Path], list[Backup]]) -> list[str]:
    """Returns the groups of `file` that are further in the same log. A damaged file has none."""
    new = {(each.head.group, each.meta.configuration.group_id): each.meta for each in backups}
    with suppress(StorageError):
        return [
            old.head.group
            for old in verify(file)
            if (meta := new.get((old.head.group, old.meta.configuration.group_id)))
            and (old.meta.term, old.meta.index) > (meta.term, meta.index)
        ]
    return []


def _protected(newest: Path) -> list[_LastBackup]:
    older = {archive: _group_ids(archive) for archive in reversed(_others(newest))}
    # After a total loss, all groups need the same archive.
    verify = cache(verify_all)
    return [
        each
        for group, group_id in _group_ids(newest).items()
        for each in _last_backups(group, group_id, older, verify)
    ]


def _last_backups(
    group: str, current: str, older: dict[Path, dict[str, str]], verify: Callable[[Path], list[Backup]]
) -> list[_LastBackup]:
    """Returns the last intact backup of each earlier identity. A damaged one counts if there is no other, because
    some of its groups may be intact."""
    later, intact, damaged = {current}, [], dict[str, _LastBackup]()
    for archive, group_ids in older.items():
        if group not in group_ids or _continues(group_id := group_ids[group], later):
            continue
        try:
            backup = next(each for each in verify(archive) if each.head.group == group)
        except StorageError:
            damaged.setdefault(group_id, _LastBackup(archive, group, 0))
            continue
        if not any(is_restored_from(each, backup.checksum) for each in later):
            intact.append(_LastBackup(archive, group, backup.size))
        later.add(group_id)
    return _within_limit(intact) + [each for group_id, each in damaged.items() if group_id not in later]


def _continues(group_id: str, later: set[str]) -> bool:
    """A group of an older release may get its identity late, but no group loses its identity."""
    return group_id in later or (
        group_id == UNKNOWN_GROUP_ID and any(may_be_the_same(group_id, each) for each in later)
    )


def _within_limit(newest_first: list[_LastBackup]) -> list[_LastBackup]:
    """Returns the newest backups and the largest of the rest, which thus outlasts a series of empty groups."""
    recent, rest = newest_first[: PROTECTED_MAX - 1], newest_first[PROTECTED_MAX - 1 :]
    return recent + sorted(rest, key=lambda each: each.size)[-1:]


def _describe(protected: list[_LastBackup]) -> Iterator[str]:
    for path in sorted({each.path for each in protected}):
        groups = ", ".join(f"`{each.group}`" for each in protected if each.path == path)
        yield f"{path} is the last backup of an earlier group identity of {groups}."


def _outdated_incomplete(newest: Path) -> Iterator[Path]:
    for each in sorted(newest.parent.glob(f"{_UNDATED_NAME}{_WITHOUT}*")):
        if (group_ids := _group_ids(each)) and group_ids.items() <= _group_ids(newest).items():
            yield each


def _group_ids(archive: Path) -> dict[str, str]:
    """Returns the identity of each group. The result is empty if the archive cannot be read."""
    try:
        spans = member_spans(archive).values() or [range(archive.stat().st_size)]
        return dict(backup_group_id(archive, span) for span in spans)
    except StorageError, PermissionError, FileNotFoundError:
        return {}


def _unreadable(archives: list[Path]) -> list[Path]:
    return [each for each in archives if not _group_ids(each)]


def _compressed(folder: Path) -> list[Path]:
    """Returns the dated archives that exist only in compressed form."""
    files = (each for each in folder.iterdir() if each.suffix in _COMPRESSED_SUFFIXES)
    return [each for each in files if _DATED_NAME.fullmatch(each.stem) and not (folder / each.stem).exists()]


def _others(newest: Path) -> list[Path]:
    return [each for each in _dated_archives(newest.parent) if each.name != newest.name]


def _dated_archives(folder: Path) -> list[Path]:
    return sorted(each for each in folder.iterdir() if _DATED_NAME.fullmatch(each.name))
