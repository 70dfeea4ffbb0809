"""Short workloads with payload files, which the power loss and I/O error tests interrupt.

They call the storage in the same order as `raft.payloads` does.
"""

from collections.abc import Iterable
from zlib import crc32

from mufakat_server.raft.core.types import SnapshotMeta
from mufakat_server.raft.payload_refs import Manifest, Payload, listed_in_all, page_of, ref_of
from mufakat_server.raft.storage import DiskFull
from mufakat_server.raft.storage.snapshots import snapshot_name
from tests.raft.storage.builders import meta, opened, write_of
from tests.raft.storage.memory import MEMORY_DIRECTORY, MemoryFiles
from tests.raft.storage.power_loss import PowerLossFiles

#: Values for the limits of `raft.storage.payloads`. A file of four payloads is full and spans two sectors.
LIMITS = {"FILE_BYTES": 600, "SMALL_FILE_BYTES": 200, "SMALL_FILES_MAX": 2, "BUCKET_BITS": 2}
PAYLOAD_BYTES = 150


def payload(key: int, size: int = PAYLOAD_BYTES) -> Payload:
    data = (b"<%d>" % key * size)[:size]
    return Payload(key, ref_of(data), data)


def manifest_of(payloads: Iterable[Payload]) -> Manifest:
    """Returns one page for each eight keys, so that consecutive manifests share some pages."""
    pages: dict[int, list[tuple[int, int]]] = {}
    for key, ref, _ in sorted(payloads):
        pages.setdefault(key // 8, []).append((key, ref))
    return [*map(page_of, pages.values())]


class Node:
    """Drives a `Storage`, and records what a recovery must find."""

    def __init__(self, files: PowerLossFiles) -> None:
        self.files = files
        self.storage, recovered = opened(files)
        self.payloads = self.storage.payloads
        self.index = recovered.entries[-1].index if recovered.entries else 0
        #: The index of the newest acknowledged snapshot.
        self.acknowledged = 0
        #: The keys of the payloads that the workload has damaged and not yet replaced.
        self.damaged: frozenset[int] = frozenset()
        self.full_count = 0
        if recovered.snapshot is not None:
            self.acknowledged = recovered.snapshot.index
            self.index = max(self.index, self.acknowledged)
            self.payloads.use(self.acknowledged, self.storage.manifest_of(recovered.snapshot))

    def add(self, keys: Iterable[int]) -> None:
        self._insist(self.payloads.add, [*map(payload, keys)])

    def snapshot(self, keys: Iterable[int]) -> None:
        """Takes a snapshot that lists these payloads."""
        self.index += 1
        place, manifest = meta(self.index), manifest_of(map(payload, keys))
        self._insist(self.storage.write, [write_of(self.index, self.index)])
        self._insist(self.storage.save_snapshot, place, [b"state"], manifest)
        self._insist(self.storage.mark_snapshot, place)
        self._use(manifest)

    def install(self, keys: Iterable[int]) -> None:
        """Receives a leader's snapshot that lists these payloads, fetches the missing ones, and installs it."""
        self.index += 10
        place, manifest = meta(self.index), manifest_of(map(payload, keys))
        content, snapshot_id = _leaders_file(place, manifest)
        offset = self.storage.received_bytes(snapshot_id)
        self._insist(self.storage.receive_snapshot, snapshot_id, offset, content[offset:], crc32(content[offset:]))
        self._insist(self.storage.finish_snapshot, snapshot_id)
        lacking = [key for key, _ in self.payloads.lacking(listed_in_all(self.storage.manifest_of(place)))]
        self.add(lacking[::2])
        self.add(lacking[1::2])
        self._insist(self.storage.write, [write_of(snapshot=place)])
        self._use(manifest)

    def free(self) -> None:
        self.payloads.settle()
        while self._insist(self.payloads.free):
            pass

    def damage(self, key: int) -> None:
        inode = self.files.names_cached[self.payloads.find(*payload(key)[:2])[0].path.name]
        inode.cached[inode.cached.index(payload(key).data)] ^= 1
        inode.durable = bytes(inode.cached)
        self.damaged |= {key}
        assert self.payloads.check([payload(key)[:2]]) == {}

    def numbers(self) -> list[int]:
        """Returns the numbers of the payload files."""
        return [int(name[:16]) for name in self.files.names(MEMORY_DIRECTORY) if ".payloads" in name]

    def keys_by_file(self) -> list[list[int]]:
        return [list(self.payloads._by_number[number].keys) for number in self.numbers()]

    def _use(self, manifest: Manifest) -> None:
        self.acknowledged = self.index
        self.payloads.use(self.index, manifest)

    def _insist(self, call, *arguments):
        """Retries the call once if the disk is full."""
        try:
            return call(*arguments)
        except DiskFull:
            self.full_count += 1
            assert not [name for name in self.files.names_cached if name.endswith(".payloads.tmp")]
            return call(*arguments)


def _leaders_file(place: SnapshotMeta, manifest: Manifest) -> tuple[bytes, str]:
    files = MemoryFiles()
    storage, _ = opened(files)
    storage.write([write_of(1, place.index)])
    storage.save_snapshot(place, [b"state"], manifest)
    storage.mark_snapshot(place)
    return bytes(files.contents[MEMORY_DIRECTORY / snapshot_name(place)]), storage.open_snapshot().id


def check_listed(node: Node, acknowledged: int, damaged: frozenset[int]) -> None:
    """Checks that a node which has just started has an acknowledged snapshot, and every payload that it lists."""
    assert node.acknowledged >= acknowledged
    listed = [*listed_in_all(node.payloads.manifest)]
    found = node.payloads.read(listed)
    assert {key: payload(key).data for key, _ in listed if key in found or key not in damaged} == found
    assert node.payloads.damaged == {}


def add_and_list(node: Node) -> None:
    node.add([1, 2, 3, 4])
    node.snapshot([1, 2, 3, 4])
    node.add([4, 5])
    node.snapshot([2, 3, 4, 5])
    assert node.keys_by_file() == [[1, 2, 3, 4], [5]]


def install(node: Node) -> None:
    node.add([1, 2])
    node.snapshot([1, 2])
    node.install([2, 3, 4, 5, 6])
    node.free()
    assert node.keys_by_file() == [[1, 2], [3, 5], [4, 6]]


def delete(node: Node) -> None:
    for keys in ([1, 2], [3, 4], [5, 6]):
        node.add(keys)
    node.snapshot(range(1, 7))
    node.snapshot([3, 4])
    node.free()
    assert node.keys_by_file() == [[3, 4]]


def compact(node: Node) -> None:
    for first in (1, 5, 9):
        node.add(range(first, first + 4))
    node.snapshot([1, 5, 9, 10])
    node.free()
    assert node.keys_by_file() == [[1, 5, 9, 10]]


def merge(node: Node) -> None:
    for key in (1, 2, 3):
        node.add([key])
    node.snapshot([1, 2, 3])
    node.free()
    assert node.keys_by_file() == [[1, 2, 3]]


def replace_damaged(node: Node) -> None:
    """Replaces the only used payload of one file, which is then deleted, and one of two in another file."""
    node.add([1, 2])
    node.add([3, 4])
    node.snapshot([1, 3, 4])
    node.damage(1)
    node.damage(3)
    node.free()
    node.add([1, 3])
    node.damaged = frozenset()
    node.free()
    assert node.keys_by_file() == [[3, 4], [1, 3]]


EVERY_WORK = (add_and_list, install, delete, compact, merge, replace_damaged)
