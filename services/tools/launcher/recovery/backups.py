"""Takes a backup of Raft groups, from running nodes or from the data directory of a stopped node.

A backup from a data directory is meant for cases in which no node can run. It contains the state of that one disk,
which may differ from the committed state. The directory is not modified, and no lock file is created in it.
"""

import http.client
import json
import time
from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO
from urllib.parse import urlencode

from mufakat_cli.output import in_bytes
from mufakat_server.common.settings.parsers import GROUPS
from mufakat_server.raft.storage import CorruptPayloads, StorageError
from mufakat_server.raft.storage.backup import Backup, BackupEncoder, BackupEnds, BackupHead
from mufakat_server.raft.storage.cluster import load_cluster_id
from mufakat_server.raft.storage.files import REAL_FILES
from mufakat_server.raft.storage.reading import reading
from mufakat_server.raft.storage.side_directories import check_recovered
from mufakat_server.services.base.version import VERSION

from ..access import call
from ..backends.backend import Backend
from ..commands.up_and_down import LauncherContext
from ..errors import ClusterError, UsageError, reason
from ..inspection.waiting import find_during_election
from ..node_client import NodeClient
from ..printing import ProgressLine, showing
from ..resolver import SURVEY_SECONDS, known_groups, reach, remote_of, survey
from .backup_archive import write_archive
from .backup_files import check_target, write_backup, write_verified
from .backup_folder import incomplete_path
from .data_folders import checked_id, group_folders, reading_under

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


class _GroupFailed(ClusterError):
    """The nodes of one group did not deliver its backup."""

    def __init__(self, group: str, problem: str) -> None:
        super().__init__(f"No backup was written: {problem}")
        self.group = group
        self.problem = problem


def take_backup(
    context: LauncherContext, group: str, file: Path | BinaryIO, *, address: str = "", without: Collection[str] = ()
) -> list[Backup]:
    """Downloads a backup of `group`, or an archive of all groups if `group` is empty.

    A file is verified and written atomically. A stream cannot be read again, so the result is then empty.
    If only some groups fail, the others are saved beside the file before the error is raised.

    Args:
        address: host:port of some nodes. If empty, the cluster is found as `remote_of` describes.
        without: the groups that an archive omits.
    """
    if isinstance(file, Path):
        check_target(file)
    began = time.monotonic()
    remote = remote_of(context.home, context.environ, address)
    groups = [group] if group else [name for name in GROUPS if name not in without]
    find = _remote_sources(remote, groups, group) if remote else partial(_ready_member, context.require_backend())
    try:
        sources = {name: find(name) for name in groups}
        backups = _download_all(sources, file, is_archive=not group)
    except _GroupFailed as failure:
        if not isinstance(file, Path) or len(groups) == 1:
            raise
        raise ClusterError(_save_others(groups, find, file, failure)) from failure
    for name, source in sources.items():
        source.record(name, time.monotonic() - began)
    return backups


@dataclass(frozen=True, slots=True)
class _Source:
    """The node that sends the backup of a group."""

    sender: NodeClient
    #: The nodes that are told when the backup is stored. If empty, the sender counts the download as a backup.
    to_tell: Sequence[NodeClient] = ()

    def download(self, group: str) -> Generator[bytes]:
        return _download(self.sender, group, is_recorded=not self.to_tell)

    def record(self, group: str, age_s: float) -> None:
        # A failure only makes the node report an older backup.
        for each in self.to_tell:
            body = {"group": group, "age_s": round(age_s, 3)}
            call(each.address, "/admin/record_backup", body, access=each.access, timeout_seconds=SURVEY_SECONDS)


#: Returns the source of a group, or raises `_GroupFailed`.
_Find = Callable[[str], _Source]


def _save_others(groups: Sequence[str], find: _Find, file: Path, first: _GroupFailed) -> str:
    """Saves the groups that work, and returns the error message. No node records this, so the alert still fires."""
    problems, outcome = {first.group: first.problem}, "No backup was written."
    while others := [name for name in groups if name not in problems]:
        path = incomplete_path(file, list(problems))
        try:
            _download_all({name: find(name) for name in others}, path, is_archive=True)
            outcome = f"{file} was not written. {path} has only {' and '.join(others)}."
        except _GroupFailed as failure:
            problems[failure.group] = failure.problem
            continue
        except ClusterError as error:
            outcome = str(error)
        break
    return "\n".join((*(f"The backup of `{name}` failed: {problem}" for name, problem in problems.items()), outcome))


def _download_all(sources: Mapping[str, _Source], file: Path | BinaryIO, *, is_archive: bool) -> list[Backup]:
    with ExitStack() as stack:
        downloads = {name: stack.enter_context(closing(each.download(name))) for name, each in sources.items()}
        return _write(file, downloads, is_archive=is_archive)


def _write(
    file: Path | BinaryIO, groups: Mapping[str, Iterable[bytes]], *, is_archive: bool, may_lag: bool = False
) -> list[Backup]:
    def write(output: BinaryIO) -> None:
        if is_archive:
            write_archive(output, groups)
        else:
            for piece in chain(*groups.values()):
                output.write(piece)

    if isinstance(file, Path):
        return write_verified(file, write, may_lag=may_lag)
    write(file)
    file.flush()
    return []


def _remote_sources(remote: Sequence[NodeClient], groups: Sequence[str], group: str) -> _Find:
    """Prefers the given addresses. Other nodes serve the groups for which none of these is ready."""
    try:
        nodes = reach(remote)
    except ClusterError as error:
        if not group:
            raise ClusterError(f"No backup was written. {error}") from error
        # A proxy may pass on nothing but the download, which has its own error messages.
        return lambda _: _Source(remote[0])
    if not all(any(each.report.is_ready(name) for each in nodes) for name in groups):
        nodes = survey(remote, nodes)

    def find(name: str) -> _Source:
        hosts = [each for each in nodes if name in each.report.hosted]
        hosts.sort(key=lambda each: not each.report.is_ready(name))
        if not hosts and not group:
            unless = "" if name in known_groups(nodes) else f" If the cluster has none, add `--without {name}`."
            raise _GroupFailed(name, f"no node of `{name}` responds. Add one to `--node`.{unless}")
        # A node that is not ready waits for an election, or explains the problem.
        return _Source((hosts or nodes)[0].client, [each.client for each in hosts])

    return find


def download_backup(sender: NodeClient, group: str, file: Path) -> Backup:
    """Writes a verified copy of a group to `file`. The node does not count it as a backup."""
    with closing(_download(sender, group, is_recorded=False)) as pieces:
        return write_backup(file, pieces)


def _ready_member(backend: Backend, group: str) -> _Source:
    """Returns a ready member. Waits if an election may be in progress."""
    ready, view = find_during_election(lambda view: view.ready(group), backend, group)
    if not ready:
        errors = [f"{each.id} {each.status}" for each in view.members(group) if isinstance(each.status, str)]
        why = f" ({'; '.join(errors)})" if errors else ""
        raise _GroupFailed(group, f"no node of the group {group!r} is ready{why}. `mufakat status` shows why.")
    members = [backend.client(each.node) for each in ready]
    return _Source(members[0], members)


def _download(sender: NodeClient, group: str, *, is_recorded: bool) -> Generator[bytes]:
    query = urlencode({"group": group} | ({} if is_recorded else {"record": "false"}))
    connection = sender.access.connection(*sender.address, READ_TIMEOUT_SECONDS)
    try:
        connection.request("GET", f"/admin/backup?{query}", headers=sender.access.headers)
        response = connection.getresponse()
        if response.status != 200:
            detail = _detail(response.read(ANSWER_BYTES_MAX))
            raise _GroupFailed(group, f"{sender} returned {response.status}: {detail}")
        yield from _body(response, sender, group)
    except StorageError as error:
        raise _GroupFailed(group, f"{error}.") from error
    except http.client.HTTPException as error:
        raise _GroupFailed(group, f"the download was interrupted: {error!r}. Try again.") from error
    except (OSError, ValueError) as error:
        # An invalid host name raises ValueError.
        raise _GroupFailed(group, f"{sender} cannot be reached: {reason(error)}.") from error
    finally:
        connection.close()


def _body(response: http.client.HTTPResponse, sender: NodeClient, group: str) -> Generator[bytes]:
    ends = BackupEnds()
    try:
        with ProgressLine() as progress:
            while piece := response.read(PIECE_BYTES):
                ends.add(piece)
                progress.update(f"{in_bytes(ends.size)} received")
                yield piece
    except (http.client.HTTPException, OSError) as error:
        # After the status line, a node can report an error only by closing the connection.
        what = "stopped sending" if isinstance(error, TimeoutError) else "closed the connection"
        raise _GroupFailed(
            group,
            f"the download was interrupted, because {sender} {what}. The node's log shows the cause, and "
            "`mufakat doctor` reports a payload that no node can read. Otherwise try again.",
        ) from error
    # A proxy can turn an interrupted download into a complete response.
    ends.check(f"the response of {sender}")


def _detail(text: bytes) -> str:
    """Returns the `detail` field of an error response, or the whole body if there is no such field."""
    try:
        return str(json.loads(text)["detail"])
    except ValueError, TypeError, KeyError:
        return text.decode("utf-8", "replace")


def back_up_disk(root: Path, group: str, file: Path | BinaryIO, *, node: str = "") -> list[Backup]:
    """Like `take_backup`, from a data directory. The result is an archive only if it has several groups.

    Args:
        root: a node's data directory or a group's folder.
        node: the node id to use if the directory does not record one.
    """
    # Imported lazily: the services are slow to import, and a download does not need them.
    from mufakat_server.services.tools.offline.disks import load_disk, recorded_node

    def pieces(name: str, folder: Path) -> Generator[bytes]:
        # Keep the lock until the payloads are read, because a starting node could delete their files.
        with reading_under(root), reading(folder) as contents:
            disk = load_disk(contents, name)
            if disk.is_empty:
                raise ClusterError(f"{folder} contains no log entries of the group {name}.")
            yield from _pieces(disk, recorded_node(folder) or node or OFFLINE_NODE)

    if isinstance(file, Path):
        check_target(file)
        if file.absolute().parent.resolve().is_relative_to(root.resolve()):
            raise UsageError(f"{file} is inside {root}, which must not be changed. Choose a FILE outside it.")
    node = checked_id(node)
    with reading_under(root):
        for name in [group] if group else GROUPS:
            # The backup would silently lack a group that is between its two folders.
            check_recovered(root / name, files=REAL_FILES)
        folders = group_folders(root, group)
    with ExitStack() as stack:
        groups = {name: stack.enter_context(closing(pieces(name, folder))) for name, folder in folders.items()}
        return _write(file, groups, is_archive=len(groups) > 1, may_lag=True)


def _pieces(disk: Disk, node: str) -> Generator[bytes]:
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
