"""Tests that recovery truncates a last write that is torn at any byte, and rejects damage anywhere else."""

import random

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import HardState
from mufakat_server.raft.storage import CorruptLog, Recovered, UnknownFormat
from mufakat_server.raft.storage.recovery import SECTOR_BYTES, segment_name
from tests.raft.storage.builders import SEGMENT_BYTES, entries, indexes, meta, write_of
from tests.raft.storage.memory import MEMORY_DIRECTORY, MemoryFiles, open_memory_storage

FIRST = MEMORY_DIRECTORY / segment_name(1)


class Log:
    """An in-memory log that a test can corrupt. `ends` has the end offset of each batch."""

    def __init__(self) -> None:
        self.files = MemoryFiles()
        self.storage, _ = open_memory_storage(self.files, segment_bytes=64 * 1024)
        self.ends = [self.storage.log_bytes]

    def write(self, *batch: Persist) -> None:
        self.storage.write(batch)
        self.ends.append(self.storage.log_bytes)

    @property
    def content(self) -> bytes:
        return bytes(self.files.contents[FIRST])

    def recover(self, content: bytes) -> Recovered:
        """Recovers a copy of the log, with `content` as its first segment."""
        storage, recovered = open_memory_storage(self.copy(content), segment_bytes=64 * 1024)
        storage.close(seal=False)
        return recovered

    def copy(self, content: bytes) -> MemoryFiles:
        files = MemoryFiles()
        files.contents = {path: bytearray(old) for path, old in self.files.contents.items()}
        files.contents[FIRST] = bytearray(content)
        return files


def three_and_two_more() -> Log:
    """Returns a log of three batches: three entries with a hard state, then entry 4, then entry 5."""
    log = Log()
    log.write(write_of(1, 3, hard_state=HardState(1, "node1")))
    log.write(write_of(4, 4, size=30))
    log.write(write_of(5, 5, size=30))
    return log


def garbage(lost: bytes) -> bytes:
    """Returns random bytes of the same length. The first byte always differs, so it cannot be correct by accident."""
    if not lost:
        return b""
    return bytes([lost[0] ^ 0xFF]) + random.Random(len(lost)).randbytes(len(lost) - 1)


@pytest.mark.parametrize("rest", ["missing", "blank", "garbage", "blank and preallocated", "other log"])
def test_tail_torn_at_any_byte_of_the_last_two_records_is_truncated(rest: str) -> None:
    """Known bugs 56 and 57: all records before the torn record are kept, and later appends survive."""
    log = three_and_two_more()
    whole = log.content
    two_before = log.ends[1]
    for cut in range(two_before, len(whole) + 1):
        missing = len(whole) - cut
        tails = {
            "missing": b"",
            "blank": bytes(missing),
            "garbage": garbage(whole[cut:]),
            "blank and preallocated": bytes(missing + 8192),
            "other log": whole[:missing],
        }
        torn = whole[:cut] + tails[rest]
        files = log.copy(torn)
        storage, recovered = open_memory_storage(files, segment_bytes=64 * 1024)
        last = indexes(recovered)[-1]
        storage.write([write_of(last + 1, last + 2, term=2)])
        storage.close(seal=False)
        _, again = open_memory_storage(files, segment_bytes=64 * 1024)

        # The replaced bytes at the end of a record can be correct by accident.
        assert last == sum(torn[:end] == whole[:end] for end in log.ends[1:]) + 2
        assert recovered.hard_state == HardState(1, "node1")
        assert recovered.entries == [*entries(1, 3), *entries(4, 5, size=30)][:last]
        assert again.entries == [*recovered.entries, *entries(last + 1, last + 2, term=2)]
        if cut in log.ends:
            assert (recovered.cut_bytes > 0) == (missing > 0 and rest in ("garbage", "other log"))


def flipped(content: bytes, position: int) -> bytes:
    """Returns the content with one bit flipped in the byte at `position`."""
    return content[:position] + bytes((content[position] ^ 1 << position % 8,)) + content[position + 1 :]


def test_flipped_bit_in_any_record_but_the_last_is_rejected() -> None:
    """Known bug 58: the damage must not look like the end of the log, and the error gives its offset. This includes
    earlier records of the last batch, because a disk writes a sector as a whole."""
    log = three_and_two_more()
    log.write(write_of(6, 8, size=200))
    last = log.ends[-1] - (log.ends[-1] - log.ends[-2]) // 3
    for position in range(last):
        with pytest.raises((CorruptLog, UnknownFormat)) as caught:
            log.recover(flipped(log.content, position))

        if isinstance(caught.value, CorruptLog):
            assert caught.value.path == str(FIRST)
            assert caught.value.offset <= position


@pytest.mark.parametrize("end", ["in use", "idle", "closed"])
def test_flipped_bit_in_the_last_record_truncates_it_unless_a_seal_follows(end: str) -> None:
    """Only the seal proves that the record was durable. Without a seal, damage looks like a torn write."""
    log = three_and_two_more()
    if end != "in use":
        (log.storage.seal if end == "idle" else log.storage.close)()
    for position in range(log.ends[-2], log.ends[-1]):
        spoilt = flipped(log.content, position)
        if end == "in use":
            assert indexes(log.recover(spoilt)) == [1, 2, 3, 4]
        else:
            with pytest.raises(CorruptLog):
                log.recover(spoilt)


def test_lost_sectors_are_truncated_in_the_last_batch_and_rejected_in_earlier_ones() -> None:
    """A power loss can lose any sector of an unsynced write. A batch with a successor was already synced."""
    log = Log()
    log.write(write_of(1, 1, size=300))
    log.write(write_of(2, 9, size=250))
    batch = range(log.ends[1], log.ends[2])
    sectors = range(batch.start // SECTOR_BYTES, batch.stop // SECTOR_BYTES + 1)
    last_batch = log.content
    log.write(write_of(10, 10))
    followed = log.content
    for lost in range(1, 2 ** len(sectors)):
        kept = indexes(log.recover(without(last_batch, sectors, lost, batch)))

        with pytest.raises(CorruptLog):
            log.recover(without(followed, sectors, lost, batch))

        assert kept == list(range(1, len(kept) + 1))
        assert 1 <= len(kept) < 9


def without(content: bytes, sectors: range, lost: int, batch: range) -> bytes:
    """Returns the content with the batch's bytes zeroed in the sectors that the bit mask `lost` selects."""
    spoilt = bytearray(content)
    for number, sector in enumerate(sectors):
        if lost >> number & 1:
            start = max(batch.start, sector * SECTOR_BYTES)
            end = min(batch.stop, (sector + 1) * SECTOR_BYTES)
            spoilt[start:end] = bytes(end - start)
    return bytes(spoilt)


def test_earlier_segment_must_be_complete() -> None:
    """Only the last segment can have a torn tail, because a segment is durable before the next one is created."""
    files = MemoryFiles()
    storage, _ = open_memory_storage(files, segment_bytes=SEGMENT_BYTES)
    for index in range(1, 12):
        storage.write([write_of(index, index, size=700)])
    storage.close(seal=False)
    whole = bytes(files.contents[FIRST])
    for cut in range(0, len(whole), 13):
        for content in (whole[:cut], whole[:cut] + bytes(len(whole) - cut), whole[:cut] + whole[cut + 1 :]):
            files.contents[FIRST] = bytearray(content)

            with pytest.raises(CorruptLog) as caught:
                open_memory_storage(files, segment_bytes=SEGMENT_BYTES)

            assert (caught.value.path, caught.value.offset <= cut) == (str(FIRST), True)


def test_record_from_another_segment_or_offset_is_not_accepted() -> None:
    """The checksum depends on the file's seed and on the offset, so it detects a misdirected write."""
    files = MemoryFiles()
    storage, _ = open_memory_storage(files, segment_bytes=SEGMENT_BYTES)
    for index in range(1, 9):
        storage.write([write_of(index, index, size=700)])
    storage.close(seal=False)
    second = files.contents[MEMORY_DIRECTORY / segment_name(2)]
    second[-760:] = files.contents[FIRST][-760:]

    _, recovered = open_memory_storage(files, segment_bytes=SEGMENT_BYTES)

    assert indexes(recovered)[-1] < 8


def test_rejecting_a_damaged_log_changes_nothing_on_disk() -> None:
    """The damaged files are kept for `repair` and for inspection."""
    log = three_and_two_more()
    log.storage.save_snapshot(meta(2), [b"unnamed"])
    files = log.copy(flipped(log.content, log.ends[0] + 5))
    before = {path: bytes(content) for path, content in files.contents.items()}

    with pytest.raises(CorruptLog):
        open_memory_storage(files)

    assert {path: bytes(content) for path, content in files.contents.items()} == before
