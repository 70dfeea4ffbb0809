"""One computer's simulated disk: it outlives the processes that use it, and a nemesis fills, breaks and slows it.

    disk = Disk(random, pause)
    node = start(files=disk.files)      # a process
    disk.process_died()                 # its handles and locks are void; what it wrote stays readable
    node = start(files=disk.files)      # the next one: `disk.files` is another object now
    disk.power_lost()                   # as well, and what was unsynced is kept, lost or torn

The rules of the file:

- What belongs to a process that died changes nothing any more and raises `OSError` with EBADF: its `disk.files`, its
  open files, and its threads that waited for the disk at that moment.
- An operation that fails has changed nothing; a sync that fails does as Linux does (`Inode.forget_until`).
- All chance comes from the `Random` that was given, and nothing depends on addresses or hashes.
- A rename stays in its directory: there is no promise which of two directories a lost one would be found in.

inodes.py has what is on the disk and what a power loss leaves of it.
"""

import errno
import os
from collections.abc import Callable
from pathlib import Path
from random import Random

from mufakat_server.common.disk_space import DiskSpace
from mufakat_server.raft.storage.errors import DataDirectoryInUse
from mufakat_server.raft.storage.files import Files
from mufakat_server.services.simulation.inodes import Directory, Inode, Node, PowerLoss

#: What a disk says that it holds. Nobody counts: it is full when it is told to be.
CAPACITY_BYTES = 1 << 30
#: An operation on a disk that hangs looks so often whether it still does.
HANG_STEP_SECONDS = 0.05

#: The `life` of what was closed; those of processes count up from 0.
CLOSED = -1
#: In place of the number of holders of a lock.
EXCLUSIVE = -1


class Disk:
    """A nemesis calls what is here; a process uses `files`."""

    def __init__(
        self,
        random: Random,
        pause: Callable[[float], bool],
        *,
        count: Callable[[str], None] = lambda name: None,
    ) -> None:
        """
        Args:
            pause: lets so many seconds pass on the thread that calls. Meanwhile others may use the disk, the process
                may die and the power may fail. True if the caller cannot wait and goes on at once.
            count: called with the name of each fault that took effect.
        """
        #: For the process that runs now. Take it anew after `process_died` and `power_lost`.
        self.files: Files = DiskFiles(self, 0)
        #: Least and most seconds that a sync of a file or of a directory takes.
        self.delay_s: tuple[float, float] = (0.0, 0.0)
        #: What it syncs in a second; 0: any amount at once.
        self.bytes_per_s = 0
        #: There is no room for anything more.
        self.is_full = False
        #: How many processes have died: what was opened in another life is void.
        self.life = 0
        #: It hangs, or an operation is to fail: look closer.
        self.is_troubled = False
        self.root = Directory()
        #: Who holds the lock on a file: `EXCLUSIVE`, or so many that share it.
        self.locks: dict[Inode, int] = {}
        self._random = random
        self._pause = pause
        self._count = count
        self._hangs = False
        self._sync_fails = False

    # -- for a nemesis -------------------------------------------------------------------------------------------

    def hang(self) -> None:
        """From now on every operation waits that reads, changes or syncs something, until `resume`. What was under
        way already ends."""
        self._hangs = self.is_troubled = True

    def resume(self) -> None:
        self._hangs = False
        self.is_troubled = self._sync_fails

    def heal(self) -> None:
        """It has room, works, and is fast."""
        self.is_full = self._hangs = self._sync_fails = self.is_troubled = False
        self.delay_s, self.bytes_per_s = (0.0, 0.0), 0

    def wipe(self) -> None:
        """Another disk is put in its place, with nothing on it. No process has anything open."""
        self.root = Directory()
        self.process_died()

    def fail_next_sync(self) -> None:
        """The next sync raises EIO. If it is a file's, what was written stays readable, counts as clean and is not on
        the disk; if it is a directory's, the names are unsynced as before."""
        self._sync_fails = self.is_troubled = True

    def space(self) -> DiskSpace:
        """Room that is left. It never waits, even if the disk hangs."""
        return DiskSpace(0 if self.is_full else CAPACITY_BYTES, CAPACITY_BYTES)

    def process_died(self) -> None:
        """Locks are let go and all that the process has open is void; what it wrote stays readable."""
        self.life += 1
        self.files = DiskFiles(self, self.life)
        self.locks.clear()

    def power_lost(self) -> None:
        """The process died; of what was unsynced each piece is kept, lost or torn."""
        self.root = PowerLoss(self._random, self._count).left_of(self.root)
        self.process_died()

    # -- for the files -------------------------------------------------------------------------------------------

    @property
    def is_slow(self) -> bool:
        return self.delay_s[1] > 0 or self.bytes_per_s > 0

    def wait(self, user: "DiskFiles | DiskFile", path: Path, sync_bytes: int | None = None) -> None:
        """What comes before an operation of `user` on a disk in trouble.

        Args:
            sync_bytes: what a sync has to bring to the disk; None for all other operations.
        """
        if self._hangs:
            self._count("fault: disk hangs")
        while self._hangs and user.life == self.life:
            if self._pause(HANG_STEP_SECONDS):
                break
        if sync_bytes is not None and self.is_slow:
            self._count("fault: slow disk")
            worn_s = sync_bytes / self.bytes_per_s if self.bytes_per_s else 0.0
            self._pause(worn_s + (self._random.uniform(*self.delay_s) if self.delay_s[1] > 0 else 0.0))
        if user.life != self.life:
            raise os_error(errno.EBADF, path)
        if sync_bytes is not None and self._sync_fails:
            self._sync_fails = False
            self.is_troubled = self._hangs
            self._count("fault: sync failed")
            raise os_error(errno.EIO, path)

    def lookup(self, path: Path, *asked: Path) -> Node:
        """What is at this place. An error names what was `asked` for."""
        assert path.is_absolute(), f"a disk has no current directory for {path}"
        node: Node = self.root
        for name in path.parts[1:]:
            if not isinstance(node, Directory):
                raise os_error(errno.ENOTDIR, *asked)
            found = node.entries.get(name)
            if found is None:
                raise os_error(errno.ENOENT, *asked)
            node = found
        return node

    def reserve(self, inode: Inode, end: int, path: Path) -> None:
        """Take the room that the file needs to reach so far."""
        if self.is_full:
            self._count("fault: disk full")
            raise os_error(errno.ENOSPC, path)
        inode.room = end


class DiskFile:
    """Implements `File`."""

    __slots__ = ("_disk", "_inode", "life", "path")

    def __init__(self, disk: Disk, inode: Inode, path: Path) -> None:
        self._disk = disk
        self._inode = inode
        self.path = path
        #: Of the process that opened it; `CLOSED` after `close`.
        self.life = disk.life

    def read(self, offset: int, size: int) -> bytes:
        self._begin()
        return self._inode.cached.read(offset, size)

    def write(self, offset: int, data: bytes) -> None:
        disk, inode = self._disk, self._inode
        if disk.is_troubled or self.life != disk.life:
            self._begin()
        if not data:
            return
        end = offset + len(data)
        if end > inode.room:
            disk.reserve(inode, end, self.path)
        inode.change(offset, bytes(data))

    def sync(self) -> None:
        disk, inode = self._disk, self._inode
        if not (disk.is_troubled or disk.is_slow or self.life != disk.life):
            inode.sync()
            return
        self._check_open()
        number = inode.passed + len(inode.changes)  # what others write while it lasts is for the next sync
        size = sum([len(data) for _, data in inode.changes if data is not None])
        try:
            disk.wait(self, self.path, size)
        except OSError as error:
            if error.errno == errno.EIO:
                inode.forget_until(number)
            raise
        inode.sync_until(number)

    def truncate(self, size: int) -> None:
        self._begin()
        self._inode.cut(size)

    def preallocate(self, size: int) -> None:
        self._begin()
        if size > self._inode.room:
            self._disk.reserve(self._inode, size, self.path)
        if size > self._inode.cached.size:
            self._inode.change(size, None)

    def size(self) -> int:
        self._check_open()
        return self._inode.cached.size

    def close(self) -> None:
        if self.life == CLOSED:
            raise os_error(errno.EBADF, self.path)
        self.life = CLOSED

    def _begin(self) -> None:
        self._check_open()
        if self._disk.is_troubled:
            self._disk.wait(self, self.path)

    def _check_open(self) -> None:
        if self.life != self._disk.life:
            raise os_error(errno.EBADF, self.path)


class ReadonlyFile(DiskFile):
    __slots__ = ()

    def write(self, offset: int, data: bytes) -> None:
        raise os_error(errno.EBADF, self.path)

    def truncate(self, size: int) -> None:
        raise os_error(errno.EINVAL, self.path)

    def preallocate(self, size: int) -> None:
        raise os_error(errno.EBADF, self.path)


class DiskLock:
    """Implements `Lock`."""

    def __init__(self, disk: Disk, inode: Inode) -> None:
        self._disk = disk
        self._inode = inode
        self._life = disk.life

    def close(self) -> None:
        if self._life != self._disk.life:
            return
        self._life = CLOSED
        locks, inode = self._disk.locks, self._inode
        if locks[inode] in (EXCLUSIVE, 1):
            del locks[inode]
        else:
            locks[inode] -= 1


class DiskFiles:
    """Implements `Files` for one process."""

    def __init__(self, disk: Disk, life: int) -> None:
        self._disk = disk
        self.life = life

    def make_directory(self, path: Path) -> bool:
        self._begin(path)
        made = False
        for directory in (*reversed(path.parents), path):
            parent = self._directory(directory.parent, path)
            if directory.name and directory.name not in parent.entries:
                parent.name(directory.name, Directory())
                self.sync_directory(directory.parent)
                made = True
        if not isinstance(self._disk.lookup(path, path), Directory):
            raise os_error(errno.EEXIST, path)
        return made

    def names(self, directory: Path) -> list[str]:
        self._begin(directory)
        return sorted(self._directory(directory, directory).entries)

    def create(self, path: Path) -> DiskFile:
        self._begin(path)
        inode, made = self._file_or_new(path)
        if not made:
            inode.cut(0)
        return DiskFile(self._disk, inode, path)

    def open(self, path: Path) -> DiskFile:
        self._begin(path)
        return DiskFile(self._disk, self._file(path), path)

    def open_readonly(self, path: Path) -> DiskFile:
        self._begin(path)
        return ReadonlyFile(self._disk, self._file(path), path)

    def rename(self, old: Path, new: Path) -> None:
        assert old.parent == new.parent, f"{old} would leave its directory"
        self._begin(old, new)
        node, directory = self._disk.lookup(old, old, new), self._directory(old.parent, old, new)
        replaced = directory.entries.get(new.name)
        if replaced is node:
            return
        if isinstance(replaced, Directory):
            if not isinstance(node, Directory):
                raise os_error(errno.EISDIR, old, new)
            if replaced.entries:
                raise os_error(errno.ENOTEMPTY, old, new)
        elif replaced is not None and isinstance(node, Directory):
            raise os_error(errno.ENOTDIR, old, new)
        directory.name(new.name, node, gone=old.name)

    def remove(self, path: Path) -> None:
        self._begin(path)
        self._file(path)
        self._directory(path.parent, path).name(path.name, None)

    def sync_directory(self, directory: Path) -> None:
        self._begin(directory)
        synced = self._directory(directory, directory)
        count = len(synced.namings)
        self._disk.wait(self, directory, 0)
        synced.sync(count)

    def lock(self, path: Path) -> DiskLock:
        self._begin(path)
        inode, _ = self._file_or_new(path)
        if inode in self._disk.locks:
            raise _in_use(path)
        self._disk.locks[inode] = EXCLUSIVE
        return DiskLock(self._disk, inode)

    def lock_shared(self, path: Path) -> DiskLock:
        self._begin(path)
        inode = self._file(path)
        holders = self._disk.locks.get(inode, 0)
        if holders == EXCLUSIVE:
            raise _in_use(path)
        self._disk.locks[inode] = holders + 1
        return DiskLock(self._disk, inode)

    def _begin(self, *paths: Path) -> None:
        if self.life != self._disk.life:
            raise os_error(errno.EBADF, *paths)
        if self._disk.is_troubled:
            self._disk.wait(self, paths[0])

    def _directory(self, path: Path, *asked: Path) -> Directory:
        node = self._disk.lookup(path, *asked)
        if not isinstance(node, Directory):
            raise os_error(errno.ENOTDIR, *asked)
        return node

    def _file(self, path: Path) -> Inode:
        node = self._disk.lookup(path, path)
        if isinstance(node, Directory):
            raise os_error(errno.EISDIR, path)
        return node

    def _file_or_new(self, path: Path) -> tuple[Inode, bool]:
        """The file, and whether it was made for this."""
        directory = self._directory(path.parent, path)
        if path.name in directory.entries:
            return self._file(path), False
        inode = Inode()
        directory.name(path.name, inode)
        return inode, True


def os_error(code: int, path: Path, other: Path | None = None) -> OSError:
    """As the operating system's, with the names of the files."""
    if other is None:
        return OSError(code, os.strerror(code), str(path))
    return OSError(code, os.strerror(code), str(path), None, str(other))


def _in_use(path: Path) -> DataDirectoryInUse:
    return DataDirectoryInUse(f"data directory {path.parent} is in use by another process")
