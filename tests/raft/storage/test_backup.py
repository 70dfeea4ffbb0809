"""Tests that backup files round-trip, and that damaged files are rejected before any data is used."""

from pathlib import Path

import pytest

from mufakat_server.common.settings.parsers import CLUSTER_ID_LENGTH_MAX
from mufakat_server.raft.storage import CorruptSnapshot, UnknownFormat
from mufakat_server.raft.storage.backup import BackupEncoder, BackupHead, backup_chunks, verify_backup
from mufakat_server.raft.storage.record import (
    BACKUP_MAGIC,
    FILE_HEADER_BYTES,
    FORMAT_VERSION,
    RECORD_BYTES_MIN,
    decode_file_header,
    read_record,
)
from tests.raft.storage.builders import meta

HEAD = BackupHead(1_700_000_000_000, "lock", "node1", "0.1.0", "c-7f3a")
CHUNKS = [b"first chunk", b"", b"second " * 50]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    path = tmp_path / "lock.backup"
    path.write_bytes(b"".join(BackupEncoder(HEAD, meta(7)).pieces(CHUNKS)))
    return path


def test_backup_round_trips_with_its_origin(path: Path) -> None:
    found = verify_backup(path)

    assert (found.head, found.meta, found.end.chunks) == (HEAD, meta(7), 3)
    assert list(backup_chunks(path)) == CHUNKS


@pytest.mark.long
def test_truncated_or_modified_backup_is_rejected(path: Path) -> None:
    """Known bug 59. An interrupted download must not be accepted as a backup."""
    whole = path.read_bytes()
    truncated = [whole[:at] for at in range(len(whole))]
    changed = [whole[:at] + bytes((whole[at] ^ 0x55,)) + whole[at + 1 :] for at in range(len(whole))]
    for spoilt in (*truncated, *changed, whole + b"x"):
        # A new file is faster, because ext4 flushes a file that is truncated and written again.
        path.unlink()
        path.write_bytes(spoilt)
        with pytest.raises((CorruptSnapshot, UnknownFormat)):
            verify_backup(path)


def test_backup_of_a_newer_format_is_reported_as_such(path: Path) -> None:
    content = bytearray(path.read_bytes())
    content[8] = FORMAT_VERSION + 1
    path.write_bytes(content)

    with pytest.raises(UnknownFormat, match=f"has format {FORMAT_VERSION + 1}"):
        verify_backup(path)


def test_earlier_release_can_read_the_header_and_ignores_the_cluster_id(path: Path) -> None:
    """That release reads three strings and ignores the rest. The record must fit into its first read of the file."""
    texts = ("cache", "n" * 64, "10.100.1000")
    path.write_bytes(BackupEncoder(BackupHead(7, *texts, "x" * CLUSTER_ID_LENGTH_MAX), meta(7)).begin())

    raw = path.read_bytes()[: FILE_HEADER_BYTES + RECORD_BYTES_MIN + 8 + 3 * 256]
    record = read_record(raw, FILE_HEADER_BYTES, decode_file_header(raw, BACKUP_MAGIC, str(path)))

    assert record is not None
    assert record.body[8:].startswith(b"".join(bytes((len(text),)) + text.encode() for text in texts))
