"""Files and directories of a simulated disk, and the effects of a power loss on them.

Each file and directory has a cached state, which a process reads, and a durable state. A list holds the unsynced
changes. A sync applies only these changes to the durable state, and need not copy the whole file.

A power loss picks one of the outcomes that tests/raft/storage/power_loss.py enumerates:

- Each sector keeps its first N unsynced writes and loses the rest. N is chosen separately for each sector.
- Or one sector of a file is torn (partly written). All earlier writes are then kept, and all later writes are lost.
- Each unsynced change of a file's size is kept or lost.
- Each create, rename and remove since the last sync of the directory is kept or lost independently.
"""

from collections.abc import Callable
from random import Random
from typing import Union

SECTOR_BYTES = 512
#: Probability that a file with unsynced writes gets a torn sector.
TORN_PROBABILITY = 0.2

#: A change of a file: (offset, data) for a write, or (new size, None) for a truncation or extension.
Change = tuple[int, bytes | None]
Node = Union["Inode", "Directory"]
#: A change of a directory: (name, node, "") creates, (name, None, "") removes, (name, node, old name) renames.
Naming = tuple[str, Node | None, str]


class Content:
    """The bytes of a file. Zeroes after the last written byte are not stored, so preallocation uses no memory."""

    __slots__ = ("data", "size")

    def __init__(self) -> None:
        self.data = bytearray()
        self.size = 0

    def read(self, offset: int, size: int) -> bytes:
        wanted = min(size, self.size - offset)
        if wanted <= 0:
            return b""
        with memoryview(self.data) as view:
            found = bytes(view[offset : offset + wanted])
        return found if len(found) == wanted else found + bytes(wanted - len(found))

    def apply(self, offset: int, data: bytes | None) -> None:
        held = self.data
        if data is None:
            if offset < len(held):
                del held[offset:]
            self.size = offset
            return
        if offset > len(held):
            held.extend(bytes(offset - len(held)))
        end = offset + len(data)
        held[offset:end] = data
        if end > self.size:
            self.size = end

    def copy(self) -> Content:
        copied = Content()
        copied.data, copied.size = self.data[:], self.size
        return copied


class Inode:
    """A file, independent of its name."""

    __slots__ = ("cached", "changes", "durable", "passed", "reserved")

    def __init__(self, durable: Content | None = None) -> None:
        #: The content that survives a power loss.
        self.durable = durable if durable is not None else Content()
        #: The content that a process reads.
        self.cached = self.durable.copy()
        #: The unsynced changes, in order. Their sequence numbers start at `passed`, the count of earlier changes.
        self.changes: list[Change] = []
        self.passed = 0
        #: Bytes of reserved space. Writes below this offset succeed on a full disk.
        self.reserved = self.durable.size

    def change(self, offset: int, data: bytes | None) -> None:
        self.cached.apply(offset, data)
        self.changes.append((offset, data))

    def cut(self, size: int) -> None:
        """Sets the size. Data and reserved space beyond it are dropped."""
        self.reserved = min(self.reserved, size)
        self.change(size, None)

    def sync(self) -> None:
        durable, changes = self.durable, self.changes
        for offset, data in changes:
            durable.apply(offset, data)
        self.passed += len(changes)
        changes.clear()
        if durable.size != self.cached.size:  # an earlier, failed sync lost a write that made the file longer
            durable.apply(self.cached.size, None)

    def sync_until(self, number: int) -> None:
        """Syncs the changes whose sequence number is below `number`."""
        count = max(0, number - self.passed)
        if count == len(self.changes):
            self.sync()
            return
        for offset, data in self.changes[:count]:
            self.durable.apply(offset, data)
        del self.changes[:count]
        self.passed += count

    def forget_until(self, number: int) -> None:
        """Models a failed sync of the changes whose sequence number is below `number`.

        The written data stays readable, but no later sync writes it to the disk (Rebello et al., ATC'20). A size
        change is in the file system's journal, so a later sync still makes it durable.
        """
        count = max(0, number - self.passed)
        sizes = [change for change in self.changes[:count] if change[1] is None]
        self.changes[:count] = sizes
        self.passed += count - len(sizes)


class Directory:
    __slots__ = ("durable", "entries", "namings")

    def __init__(self) -> None:
        #: The entries that a process sees.
        self.entries: dict[str, Node] = {}
        #: The entries that survive a power loss.
        self.durable: dict[str, Node] = {}
        #: The unsynced changes, in order.
        self.namings: list[Naming] = []

    def name(self, name: str, node: Node | None, old_name: str = "") -> None:
        naming = (name, node, old_name)
        _apply(naming, self.entries)
        self.namings.append(naming)

    def sync(self, count: int) -> None:
        """Makes the oldest `count` unsynced changes durable. `count` is their number when this sync began. If another
        sync has finished since then, this may include newer changes, which a real sync may also write."""
        for naming in self.namings[:count]:
            _apply(naming, self.durable)
        del self.namings[:count]


class PowerLoss:
    """One power loss. A file or directory that survives under two names has the same content under both."""

    def __init__(self, random: Random, count: Callable[[str], None]) -> None:
        """
        Args:
            count: called with the name of each kind of damage that occurred.
        """
        self._random = random
        self._count = count
        self._contents: dict[Inode, Content] = {}
        self._entries: dict[Directory, dict[str, Node]] = {}

    def survivor_of(self, directory: Directory) -> Directory:
        """Returns the directory tree after the power loss. It is a copy, so files opened earlier cannot change it."""
        left = Directory()
        for name, node in sorted(self._entries_of(directory).items()):
            if isinstance(node, Directory):
                left.durable[name] = self.survivor_of(node)
            else:
                left.durable[name] = Inode(self._content_of(node).copy())
        left.entries = dict(left.durable)
        return left

    def _entries_of(self, directory: Directory) -> dict[str, Node]:
        found = self._entries.get(directory)
        if found is None:
            found = self._entries[directory] = dict(directory.durable)
            for naming, is_kept in zip(directory.namings, self._draw(len(directory.namings)), strict=True):
                if is_kept:
                    _apply(naming, found)
                self._count(f"fault: unsynced name {'kept' if is_kept else 'lost'}")
        return found

    def _content_of(self, inode: Inode) -> Content:
        found = self._contents.get(inode)
        if found is None:
            found = self._contents[inode] = inode.durable.copy()
            if inode.changes:
                for offset, data in self._surviving(_pieces(inode.changes)):
                    found.apply(offset, data)
        return found

    def _surviving(self, pieces: list[Change]) -> list[Change]:
        if self._random.random() < TORN_PROBABILITY:
            torn = self._random.randrange(len(pieces))
            offset, data = pieces[torn]
            if data is not None and len(data) > 1:
                self._count("fault: unsynced sector torn")
                return [*pieces[:torn], (offset, data[: self._random.randrange(1, len(data))])]
        left, kept_sectors = [], set()
        kept = self._draw(len(pieces))
        # Go backwards, because a sector that keeps a write also keeps all earlier writes to that sector.
        for piece, is_kept in zip(reversed(pieces), reversed(kept), strict=True):
            offset, data = piece
            if data is None:
                self._count(f"fault: unsynced size {'kept' if is_kept else 'lost'}")
            else:
                sector = offset // SECTOR_BYTES
                is_kept = is_kept or sector in kept_sectors
                if is_kept:
                    kept_sectors.add(sector)
                self._count(f"fault: unsynced sector {'kept' if is_kept else 'lost'}")
            if is_kept:
                left.append(piece)
        left.reverse()
        return left

    def _draw(self, count: int) -> list[bool]:
        """Chooses which of `count` changes are kept. Any combination is possible, but keeping all, none or only the
        first few is more likely."""
        if not count:
            return []
        way = self._random.random()
        if way < 0.2:
            return [True] * count
        if way < 0.35:
            return [False] * count
        if way < 0.5:
            first = self._random.randrange(count + 1)
            return [number < first for number in range(count)]
        return [self._random.random() < 0.5 for _ in range(count)]


def _apply(naming: Naming, names: dict[str, Node]) -> None:
    name, node, old_name = naming
    if node is None:
        names.pop(name, None)
    else:
        names[name] = node
    names.pop(old_name, None)


def _pieces(changes: list[Change]) -> list[Change]:
    """Splits each write at sector boundaries, because a sector is the unit that a disk keeps or loses."""
    pieces: list[Change] = []
    for offset, data in changes:
        if data is None:
            pieces.append((offset, None))
            continue
        position, end = offset, offset + len(data)
        while position < end:
            until = min(end, position - position % SECTOR_BYTES + SECTOR_BYTES)
            pieces.append((position, data[position - offset : until - offset]))
            position = until
    return pieces
