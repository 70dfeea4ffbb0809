"""Tests snapshot files: atomic writes, checksums, resumable transfers, and retention of the last two."""

from pathlib import Path
from zlib import crc32

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, SnapshotMeta
from mufakat_server.raft.storage import CorruptSnapshot, RejectedChunk, Storage, UnknownFormat, snapshot_file
from tests.raft.storage.builders import crash, indexes, meta, recover, reopen, segments, take_snapshot, write_of
from tests.raft.storage.memory import MEMORY_DIRECTORY, MemoryFiles, open_memory_storage
from tests.raft.storage.workloads import snapshot_file as file_of


def with_snapshots(directory: Path, *places: int) -> Storage:
    """Returns a storage with 20 entries and a local snapshot at each of these indexes."""
    storage, _ = reopen(directory)
    storage.write([write_of(1, 20)])
    for index in places:
        take_snapshot(storage, meta(index), b"state at %d" % index, b"", b"x" * 1000)
    return storage


def loaded(storage: Storage) -> tuple[SnapshotMeta, list[bytes]] | None:
    found = storage.load_snapshot()
    return None if found is None else (found[0], list(found[1]))


def test_chunks_and_metadata_round_trip(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_file, "BLOCK_BYTES", 10_000)
    storage, _ = reopen(tmp_path)
    storage.write([write_of(1, 1)])
    place = SnapshotMeta(1, 1, 5, Configuration(("a", "nœud"), ("z",)))
    chunks = [bytes([number % 256]) * (number * 997) for number in range(60)]
    none_yet = storage.load_snapshot()
    storage.save_snapshot(place, iter(chunks))
    before_marked = storage.load_snapshot()
    storage.mark_snapshot(place)
    here = loaded(storage)
    crash(storage)

    storage, recovered = reopen(tmp_path)

    assert (none_yet, before_marked) == (None, None)
    assert recovered.snapshot == place
    assert here == (place, chunks) == loaded(storage)
    storage.close()


def test_saved_snapshot_without_a_marker_in_the_log_is_removed(tmp_path: Path) -> None:
    """The process crashed after writing the file and before writing the marker."""
    storage = with_snapshots(tmp_path, 3)
    storage.save_snapshot(meta(9), [b"unnamed"])
    crash(storage)
    (tmp_path / "left.tmp").write_bytes(b"half")

    recovered = recover(tmp_path)

    assert recovered.snapshot == meta(3)
    assert len(list(tmp_path.glob("*.snapshot"))) == 1
    assert not (tmp_path / "left.tmp").exists()


def test_older_local_snapshot_does_not_roll_the_log_back(tmp_path: Path) -> None:
    """Known bug 41: a leader's snapshot was installed while the local snapshot was being saved."""
    storage = with_snapshots(tmp_path, 9)
    take_snapshot(storage, meta(5), b"late")
    crash(storage)

    assert recover(tmp_path).snapshot == meta(9)


@pytest.mark.parametrize("how", ["flipped", "cut", "missing"])
def test_damaged_snapshot_is_replaced_by_an_older_snapshot_and_the_log(tmp_path: Path, how: str) -> None:
    """Known bug 59: nothing is lost if the log reaches back far enough. The damaged file is renamed and kept."""
    storage = with_snapshots(tmp_path, 5, 15)
    crash(storage)
    spoil(tmp_path, 15, how)

    storage, recovered = reopen(tmp_path)
    content = loaded(storage)
    take_snapshot(storage, meta(10), b"again")
    crash(storage)
    again = recover(tmp_path)

    assert (recovered.snapshot, indexes(recovered)) == (meta(5), list(range(6, 21)))
    assert recovered.damaged_snapshot.startswith("00000000000000000015-")
    assert content is not None
    assert content[1][0] == b"state at 5"
    assert (again.snapshot, again.damaged_snapshot) == (meta(10), "")
    assert len(list(tmp_path.glob("*.damaged"))) == (how != "missing")


@pytest.mark.parametrize("how", ["flipped", "cut", "missing"])
def test_damaged_snapshot_without_a_fallback_is_rejected(tmp_path: Path, how: str) -> None:
    """The log was compacted. The error must name the file, and the directory must stay unchanged."""
    storage, _ = reopen(tmp_path)
    for index in range(1, 21):
        storage.write([write_of(index, index, size=1000)])
    take_snapshot(storage, meta(15), b"x" * 9000)
    storage.compact(15)
    crash(storage)
    path = spoil(tmp_path, 15, how)
    before = sorted(path.name for path in tmp_path.iterdir())

    with pytest.raises(CorruptSnapshot) as caught:
        reopen(tmp_path)

    assert caught.value.path == str(path)
    assert sorted(path.name for path in tmp_path.iterdir()) == before


def test_damaged_snapshot_is_not_replaced_by_that_of_another_group(tmp_path: Path) -> None:
    storage = with_snapshots(tmp_path)
    # An interrupted transfer also leaves a file without a marker.
    storage.save_snapshot(SnapshotMeta(5, 1, 0, Configuration(("a",), group_id="theirs")), [b"their state"])
    take_snapshot(storage, SnapshotMeta(15, 1, 0, Configuration(("a",), group_id="ours")), b"x" * 1000)
    crash(storage)
    path = spoil(tmp_path, 15, "flipped")

    with pytest.raises(CorruptSnapshot) as caught:
        reopen(tmp_path)

    assert caught.value.path == str(path)


def spoil(directory: Path, index: int, how: str) -> Path:
    (path,) = directory.glob(f"{index:020d}-*.snapshot")
    content = bytearray(path.read_bytes())
    if how == "missing":
        path.unlink()
    elif how == "cut":
        path.write_bytes(content[:-1])
    else:
        content[len(content) // 2] ^= 4
        path.write_bytes(content)
    return path


def test_a_flipped_bit_or_a_missing_end_is_found_at_every_byte() -> None:
    """Known bug 59: reading must raise a typed error before `restore` uses the data."""
    files = MemoryFiles()
    storage, _ = open_memory_storage(files)
    storage.write([write_of(1, 3)])
    take_snapshot(storage, meta(3), b"first", b"second" * 10)
    storage.close()
    (path,) = (path for path in files.contents if path.suffix == ".snapshot")
    whole = bytes(files.contents[path])
    for position in range(len(whole)):
        flipped = bytearray(whole)
        flipped[position] ^= 1 << position % 8
        for spoilt in (flipped, whole[:position], whole[:position] + whole[position + 1 :], whole + b"\0"):
            files.contents[path][:] = spoilt

            with pytest.raises((CorruptSnapshot, UnknownFormat)):
                snapshot_file.inspect(files, path)


def test_a_new_snapshot_takes_the_space_of_the_older_one_before_it_is_written(tmp_path: Path) -> None:
    storage = with_snapshots(tmp_path, 3, 6)
    newest, older = storage.snapshot_sizes()

    def chunks():
        assert sorted(each.stat().st_size for each in tmp_path.glob("*.snapshot*")) == sorted([newest, older])
        yield b"smaller"

    storage.save_snapshot(meta(9), chunks())
    storage.mark_snapshot(meta(9))
    sizes = storage.snapshot_sizes()
    crash(storage)

    storage, _ = reopen(tmp_path)
    assert loaded(storage) == (meta(9), [b"smaller"])
    assert storage.snapshot_sizes() == sizes == (sorted(tmp_path.glob("*.snapshot"))[-1].stat().st_size, newest)
    storage.close()


@pytest.mark.parametrize(("index", "parts"), [(14, 1), (15, 0)])
def test_a_local_snapshot_deletes_a_partial_one_that_it_covers(tmp_path: Path, index: int, parts: int) -> None:
    storage = with_snapshots(tmp_path)
    send(storage, "f-1-1000-00000000", b"x" * 10, 0, 10)

    take_snapshot(storage, meta(index), b"state")

    assert len([*tmp_path.glob("*.part")]) == parts
    storage.close()


def test_a_partial_snapshot_from_before_a_restart_counts_as_reusable_space(tmp_path: Path) -> None:
    storage = with_snapshots(tmp_path)
    send(storage, "f-1-1000-00000000", b"x" * 10, 0, 10)
    crash(storage)

    storage, _ = reopen(tmp_path)

    assert storage.reusable_bytes() == next(tmp_path.glob("*.part")).stat().st_size > 0
    storage.close()


# Snapshots from a leader


def send(storage: Storage, snapshot_id: str, content: bytes, offset: int, size: int) -> int:
    data = content[offset : offset + size]
    return storage.receive_snapshot(snapshot_id, offset, data, crc32(data))


def test_leaders_snapshot_arrives_in_chunks_and_replaces_the_log(tmp_path: Path) -> None:
    leader = with_snapshots(tmp_path / "leader", 15)
    reader = leader.open_snapshot()
    assert reader is not None
    follower, _ = reopen(tmp_path / "follower")
    follower.write([write_of(1, 30, term=9, size=500)])
    offset = 0
    while offset < reader.size:
        data = reader.read(offset, 100)
        offset = follower.receive_snapshot(reader.id, offset, data, crc32(data))
    received = follower.finish_snapshot(reader.id)
    before = follower.load_snapshot()
    follower.write([Persist(None, (), received)])
    reader.close()
    crash(follower)

    follower, recovered = reopen(tmp_path / "follower")

    assert before is None
    assert (recovered.snapshot, recovered.entries) == (meta(15), [])
    assert loaded(follower) == loaded(leader)
    assert not list((tmp_path / "follower").glob("*.part"))
    assert len(segments(tmp_path / "follower")) == 1
    leader.close()
    follower.close()


@pytest.mark.parametrize("kept", [2000, 900])
def test_interrupted_transfer_resumes_even_after_a_restart(kept: int, tmp_path: Path) -> None:
    """The transfer resumes after the valid prefix, because a power loss may leave zeroes or garbage at the end."""
    content, snapshot_id = file_of(meta(8, 2))
    storage, _ = reopen(tmp_path)
    assert send(storage, snapshot_id, content, 0, 2000) == 2000
    crash(storage)
    (part,) = tmp_path.glob("*.part")
    part.write_bytes(content[:kept] + bytes(2000 - kept))
    storage, _ = reopen(tmp_path)
    resumed = storage.received_bytes(snapshot_id)
    send(storage, snapshot_id, content, resumed, len(content))

    assert 0 < resumed <= kept
    assert storage.finish_snapshot(snapshot_id) == meta(8, 2)
    storage.close()


def test_chunks_of_two_snapshots_never_mix() -> None:
    """Known bug 47: a stray chunk of another transfer is rejected and does not affect the current transfer. The
    first chunk of another transfer replaces the current transfer."""
    first, first_id = file_of(meta(8, 2))
    second, second_id = file_of(meta(9, 2))
    storage, _ = open_memory_storage()
    send(storage, first_id, first, 0, 500)
    with pytest.raises(RejectedChunk) as stray:
        send(storage, second_id, second, 500, 500)
    went_on = send(storage, first_id, first, 500, 500)
    send(storage, second_id, second, 0, len(second))
    with pytest.raises(RejectedChunk) as ended:
        send(storage, first_id, first, 1000, 500)
    with pytest.raises(RejectedChunk, match="no such transfer"):
        storage.finish_snapshot(first_id)

    assert (stray.value.expected_offset, went_on, ended.value.expected_offset) == (0, 1000, 0)
    assert storage.finish_snapshot(second_id) == meta(9, 2)


def test_duplicate_reordered_or_damaged_chunk_is_rejected_with_the_expected_offset() -> None:
    content, snapshot_id = file_of(meta(8, 2))
    storage, _ = open_memory_storage()
    send(storage, snapshot_id, content, 0, 300)
    expected = []
    for offset, checksum in ((0, None), (100, None), (600, None), (300, 12345)):
        data = content[offset : offset + 300]
        with pytest.raises(RejectedChunk) as caught:
            storage.receive_snapshot(snapshot_id, offset, data, crc32(data) if checksum is None else checksum)
        expected.append(caught.value.expected_offset)
    with pytest.raises(RejectedChunk) as early:
        storage.finish_snapshot(snapshot_id)
    send(storage, snapshot_id, content, 300, len(content))

    assert expected == [300, 300, 300, 300]
    assert early.value.expected_offset == 300
    assert storage.finish_snapshot(snapshot_id) == meta(8, 2)


@pytest.mark.parametrize("is_whole", [True, False])
def test_received_file_that_does_not_match_its_id_is_dropped(is_whole: bool) -> None:
    """The next attempt starts at offset 0."""
    content, snapshot_id = file_of(meta(8, 2))
    forged = file_of(meta(9, 2))[0] if is_whole else content[:-200] + bytes(200)
    files = MemoryFiles()
    storage, _ = open_memory_storage(files)
    send(storage, snapshot_id, forged, 0, len(content))

    with pytest.raises(RejectedChunk) as caught:
        storage.finish_snapshot(snapshot_id)
    left = files.names(MEMORY_DIRECTORY)
    send(storage, snapshot_id, content, 0, len(content))

    assert caught.value.expected_offset == 0
    assert not [name for name in left if name.endswith((".part", ".snapshot"))]
    assert storage.finish_snapshot(snapshot_id) == meta(8, 2)


@pytest.mark.parametrize(
    "snapshot_id", ["", "../../etc/passwd", "1-1-1", "1-1-1-zzzzzzzz", "1-1-1-00000000/..", "G-1-1-00000000"]
)
def test_invalid_snapshot_id_is_rejected(snapshot_id: str) -> None:
    """The id becomes part of a file name."""
    storage, _ = open_memory_storage()

    with pytest.raises(RejectedChunk):
        storage.receive_snapshot(snapshot_id, 0, b"data", crc32(b"data"))
    with pytest.raises(RejectedChunk):
        storage.finish_snapshot(snapshot_id)


def test_data_beyond_the_size_in_the_id_is_rejected() -> None:
    """This keeps a peer from filling the disk."""
    storage, _ = open_memory_storage()

    with pytest.raises(RejectedChunk, match="longer"):
        storage.receive_snapshot("1-1-10-00000000", 0, b"x" * 17, crc32(b"x" * 17))


def test_a_snapshot_being_sent_stays_readable_after_it_was_pruned(tmp_path: Path) -> None:
    """A transfer to a slow follower can outlast several newer snapshots. Only the last two are kept."""
    storage = with_snapshots(tmp_path, 3)
    reader = storage.open_snapshot()
    assert reader is not None
    content = reader.read(0, 50)
    for index in (6, 9, 12):
        take_snapshot(storage, meta(index), b"next")

    rest = reader.read(50, reader.size)
    reader.close()
    storage.close()

    assert len(content + rest) == reader.size
    assert sorted(int(path.name.split("-")[0]) for path in tmp_path.glob("*.snapshot")) == [9, 12]


def test_damage_is_found_before_it_is_sent(tmp_path: Path) -> None:
    storage = with_snapshots(tmp_path, 3)
    spoil(tmp_path, 3, "flipped")

    with pytest.raises(CorruptSnapshot):
        storage.open_snapshot()

    storage.close()


def test_exception_in_the_state_machine_leaves_no_partial_snapshot(tmp_path: Path) -> None:
    storage, _ = reopen(tmp_path)
    storage.write([write_of(1, 3)])

    def chunks():
        yield b"one"
        raise KeyError("broken machine")

    with pytest.raises(KeyError):
        storage.save_snapshot(meta(3), chunks())

    assert not list(tmp_path.glob("*snapshot*"))
    storage.close()
