"""An in-memory filesystem, so that tests and simulations can use the real storage without a disk.

`open_memory_storage()` opens an empty storage. Passing the same `MemoryFiles` again simulates a restart.
"""

import errno
from pathlib import Path
from types import SimpleNamespace

from mufakat_server.raft.storage.errors import DataDirectoryInUse
from mufakat_server.raft.storage.storage import SEGMENT_BYTES_DEFAULT, Recovered, Storage, open_storage

MEMORY_DIRECTORY = Path("/memory")


class MemoryFile:
    """A file backed by a byte array. Every write is durable at once."""

    def __init__(self, content: bytearray) -> None:
        self._content = content

    def read(self, offset: int, size: int) -> bytes:
        return bytes(self._content[offset : offset + size])

    def write(self, offset: int, data: bytes) -> None:
        self._content.extend(bytes(max(0, offset - len(self._content))))
        self._content[offset : offset + len(data)] = data

    def sync(self) -> None:
        pass

    def truncate(self, size: int) -> None:
        del self._content[size:]

    def preallocate(self, size: int) -> None:
        pass  # This would only waste memory.

    def size(self) -> int:
        return len(self._content)

    def close(self) -> None:
        pass


class MemoryFiles:
    """An in-memory implementation of `Files`."""

    def __init__(self) -> None:
        self.contents: dict[Path, bytearray] = {}
        self._directories: set[Path] = set()
        self._held: set[Path] = set()

    def make_directory(self, path: Path) -> bool:
        made = path not in self._directories
        self._directories.add(path)
        return made

    def names(self, directory: Path) -> list[str]:
        return sorted(path.name for path in (*self.contents, *self._directories) if path.parent == directory)

    def create(self, path: Path) -> MemoryFile:
        self.contents[path] = bytearray()
        return MemoryFile(self.contents[path])

    def open(self, path: Path) -> MemoryFile:
        return MemoryFile(self._content(path))

    def open_readonly(self, path: Path) -> MemoryFile:
        return MemoryFile(self._content(path))

    def rename(self, old: Path, new: Path) -> None:
        if old in self._directories:
            self._directories.remove(old)
            self._directories.add(new)
            for path in [path for path in self.contents if path.parent == old]:
                self.contents[new / path.name] = self.contents.pop(path)
            return
        self.contents[new] = self._content(old)
        del self.contents[old]

    def remove(self, path: Path) -> None:
        self._content(path)
        del self.contents[path]

    def sync_directory(self, directory: Path) -> None:
        pass

    def lock(self, path: Path) -> SimpleNamespace:
        if path in self._held:
            raise DataDirectoryInUse(f"data directory {path.parent} is in use")
        self._held.add(path)
        return SimpleNamespace(close=lambda: self._held.discard(path))

    def lock_shared(self, path: Path) -> SimpleNamespace:
        # No test shares a lock here, so an exclusive lock is enough.
        return self.lock(path)

    def release_locks(self) -> None:
        """Releases all locks, as the death of the process would. Do not use its `Storage` afterwards."""
        self._held.clear()

    def _content(self, path: Path) -> bytearray:
        content = self.contents.get(path)
        if content is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", str(path))
        return content


def open_memory_storage(
    files: MemoryFiles | None = None, *, segment_bytes: int = SEGMENT_BYTES_DEFAULT
) -> tuple[Storage, Recovered]:
    """Like `open_storage`, but in memory. Passing the same `files` again simulates a restart or a crash."""
    files = files if files is not None else MemoryFiles()
    files.release_locks()
    return open_storage(MEMORY_DIRECTORY, segment_bytes=segment_bytes, files=files)
