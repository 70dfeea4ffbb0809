"""Tests that `backup`, `restore`, `recover` and `wal` carry and check the payloads that a queue keeps on disk."""

import errno
import os
import socket
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import patch
from zlib import crc32

import pytest

from mufakat_server.raft.payload_refs import Payload, page_of, ref_of
from mufakat_server.raft.storage import CorruptSnapshot, payloads
from mufakat_server.raft.storage.backup import BackupEncoder, backup_chunks, backup_payloads, verify_backup
from mufakat_server.raft.storage.files import REAL_FILES, RealFile
from mufakat_server.raft.storage.payload_file import write_payload_file
from mufakat_server.services.queue.replicated.model.commands import Cancel
from mufakat_server.services.tools.launcher.errors import ClusterError
from mufakat_server.services.tools.launcher.node_client import NodeClient
from mufakat_server.services.tools.launcher.recovery.backups import back_up_disk, download_backup
from mufakat_server.services.tools.offline import payloads as offline_payloads
from mufakat_server.services.tools.offline.restore import load_backup, write_group
from mufakat_server.services.tools.offline.verification import verify_with_payloads
from tests.collisions import FREE_LETTERS, with_checksum
from tests.services.payload_disks import QueueDisk, damage_payload, payload_files, sent, stored_in
from tests.services.tools.commands import content_of, restore, run, told

pytestmark = pytest.mark.long

ALL = sent(range(1, 16))


@pytest.fixture(autouse=True)
def small_files(monkeypatch):
    monkeypatch.setattr(payloads, "FILE_BYTES", 2_500)


@pytest.fixture
def disk(tmp_path):
    """Twelve payloads are in three files, and three more are only in the log."""
    return QueueDisk(tmp_path / "node1" / "data" / "queue").send(12).snapshot().send(3)


def recover(disk):
    result = run("recover", disk.directory, "--yes")
    assert result.exit_code == 0, told(result)
    return told(result)


# Backup and restore


def test_an_offline_backup_and_its_restore_carry_the_payloads_of_files_and_log(disk, tmp_path):
    before = content_of(disk.directory)

    (backup,) = back_up_disk(disk.directory, "", tmp_path / "a.backup")
    restored = restore(backup.path, tmp_path / "new")

    assert content_of(disk.directory) == before
    assert backup.size > sum(map(len, ALL.values()))
    assert (stored_in(restored), len(payload_files(restored))) == (ALL, 4)
    assert "manifest with 15 payloads" in told(run("wal", "verify", restored))


def test_a_local_restore_reads_the_backup_twice_with_bounded_memory_and_shares_no_file(tmp_path, monkeypatch):
    monkeypatch.setattr(payloads, "FILE_BYTES", 200_000)
    monkeypatch.setattr(offline_payloads, "BACKUP_RECORD_BYTES", 100_000)
    monkeypatch.setenv("MUFAKAT_HOME", str(tmp_path / "home"))
    source = QueueDisk(tmp_path / "queue").send(200, 50_000).snapshot().directory
    file = back_up_disk(source, "", tmp_path / "a.backup")[0].path
    run("restore", "--abandon")  # Imports the modules, which would count as memory.
    sizes, read = [], RealFile.read

    def counting(self, offset, size):
        data = read(self, offset, size)
        sizes.append(len(data) if self.path == file else 0)
        return data

    tracemalloc.start()
    try:
        with patch.object(RealFile, "read", counting):
            result = run("restore", file, "--topology", "combined")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    folders = list((tmp_path / "home").glob("combined/*/data/queue"))
    assert result.exit_code == 0, told(result)
    assert [stored_in(each) for each in folders] == 3 * [sent(range(1, 201), 50_000)]
    assert {path.stat().st_nlink for each in folders for path in payload_files(each)} == {1}
    # The reader fetches the incomplete record at the end of each block again.
    assert sum(sizes) < 2.9 * file.stat().st_size
    assert peak < file.stat().st_size / 3


def test_a_restore_publishes_nothing_if_the_backup_lacks_a_payload_of_the_state(disk, tmp_path):
    (whole,) = back_up_disk(disk.directory, "", tmp_path / "a.backup")
    kept = list(backup_payloads(whole.path))[:-1]
    encoder = BackupEncoder(whole.head, whole.meta, [page_of([each[:2] for each in kept])])
    start = [encoder.begin(), *encoder.pages(), *map(encoder.chunk, backup_chunks(whole.path))]
    (tmp_path / "b.backup").write_bytes(b"".join([*start, encoder.payloads(kept), encoder.end()]))
    (tmp_path / "new").mkdir()

    with pytest.raises(CorruptSnapshot, match="the payload of message 15 is missing"):
        write_group(load_backup(tmp_path / "b.backup"), tmp_path / "new" / "queue", voters=["node1"])

    assert os.listdir(tmp_path / "new") == []


def test_a_backup_with_state_after_its_payloads_is_rejected(disk, tmp_path):
    """`backup_chunks` stops at the first payload, so it would miss that state."""
    (whole,) = back_up_disk(disk.directory, "", tmp_path / "a.backup")
    encoder = BackupEncoder(whole.head, whole.meta, whole.manifest)
    start = [encoder.begin(), *encoder.pages(), encoder.payloads(list(backup_payloads(whole.path)))]
    (tmp_path / "b.backup").write_bytes(b"".join([*start, encoder.chunk(b"late"), encoder.end()]))

    with pytest.raises(CorruptSnapshot, match="follows the payloads"):
        verify_backup(tmp_path / "b.backup")


def test_an_offline_backup_names_a_damaged_payload_and_writes_nothing(disk, tmp_path):
    damage_payload(disk.directory, 6)

    result = run("backup", "--data-dir", disk.directory, tmp_path / "a.backup")

    assert result.exit_code == 1 and "the payload of message 6 is damaged or missing" in told(result)
    assert list(tmp_path.glob("a.backup*")) == []


def test_a_download_that_the_node_aborts_says_so_and_keeps_the_old_file(tmp_path):
    file = tmp_path / "a.backup"
    file.write_bytes(b"old")

    def abort(server):
        with server.accept()[0] as connection:
            connection.recv(65_536)
            connection.sendall(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n8\r\nMUFAKBAK\r\n")

    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        server.settimeout(30)
        pool.submit(abort, server)
        with pytest.raises(ClusterError, match=r"No backup was written: .* closed the connection"):
            download_backup(NodeClient(server.getsockname()), "queue", file)

    assert (os.listdir(tmp_path), file.read_bytes()) == (["a.backup"], b"old")


def test_data_of_log_version_13_gets_no_payload_file_and_no_format_3(tmp_path):
    disk = QueueDisk(tmp_path / "node1" / "data" / "queue", version=13).send(12).snapshot().send(3)

    file = back_up_disk(disk.directory, "", tmp_path / "a.backup")[0].path
    restored = restore(file, tmp_path / "new")
    recover(disk)

    for directory in (restored, disk.directory):
        assert (stored_in(directory), payload_files(directory)) == (ALL, [])
        assert {path.read_bytes()[8] for path in (file, *directory.glob("0*"))} <= {1, 2}


# Recovery


def test_a_recovery_links_the_payload_files_and_adds_the_payloads_of_the_log(disk):
    output = recover(disk)

    assert stored_in(disk.directory) == ALL and "damaged" not in output
    assert [path.stat().st_nlink for path in payload_files(disk.directory)] == [2, 2, 2, 1]
    assert run("wal", "verify", disk.directory).exit_code == 0


def test_a_recovery_without_a_snapshot_uses_no_file_of_an_earlier_group(tmp_path):
    disk, ours = QueueDisk(tmp_path / "node1" / "data" / "queue").send(1), sent([1])[1]
    twin = (
        b'"%s"' % with_checksum("x" * (len(ours) - 2 - FREE_LETTERS), crc32(ours), before=b'"', after=b'"').encode()
    )
    write_payload_file(REAL_FILES, disk.directory, 1, [Payload(1, ref_of(ours), twin)])

    recover(disk)

    assert ref_of(twin) == ref_of(ours) and stored_in(disk.directory) == {1: ours}


def test_a_recovery_without_hard_links_copies_the_files_around_a_bad_sector(tmp_path):
    disk = QueueDisk(tmp_path / "node1" / "data" / "queue").send(4, 20_000).snapshot()
    [bad], read = payload_files(disk.directory), RealFile.read

    def failing(self, offset, size):
        if self.path == bad and offset <= 30_000 < offset + size:
            raise OSError(errno.EIO, "Input/output error")
        return read(self, offset, size)

    with patch("os.link", side_effect=OSError(errno.EPERM, "no links")), patch.object(RealFile, "read", failing):
        output = recover(disk)

    assert stored_in(disk.directory) == sent(range(1, 5), 20_000) | {2: None}
    assert "(message ids: 2)" in output


def test_a_recovery_keeps_and_names_the_messages_with_damaged_payloads(disk):
    damaged = damage_payload(disk.directory, 2)
    payload_files(disk.directory)[2].unlink()

    output = recover(disk)

    assert stored_in(disk.directory) == ALL | dict.fromkeys((2, 9, 10, 11, 12))
    assert f"1 payload is damaged in {damaged.name} (message ids: 2)" in output
    assert output.index("(message ids: 9, 10, 11, 12)") < output.index("will be the only member")


def test_a_recovery_prefers_the_log_to_a_damaged_file(disk):
    disk.snapshot(is_finished=False)
    damage_payload(disk.directory, 14)

    assert "damaged" not in recover(disk)
    assert stored_in(disk.directory) == ALL


# wal verify and wal dump


def test_verify_reports_damaged_and_missing_payloads(disk):
    intact = run("wal", "verify", disk.directory)
    damage_payload(disk.directory, 1)
    damaged = damage_payload(disk.directory, 3)
    payload_files(disk.directory)[1].unlink()

    result = run("wal", "verify", disk.directory.parent)

    assert (intact.exit_code, result.exit_code) == (0, 1)
    assert f"2 payloads are damaged in {damaged.name} (message ids: 1, 3)" in told(result)
    assert "4 payloads are missing" in told(result) and "(message ids: 5, 6, 7, 8)" in told(result)
    assert "DAMAGED" in told(result) and "mufakat repair NODE" in told(result)


@pytest.mark.parametrize("change", ["a drain", "a compaction"])
def test_verify_ignores_the_files_that_a_node_deletes_meanwhile(disk, change):
    last, shown = payload_files(disk.directory)[-1], []

    def progress(done, total):
        if not shown and change == "a drain":
            disk.run(Cancel((9, 10, 11, 12))).snapshot()
        elif not shown:
            last.rename(last.with_name("0000000000000009.payloads"))
        shown.append(done / total)

    verification = verify_with_payloads(disk.directory, progress)

    assert verification.ok and not last.exists()
    assert shown[:3] == [1 / 3, 2 / 3, 1]


def test_verify_reads_the_log_again_if_a_node_deletes_its_snapshot_meanwhile(disk):
    [snapshot], create = disk.directory.glob("*.snapshot"), RealFile.__init__
    opened = []

    def opening(self, path, flags):
        opened.append(path)
        # The first read checks all snapshot files. The second read follows the read of the log.
        if path == snapshot and opened.count(path) == 2:
            disk.snapshot().send(1).snapshot()
        create(self, path, flags)

    with patch.object(RealFile, "__init__", opening):
        result = run("wal", "verify", disk.directory)

    assert result.exit_code == 0 and "manifest with 16 payloads" in told(result)


def test_after_a_fallback_verify_reports_only_the_payloads_that_the_replay_keeps(disk):
    disk.run(Cancel((1, 2, 3, 4))).snapshot()
    max(disk.directory.glob("*.snapshot")).write_bytes(b"damaged")

    harmless = run("wal", "verify", disk.directory)
    damage_payload(disk.directory, 5)
    damaged = run("wal", "verify", disk.directory)

    assert harmless.exit_code == 0 and "replaces the damaged" in told(harmless)
    assert damaged.exit_code == 1 and "(message ids: 5)" in told(damaged) and "missing" not in told(damaged)


def test_dump_describes_payload_files_and_manifests(disk):
    payload_files(disk.directory)[2].write_bytes(b"damaged")

    output = told(run("wal", "dump", disk.directory))

    assert "0000000000000002.payloads: 4 payloads of 2408 bytes, message ids 5 to 8" in output
    assert "manifest with 12 payloads of 7224 bytes" in output
    assert "the list of payloads is damaged" in output and "<0000" not in output
