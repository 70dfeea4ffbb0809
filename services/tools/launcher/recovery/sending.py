"""Restores a backup into running nodes that have no data. `services.base.node.incoming_restores` is the other side.

    every initial member of the group is empty? ──> send the backup to each ──> all are prepared? ──> restart them

A failure before the last step changes no node. If the last step has reached a majority, a repeated command only waits
for the group. If it has reached a minority, the command undoes the restore on these nodes, and begins again.

This module is slow to import, because it loads the services.
"""

from base64 import b64encode
from collections import defaultdict
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from mufakat_cli.output import in_bytes
from mufakat_cli.reports import GroupReport
from mufakat_server.raft.admission.group_identity import is_restored_from, restored_group_id
from mufakat_server.raft.core.quorum import quorum_size
from mufakat_server.raft.storage.backup import Backup
from mufakat_server.services.tools.offline.restore import first_index

from ..errors import AccessDenied, ClusterError, Conflict
from ..inspection.waiting import SLOW_POLL_SECONDS, poll
from ..node_client import NodeClient, fetch_statuses
from ..printing import ProgressLine, echo
from ..resolver import Reached, known_groups, reach, survey
from .backup_archive import read_part
from .backup_files import RESTORE_EFFECTS, describe_backup

#: Default time that the nodes get to respond before the restore, and to become ready after it.
WAIT_SECONDS = 90.0
#: The nodes load their state after the restart. They get another second for each this many bytes.
LOADED_BYTES_PER_SECOND_MIN = 1 << 20

_LOST_MAJORITY = (
    "The nodes with data may have changes that the backup lacks. If the others have lost their disks, "
    "`mufakat recover` keeps these changes. Empty all disks and restore again only if you can do without them."
)


@dataclass(frozen=True, slots=True)
class GroupRestore:
    backup: Backup
    group_id: str
    #: The initial members.
    nodes: Sequence[Reached]
    #: True if an interrupted command has sent the backup already, and some nodes run with it.
    is_sent: bool

    @property
    def named(self) -> dict[str, str]:
        return {"group": self.backup.head.group, "life": self.group_id}


def restore_running(
    remote: Sequence[NodeClient],
    backups: Sequence[Backup],
    *,
    is_data_allowed: bool,
    timeout_seconds: float | None,
    check_groups: Callable[[Sequence[str]], None] = lambda _: None,
) -> None:
    """Restores the groups, and waits until they are ready.

    Args:
        is_data_allowed: skip a group that has other data. By default, such a group stops the whole restore.
        check_groups: gets the groups that will be sent, before any node changes.
    """
    members = _wait_for_members(remote, backups, timeout_seconds or WAIT_SECONDS)
    restores = []
    for backup in backups:
        group = backup.head.group
        with_data = [each for each in members[group] if group not in each.report.empty]
        group_ids = {state.life or "" if (state := each.report.groups.get(group)) else "" for each in with_data}
        if not with_data:
            restores.append(GroupRestore(backup, restored_group_id(backup.checksum), members[group], False))
        elif len(group_ids) == 1 and is_restored_from(group_id := group_ids.pop(), backup.checksum):
            restores.append(GroupRestore(backup, group_id, members[group], True))
        elif is_data_allowed:
            echo(f"`{group}` is not restored, because {with_data[0].report.id} has data.")
        else:
            raise Conflict(
                f"Nothing was restored: {with_data[0].report.id} has data of `{group}`, and a restore never "
                "overwrites data. Start all initial members with empty disks and MUFAKAT_BOOTSTRAP=backup."
            )
    check_groups([each.backup.head.group for each in restores if not each.is_sent])
    for restore in restores:
        echo(describe_backup(restore.backup))
        if not restore.is_sent:
            _send(restore)
            echo(RESTORE_EFFECTS[restore.backup.head.group])
    _finish(restores)
    loading_seconds = sum(each.backup.size for each in restores) / LOADED_BYTES_PER_SECOND_MIN
    for restore in restores:
        _wait_ready(restore, timeout_seconds or WAIT_SECONDS + loading_seconds)


def _wait_for_members(
    remote: Sequence[NodeClient], backups: Sequence[Backup], seconds_max: float
) -> dict[str, list[Reached]]:
    """Returns the initial members of each group, once no group has its backup on only a minority of them. The nodes
    may still be starting."""
    with ProgressLine() as line:
        for _ in poll(seconds_max, pause_seconds=SLOW_POLL_SECONDS):
            try:
                nodes = survey(remote, reach(remote))
                members = {each.head.group: _initial_members(nodes, each.head.group) for each in backups}
                groups = {each.head.group: _stranded(each, members[each.head.group]) for each in backups}
                if not (stranded := [(group, node) for group, found in groups.items() for node in found]):
                    return members
                problem = _undo(stranded)
            except Conflict:
                raise
            except AccessDenied as error:
                problem = str(error)
                break
            except ClusterError as error:
                problem = str(error)
            line.update(f"Waiting. {problem}")
    raise ClusterError(f"Nothing was restored. {problem}")


def _stranded(backup: Backup, members: Sequence[Reached]) -> list[Reached]:
    """Returns the nodes that have exactly the backup, if they are a minority and all other initial members are empty.

    Raises ClusterError if that depends on a member that does not respond.
    """
    group = backup.head.group
    with_data = [each for each in members if group not in each.report.empty]
    if not with_data or not all(_has_only(backup, each.report.groups.get(group)) for each in with_data):
        return []
    voters = with_data[0].report.groups[group].voters
    if len(with_data) >= quorum_size(len(voters)):
        return []
    _check_responding(voters, [each.report.id for each in members])
    return with_data


def _has_only(backup: Backup, state: GroupReport | None) -> bool:
    """Returns True if a node's log is a restore of the backup, without any later entry."""
    if state is None or not is_restored_from(group_id := state.life or "", backup.checksum):
        return False
    return state.last_index == first_index(backup, group_id)


def _undo(stranded: Sequence[tuple[str, Reached]]) -> str:
    """Asks the first node to restart without its group. Returns what the command then waits for."""
    group, node = stranded[0]
    id, state = node.report.id, node.report.groups[group]
    try:
        node.client.ask("/admin/restore/undo", {"group": group, "life": state.life, "index": state.last_index})
    except AccessDenied:
        raise
    except ClusterError as error:
        places = ", ".join(f"`{name}` on {each.report.id}" for name, each in stranded)
        raise ClusterError(
            f"{id} cannot undo the interrupted restore: {error} Move these folders away while their node is stopped: "
            f"{places}."
        ) from error
    return f"{id} restarts to undo the interrupted restore of `{group}`."


def _initial_members(nodes: Sequence[Reached], group: str) -> list[Reached]:
    if group not in known_groups(nodes):
        raise Conflict(f"No known node hosts `{group}`. Add its nodes to `--node`, or choose another `--group`.")
    hosts = {each.report.id: each for each in nodes if group in each.report.hosted}
    lists = {frozenset(each.report.initial_members) for each in hosts.values()}
    # If the group runs, the lists do not matter, and added nodes may have other ones.
    if running := [each for each in hosts.values() if group not in each.report.empty]:
        return [each for each in hosts.values() if each in running or each.report.id in each.report.initial_members]
    if len(lists) > 1:
        raise Conflict(f"The nodes of `{group}` list different members. Give all the same MUFAKAT_CLUSTER.")
    if not hosts:
        raise ClusterError(f"No node of `{group}` responds.")
    ids = sorted(lists.pop())
    _check_responding(ids, hosts)
    return [hosts[id] for id in ids]


def _check_responding(ids: Iterable[str], responding: Container[str]) -> None:
    if silent := [id for id in ids if id not in responding]:
        raise ClusterError(f"All initial members must confirm that they are empty. No response: {', '.join(silent)}.")


def _send(restore: GroupRestore) -> None:
    """Sends the backup to all nodes at once, and waits until they have prepared it."""
    group, size = restore.backup.head.group, len(restore.backup.span)
    steps = [_steps(restore, node, size) for node in restore.nodes]
    with ProgressLine() as line, ThreadPoolExecutor(max_workers=len(steps)) as pool:
        while received := [each for each in pool.map(lambda each: next(each, None), steps) if each is not None]:
            done = min(received)
            sending = f"Sending `{group}`: {in_bytes(done)} of {in_bytes(size)}"
            line.update(sending if done < size else f"The nodes load `{group}`.", done / size)


def _steps(restore: GroupRestore, node: Reached, size: int) -> Iterator[int]:
    """Sends one request per step, and yields the number of bytes that the node has."""

    def ask(path: str, body: Any) -> dict[str, Any]:
        try:
            return node.client.ask(path, body)
        except ClusterError as error:
            raise ClusterError(f"Nothing was restored. {node.report.id}: {error}") from error

    state = ask("/admin/restore", {**restore.named, "size": size})
    while not state["prepared"]:
        yield state["received"]
        part = read_part(restore.backup, state["received"], state["part_bytes_max"])
        if not part and state["received"] < size:
            raise ClusterError(f"Nothing was restored: {restore.backup.path} has changed in the meantime.")
        body = {**restore.named, "offset": state["received"], "base64": b64encode(part).decode()}
        state = ask("/admin/restore/part", body)


def _finish(restores: Sequence[GroupRestore]) -> None:
    """Restarts each node once, for all its groups."""
    by_node: dict[NodeClient, list[GroupRestore]] = defaultdict(list)
    for restore in restores:
        for node in restore.nodes:
            if restore.backup.head.group in node.report.empty:
                by_node[node.client].append(restore)

    def finish(client: NodeClient) -> None:
        # If a majority starts with the backup, another node joins without it. `_wait_ready` reports other cases.
        with suppress(ClusterError):
            client.ask("/admin/restore/finish", {"restores": [each.named for each in by_node[client]]})

    with ThreadPoolExecutor(max_workers=len(by_node) or 1) as pool:
        list(pool.map(finish, by_node))


def _wait_ready(restore: GroupRestore, seconds_max: float) -> None:
    group = restore.backup.head.group
    clients = {each.report.id: each.client for each in restore.nodes}
    with ProgressLine() as line:
        for _ in poll(seconds_max, pause_seconds=SLOW_POLL_SECONDS):
            problems = [
                f"{id} {status}" if isinstance(status, str) else f"{status.id}: {status.not_ready[group]}"
                for id, status in fetch_statuses(clients).items()
                if isinstance(status, str) or group in status.not_ready
            ]
            if not problems:
                break
            line.update(f"Waiting until `{group}` is ready.")
        else:
            advice = _LOST_MAJORITY if restore.is_sent else "Start all nodes, and repeat the command."
            raise ClusterError(f"`{group}` is not ready: {'; '.join(problems)}. {advice}")
    how = "was restored from this backup earlier, and keeps its later changes" if restore.is_sent else "is restored"
    echo(f"`{group}` {how}. It runs on {', '.join(clients)}, with the group identity {restore.group_id}.")
