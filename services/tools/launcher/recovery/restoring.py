"""Implements `mufakat restore`, which loads a backup into a stopped local cluster or a single stopped node.

A restore gives the Raft group a new identity, which contains the time at which the restore
began. `..journals` records an unfinished restore. This module is slow to import, because it loads the services.
"""

import contextlib
import shutil
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

from mufakat_server.common.clock import wall_us
from mufakat_server.common.settings.parsers import parse_cluster
from mufakat_server.raft.admission.group_identity import made_us, restored_group_id
from mufakat_server.raft.storage import StorageError
from mufakat_server.raft.storage.backup import Backup
from mufakat_server.raft.storage.files import RealFiles
from mufakat_server.raft.storage.reading import LOCK_NAME
from mufakat_server.raft.storage.side_directories import RESTORING_SUFFIX, publish, real
from mufakat_server.services.tools.offline.restore import (
    GROUP_ID_AGE_US_MAX,
    RestorableGroup,
    group_id_of,
    is_empty,
    load_backup,
    machine_of,
    temporary_of,
    unused_group_id,
    was_started,
    write_group,
)

from ..errors import ClusterError, Conflict, UsageError, as_usage_error, reason
from ..home import Home
from ..journals import (
    UNFINISHED_WIPE,
    Restoring,
    RestoringGroup,
    is_wiping,
    read_journal,
    remove_journal,
    write_journal,
)
from ..printing import echo, showing
from ..topology import TOPOLOGIES, Topology
from .backup_archive import verify_all
from .backup_files import RESTORE_EFFECTS, describe_backup
from .backup_input import explain_damage
from .data_folders import reading_under


def restore_cluster(home: Home, file: Path, topology_name: str = "", *, group: str = "", argument: str = "") -> None:
    """Restores each group of a backup on all its nodes in a stopped local cluster. Resumes an interrupted restore.

    Args:
        topology_name: the layout of the nodes. If empty, the first of these applies: the last topology that ran, the
            only topology that has data, `separated`.
        group: restore only this group.
        argument: the FILE argument that resumes the restore, if `file` may be a temporary copy.
    """
    with home.exclusive():
        _check_down(home)
        pending = read_journal(home.root)
        topology = _topology(home, topology_name or (pending.topology if pending else ""))
        backups = {each.head.group: each for each in verified(file, group)}
        if pending and not _is_resumed_by(pending, topology, backups):
            raise Conflict(f"Another restore has to be finished first. {pending}")
        begun = pending.groups if pending else {}
        plans = {
            name: _plan(home, topology, backup, begun.get(name), may_skip=len(backups) > 1)
            for name, backup in backups.items()
        }
        groups = {name: plan for name, plan in plans.items() if plan is not None}
        if groups:
            write_journal(home.root, Restoring(topology.name, argument or str(file.absolute()), groups, group))
        try:
            for name, plan in groups.items():
                _restore_group(home, topology, backups[name], plan)
        except ClusterError:
            # A backup that cannot be loaded or does not fit must not block a cluster that it has not changed.
            if not pending and not any(_published(home, plan) for plan in groups.values()):
                remove_journal(home.root)
            raise
        remove_journal(home.root)
    if pending:
        echo("The interrupted restore is now finished.")
    echo(_start_hint(home, topology))


def _start_hint(home: Home, topology: Topology) -> str:
    command = f"mufakat up --mode local --topology {topology.name}"
    if (cluster := home.cluster()) is None or cluster.record is None:
        # A wipe has deleted the options of the last run, or this is a new home.
        return f"Start the cluster: `{command}`. If it had a port offset, add `--port-offset N`."
    offset = f" --port-offset {cluster.record.port_offset}" if cluster.record.port_offset else ""
    return f"Start the cluster: `{command}{offset}`."


def _is_resumed_by(pending: Restoring, topology: Topology, backups: Mapping[str, Backup]) -> bool:
    checksums = {name: each.checksum for name, each in backups.items()}
    is_same_data = all(checksums.get(name) == each.checksum for name, each in pending.groups.items())
    return is_same_data and pending.topology == topology.name


def _plan(
    home: Home, topology: Topology, backup: Backup, begun: RestoringGroup | None, *, may_skip: bool
) -> RestoringGroup | None:
    """Returns None for a skipped group. Raises Conflict if the group has data from elsewhere than `begun`.

    Args:
        begun: the plan of the interrupted command.
        may_skip: skip the group if it has this backup, and has not run since.
    """
    name = backup.head.group
    folders = {node.id: home.node_folder(topology, node) / "data" / name for node in topology.members(name)}
    filled = [folder for folder in _group_folders(home, topology, name) if not is_empty(folder)]
    if begun and (published := _published(home, begun).values()):
        _check_empty([folder for folder in filled if folder not in published])
        _check_resumable(name, begun.life, published)
        return begun
    with reading_under(home.root):
        group_id = unused_group_id(backup, filled, list(folders)) if {*filled} == {*folders.values()} else ""
    unused = f"The group {name} has this backup already, with the group identity {group_id}." if group_id else ""
    if unused and may_skip:
        echo(unused)
        return None
    _check_empty(filled, unused)
    relative = {id: str(folder.relative_to(home.root)) for id, folder in folders.items()}
    return RestoringGroup(backup.checksum, restored_group_id(backup.checksum), relative)


def _published(home: Home, plan: RestoringGroup) -> dict[str, Path]:
    """Returns the folders that this restore has completed, by node id."""
    folders = {id: home.root / path for id, path in plan.folders.items()}
    return {id: folder for id, folder in folders.items() if group_id_of(folder) == plan.life}


def _check_resumable(name: str, group_id: str, published: Collection[Path]) -> None:
    """An old restore derives the next fencing token and message id from the time when it began. If another restore
    has run since then, clients may already have received these tokens and ids."""
    with reading_under(next(iter(published))):
        has_run = any(map(was_started, published))
    if not has_run and wall_us() - made_us(group_id) > GROUP_ID_AGE_US_MAX:
        raise Conflict(
            f"A restore of the group {name} was interrupted more than a day ago, so it cannot be resumed. "
            "Run `mufakat restore --abandon`, then restore again."
        )


def _restore_group(home: Home, topology: Topology, backup: Backup, plan: RestoringGroup) -> None:
    name, published = backup.head.group, _published(home, plan)
    if missing := [home.root / path for id, path in plan.folders.items() if id not in published]:
        group = _load(backup, plan.life, is_age_checked=True)
        for folder in missing:
            folder.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        _write(group, missing, list(plan.folders))
    echo(describe_backup(backup))
    echo(RESTORE_EFFECTS[name])
    echo(f"Restored on {', '.join(plan.folders)}.")
    cluster = home.cluster()
    later = cluster.added.get(topology.name, ()) if cluster else ()
    if added := [node.id for node in later if name in node.groups]:
        echo(f"The group has its initial members again. Add {', '.join(added)} again with `mufakat member add`.")


def _topology(home: Home, name: str) -> Topology:
    cluster = home.cluster()
    last = cluster.record.topology if cluster and cluster.record else home.stored_topology()
    return TOPOLOGIES[name or last or next(iter(TOPOLOGIES))]


def _group_folders(home: Home, topology: Topology, group: str) -> list[Path]:
    """Returns the group's folder on every node of the topology, including added nodes."""
    cluster = home.cluster()
    added = [Path(node.data_dir) for node in cluster.added.get(topology.name, ())] if cluster else []
    folders = [folder for folder in home.data_folders() if folder.parents[1].name == topology.name]
    return [folder / group for folder in (*folders, *added) if str(folder) != "."]


def abandon_restore(home: Home) -> None:
    """Undoes an interrupted restore by deleting the data that it has written."""
    with home.exclusive(), contextlib.ExitStack() as locks, reading_under(home.root):
        _check_down(home)
        pending = read_journal(home.root)
        plans = pending.groups.values() if pending else ()
        published = {folder: id for plan in plans for id, folder in _published(home, plan).items()}
        for folder in published:
            locks.callback(RealFiles().lock(folder / LOCK_NAME).close)
        if started := dict.fromkeys(id for folder, id in published.items() if was_started(folder)):
            raise Conflict(
                f"The restore cannot be abandoned: {', '.join(started)} has already started with the restored "
                f"data, and may have acknowledged writes. {pending}"
            )
        for folder in (home.root / path for plan in plans for path in plan.folders.values()):
            _remove_restored(folder, is_published=folder in published)
        # A release up to 0.3.0 writes these folders before its journal.
        for temporary in home.root.glob(f"*/*/data/*{RESTORING_SUFFIX}"):
            shutil.rmtree(temporary, ignore_errors=True)
        remove_journal(home.root)
    if pending is None:
        echo("There is no interrupted restore. Nothing was removed.")
        return
    ids = ", ".join(dict.fromkeys(published.values()))
    removed = f"Its data on {ids} was removed" if ids else "It had written nothing"
    echo(f"The restore of {pending.subject} was abandoned. {removed}.")
    topology = TOPOLOGIES[pending.topology]
    if kept := [name for name in topology.groups() if not all(map(is_empty, _group_folders(home, topology, name)))]:
        echo(f"These groups still have data: {', '.join(kept)}.")


def _remove_restored(folder: Path, *, is_published: bool) -> None:
    temporary = temporary_of(folder)
    if is_published:
        # Rename the folder before deleting it, so that no node uses a partly deleted folder.
        publish(real(folder), temporary)
    if temporary.exists():
        shutil.rmtree(temporary)
    if folder.is_symlink():
        real(folder).mkdir(mode=0o700, exist_ok=True)


def _check_down(home: Home) -> None:
    if home.record() is not None:
        raise Conflict(
            "A cluster is up. Stop it first: `mufakat down`. If its nodes wait for a backup, add `--node HOST:PORT`."
        )
    if is_wiping(home.root):
        raise Conflict(UNFINISHED_WIPE)


def restore_node(file: Path, data_dir: Path, cluster: str, *, group_id: str = "", name: str = "") -> None:
    """Restores one group into the data directory of one stopped node.

    Restore all nodes of the group, with the same file, members and `group_id`, before starting any of them.

    Args:
        group_id: the group identity that the restore on the first node printed.
        name: the group, if the file has several.
    """
    with as_usage_error(ValueError, "--cluster: "):
        voters = sorted(parse_cluster(cluster))
    backup, *others = verified(file, name)
    if others:
        raise UsageError(
            f"{file} has several groups. Choose one with `--group`, or restore all into running nodes with `--node`."
        )
    folder = data_dir / backup.head.group
    group = _load(backup, group_id)
    if not is_empty(folder):
        with reading_under(folder):
            earlier = unused_group_id(backup, [folder], voters)
        # The command may have been killed before it printed the identity. Only the operator knows whether other nodes
        # have run with it. If they have, a second use would repeat their fencing tokens.
        advice = (
            f"It has this backup already, with the group identity {earlier}. If no node has started since that "
            f"restore, continue on the other nodes with `--life {earlier}`."
        )
        _check_empty([folder], advice if earlier else "")
    _write(group, [folder], voters)
    echo(describe_backup(backup))
    echo(RESTORE_EFFECTS[backup.head.group])
    echo(f"Restored into {folder} with the members {', '.join(voters)} and the group identity {group.group_id}.")
    if not group_id and len(voters) > 1:
        echo(f"Repeat this on the other nodes with `--life {group.group_id}` before you start any node.")


def check_backup(file: Path) -> None:
    """Verifies a backup, and loads each of its groups as a restore would."""
    for backup in verified(file):
        with _using(file):
            machine_of(backup)
        echo(describe_backup(backup))
    echo("The backup is intact, and this release can restore it.")


def verified(file: Path, group: str = "") -> list[Backup]:
    """Verifies the whole file. Returns all its groups, or only `group`."""
    with _using(file):
        try:
            backups = verify_all(file)
        except StorageError as error:
            raise ClusterError(explain_damage(file) or f"{error}.") from error
    if found := [each for each in backups if group in ("", each.head.group)]:
        return found
    raise UsageError(f"{file} has {', '.join(each.head.group for each in backups)}, but not {group!r}.")


def _load(backup: Backup, group_id: str = "", *, is_age_checked: bool = False) -> RestorableGroup:
    with _using(backup.path):
        return load_backup(backup, group_id=group_id, is_age_checked=is_age_checked)


@contextlib.contextmanager
def _using(file: Path) -> Iterator[None]:
    """Converts an error from reading the backup to a CLI error."""
    if not file.is_file():
        # Reading a pipe, for example, could block forever.
        raise UsageError(f"{file} is not a regular file. Specify a backup file.")
    try:
        with reading_under(file):
            yield
    except ClusterError as error:
        raise ClusterError(f"The backup cannot be used: {error}") from error


def _write(group: RestorableGroup, folders: Sequence[Path], voters: Sequence[str]) -> None:
    try:
        with showing("Writing the data") as progress:
            progress(0, group.backup.size)
            write_group(group, *folders, voters=voters, progress=progress)
    except (StorageError, OSError) as error:
        raise ClusterError(
            f"The restore into {', '.join(map(str, folders))} failed: {reason(error)}. Repeat the command to "
            "resume it."
        ) from error


def _check_empty(filled: Sequence[Path], note: str = "") -> None:
    if filled:
        raise Conflict(
            "A backup can only be restored into an empty cluster, but there is data in "
            f"{', '.join(map(str, filled))}. If it is not needed, move it away or delete it first. {note}".rstrip()
        )
