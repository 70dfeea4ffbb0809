"""Implements `mufakat recover`, which turns one surviving disk into a single-node Raft group.

The command first reads all groups, shows what may be lost and asks for confirmation. Before that, it changes nothing,
except that it completes an earlier recovery that was confirmed and then interrupted. This module is slow to import,
because it loads the services.
"""

import contextlib
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from mufakat_server.common.settings.parsers import GROUPS
from mufakat_server.raft.admission.group_identity import described_group_id
from mufakat_server.raft.core.types import Configuration
from mufakat_server.raft.storage import StorageError
from mufakat_server.raft.storage.checking import describe_damage
from mufakat_server.raft.storage.files import RealFiles
from mufakat_server.raft.storage.reading import LOCK_NAME, read_directory, shared
from mufakat_server.services.server.process_file import PROCESS_NAME
from mufakat_server.services.tools.offline.disks import Disk, load_disk, recorded_node
from mufakat_server.services.tools.offline.payloads import damage_in, payloads_of
from mufakat_server.services.tools.offline.recovery import carry_out, finish_recovery, plan_recovery

from ..errors import ClusterError, UsageError, reason
from ..printing import echo, showing
from .data_folders import checked_id, group_folders, reading_under

WARNING = (
    "Writes that only the other disks contain will be lost, even if they were acknowledged. The last entries on this "
    "disk will be applied, even if they were never acknowledged. {node} will be the only member, with a new group "
    "identity, so the other disks will be rejected. If a majority of the nodes can still be started, do that instead."
)
DAMAGE_ADVICE = (
    "The recovery keeps these messages, but they cannot be delivered, and no node can join while they exist. Use "
    "another disk if one is intact. Otherwise start {node} after the recovery, and give the messages up: "
    "`mufakat repair {node}` shows how."
)


@dataclass(frozen=True, slots=True)
class GroupDisk:
    """The state of one group on disk, and the id of the node that owns the disk."""

    disk: Disk
    node: str


def recover(root: Path, group: str, *, node: str, agree: Callable[[], bool]) -> None:
    """Turns each group in `root` into a single-node group. `root` is a data directory or the folder of one group.

    Args:
        group: the group to recover. If empty, all groups in `root` are recovered.
        node: the node id to use if the directory does not record one.
        agree: asks for confirmation. Called after the summary and the warning are printed.
    """
    node, root = checked_id(node), root.absolute()
    with reading_under(root), contextlib.ExitStack() as locks:
        for folder in {root, root.parent}:
            # Ensure that no node is running on the directory, and that none starts during the recovery.
            locks.enter_context(shared(folder / PROCESS_NAME))
        finished = _finish(root)
        folders = group_folders(root, group)
        for name, folder in folders.items():
            _check_name(name, folder)
            locks.callback(RealFiles().lock(folder / LOCK_NAME).close)
        found = [_load(name, folder, node) for name, folder in folders.items()]
        pending = [each for each in found if _print_summary(each)]
        if pending:
            echo(WARNING.format(node=pending[0].node))
            if not agree():
                raise ClusterError("Nothing was changed.")
            _apply(pending)
    if pending or finished:
        _print_next_steps(found)
    else:
        echo(f"There is nothing to recover: start {found[0].node}.")


def _finish(root: Path) -> list[str]:
    """Completes recoveries that were interrupted after an old directory was renamed. Returns their groups."""
    folders = [root / group for group in GROUPS]
    if root.name in GROUPS:
        # `root` may be the folder of a group, whose recovery can include the folders next to it.
        folders += [root.with_name(group) for group in GROUPS]
    finished = [name for folder in folders for name in finish_recovery(folder)]
    for name in finished:
        echo(f"{name}: the interrupted recovery is now finished.")
    return finished


def _check_name(group: str, folder: Path) -> None:
    if folder.absolute().name != group:
        raise UsageError(
            f"A node would not use {folder}. The folder of the group {group} must be named {group} and be in the "
            "node's data directory. Rename it first."
        )


def _load(group: str, folder: Path, given: str) -> GroupDisk:
    """Loads one group from disk. Raises StorageError or OSError if it cannot be read."""
    disk = load_disk(read_directory(folder), group)
    if disk.is_empty:
        raise ClusterError(f"{folder} contains no log entries of the group {group}: there is nothing to recover.")
    return GroupDisk(disk, _disk_owner(folder, disk.meta.configuration, given))


def _disk_owner(folder: Path, configuration: Configuration, given: str) -> str:
    """Returns the id of the node that owns the disk. Tries the id recorded on disk, then `given`, then the path."""
    members = configuration.members
    recorded = recorded_node(folder)
    if recorded and given not in ("", recorded):
        raise UsageError(f"{folder} records that it belongs to {recorded}. Omit `--id`.")
    where = folder.absolute().parent
    by_path = where.parent.name if where.name == "data" and where.parent.name in members else ""
    node = recorded or given or by_path
    some = ", ".join(members) or "not known"
    if not node:
        raise UsageError(f"The node of {folder} is unknown: give its id with `--id`. The members are {some}.")
    if members and node not in members:
        raise UsageError(
            f"{node} is not a member of the group in {folder}; the members are {some}. Give the right id with `--id`."
        )
    return node


def _print_summary(found: GroupDisk) -> bool:
    """Prints a summary of the disk and its damaged payloads. Returns False if there is nothing to recover."""
    disk, meta = found.disk, found.disk.meta
    written = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(disk.written_us / 1_000_000))
    learners = f", learners {', '.join(meta.configuration.learners)}" if meta.configuration.learners else ""
    echo(
        f"{disk.group}: {disk.directory}, the disk of {found.node}: up to index {meta.index} of term {meta.term}, "
        f"last written {written}; voters {', '.join(meta.configuration.voters) or 'not known'}{learners}; group "
        f"identity {described_group_id(meta.configuration.group_id)}."
    )
    if meta.configuration.members == (found.node,):
        echo(f"{disk.group}: {found.node} is already its only member. No recovery is needed.")
        return False
    with showing(f"Checking the payloads of {disk.group}") as progress:
        damage = damage_in(disk.directory, payloads_of(disk.machine), progress)
    if damage:
        for line in describe_damage(damage):
            echo(f"{disk.group}: {line}.")
        echo(DAMAGE_ADVICE.format(node=found.node))
    return True


def _apply(found: list[GroupDisk]) -> None:
    recoveries = [plan_recovery(each.disk, each.node) for each in found]
    try:
        with showing("Copying the payloads") as progress:
            asides = carry_out(recoveries, progress)
    except (StorageError, OSError) as error:
        where = ", ".join(str(each.disk.directory) for each in found)
        raise ClusterError(
            f"The recovery of {where} failed: {reason(error)}. Repeat the command to resume it."
        ) from error
    for recovery, aside in zip(recoveries, asides, strict=True):
        echo(
            f"{recovery.disk.group}: recovered with the group identity {recovery.group_id}. "
            f"The old data is in {aside}."
        )


def _print_next_steps(found: list[GroupDisk]) -> None:
    echo(f"Next: start {found[0].node} alone and wait until it is ready. Then, for each other node: move away its")
    echo("folders of the recovered groups, start it (`mufakat start` needs `--allow-unready`), and add it:")
    for command in _commands(found) or ["mufakat member add ID HOST:PORT"]:
        echo(f"  {command}")
    echo("A node that still has its old folder cannot join, because its data has the old group identity.")


def _commands(found: list[GroupDisk]) -> list[str]:
    """Returns the commands that add the former members again. Omits `--group` if all groups had the same members."""
    by_group = {each.disk.group: _former(each) for each in found}
    if len(by_group) > 1 and len(set(by_group.values())) == 1:
        return [f"mufakat member add {id} {address}" for id, address in next(iter(by_group.values()))]
    return [
        f"mufakat member add {id} {address} --group {group}"
        for group, former in by_group.items()
        for id, address in former
    ]


def _former(found: GroupDisk) -> tuple[tuple[str, str], ...]:
    """Returns the id and address of each member except the disk's owner."""
    members = found.disk.meta.configuration
    return tuple((id, members.address_of(id) or "HOST:PORT") for id in members.members if id != found.node)
