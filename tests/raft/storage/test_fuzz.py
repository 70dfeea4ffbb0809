"""Fuzzes the files of a data directory. Opening it must return a state or raise a typed error, and must never
crash, hang, or allocate much more than the file size (known bug 60: CVE-2020-15106, CVE-2020-15112)."""

import random
import struct
import time
import tracemalloc
from collections.abc import Callable, Iterator
from zlib import crc32

import pytest

from mufakat_server.raft.core.types import HardState
from mufakat_server.raft.storage import Recovered, StorageError, snapshot_file
from mufakat_server.raft.storage.dump import dump, verify
from mufakat_server.raft.storage.record import FILE_HEADER_BYTES, MARK, read_record
from mufakat_server.raft.storage.recovery import segment_name
from mufakat_server.raft.storage.snapshots import snapshot_name
from tests.raft.storage.builders import SEGMENT_BYTES, indexes, meta, take_snapshot, write_of
from tests.raft.storage.memory import MEMORY_DIRECTORY, MemoryFiles, open_memory_storage

#: This limit only detects hangs. Opening a file of a few kB takes less than a millisecond.
OPEN_SECONDS_MAX = 5.0


def sound() -> MemoryFiles:
    """Returns an intact directory with two segments, a snapshot and every kind of record."""
    files = MemoryFiles()
    storage, _ = open_memory_storage(files, segment_bytes=SEGMENT_BYTES)
    storage.write([write_of(1, 5, size=500, hard_state=HardState(1, "node1"))])
    take_snapshot(storage, meta(4), b"first chunk", b"second" * 50)
    storage.write([write_of(6, 9, size=500)])
    storage.write([write_of(8, 9, term=2, hard_state=HardState(2))])
    storage.seal()
    storage.write([write_of(10, 12, term=2, size=30)])
    storage.close(seal=False)
    return files


def mutations(content: bytes, chance: random.Random) -> Iterator[bytes]:
    """Yields one corrupted copy of the content for each kind of corruption."""
    spoilt = bytearray(content)
    for _ in range(chance.randint(1, 8)):
        spoilt[chance.randrange(len(spoilt))] = chance.randrange(256)
    yield bytes(spoilt)
    start, end = sorted(chance.sample(range(len(content)), 2))
    yield content[:start] + content[end:]
    yield content[:start] + content[start:end] * 2 + content[end:]
    yield content[:start] + bytes(end - start) + content[end:]
    yield content[:start] + chance.randbytes(end - start) + content[end:]
    number = chance.choice((0, 1, 2**31, 2**32 - 1, chance.getrandbits(32)))
    yield content[:start] + struct.pack("<I", number) + content[start + 4 :]
    yield chance.randbytes(chance.randrange(2000))


def resealed(content: bytes, chance: random.Random) -> Iterator[bytes]:
    """Yields a copy with corrupted records and valid checksums, as a software bug could write it."""
    seed = struct.unpack_from("<I", content, FILE_HEADER_BYTES - 4)[0]
    spoilt = bytearray(content)
    end = FILE_HEADER_BYTES
    while (record := read_record(content, end, seed)) is not None:
        end = record.end
        if chance.random() < 0.2:
            for _ in range(chance.randint(1, 3)):
                # Keep the mark and the length, so that the following records are still found.
                position = chance.choice([2, 3, *range(8, record.end - record.offset - 4)])
                spoilt[record.offset + position] = chance.choice((0, 1, 255, chance.randrange(256)))
            checksum_at = record.end - 4
            checksum = crc32(spoilt[record.offset : checksum_at], seed + record.offset & 0xFFFFFFFF)
            struct.pack_into("<I", spoilt, checksum_at, checksum)
    yield bytes(spoilt)


def open_or_refuse(files: MemoryFiles) -> Recovered | None:
    """Opens the storage and checks that `verify` agrees. Returns None if the storage is rejected."""
    began = time.process_time()
    list(dump(MEMORY_DIRECTORY, files=files))
    sound_by_looks = verify(MEMORY_DIRECTORY, files=files).ok
    try:
        storage, recovered = open_memory_storage(files, segment_bytes=SEGMENT_BYTES)
    except StorageError:
        assert not sound_by_looks
        return None
    finally:
        assert time.process_time() - began < OPEN_SECONDS_MAX
    assert sound_by_looks
    first = recovered.snapshot.index + 1 if recovered.snapshot is not None else 1
    assert indexes(recovered) == list(range(first, first + len(recovered.entries)))
    storage.close()
    return recovered


@pytest.mark.long
@pytest.mark.parametrize("name", [segment_name(1), segment_name(2), snapshot_name(meta(4))])
@pytest.mark.parametrize(
    ("spoil", "seeds"),
    [(mutations, range(15)), (resealed, range(150)), pytest.param(mutations, range(300), marks=pytest.mark.nightly)],
)
def test_corrupted_file_is_recovered_or_rejected(name: str, spoil: Callable, seeds: range) -> None:
    original = sound().contents
    refused = 0

    for seed in seeds:
        for spoilt in spoil(bytes(original[MEMORY_DIRECTORY / name]), random.Random(seed)):
            files = MemoryFiles()
            files.contents = {path: bytearray(old) for path, old in original.items()}
            files.contents[MEMORY_DIRECTORY / name] = bytearray(spoilt)
            refused += open_or_refuse(files) is None

    assert refused > 0


@pytest.mark.parametrize("claimed", [2**32 - 1, 2**31, 10**9])
def test_length_field_from_the_disk_is_not_trusted(claimed: int) -> None:
    """Memory use stays within a small multiple of the file size."""
    files = sound()
    segment = files.contents[MEMORY_DIRECTORY / segment_name(2)]
    struct.pack_into("<I", segment, FILE_HEADER_BYTES + 4, claimed)
    snapshot = files.contents[MEMORY_DIRECTORY / snapshot_name(meta(4))]
    struct.pack_into("<I", snapshot, FILE_HEADER_BYTES + 4, claimed)
    size = sum(map(len, files.contents.values()))
    tracemalloc.start()
    try:
        with pytest.raises(StorageError):
            open_memory_storage(files)
        with pytest.raises(StorageError):
            snapshot_file.inspect(files, MEMORY_DIRECTORY / snapshot_name(meta(4)))
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert peak < 20 * size + 500_000


def test_data_that_looks_like_records_everywhere_does_not_hang_recovery() -> None:
    """After a damaged record, every mark could start a record almost as long as the file. Checking them all would
    take quadratic time, so recovery limits the work and rejects the log."""
    files = MemoryFiles()
    storage, _ = open_memory_storage(files, segment_bytes=64 * 1024 * 1024)
    storage.write([write_of(1, 1)])
    storage.close(seal=False)
    segment = files.contents[MEMORY_DIRECTORY / segment_name(1)]
    size = 2 * 1024 * 1024
    fake = struct.pack("<2sBBII", MARK, 3, 0, size, 0)
    segment += b"?" + fake * (2 * size // len(fake))

    began = time.process_time()
    with pytest.raises(StorageError, match="cannot determine"):
        open_memory_storage(files)

    assert time.process_time() - began < OPEN_SECONDS_MAX
