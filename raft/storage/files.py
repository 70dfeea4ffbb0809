"""The filesystem interface that the storage package uses, and its real implementation.

Storage accesses the disk through a `Files` object. Tests substitute a recording filesystem that enumerates every
state that a power loss can leave (tests/raft/storage/power_loss.py). It models only the guarantees of POSIX:

- A write is durable after `sync` of that file. Until then, each sector can be kept or lost independently.
- Creating, renaming or removing a file is durable after `sync_directory`.
- `rename` replaces the target atomically.
"""

import contextlib
import errno
import os
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any, ClassVar, Protocol

from .errors import DataDirectoryInUse, NoDirectorySync

try:
    import fcntl
except ImportError:  # On Windows nodes run in Docker, but the CLI must still be able to import this module.
    fcntl = None  # type: ignore[assignment]  # mypy expects a module

#: Errors that mean that the disk is full. They leave existing data unchanged.
DISK_FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})
#: Errors that mean that the file system lacks a kind of sync. They say nothing about the state of the disk.
_NO_SUCH_SYNC_ERRNOS = frozenset({errno.EINVAL, errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY})
#: When space is reserved for a file, at most this many bytes at the end of that space are written as zeroes.
ZEROED_BYTES_MAX = 1024 * 1024


class ReadableFile(Protocol):
    """An open file, for reading. Offsets and sizes in bytes."""

    def read(self, offset: int, size: int) -> bytes:
        """Returns `size` bytes, or fewer at the end of the file."""

    def size(self) -> int: ...


class File(ReadableFile, Protocol):
    """An open file, for reading and writing."""

    def write(self, offset: int, data: bytes) -> None:
        """Writes all of `data`. The data is not durable until `sync`."""

    def sync(self) -> None:
        """Makes the written data and the file size durable (fdatasync)."""

    def truncate(self, size: int) -> None:
        """Truncates the file to `size` bytes. The change is not durable until `sync`."""

    def preallocate(self, size: int) -> None:
        """Reserves zero-filled space up to `size`, so that a later `sync` does not have to write metadata."""

    def close(self) -> None: ...


class Lock(Protocol):
    """A file lock, held until it is closed or the process exits."""

    def close(self) -> None: ...


class Files(Protocol):
    """A filesystem. Every method can raise `OSError`, with the file name set."""

    def make_directory(self, path: Path) -> bool:
        """Durably creates the directory and its parents with mode 0700. Returns False if it already exists."""

    def names(self, directory: Path) -> list[str]:
        """Returns the sorted names in the directory."""

    def create(self, path: Path) -> File:
        """Creates an empty file with mode 0600, or truncates an existing file."""

    def open(self, path: Path) -> File:
        """Opens an existing file for reading and writing."""

    def open_readonly(self, path: Path) -> File: ...

    def rename(self, old: Path, new: Path) -> None:
        """Renames a file or a directory. Close a file first: on a Windows drive in WSL, the rename breaks `size`."""

    def remove(self, path: Path) -> None: ...

    def sync_directory(self, directory: Path) -> None:
        """Makes the names in the directory durable. Raises `NoDirectorySync` if the file system cannot do that."""

    def lock(self, path: Path) -> Lock:
        """Takes an exclusive lock on the file, creating it if needed. Raises `DataDirectoryInUse` if it is locked."""

    def lock_shared(self, path: Path) -> Lock:
        """Takes a shared lock on an existing file. Raises `DataDirectoryInUse` if it is locked exclusively."""


def sync_descriptor(descriptor: int) -> None:
    """Makes an open file or directory durable, as far as its file system allows."""
    if hasattr(fcntl, "F_FULLFSYNC"):  # macOS: fsync alone leaves the data in the drive's cache
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in _NO_SUCH_SYNC_ERRNOS:  # A network share may support only fsync.
                raise
    os.fsync(descriptor)


def _adds_file_name(method: Callable[..., Any]) -> Callable[..., Any]:
    """Decorator that adds the file name to an `OSError`. Errors from calls on a file descriptor lack the name."""

    @wraps(method)
    def call(self: RealFile, *arguments: Any) -> Any:
        try:
            return method(self, *arguments)
        except OSError as error:
            error.filename = str(self.path)
            raise

    return call


class RealFile:
    __slots__ = ("_descriptor", "path")

    #: Approximate number of bytes that this process has read from all files. It shows the progress of the startup.
    read_bytes: ClassVar[int] = 0

    def __init__(self, path: Path, flags: int) -> None:
        self.path = path
        self._descriptor = os.open(path, flags | getattr(os, "O_CLOEXEC", 0), 0o600)

    @_adds_file_name
    def read(self, offset: int, size: int) -> bytes:
        data = os.pread(self._descriptor, size, offset)
        RealFile.read_bytes += len(data)
        if len(data) == size or not data:
            return data
        parts = [data]  # Keep reading: a call returns at most about 2 GiB, and a signal can interrupt it.
        position = offset + len(data)
        while position < offset + size:
            data = os.pread(self._descriptor, offset + size - position, position)
            if not data:
                break
            parts.append(data)
            position += len(data)
        return b"".join(parts)

    @_adds_file_name
    def write(self, offset: int, data: bytes) -> None:
        written = os.pwrite(self._descriptor, data, offset)
        while written < len(data):
            written += os.pwrite(self._descriptor, memoryview(data)[written:], offset + written)

    @_adds_file_name
    def sync(self) -> None:
        if hasattr(fcntl, "F_FULLFSYNC"):  # macOS: fsync alone leaves the data in the drive's cache
            fcntl.fcntl(self._descriptor, fcntl.F_FULLFSYNC)
        else:
            os.fdatasync(self._descriptor)

    @_adds_file_name
    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)

    @_adds_file_name
    def preallocate(self, size: int) -> None:
        if not hasattr(os, "posix_fallocate"):
            return
        before = self.size()
        if size <= before:
            return
        try:
            # Pass only the new range. If the file system lacks fallocate, glibc makes a call for each block of it.
            os.posix_fallocate(self._descriptor, before, size - before)
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL):
                raise
        # On ext4, the first write to a reserved block also changes metadata, so its sync needs an extra disk write.
        # Write zeroes now, so that later appends do not pay this cost.
        start = max(before, size - ZEROED_BYTES_MAX)
        self.write(start, bytes(size - start))

    @_adds_file_name
    def size(self) -> int:
        return os.fstat(self._descriptor).st_size

    def close(self) -> None:
        os.close(self._descriptor)


class RealLock:
    """A flock(2) lock. The kernel releases it when the process exits, even after a crash."""

    def __init__(self, path: Path, *, shared: bool = False) -> None:
        if fcntl is None:
            raise OSError(errno.ENOSYS, "no file locks on this platform; run the node in Docker", str(path))
        flags = os.O_RDONLY if shared else os.O_RDWR | os.O_CREAT
        self._descriptor = os.open(path, flags | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._descriptor, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
        except OSError as error:
            os.close(self._descriptor)
            if error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
                error.filename = str(path)
                raise
            raise DataDirectoryInUse(f"data directory {path.parent} is in use by another process") from None

    def close(self) -> None:
        os.close(self._descriptor)


class RealFiles:
    def make_directory(self, path: Path) -> bool:
        if path.is_dir():
            with contextlib.suppress(PermissionError):  # A mounted volume may belong to another user.
                path.chmod(0o700)
            return False
        missing = [path, *(parent for parent in path.parents if not parent.exists())]
        for directory in reversed(missing):
            directory.mkdir(mode=0o700, exist_ok=True)
            self.sync_directory(directory.parent)
        return True

    def names(self, directory: Path) -> list[str]:
        return sorted(os.listdir(directory))

    def create(self, path: Path) -> File:
        return RealFile(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC)

    def open(self, path: Path) -> File:
        return RealFile(path, os.O_RDWR)

    def open_readonly(self, path: Path) -> File:
        return RealFile(path, os.O_RDONLY)

    def rename(self, old: Path, new: Path) -> None:
        os.replace(old, new)

    def remove(self, path: Path) -> None:
        os.unlink(path)

    def sync_directory(self, directory: Path) -> None:
        descriptor = os.open(directory, os.O_RDONLY | getattr(os, "O_DIRECTORY", 0))
        try:
            sync_descriptor(descriptor)
        except OSError as error:
            if error.errno in _NO_SUCH_SYNC_ERRNOS:
                raise NoDirectorySync(error.errno, "Its file system cannot sync a folder", str(directory)) from error
            error.filename = str(directory)
            raise
        finally:
            os.close(descriptor)

    def lock(self, path: Path) -> Lock:
        return RealLock(path)

    def lock_shared(self, path: Path) -> Lock:
        return RealLock(path, shared=True)


REAL_FILES: Files = RealFiles()
