"""Receives backups for the groups in which a node has no data, and installs them while the node restarts.

    begin ──parts of the file──> received ──`mufakat restore` in a child process──> prepared ──finish──> restart

The files lie in the side directory `GROUP.incoming-LIFE`, and the state only in memory. A node that crashes forgets
the restore. It never keeps a backup for later, so a node that loses its disk cannot return from one.

The sender creates a new group identity, and finishes only after all initial members have prepared it. No
disk has then run with that identity before, so no restored node has forgotten a vote.

An interruption can leave the backup on a minority of the members. The other members must not get the same identity
later, because they may have run with it and then lost their disks. So the sender asks that minority to `undo` the
restore, and begins again with a new identity.
"""

import asyncio
import shutil
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from glob import escape
from pathlib import Path

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.timers import aligned
from mufakat_server.raft.admission.joining import is_empty
from mufakat_server.raft.core.types import Index
from mufakat_server.raft.storage.incarnation import save_incarnation, take_incarnation
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.raft.storage.side_directories import INCOMING_SUFFIX, publish, real

#: A child process loads the backup, because that blocks a process for long, and its memory would not be returned.
_RESTORE_COMMAND = (sys.executable, "-P", "-m", "mufakat_server.services.cli", "restore")
#: While a node has the files of a restore, it checks this often whether it has joined the group without them.
CHECK_SECONDS = 1.0
#: The names in a side directory for the group's directory that an installation replaces, and that `undo` removes.
_REPLACED, _UNDONE = "empty", "undone"

logger = get_logger("services.node.restore")


@dataclass(slots=True, eq=False)
class Incoming:
    """One group's restore."""

    group_id: str
    size: int
    folder: Path
    received: int = 0
    #: Starts when the file is complete. The result is "" on success, and otherwise the error message.
    preparing: asyncio.Task[str] | None = None

    @property
    def file(self) -> Path:
        return self.folder / "backup"

    @property
    def is_prepared(self) -> bool:
        return self.preparing is not None and self.preparing.done() and not self.preparing.result()


class IncomingRestores:
    """The restores of one run of a node. `restart` stops the node. Its process then calls `close`, and starts it."""

    def __init__(self, settings: Settings, restart: Callable[[], None]) -> None:
        self._settings = settings
        self._restart = restart
        self._by_group: dict[str, Incoming] = {}
        self._finished: list[Incoming] = []
        #: The identity and the first index of each group whose restore is to be undone.
        self._to_undo: dict[str, tuple[str, Index]] = {}
        self._has_begun = asyncio.Event()
        #: Orders the changes, which wait for the disk.
        self._changing = asyncio.Lock()

    def find(self, group: str, group_id: str) -> Incoming | None:
        found = self._by_group.get(group)
        return found if found is not None and found.group_id == group_id else None

    async def begin(self, group: str, group_id: str, size: int) -> Incoming:
        """Returns the restore with this identity. A new one replaces the group's earlier one. Raises OSError."""
        async with self._changing:
            if found := self.find(group, group_id):
                return found
            await self._discard(group)
            incoming = Incoming(group_id, size, self._side_directory(group, group_id))
            await asyncio.to_thread(incoming.folder.mkdir, mode=0o700)
            self._by_group[group] = incoming
            self._has_begun.set()
            return incoming

    async def write(self, incoming: Incoming, offset: int, data: bytes) -> None:
        """Appends a part. Ignores a part with another offset, such as a repeated one. Raises OSError."""
        async with self._changing:
            if offset != incoming.received or incoming.preparing is not None:
                return
            await asyncio.to_thread(_write_at, incoming.file, offset, data)
            incoming.received += len(data)
            if incoming.received >= incoming.size:
                incoming.preparing = asyncio.create_task(self._prepare(incoming), name="prepare a restore")

    def finish(self, prepared: Iterable[Incoming]) -> None:
        self._finished += prepared
        self._restart()

    def undo(self, group: str, group_id: str, index: Index) -> None:
        """Restarts the node without the group's data, if that is still only the restored snapshot at `index`."""
        self._to_undo[group] = (group_id, index)
        self._restart()

    async def delete_needless(self, has_data: Callable[[str], bool]) -> None:
        """Deletes the files of each group that this node joins without them. Runs until the node stops."""
        while await self._has_begun.wait():
            await asyncio.sleep(aligned(CHECK_SECONDS))
            async with self._changing:
                for group in [*filter(has_data, self._by_group)]:
                    await self._discard(group)
                if not self._by_group:
                    self._has_begun.clear()

    async def close(self) -> None:
        """Installs and undoes restores, and deletes all their other files. The node must have stopped.

        Raises:
            OSError: the disk has failed.
        """
        for group in self._settings.groups:
            if (incoming := self._by_group.get(group)) and incoming in self._finished:
                await asyncio.to_thread(self._install, group, incoming)
            elif group in self._to_undo:
                await asyncio.to_thread(self._remove_restored, group, *self._to_undo[group])
            await self._discard(group)

    def delete_leftovers(self) -> None:
        """Deletes the files of restores that a crash has interrupted. Raises OSError."""
        for group in self._settings.groups:
            self._delete_side_directories(group)

    def _delete_side_directories(self, group: str) -> None:
        directory = self._directory(group)
        for folder in [*directory.parent.glob(f"{escape(directory.name)}{INCOMING_SUFFIX}*")]:
            if (folder / _REPLACED).exists() and not directory.exists():
                # The installation ended between its two renames. A leader may have bound this disk's incarnation.
                publish(folder / _REPLACED, directory)
            elif (folder / _UNDONE).exists():
                # The directory may be the target of a symbolic link.
                directory.mkdir(mode=0o700, exist_ok=True)
            shutil.rmtree(folder, ignore_errors=True)

    def _side_directory(self, group: str, group_id: str) -> Path:
        directory = self._directory(group)
        return directory.with_name(directory.name + INCOMING_SUFFIX + group_id)

    def _directory(self, group: str) -> Path:
        return real(Path(self._settings.data_dir).absolute() / group)

    async def _discard(self, group: str) -> None:
        incoming = self._by_group.pop(group, None)
        if incoming is not None and incoming.preparing is not None:
            incoming.preparing.cancel()
            await asyncio.wait([incoming.preparing])
        await asyncio.to_thread(self._delete_side_directories, group)

    async def _prepare(self, incoming: Incoming) -> str:
        cluster = ",".join(f"{id}={address}" for id, address in self._settings.initial_members.items())
        arguments = (incoming.file, "--data-dir", incoming.folder, "--cluster", cluster, "--life", incoming.group_id)
        try:
            child = await asyncio.create_subprocess_exec(
                *_RESTORE_COMMAND,
                *arguments,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=asyncio.subprocess.DEVNULL,
                stderr=asyncio.subprocess.PIPE,
            )
            try:
                _, errors = await child.communicate()
            except asyncio.CancelledError:
                if child.returncode is None:
                    child.kill()
                    await child.wait()
                raise
            await asyncio.to_thread(incoming.file.unlink)
        except OSError as error:
            return f"{error}."
        if child.returncode:
            last_line = errors.decode(errors="replace").strip().rpartition("\n")[2]
            return last_line or f"The restoring process ended with code {child.returncode}. It may lack memory."
        return ""

    def _install(self, group: str, incoming: Incoming) -> None:
        directory, prepared = self._directory(group), incoming.folder / group
        if not is_empty(read_directory(directory)):
            logger.info("joined the group in the meantime, so the backup is not needed", group=group)
            return
        # A leader may have bound this node's id already, without admitting it yet. The node has neither voted nor
        # acknowledged anything, so it can keep its incarnation.
        save_incarnation(prepared, take_incarnation(directory, fresh=False))
        publish(directory, incoming.folder / _REPLACED)
        publish(prepared, directory)
        logger.info("restored from a backup", group=group, life=incoming.group_id)

    def _remove_restored(self, group: str, group_id: str, index: Index) -> None:
        directory, folder = self._directory(group), self._side_directory(group, group_id)
        found = read_directory(directory)
        # An entry may have arrived while the node was stopping.
        if found.snapshot is None or (found.snapshot.configuration.group_id, found.last_index) != (group_id, index):
            logger.info("the restored group has started in the meantime, so its data is kept", group=group)
            return
        folder.mkdir(mode=0o700, exist_ok=True)
        publish(directory, folder / _UNDONE)
        logger.info("undid an unfinished restore", group=group, life=group_id)


def _write_at(path: Path, offset: int, data: bytes) -> None:
    with open(path, "r+b" if offset else "wb") as file:
        file.seek(offset)
        file.write(data)
