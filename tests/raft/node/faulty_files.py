"""An in-memory filesystem that a test can fill or break while a node uses it."""

import errno
from pathlib import Path

from tests.raft.storage.memory import MemoryFile, MemoryFiles


class FaultyFiles(MemoryFiles):
    """Implements `Files`. It works normally until a test sets one of the flags."""

    def __init__(self) -> None:
        super().__init__()
        #: Writing, preallocating and creating files fail with ENOSPC.
        self.full = False
        #: Creating a file fails with ENOSPC, but existing files can be written.
        self.no_new_files = False
        #: Every sync fails with EIO.
        self.broken = False

    def create(self, path: Path) -> FaultyFile:
        if self.no_new_files:
            raise OSError(errno.ENOSPC, "no space left on device")
        self.check_room()
        super().create(path)
        return FaultyFile(self, self.contents[path])

    def open(self, path: Path) -> FaultyFile:
        return FaultyFile(self, self._content(path))

    def check_room(self) -> None:
        if self.full:
            raise OSError(errno.ENOSPC, "no space left on device")


class FaultyFile(MemoryFile):
    def __init__(self, files: FaultyFiles, content: bytearray) -> None:
        super().__init__(content)
        self._files = files

    def write(self, offset: int, data: bytes) -> None:
        self._files.check_room()
        super().write(offset, data)

    def preallocate(self, size: int) -> None:
        self._files.check_room()
        super().preallocate(size)

    def sync(self) -> None:
        if self._files.broken:
            raise OSError(errno.EIO, "input/output error")
