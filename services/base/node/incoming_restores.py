"""Receives backups for the groups in which a node has no data, and installs them while the node restarts.

    begin ──parts of the file──> received ──`mufakat restore` in a child process──> prepared ──finish──> restart

The files lie in the side directory `GROUP.incoming-LIFE`, and the state only in memory. A node that crashes forgets
the restore. It never keeps a backup for later, so a node that loses its disk cannot return from one.

The sender creates a new group identity (`life`), and finishes only after all initial members have prepared it. No
disk has then run with that identity before, so no restored node has forgotten a vote.
"""

import asyncio
import shutil
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.raft.joining import is_empty
from mufakat_server.raft.storage.files import REAL_FILES
from mufakat_server.raft.storage.incarnation import INCARNATION_NAME
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.raft.storage.side_directories import INCOMING_SUFFIX, publish, real

#: A child process loads the backup, because that blocks a process for long, and its memory would not be returned.
_RESTORE_COMMAND = (sys.executable, "-P", "-m", "mufakat_server.services.cli", "restore")

logger = get_logger("services.node.restore")


@dataclass(slots=True)
class Incoming:
    """One group's restore."""

    life: str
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
        self._finished: list[str] = []
        #: Orders the changes, which wait for the disk.
        self._changing = asyncio.Lock()

    def find(self, group: str, life: str) -> Incoming | None:
        found = self._by_group.get(group)
        return found if found is not None and found.life == life else None

    async def begin(self, group: str, life: str, size: int) -> Incoming:
        """Returns the restore with this identity. A new one replaces the group's earlier one. Raises OSError."""
        async with self._changing:
            if found := self.find(group, life):
                return found
            await self._discard(group)
            directory = self._directory(group)
            incoming = Incoming(life, size, directory.with_name(directory.name + INCOMING_SUFFIX + life))
            await asyncio.to_thread(incoming.folder.mkdir, mode=0o700)
            self._by_group[group] = incoming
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

    def finish(self, groups: Iterable[str]) -> None:
        self._finished += groups
        self._restart()

    async def close(self) -> None:
        """Installs the finished restores and deletes the others. The node must have stopped. Raises OSError."""
        for group in self._settings.groups:
            incoming = self._by_group.get(group)
            if group in self._finished and incoming is not None and incoming.is_prepared:
                await asyncio.to_thread(self._install, group, incoming)
            await self._discard(group)

    def delete_leftovers(self) -> None:
        """Deletes the files of restores that a crash has interrupted."""
        for group in self._settings.groups:
            directory = self._directory(group)
            for folder in directory.parent.glob(f"{directory.name}{INCOMING_SUFFIX}*"):
                shutil.rmtree(folder, ignore_errors=True)

    def _directory(self, group: str) -> Path:
        return real(Path(self._settings.data_dir).absolute() / group)

    async def _discard(self, group: str) -> None:
        incoming = self._by_group.pop(group, None)
        if incoming is None:
            return
        if incoming.preparing is not None:
            incoming.preparing.cancel()
            await asyncio.wait([incoming.preparing])
        await asyncio.to_thread(shutil.rmtree, incoming.folder, ignore_errors=True)

    async def _prepare(self, incoming: Incoming) -> str:
        cluster = ",".join(f"{id}={address}" for id, address in self._settings.initial_members.items())
        arguments = (incoming.file, "--data-dir", incoming.folder, "--cluster", cluster, "--life", incoming.life)
        try:
            child = await asyncio.create_subprocess_exec(
                *_RESTORE_COMMAND, *arguments, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.DEVNULL,
                stderr=asyncio.subprocess.PIPE,
            )  # fmt: skip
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
        REAL_FILES.rename(directory / INCARNATION_NAME, prepared / INCARNATION_NAME)
        REAL_FILES.sync_directory(prepared)
        publish(directory, incoming.folder / "empty")
        publish(prepared, directory)
        logger.info("restored from a backup", group=group, life=incoming.life)


def _write_at(path: Path, offset: int, data: bytes) -> None:
    with open(path, "r+b" if offset else "wb") as file:
        file.seek(offset)
        file.write(data)
