"""Tests backups of several groups in one file, and their verification."""

import gc
import gzip
import io
import lzma
import zipfile
from itertools import product
from pathlib import Path

import pytest
from click.testing import CliRunner

from mufakat_server.raft.storage import StorageError
from mufakat_server.services.cli.main import main
from mufakat_server.services.tools.launcher.recovery import restoring
from mufakat_server.services.tools.launcher.recovery.backup_archive import verify_all, write_archive
from mufakat_server.services.tools.offline.restore import group_id_of
from tests.services.backups import archive_of, backup_in, backup_of

GROUPS = ("lock", "queue", "cache")


class Pipe(io.BytesIO):
    """`zipfile` writes other headers to a stream that cannot seek."""

    def seek(self, *_):
        raise OSError


@pytest.fixture
def archive(tmp_path):
    (tmp_path / "all.zip").write_bytes(archive_of())
    return tmp_path / "all.zip"


@pytest.fixture
def run(tmp_path):
    environ = {"MUFAKAT_HOME": str(tmp_path / "home")}
    return lambda *words, **options: CliRunner().invoke(main, [*map(str, words)], env=environ, **options)


@pytest.mark.parametrize("kind", [io.BytesIO, Pipe])
def test_members_are_the_backups_of_single_groups(tmp_path, kind):
    file = tmp_path / "all.zip"
    file.write_bytes(archive_of(kind=kind))

    assert tuple(each.head.group for each in verify_all(file)) == GROUPS
    with zipfile.ZipFile(file) as members:
        assert [members.read(f"{group}.backup") for group in GROUPS] == [*map(backup_of, GROUPS)]


def test_stored_archive_of_the_first_format_is_restored(run):
    """Never write this file again: it stands for the archives that users have."""
    stored = Path(__file__).with_name("archive.zip")

    assert [each.checksum for each in verify_all(stored)] == [3707156220, 942953956, 3936241077]
    assert run("restore", stored).output.count("Restored on") == 3


@pytest.mark.long
@pytest.mark.parametrize("step", [23, pytest.param(1, marks=pytest.mark.nightly)])
def test_no_changed_byte_and_no_truncation_loses_a_group_unnoticed(archive, step):
    def content():
        return [(each.head, each.checksum) for each in verify_all(archive)]

    whole, expected = archive.read_bytes(), content()
    flips = product(range(0, len(whole), step), (1, 255))
    changed = (whole[:at] + bytes([whole[at] ^ bits]) + whole[at + 1 :] for at, bits in flips)
    for data in (*changed, *(whole[:end] for end in range(0, len(whole), 7 * step))):
        archive.write_bytes(data)
        try:
            found = content()
        except StorageError:
            continue
        assert len(data) == len(whole) and found == expected


def test_archive_whose_download_fails_is_invalid(tmp_path):
    def failing():
        yield backup_of("queue")
        raise ConnectionError

    output = Pipe()
    with pytest.raises(ConnectionError):
        write_archive(output, {"lock": [backup_of("lock")], "queue": failing()})
    gc.collect()
    (tmp_path / "piped.zip").write_bytes(output.getvalue())

    with pytest.raises(StorageError, match="incomplete"):
        verify_all(tmp_path / "piped.zip")


def test_verification_reads_files_of_both_formats_and_standard_input(run, archive, tmp_path):
    assert run("verify-backup", archive).output.count(" at index 99") == 3
    assert run("verify-backup", backup_in(tmp_path, "lock")).output.count(" at index 99") == 1
    assert "intact" in run("verify-backup", "-", input=archive.read_bytes()).output
    assert run("verify-backup", "-", input=archive.read_bytes()[:-30]).exit_code == 1
    assert run("verify-backup", "-", input=b"").exit_code == 1
    assert run("verify-backup", tmp_path / "missing").exit_code == 2


def test_compressed_archive_is_rejected_with_advice(run, tmp_path):
    with zipfile.ZipFile(tmp_path / "packed.zip", "w", zipfile.ZIP_DEFLATED) as packed:
        packed.writestr("lock.backup", backup_of("lock"))

    assert "unzip it" in run("verify-backup", tmp_path / "packed.zip").output


def test_local_restore_checks_all_groups_before_it_writes_one(run, archive, tmp_path):
    folder = tmp_path / "home" / "combined" / "node2" / "data"
    (folder / "cache").mkdir(parents=True)
    (folder / "cache" / "something").touch()

    assert run("restore", archive, "--topology", "combined").exit_code == 3
    assert [*(tmp_path / "home").glob("*/*/data/lock")] == []
    assert run("restore", archive, "--topology", "combined", "--group", "lock").exit_code == 0
    assert group_id_of(folder / "lock") and not (folder / "queue").exists()


def test_interrupted_local_restore_continues_with_the_other_groups(run, archive, tmp_path, monkeypatch):
    folder, write = tmp_path / "home" / "combined" / "node1" / "data", restoring.write_group

    def fail_at_the_queue(group, *folders, **options):
        if group.backup.head.group == "queue":
            raise OSError(28, "No space left on device")
        return write(group, *folders, **options)

    with monkeypatch.context() as patch:
        patch.setattr(restoring, "write_group", fail_at_the_queue)
        assert run("restore", archive, "--topology", "combined").exit_code == 1
    group_id = group_id_of(folder / "lock")

    assert run("restore", archive, "--topology", "combined").exit_code == 0
    assert group_id_of(folder / "lock") == group_id and all(group_id_of(folder / group) for group in GROUPS)


def test_backup_of_a_disk_with_several_groups_goes_to_standard_output(run, archive, tmp_path, capfdbinary):
    into = ("--data-dir", tmp_path / "data", "--cluster", "node1=127.0.0.1:8000")
    assert "Choose one with `--group`" in run("restore", archive, *into).output
    for group in ("lock", "cache"):
        assert run("restore", archive, "--group", group, *into).exit_code == 0

    main(["backup", "--data-dir", str(tmp_path / "data"), "-"], standalone_mode=False)

    output = capfdbinary.readouterr()
    archive.write_bytes(output.out)
    assert [each.head.group for each in verify_all(archive)] == ["lock", "cache"]
    assert b"state of one disk" in output.err
    assert output.err.endswith(b"The backup is complete and was written to standard output.\n")


def test_restore_states_its_effects(run, archive, tmp_path):
    into = ("--group", "lock", "--data-dir", tmp_path / "data", "--cluster", "node1=127.0.0.1:8000")

    output = run("restore", archive, "--topology", "combined").output

    assert all(text in output for text in ("Later locks are free", "`ttl` and `delay` do not count", "Schedules"))
    assert "Later locks are free" in run("restore", archive, *into).output


def test_gzipped_backup_is_read_from_a_file_and_from_standard_input(run, archive):
    packed = gzip.compress(archive.read_bytes())
    archive.write_bytes(packed)

    restored = run("restore", archive, "--topology", "combined").output
    verified = run("verify-backup", "-", input=gzip.compress(backup_of("lock"))).output

    assert restored.count("Restored on") == restored.count(f"{archive}: group") == 3
    assert verified.startswith("standard input: group lock") and "intact" in verified
    for damaged in (packed[:-9], packed[:-8] + bytes(8), packed[:10] + b"\xff" * 99):
        assert "gzip data is incomplete or damaged" in run("verify-backup", "-", input=damaged).output


@pytest.mark.parametrize(
    "content", [b"", b"other text " * 99, archive_of(["lock"])[:-30], backup_of("lock")], ids=len
)
def test_errors_name_the_given_backup_and_not_its_temporary_copy(run, archive, content):
    archive.write_bytes(packed := gzip.compress(content))

    for file, shown in ((archive, str(archive)), ("-", "standard input")):
        result = run("restore", file, "--topology", "combined", "--group", "queue", input=packed)

        assert result.exit_code and shown in result.output and "/" not in result.output.replace(shown, "")


def test_interrupted_restore_names_the_gzipped_file_and_not_its_temporary_copy(run, archive, tmp_path, monkeypatch):
    archive.write_bytes(gzip.compress(backup_of("lock")))
    monkeypatch.setattr(restoring, "remove_journal", lambda _: None)

    run("restore", archive, "--topology", "combined")

    assert f"mufakat restore {archive} " in str(restoring.read_journal(tmp_path / "home"))


@pytest.mark.parametrize("console", ["cp437", "utf-8"])
@pytest.mark.parametrize("encoding", ["utf-16", "utf-8", "utf-8-sig", "ascii"])
def test_backup_that_powershell_has_treated_as_text_is_explained(run, console, encoding):
    for data in (archive_of(["lock"]), backup_of("lock"), gzip.compress(backup_of("lock"))):
        text = data.decode(console, "replace").replace("\n", "\r\n") + "\r\n"

        result = run("verify-backup", "-", input=text.encode(encoding, "replace"))

        assert result.exit_code == 1 and "PowerShell" in result.output


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (lzma.compress, "compressed with xz"),
        (lambda data: b"Note\n" + data, "5 other bytes before the backup"),
        (lambda data: b"", "is empty"),
        (lambda data: data[:-30], "incomplete or damaged"),
        (lambda data: b"other text " * 99, "not a backup file"),
    ],
)
def test_other_changes_are_not_blamed_on_powershell(run, change, cause):
    assert cause in run("verify-backup", "-", input=change(archive_of(["lock"]))).output
