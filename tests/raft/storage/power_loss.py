"""A simulated filesystem that enumerates the disk images that a power loss could leave:

- Each sector independently has its old content or the content after any unsynced write. One sector may be torn if
  all later writes are lost.
- Each unsynced change of a file's size is kept or lost.
- Each create, rename and remove without a later directory sync is independently kept or lost.

A failed sync behaves as on Linux (Rebello et al., ATC'20): the written data stays readable and is marked clean, but
is not on the disk.
"""

import errno
import itertools
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace

from mufakat_server.raft.storage.errors import DataDirectoryInUse

SECTOR_BYTES = 512
#: Up to this number of unsynced pieces, all combinations are tried. Above it, a sample is tried.
PIECES_EXHAUSTIVE_MAX = 7
RANDOM_COMBINATIONS = 20
#: The distance in bytes between the tested cut points of a torn sector.
TORN_STEP = 67

#: The contents of a disk, by file name.
Image = dict[str, bytes]


@dataclass(frozen=True, slots=True)
class Change:
    """One unsynced change of a file: a write of `data` at `offset`, or a resize to `offset` if `data` is None."""

    offset: int
    data: bytes | None

    def apply(self, content: bytearray) -> None:
        if self.data is None:
            del content[self.offset :]
            content.extend(bytes(self.offset - len(content)))
            return
        content.extend(bytes(max(0, self.offset - len(content))))
        content[self.offset : self.offset + len(self.data)] = self.data


@dataclass(slots=True, eq=False)
class Inode:
    #: The content that the process reads.
    cached: bytearray = field(default_factory=bytearray)
    #: The content after the last successful sync.
    durable: bytes = b""
    #: The changes since that sync, in order.
    changes: list[Change] = field(default_factory=list)

    def change(self, change: Change) -> None:
        change.apply(self.cached)
        self.changes.append(change)


@dataclass(frozen=True, slots=True)
class DirectoryChange:
    """One unsynced directory change: `name` points to `inode` (None removes it). `gone` is a rename's old name."""

    name: str
    inode: Inode | FrozenInode | None
    gone: str = ""

    def apply(self, names: dict) -> None:
        if self.inode is None:
            names.pop(self.name, None)
        else:
            names[self.name] = self.inode
        names.pop(self.gone, None)


@dataclass(slots=True)
class PowerLossFiles:
    """Implements `Files` for one directory."""

    #: Called with the operation's name before each modifying operation. It may raise `OSError` to fail the
    #: operation.
    before: Callable[[str], None] = lambda operation: None
    #: Selects syncs that silently do nothing, to simulate a planted bug or a faulty disk.
    pretends: Callable[[str], bool] = lambda operation: False
    names_cached: dict[str, Inode] = field(default_factory=dict)
    names_durable: dict[str, Inode] = field(default_factory=dict)
    namings: list[DirectoryChange] = field(default_factory=list)
    locked: bool = False

    @classmethod
    def from_image(cls, image: Image) -> PowerLossFiles:
        files = cls()
        for name, content in image.items():
            files.names_durable[name] = Inode(bytearray(content), content)
        files.names_cached = dict(files.names_durable)
        return files

    def restart(self) -> None:
        """Simulates a process crash without a power loss. Unsynced data stays readable."""
        self.locked = False

    # The `Files` interface

    def make_directory(self, path: Path) -> bool:
        return False

    def names(self, directory: Path) -> list[str]:
        return sorted(self.names_cached)

    def create(self, path: Path) -> PowerLossFile:
        self.before(f"create {path.name}")
        inode = self.names_cached.get(path.name)
        if inode is None:
            inode = Inode()
            self._name(DirectoryChange(path.name, inode))
        inode.change(Change(0, None))
        return PowerLossFile(self, inode, path.name)

    def open(self, path: Path) -> PowerLossFile:
        return PowerLossFile(self, self._inode(path), path.name)

    open_readonly = open

    def rename(self, old: Path, new: Path) -> None:
        self.before(f"rename {new.name}")
        self._name(DirectoryChange(new.name, self._inode(old), gone=old.name))

    def remove(self, path: Path) -> None:
        self._inode(path)
        self.before(f"remove {path.name}")
        self._name(DirectoryChange(path.name, None))

    def sync_directory(self, directory: Path) -> None:
        self.before("sync_directory")
        if self.pretends("sync_directory"):
            return
        self.names_durable = dict(self.names_cached)
        self.namings = []

    def lock(self, path: Path) -> SimpleNamespace:
        if self.locked:
            raise DataDirectoryInUse(str(path))
        self.locked = True
        return SimpleNamespace(close=self.restart)

    def _name(self, naming: DirectoryChange) -> None:
        naming.apply(self.names_cached)
        self.namings.append(naming)

    def _inode(self, path: Path) -> Inode:
        inode = self.names_cached.get(path.name)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, "no such file", str(path))
        return inode

    # Power loss

    def freeze(self) -> Moment:
        """Captures the current state, so that its disk images can be enumerated later."""
        return Moment(
            {name: _frozen(inode) for name, inode in self.names_durable.items()},
            [replace(naming, inode=naming.inode and _frozen(naming.inode)) for naming in self.namings],
        )


class PowerLossFile:
    def __init__(self, files: PowerLossFiles, inode: Inode, name: str) -> None:
        self._files = files
        self._inode = inode
        self._name = name

    def read(self, offset: int, size: int) -> bytes:
        return bytes(self._inode.cached[offset : offset + size])

    def write(self, offset: int, data: bytes) -> None:
        try:
            self._files.before(f"write {self._name}")
        except OSError as error:
            if error.errno == errno.ENOSPC:  # A partial write.
                self._inode.change(Change(offset, bytes(data[: len(data) * 3 // 4])))
            raise
        self._inode.change(Change(offset, bytes(data)))

    def sync(self) -> None:
        try:
            self._files.before(f"sync {self._name}")
        except OSError:
            self._inode.changes = []  # The data is marked clean, but is not on the disk.
            raise
        if self._files.pretends(f"sync {self._name}"):
            return
        self._inode.durable = bytes(self._inode.cached)
        self._inode.changes = []

    def truncate(self, size: int) -> None:
        self._files.before(f"truncate {self._name}")
        self._inode.change(Change(size, None))

    def preallocate(self, size: int) -> None:
        if size > self.size():
            self._files.before(f"preallocate {self._name}")
            self._inode.change(Change(size, None))

    def size(self) -> int:
        return len(self._inode.cached)

    def close(self) -> None:
        pass


@dataclass(frozen=True, slots=True)
class FrozenInode:
    identity: int
    durable: bytes
    changes: tuple[Change, ...]

    def contents(self) -> list[bytes]:
        """Returns every file content that a power loss may leave."""
        pieces = [piece for change in self.changes for piece in _pieces(change)]
        found = {
            self._after([pieces[number] for number in _with_earlier(pieces, kept)]): None
            for kept in _combinations(len(pieces))
        }
        for number, piece in enumerate(pieces):
            if piece.data is not None:
                for cut in range(1, len(piece.data), TORN_STEP):
                    torn = Change(piece.offset, piece.data[:cut])
                    found[self._after([*pieces[:number], torn])] = None
        return list(found)

    def _after(self, changes: list[Change]) -> bytes:
        content = bytearray(self.durable)
        for change in changes:
            change.apply(content)
        return bytes(content)


@dataclass(frozen=True, slots=True)
class Moment:
    """The durable state and the unsynced changes at one moment."""

    durable: dict[str, FrozenInode]
    namings: list[DirectoryChange]

    def images(self) -> Iterator[Image]:
        """Yields every disk image that a power loss at this moment may leave."""
        contents: dict[int, list[bytes]] = {}
        for kept in _combinations(len(self.namings)):
            names = dict(self.durable)
            for number in kept:
                self.namings[number].apply(names)
            for inode in names.values():
                if inode.identity not in contents:
                    contents[inode.identity] = inode.contents()
            inodes = list({inode.identity: inode for inode in names.values()}.values())
            for choice in itertools.product(*(contents[inode.identity] for inode in inodes)):
                chosen = {inode.identity: content for inode, content in zip(inodes, choice, strict=True)}
                yield {name: chosen[inode.identity] for name, inode in names.items()}


def _frozen(inode: Inode) -> FrozenInode:
    return FrozenInode(id(inode), inode.durable, tuple(inode.changes))


def _pieces(change: Change) -> Iterator[Change]:
    """Splits a write at sector boundaries. A disk keeps or loses each piece as a whole."""
    if change.data is None:
        yield change
        return
    position, end = change.offset, change.offset + len(change.data)
    while position < end:
        until = min(end, position - position % SECTOR_BYTES + SECTOR_BYTES)
        yield Change(position, change.data[position - change.offset : until - change.offset])
        position = until


def _with_earlier(pieces: list[Change], kept: tuple[int, ...]) -> list[int]:
    """Extends `kept`: if a write to a sector survives, all earlier writes to that sector survive too."""
    latest = {pieces[number].offset // SECTOR_BYTES: number for number in kept if pieces[number].data is not None}
    return [
        number
        for number, piece in enumerate(pieces)
        if number in kept or (piece.data is not None and number < latest.get(piece.offset // SECTOR_BYTES, -1))
    ]


def _combinations(count: int) -> Iterator[tuple[int, ...]]:
    """Yields subsets of `range(count)`: all subsets if `count` is small, otherwise a sample."""
    everything = range(count)
    if count <= PIECES_EXHAUSTIVE_MAX:
        for size in range(count + 1):
            yield from itertools.combinations(everything, size)
        return
    for number in range(count + 1):
        yield tuple(everything[:number])
        yield tuple(everything[number:])
        yield tuple(other for other in everything if other != number)
        yield tuple(other for other in everything if other == number)
    chance = random.Random(count)
    for _ in range(RANDOM_COMBINATIONS):
        yield tuple(number for number in everything if chance.random() < 0.5)
