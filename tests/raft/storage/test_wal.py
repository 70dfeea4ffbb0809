"""Tests that the write-ahead log keeps its entries across rotation, replacement, compaction and restart."""

import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Entry, EntryKind, HardState
from mufakat_server.raft.storage import CorruptLog, DataDirectoryInUse, open_storage
from tests.raft.storage.builders import (
    crash,
    entries,
    entry,
    indexes,
    meta,
    recover,
    reopen,
    segments,
    take_snapshot,
    write_of,
)


def test_a_new_directory_is_fresh_and_empty(tmp_path: Path) -> None:
    """Known bug 63: a node must be able to detect that its disk is new or was wiped."""
    storage, recovered = reopen(tmp_path / "deep" / "data")
    storage.close()
    again = recover(tmp_path / "deep" / "data")

    assert (recovered.fresh, recovered.hard_state, recovered.snapshot) == (True, HardState(), None)
    assert recovered.entries == []
    assert not again.fresh


def test_entries_of_every_kind_round_trip(tmp_path: Path) -> None:
    """Data may be empty, binary, or look like a record of the log itself."""
    written = (
        entry(1, kind=EntryKind.NOOP, data=b""),
        entry(2, data=bytes(range(256)) * 8),
        entry(3, kind=EntryKind.CONFIGURATION, data=b"MR\x03\x00" * 9),
        entry(4, kind=EntryKind.ADVANCE, data=b""),
        Entry(5, 2**60, 2**62, EntryKind.COMMAND, bytes(3000)),
    )
    storage, _ = reopen(tmp_path)
    storage.write([Persist(None, written)])
    crash(storage)

    recovered = recover(tmp_path)

    assert list(written) == recovered.entries


def test_replaced_entries_do_not_prevent_the_removal_of_their_segment(tmp_path: Path) -> None:
    """Compaction drops a segment whose highest entries were replaced. Recovery must work without that segment."""
    storage, _ = reopen(tmp_path)
    storage.write([write_of(1, 40, size=200)])
    storage.write([write_of(10, 12, term=2, size=1000)])
    storage.write([write_of(13, 14, term=2, size=1000)])
    take_snapshot(storage, meta(12, 2), b"state")
    storage.compact(9)
    crash(storage)

    recovered = recover(tmp_path)

    assert segments(tmp_path)[0].name == "0000000000000002.wal"
    assert list(entries(13, 14, term=2, size=1000)) == recovered.entries


def test_an_empty_write_touches_nothing(tmp_path: Path) -> None:
    storage, _ = reopen(tmp_path)
    before = storage.log_bytes

    written = storage.write([Persist(None, ())])

    assert (0, before) == (written, storage.log_bytes)
    storage.close()


@pytest.mark.skipif(not hasattr(os, "SEEK_HOLE"), reason="this system has no SEEK_HOLE")
def test_log_is_preallocated_by_writing_and_has_no_holes(tmp_path: Path) -> None:
    """On ext4, every sync in space that was only reserved also wrote file metadata."""
    storage, _ = open_storage(tmp_path)
    storage.write([write_of(1, 1, size=1_100_000)])

    (segment,) = tmp_path.glob("*.wal")
    with segment.open("rb") as file:
        assert segment.stat().st_size == os.lseek(file.fileno(), 0, os.SEEK_HOLE) > 2_000_000
    storage.close()


def test_write_with_an_index_gap_fails_an_assertion_and_is_not_stored(tmp_path: Path) -> None:
    storage, _ = reopen(tmp_path)
    storage.write([write_of(1, 3)])

    with pytest.raises(AssertionError):
        storage.write([write_of(5, 6)])
    with pytest.raises(AssertionError):
        storage.write([Persist(None, (entry(4), entry(6)))])

    crash(storage)
    assert indexes(recover(tmp_path)) == [1, 2, 3]


def test_missing_first_or_middle_segment_is_rejected(tmp_path: Path) -> None:
    """A deleted file must not look like a shorter log."""
    storage, _ = reopen(tmp_path)
    for index in range(1, 21):
        storage.write([write_of(index, index, size=1000)])
    storage.close()
    middle = segments(tmp_path)[2]
    content = middle.read_bytes()

    middle.unlink()
    with pytest.raises(CorruptLog) as caught:
        reopen(tmp_path)
    middle.write_bytes(content)
    segments(tmp_path)[0].unlink()
    with pytest.raises(CorruptLog, match="missing"):
        reopen(tmp_path)

    assert str(middle) == caught.value.path


def test_snapshots_without_a_log_are_rejected(tmp_path: Path) -> None:
    storage, _ = reopen(tmp_path)
    storage.write([write_of(1, 3)])
    take_snapshot(storage, meta(3), b"state")
    storage.close()
    for path in segments(tmp_path):
        path.unlink()

    with pytest.raises(CorruptLog, match="no log"):
        reopen(tmp_path)


def test_the_directory_is_private_and_locked_within_the_process(tmp_path: Path) -> None:
    directory = tmp_path / "data"
    storage, _ = reopen(directory)

    with pytest.raises(DataDirectoryInUse, match=str(directory)):
        reopen(directory)
    storage.close()
    recover(directory)

    assert stat.S_IMODE(directory.stat().st_mode) == 0o700
    assert {0o600} == {stat.S_IMODE(path.stat().st_mode) for path in directory.iterdir()}


@pytest.mark.long
def test_second_process_is_rejected_until_the_first_dies(tmp_path: Path) -> None:
    """Known bug 64. SIGKILL must free the directory: the lock belongs to the process."""
    script = (
        "import sys; from pathlib import Path; from mufakat_server.raft.storage import open_storage\n"
        "storage, _ = open_storage(Path(sys.argv[1])); print('open', flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [sys.executable, "-c", script, str(tmp_path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as holder:
        try:
            assert holder.stdout is not None
            assert holder.stdout.readline() == "open\n"

            with pytest.raises(DataDirectoryInUse):
                open_storage(tmp_path)
        finally:
            holder.kill()

    storage, _ = open_storage(tmp_path)
    storage.close()
