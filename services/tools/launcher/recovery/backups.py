"""Takes a backup of a Raft group, from a running node or from the data directory of a stopped node.

A backup from a data directory is meant for cases in which no node can run. It contains the state of that one disk,
which may differ from the committed state. The directory is not modified, and no lock file is created in it.
"""

import http.client
import json
from collections.abc import Generator
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlencode

from mufakat_cli.output import in_bytes
from mufakat_server.common.settings.parsers import join_address
from mufakat_server.raft.storage import CorruptPayloads
from mufakat_server.raft.storage.backup import Backup, BackupEncoder, BackupHead
from mufakat_server.raft.storage.cluster import load_cluster_id
from mufakat_server.raft.storage.reading import reading
from mufakat_server.services.base.version import VERSION

from ..access import Access, access_to
from ..backends.backend import Backend
from ..commands.up_and_down import LauncherContext
from ..errors import ClusterError, UsageError, reason
from ..inspection.calls import Calls
from ..inspection.cluster_view import ClusterMember, ClusterView
from ..inspection.waiting import find_during_election
from ..printing import ProgressLine
from .backup_files import check_target, write_backup
from .byte_progress import showing
from .data_folders import checked_id, one_group_folder, reading_under

if TYPE_CHECKING:
    from mufakat_server.services.tools.offline.disks import Disk

#: A download fails if the node sends nothing for this long. The whole download has no time limit.
READ_TIMEOUT_SECONDS = 60.0
PIECE_BYTES = 1 << 20
#: Maximum number of bytes that are read from an error response.
ANSWER_BYTES_MAX = 4_096

#: The node id that is written into the backup of a data directory if the real id is unknown.
OFFLINE_NODE = "offline"
#: Printed after the backup of a data directory.
CAVEAT = (
    "This backup contains the state of one disk. It may lack writes that only other nodes acknowledged. Its last "
    "entries may never have been acknowledged."
)


def take_backup(context: LauncherContext, group: str, file: Path, *, address: str = "") -> Backup:
    """Downloads a backup of `group`, verifies it and writes it to `file` atomically.

    Args:
        address: host:port of the node. If empty, a ready node of the local cluster is used.
    """
    check_target(file)
    if address:
        source, access = access_to(address, context.environ)
    else:
        source, access = _ready_member(context.require_backend(), group)
    return download_backup(source, access, file, group=group)


def download_backup(source: tuple[str, int], access: Access, file: Path, **query: str) -> Backup:
    """Calls `/admin/backup` at one node, and writes the verified response to `file`."""
    path = f"/admin/backup?{urlencode(query)}"
    with closing(_download(source, path, access)) as pieces:
        return write_backup(file, pieces)


def _ready_member(backend: Backend, group: str) -> tuple[tuple[str, int], Access]:
    """Returns the address and credentials of a ready member. Waits if an election may be in progress."""
    calls = Calls(backend)

    def ready_members(view: ClusterView) -> list[ClusterMember]:
        members = view.members(group)
        return [each for each in members if (state := each.report_of(group)) and state.ready]

    ready, view = find_during_election(ready_members, backend, group)
    if not ready:
        errors = [f"{each.node.id} {each.status}" for each in view.members(group) if isinstance(each.status, str)]
        why = f" ({'; '.join(errors)})" if errors else ""
        raise ClusterError(f"No node of the group {group!r} is ready{why}. `mufakat status` shows why.")
    return calls.address(ready[0].node), calls.access


def _download(address: tuple[str, int], path: str, access: Access) -> Generator[bytes, None, None]:
    named = join_address(*address)
    connection = access.connection(*address, READ_TIMEOUT_SECONDS)
    try:
        connection.request("GET", path, headers=access.headers)
        response = connection.getresponse()
        if response.status != 200:
            raise ClusterError(f"{named} returned {response.status}: {_detail(response.read(ANSWER_BYTES_MAX))}")
        yield from _body(response, named)
    except http.client.HTTPException as error:
        raise ClusterError(f"The download was interrupted: {error!r}. Nothing was written; try again.") from error
    except (OSError, ValueError) as error:
        # An invalid host name raises ValueError.
        raise ClusterError(f"No backup was written: {named} cannot be reached: {reason(error)}.") from error
    finally:
        connection.close()


def _body(response: http.client.HTTPResponse, named: str) -> Generator[bytes, None, None]:
    progress, count = ProgressLine(), 0
    try:
        while piece := response.read(PIECE_BYTES):
            count += len(piece)
            progress.update(f"{in_bytes(count)} received")
            yield piece
    except (http.client.HTTPException, OSError) as error:
        # After the status line, a node can report an error only by closing the connection.
        what = "stopped sending" if isinstance(error, TimeoutError) else "closed the connection"
        raise ClusterError(
            f"The download was interrupted, because {named} {what}. Nothing was written. The node's log shows the "
            "cause, and `mufakat doctor` reports a payload that no node can read. Otherwise try again."
        ) from error
    finally:
        progress.clear()


def _detail(text: bytes) -> str:
    """Returns the `detail` field of an error response, or the whole body if there is no such field."""
    try:
        return str(json.loads(text)["detail"])
    except (ValueError, TypeError, KeyError):
        return text.decode("utf-8", "replace")


def back_up_disk(root: Path, group: str, file: Path, *, node: str = "") -> Backup:
    """Writes a verified backup of `group` from a data directory to `file`, atomically.

    Args:
        root: a node's data directory or a group's folder. If it contains only one group, `group` may be empty.
        node: the node id to use if the directory does not record one.
    """
    # Imported lazily: the services are slow to import, and a download does not need them.
    from mufakat_server.services.tools.offline.disks import load_disk, recorded_node

    check_target(file)
    _check_apart(file, root)
    node = checked_id(node)
    with reading_under(root):
        name, folder = one_group_folder(root, group)
        # Keep the lock until the payloads are read, because a starting node could delete their files.
        with reading(folder) as contents:
            disk = load_disk(contents, name)
            if disk.is_empty:
                raise ClusterError(f"{folder} contains no log entries of the group {name}.")
            with closing(_pieces(disk, recorded_node(folder) or node or OFFLINE_NODE)) as pieces:
                return write_backup(file, pieces)


def _check_apart(file: Path, root: Path) -> None:
    if file.absolute().parent.resolve().is_relative_to(root.resolve()):
        raise UsageError(f"{file} is inside {root}, which must not be changed. Choose a FILE outside it.")


def _pieces(disk: "Disk", node: str) -> Generator[bytes, None, None]:
    from mufakat_server.services.tools.offline.payloads import backup_records, payloads_of

    # A restore skips the fencing tokens and message ids that may have been issued since the time of the backup.
    # So record the time of this disk's last write, not the current time: other nodes may have kept running.
    cluster = load_cluster_id(disk.directory.absolute().parent)
    head = BackupHead(disk.written_us // 1_000, disk.group, node, VERSION, cluster)
    payloads = payloads_of(disk.machine)
    encoder = BackupEncoder(head, disk.meta, payloads.manifest)
    yield encoder.begin()
    yield from encoder.pages()
    yield from map(encoder.chunk, disk.machine.snapshot())
    try:
        with showing("Copying the payloads") as progress:
            yield from map(encoder.payloads, backup_records(disk.directory, payloads, progress))
    except CorruptPayloads as error:
        raise ClusterError(
            f"No backup was written: in {disk.directory}, {error.problem}. Use the disk of another node, or start "
            "this node and run `mufakat repair NODE`. `mufakat wal verify` reports all damaged payloads."
        ) from error
    yield encoder.end()
