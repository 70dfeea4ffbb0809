"""Backups of a group: from a node of a cluster that runs, or from the disk of a node that does not.

A disk is for the case that no node is left to ask. Its backup says what it is: the state of one disk. What is read is
not changed, not even by a lock file.
"""

import http.client
import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlencode

from mufakat_cli.showing import in_bytes
from mufakat_server.common.parsers import join_address
from mufakat_server.raft.storage.backup import Backup, BackupEncoder, BackupHead
from mufakat_server.raft.storage.cluster import kept_cluster
from mufakat_server.raft.storage.reading import reading
from mufakat_server.services.launcher.access import Access, access_to
from mufakat_server.services.launcher.backend import Backend
from mufakat_server.services.launcher.backup_files import check_target, write_backup
from mufakat_server.services.launcher.calls import Calls
from mufakat_server.services.launcher.cluster_view import ClusterMember, ClusterView
from mufakat_server.services.launcher.data_folders import checked_id, one_group_folder, reading_under
from mufakat_server.services.launcher.errors import ClusterError, UsageError, reason
from mufakat_server.services.launcher.lifecycle import Surroundings
from mufakat_server.services.launcher.printing import ProgressLine
from mufakat_server.services.launcher.waiting import look_while_electing
from mufakat_server.services.version import VERSION

if TYPE_CHECKING:
    from mufakat_server.services.offline.disks import Disk

#: How long we wait for the next bytes of a backup from a node.
READ_TIMEOUT_SECONDS = 60.0
PIECE_BYTES = 1 << 20
#: Of a refusal.
ANSWER_BYTES_MAX = 4_096

#: The node's name in the backup of a disk if nobody says which node it was.
OFFLINE_NODE = "offline"
#: What such a backup does not promise.
CAVEAT = (
    "It is the state of one disk, not of the group: a write that only other nodes acknowledged is missing, and the "
    "last entries may never have been acknowledged."
)


def take_backup(surroundings: Surroundings, group: str, file: Path, *, address: str = "") -> Backup:
    """Ask a node for a backup of `group` and write it to `file`, whole and checked or not at all.

    Args:
        address: host:port of the node to ask; empty: a ready one of the cluster that is up here.
    """
    check_target(file)
    if address:
        asked, access = access_to(address, surroundings.environ)
    else:
        asked, access = _ready_member(surroundings.require_backend(), group)
    path = f"/admin/backup?{urlencode({'group': group})}"
    progress = ProgressLine()
    try:
        return write_backup(file, _counted(_download(asked, path, access), progress))
    finally:
        progress.clear()


def _counted(pieces: Iterable[bytes], progress: ProgressLine) -> Iterator[bytes]:
    """The same pieces, while people see how many bytes there were."""
    count = 0
    for piece in pieces:
        count += len(piece)
        progress.update(f"{in_bytes(count)} received")
        yield piece


def _ready_member(backend: Backend, group: str) -> tuple[tuple[str, int], Access]:
    """The address of a member that is ready, and how it is reached. It waits if a member runs and the group may be
    electing."""
    calls = Calls(backend)

    def ready_ones(now: ClusterView) -> list[ClusterMember]:
        members = ((seat, seat.answer) for seat in now.members(group))
        return [seat for seat, told in members if told and (here := told.groups.get(group)) and here.ready]

    ready, now = look_while_electing(ready_ones, backend, group)
    if not ready:
        told = [f"{seat.node.id} {seat.told}" for seat in now.members(group) if isinstance(seat.told, str)]
        why = f" ({'; '.join(told)})" if told else ""
        raise ClusterError(f"No node of the group {group!r} is ready{why}. `mufakat status` shows why.")
    return calls.address(ready[0].node), calls.access


def _download(address: tuple[str, int], path: str, access: Access) -> Iterator[bytes]:
    """What a node answers, piece by piece."""
    named = join_address(*address)
    connection = access.connection(*address, READ_TIMEOUT_SECONDS)
    try:
        connection.request("GET", path, headers=access.headers)
        response = connection.getresponse()
        if response.status != 200:
            raise ClusterError(f"{named} answered {response.status}: {_detail(response.read(ANSWER_BYTES_MAX))}")
        while piece := response.read(PIECE_BYTES):
            yield piece
    except http.client.HTTPException as error:
        raise ClusterError(f"The backup broke off: {error!r}. Nothing was written; try again.") from error
    except (OSError, ValueError) as error:
        # ValueError: a host name that cannot be looked up.
        raise ClusterError(f"No backup was written: {named} cannot be asked: {reason(error)}.") from error
    finally:
        connection.close()


def _detail(text: bytes) -> str:
    """The sentence of a refusal; the text itself if it is not one of our refusals."""
    try:
        return str(json.loads(text)["detail"])
    except (ValueError, TypeError, KeyError):
        return text.decode("utf-8", "replace")


def back_up_disk(root: Path, group: str, file: Path, *, node: str = "") -> Backup:
    """Write the state of `group` in a data directory to `file`, whole and checked or not at all.

    Args:
        root: a node's data directory or a group's folder; `group` may be empty if it holds only one.
        node: whose disk it is, if the directory does not say so.
    """
    # Imported here: who asks a node does without the services, which take a moment.
    from mufakat_server.services.offline.disks import load_disk, recorded_node

    check_target(file)
    _check_apart(file, root)
    node = checked_id(node)
    with reading_under(root):
        name, folder = one_group_folder(root, group)
        with reading(folder) as contents:
            disk = load_disk(contents, name)
    if disk.is_empty:
        raise ClusterError(f"{folder} holds no entry of the group {name}.")
    return write_backup(file, _pieces(disk, recorded_node(folder) or node or OFFLINE_NODE))


def _check_apart(file: Path, root: Path) -> None:
    if file.absolute().parent.resolve().is_relative_to(root.resolve()):
        raise UsageError(f"{file} lies in {root}, which is only read. Name a FILE elsewhere.")


def _pieces(disk: "Disk", node: str) -> Iterator[bytes]:
    # We do not know which numbers were given after this moment, so it counts as the time of the backup: numbers jump
    # forward by the time since then (services/offline/restore.py).
    cluster = kept_cluster(disk.directory.absolute().parent)
    head = BackupHead(disk.written_us // 1_000, disk.group, node, VERSION, cluster)
    encoder = BackupEncoder(head, disk.meta)
    yield encoder.begin()
    for chunk in disk.machine.snapshot():
        yield encoder.chunk(chunk)
    yield encoder.end()
