"""The simulated disk of one computer. It outlives processes, and a test can fill it, break it or slow it down.

    disk = Disk(random, pause)
    node = start(files=disk.files)      # a process
    disk.process_died()                 # invalidates its handles and locks; its writes stay readable
    node = start(files=disk.files)      # the next process; `disk.files` is now a new object
    disk.power_lost()                   # like `process_died`, and unsynced data is kept, lost or torn

Invariants:

- A dead process cannot change the disk. Its `disk.files`, its open files and its pending operations raise `OSError`
  with EBADF.
- A failed operation changes nothing. The exception is a failed sync, which can lose data, as on Linux.
- All randomness comes from the given `Random`. Nothing depends on memory addresses or hashes.
- Only renames within one directory are supported. Otherwise a power loss could leave the file in either directory.

`simulation.inodes` models the contents of the disk and the effects of a power loss.
"""

import errno
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from random import Random

from mufakat_server.common.system.disk_space import DiskSpace
from mufakat_server.raft.storage.errors import DataDirectoryInUse
from mufakat_server.raft.storage.files import Files

from .inodes import Directory, Inode, Node, PowerLoss

#: The capacity that a disk reports unless it is on a `Volume`. A test then sets `is_full` or `free_bytes`.
CAPACITY_BYTES = 1 << 30
#: Interval at which a blocked operation checks whether the disk still hangs.
HANG_STEP_SECONDS = 0.05
#: A sync with limited throughput ends at most this long after the limit is removed.
WORN_STEP_SECONDS = 1.0

#: An open file or lock is valid while its `generation` equals `Disk.generation`. Closing sets it to `CLOSED`.
CLOSED = -1
#: Marks an exclusive lock in `Disk.locks`.
EXCLUSIVE = -1


class Volume:
    """A file system of a limited size. The files of all disks on it take its space."""

    def __init__(self, total_bytes: int, disks: Iterable[Disk], *, other_bytes: int = 0) -> None:
        self.total_bytes = total_bytes
        #: The space that other programs use.
        self.other_bytes = other_bytes
        self._disks = tuple(disks)
        for disk in self._disks:
            disk.volume = self

    def free_bytes(self) -> int:
        return max(0, self.total_bytes - self.other_bytes - sum([disk.used_bytes() for disk in self._disks]))


class Disk:
    """The fault injection interface of a disk. A process uses only `files`."""

    def __init__(
        self,
        random: Random,
        pause: Callable[[float], bool],
        *,
        count: Callable[[str], None] = lambda name: None,
    ) -> None:
        """
        Args:
            pause: blocks the calling thread for a number of seconds. During that time, other threads may use the
                disk, the process may die and the power may fail. An event loop cannot block, so when it is the
                caller, `pause` returns True immediately.
            count: called with the name of each fault that took effect.
        """
        #: The file system of the current process. `process_died` and `power_lost` replace it.
        self.files: Files = DiskFiles(self, 0)
        #: Minimum and maximum duration of a file or directory sync, in seconds.
        self.delay_s: tuple[float, float] = (0.0, 0.0)
        #: Sync throughput; 0 means unlimited.
        self.bytes_per_s = 0
        #: If True, a file can only use the space that it has already written or preallocated.
        self.is_full = False
        #: The free space that the disk reports unless it is full.
        self.free_bytes = CAPACITY_BYTES
        self.volume: Volume | None = None
        #: The open files of a disk on a volume. They keep their space after they are deleted.
        self.open_files: dict[DiskFile, Inode] = {}
        #: Incremented when a process dies. Handles with an older value are invalid.
        self.generation = 0
        #: True if the disk hangs or the next sync will fail. While it is False, operations skip these two checks.
        self.is_troubled = False
        self.root = Directory()
        #: The locked files, each with `EXCLUSIVE` or its number of shared holders.
        self.locks: dict[Inode, int] = {}
        self._random = random
        self._pause = pause
        self._count = count
        self._hangs = False
        self._sync_fails = False

    # Fault injection

    def hang(self) -> None:
        """Blocks all new reads, writes and syncs until `resume`. Operations in progress still complete."""
        self._hangs = self.is_troubled = True

    def resume(self) -> None:
        self._hangs = False
        self.is_troubled = self._sync_fails

    def heal(self) -> None:
        """Removes all faults."""
        self.is_full = self._hangs = self._sync_fails = self.is_troubled = False
        self.delay_s, self.bytes_per_s = (0.0, 0.0), 0
        self.free_bytes = CAPACITY_BYTES

    def wipe(self) -> None:
        """Replaces the disk with an empty one and invalidates all open files."""
        self.root = Directory()
        self.process_died()

    def fail_next_sync(self) -> None:
        """Makes the next sync raise EIO.

        After a failed file sync, the written data stays readable, but no later sync writes it to the disk. After a
        failed directory sync, the changes stay unsynced, and a later sync can write them.
        """
        self._sync_fails = self.is_troubled = True

    def space(self) -> DiskSpace:
        """Returns the free and the total space. Never blocks, even if the disk hangs."""
        if self.volume is not None:
            return DiskSpace(0 if self.is_full else self.volume.free_bytes(), self.volume.total_bytes)
        return DiskSpace(0 if self.is_full else self.free_bytes, CAPACITY_BYTES)

    def used_bytes(self) -> int:
        return sum([inode.reserved for inode in {*_inodes_in(self.root), *self.open_files.values()}])

    def process_died(self) -> None:
        """Releases the locks of the process and invalidates its open files. Its writes stay readable."""
        self.generation += 1
        self.files = DiskFiles(self, self.generation)
        self.locks.clear()
        self.open_files.clear()

    def power_lost(self) -> None:
        """Like `process_died`, but each piece of unsynced data is also kept, lost or torn at random."""
        self.root = PowerLoss(self._random, self._count).survivor_of(self.root)
        self.process_died()

    # Helpers for `DiskFile` and `DiskFiles`

    @property
    def is_slow(self) -> bool:
        return self.delay_s[1] > 0 or self.bytes_per_s > 0

    def wait(self, user: DiskFiles | DiskFile, path: Path, sync_bytes: int | None = None) -> None:
        """Applies the injected faults before an operation of `user`. May block or raise `OSError`.

        Args:
            sync_bytes: the number of bytes that a sync must write; None for other operations.
        """
        if self._hangs:
            self._count("fault: disk hangs")
        while self._hangs and user.generation == self.generation:
            if self._pause(HANG_STEP_SECONDS):
                break
        if sync_bytes is not None and self.is_slow:
            self._count("fault: slow disk")
            worn_s = sync_bytes / self.bytes_per_s if self.bytes_per_s else 0.0
            while worn_s > WORN_STEP_SECONDS:
                self._pause(WORN_STEP_SECONDS)
                worn_s = worn_s - WORN_STEP_SECONDS if self.bytes_per_s else 0.0
            self._pause(worn_s + (self._random.uniform(*self.delay_s) if self.delay_s[1] > 0 else 0.0))
        if user.generation != self.generation:
            raise os_error(errno.EBADF, path)
        if sync_bytes is not None and self._sync_fails:
            self._sync_fails = False
            self.is_troubled = self._hangs
            self._count("fault: sync failed")
            raise os_error(errno.EIO, path)

    def lookup(self, path: Path, *error_paths: Path) -> Node:
        """Returns the file or directory at `path`. On failure, raises an OSError that names `error_paths`."""
        assert path.is_absolute(), f"a disk has no current directory for {path}"
        node: Node = self.root
        for name in path.parts[1:]:
            if not isinstance(node, Directory):
                raise os_error(errno.ENOTDIR, *error_paths)
            found = node.entries.get(name)
            if found is None:
                raise os_error(errno.ENOENT, *error_paths)
            node = found
        return node

    def reserve(self, inode: Inode, end: int, path: Path) -> None:
        """Reserves space for the file up to offset `end`. Raises ENOSPC if the disk is full."""
        if self.is_full or (self.volume is not None and end - inode.reserved > self.volume.free_bytes()):
            self._count("fault: disk full")
            raise os_error(errno.ENOSPC, path)
        inode.reserved = end


class DiskFile:
    """Implements `File`."""

    __slots__ = ("_disk", "_inode", "generation", "path")

    def __init__(self, disk: Disk, inode: Inode, path: Path) -> None:
        self._disk = disk
        self._inode = inode
        self.path = path
        #: The `Disk.generation` at which the file was opened; `CLOSED` after `close`.
        self.generation = disk.generation
        if disk.volume is not None:
            disk.open_files[self] = inode

    def read(self, offset: int, size: int) -> bytes:
        self._begin()
        return self._inode.cached.read(offset, size)

    def write(self, offset: int, data: bytes) -> None:
        disk, inode = self._disk, self._inode
        if disk.is_troubled or self.generation != disk.generation:
            self._begin()
        if not data:
            return
        end = offset + len(data)
        if end > inode.reserved:
            disk.reserve(inode, end, self.path)
        inode.change(offset, bytes(data))

    def sync(self) -> None:
        disk, inode = self._disk, self._inode
        if not (disk.is_troubled or disk.is_slow or self.generation != disk.generation):
            inode.sync()
            return
        self._check_open()
        number = inode.passed + len(inode.changes)  # writes during this sync are left for the next sync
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
        if size > self._inode.reserved:
            self._disk.reserve(self._inode, size, self.path)
        if size > self._inode.cached.size:
            self._inode.change(size, None)

    def size(self) -> int:
        self._check_open()
        return self._inode.cached.size

    def close(self) -> None:
        if self.generation == CLOSED:
            raise os_error(errno.EBADF, self.path)
        self.generation = CLOSED
        self._disk.open_files.pop(self, None)

    def _begin(self) -> None:
        self._check_open()
        if self._disk.is_troubled:
            self._disk.wait(self, self.path)

    def _check_open(self) -> None:
        if self.generation != self._disk.generation:
            raise os_error(errno.EBADF, self.path)


class ReadonlyFile(DiskFile):
    __slots__ = ()

    def write(self, offset: int, data: bytes) -> None:
        raise os_error(errno.EBADF, self.path)

    def truncate(self, size: int) -> None:
        raise os_error(errno.EINVAL, self.path)

    def preallocate(self, size: int) -> None:
        if size > self.size():
            raise os_error(errno.EBADF, self.path)


class DiskLock:
    """Implements `Lock`."""

    def __init__(self, disk: Disk, inode: Inode) -> None:
        self._disk = disk
        self._inode = inode
        self._generation = disk.generation

    def close(self) -> None:
        if self._generation != self._disk.generation:
            return
        self._generation = CLOSED
        locks, inode = self._disk.locks, self._inode
        if locks[inode] in (EXCLUSIVE, 1):
            del locks[inode]
        else:
            locks[inode] -= 1


class DiskFiles:
    """Implements `Files` for one process."""

    def __init__(self, disk: Disk, generation: int) -> None:
        self._disk = disk
        self.generation = generation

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
        directory.name(new.name, node, old_name=old.name)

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
        if self.generation != self._disk.generation:
            raise os_error(errno.EBADF, *paths)
        if self._disk.is_troubled:
            self._disk.wait(self, paths[0])

    def _directory(self, path: Path, *error_paths: Path) -> Directory:
        node = self._disk.lookup(path, *error_paths)
        if not isinstance(node, Directory):
            raise os_error(errno.ENOTDIR, *error_paths)
        return node

    def _file(self, path: Path) -> Inode:
        node = self._disk.lookup(path, path)
        if isinstance(node, Directory):
            raise os_error(errno.EISDIR, path)
        return node

    def _file_or_new(self, path: Path) -> tuple[Inode, bool]:
        """Returns the file, and True if this call created it."""
        directory = self._directory(path.parent, path)
        if path.name in directory.entries:
            return self._file(path), False
        inode = Inode()
        directory.name(path.name, inode)
        return inode, True


def _inodes_in(directory: Directory) -> Iterator[Inode]:
    for node in directory.entries.values():
        yield from _inodes_in(node) if isinstance(node, Directory) else (node,)


def os_error(code: int, path: Path, other: Path | None = None) -> OSError:
    """Builds an `OSError` with file names, as the operating system does."""
    if other is None:
        return OSError(code, os.strerror(code), str(path))
    return OSError(code, os.strerror(code), str(path), None, str(other))


def _in_use(path: Path) -> DataDirectoryInUse:
    return DataDirectoryInUse(f"data directory {path.parent} is in use by another process")
