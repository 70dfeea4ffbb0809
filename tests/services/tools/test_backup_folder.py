"""Tests which backups `--keep` deletes, and which one a restore takes from the folder."""

import gzip
import shutil
from itertools import count
from pathlib import Path

import pytest

from mufakat_server.raft.admission.group_identity import founded_group_id, given_group_id, restored_group_id
from mufakat_server.services.tools.launcher.errors import ClusterError
from mufakat_server.services.tools.launcher.recovery.backup_archive import verify_all
from mufakat_server.services.tools.launcher.recovery.backup_files import delete_partial
from mufakat_server.services.tools.launcher.recovery.backup_folder import NAME_PATTERN, delete_older
from mufakat_server.services.tools.launcher.recovery.backup_input import readable
from mufakat_server.services.tools.launcher.recovery.temporary_files import in_use
from tests.services.backups import archive_of, backup_of
from tests.services.tools.commands import run, told

OLD, NEW = founded_group_id(), founded_group_id()


@pytest.fixture
def nightly(tmp_path, tmp_path_factory, monkeypatch):
    """Adds a backup to `tmp_path`, in which the groups have these identities, and keeps two."""
    monkeypatch.setenv("MUFAKAT_HOME", str(tmp_path_factory.mktemp("home")))
    days = count(1)

    def back_up(lock, cache=OLD, *, is_empty=False):
        day, group_ids = next(days), {"lock": lock, "cache": cache}
        file = tmp_path / f"mufakat-202601{day:02}T000000Z.zip"
        file.write_bytes(
            archive_of(group_ids, backup=lambda it: backup_of(it, group_ids[it], index=day, is_empty=is_empty))
        )
        delete_older(file, keep=2, earlier={*tmp_path.iterdir()})
        return file

    return back_up


@pytest.mark.parametrize(
    ("before", "after"),
    [(OLD, NEW), ("", NEW), (given_group_id(), ""), (restored_group_id(1), NEW)],
    ids=["usual", "old release before", "old release after", "restored before"],
)
def test_last_backup_of_a_lost_group_stays_and_the_user_must_choose(nightly, tmp_path, capsys, before, after):
    files = [nightly(group_id) for group_id in (before, before, after, after, after, after)]
    text = f"{files[1]} is the last backup of an earlier group identity of `lock`."

    refused, verified = run("restore", tmp_path), run("verify-backup", tmp_path)

    assert sorted(tmp_path.iterdir()) == [files[1], *files[-2:]]
    assert capsys.readouterr().err.count(text) == 4
    assert refused.exit_code == 3 and text in told(refused) and str(files[-1]) in told(refused)
    assert verified.exit_code == 0 and text in verified.stderr
    assert run("restore", tmp_path, "--group", "cache").exit_code == 0
    assert run("restore", files[1], "--group", "lock").exit_code == 0


def test_archive_of_the_first_format_is_protected(nightly, tmp_path):
    stored = shutil.copy(Path(__file__).with_name("archive.zip"), tmp_path / "mufakat-20200101T000000Z.zip")

    files = [nightly(NEW) for _ in range(3)]

    assert sorted(tmp_path.iterdir()) == [stored, *files[1:]]


def test_group_that_gets_its_first_identity_is_not_new(nightly, tmp_path, capsys):
    files = [nightly(group_id) for group_id in ("", *[given_group_id()] * 2)]

    assert (sorted(tmp_path.iterdir()), capsys.readouterr().err) == (files[1:], "")


@pytest.mark.parametrize("is_last", [True, False])
def test_last_backup_before_a_restore_stays_unless_it_was_restored(nightly, tmp_path, is_last):
    first, last = nightly(OLD), nightly(OLD)
    group_id = restored_group_id(verify_all(last if is_last else first)[0].checksum)
    for _ in range(3):
        nightly(group_id)

    result = run("restore", tmp_path, "--group", "lock")

    assert (last.exists(), result.exit_code, "Warning" in result.stderr) == (not is_last, 0, not is_last)


def test_series_of_empty_groups_neither_fills_the_folder_nor_replaces_the_data(nightly, tmp_path):
    nightly(NEW, is_empty=True)
    good = nightly(OLD)

    files = [nightly(founded_group_id(), is_empty=True) for _ in range(9)]

    assert sorted(tmp_path.iterdir()) == [good, *files[-3:]]


def damage(file, offset):
    data = bytearray(file.read_bytes())
    data[offset] ^= 1
    file.write_bytes(data)


def test_damaged_last_backup_does_not_take_the_place_of_an_intact_one(nightly):
    intact, damaged = nightly(OLD), nightly(OLD)
    damage(damaged, verify_all(damaged)[0].span[-1])

    nightly(NEW)
    nightly(NEW)

    assert intact.exists() and not damaged.exists()


@pytest.mark.parametrize(("position", "exit_code"), [(-1, 3), (0, 0)], ids=["end", "header"])
def test_only_backup_of_a_lost_group_stays_if_another_group_in_it_is_damaged(nightly, tmp_path, position, exit_code):
    only = nightly(OLD)
    damage(only, verify_all(only)[1].span[position])

    nightly(NEW)
    nightly(NEW)
    result = run("restore", tmp_path)

    assert only.exists() and result.exit_code == exit_code and str(only) in result.stderr


@pytest.mark.parametrize("is_newest", [True, False])
def test_compressed_backup_is_not_skipped_silently(nightly, tmp_path, is_newest):
    file = [nightly(OLD), nightly(OLD)][is_newest]
    file.with_suffix(".zip.gz").write_bytes(gzip.compress(file.read_bytes()))
    assert run("verify-backup", tmp_path).stderr == ""
    file.unlink()

    result = run("restore", tmp_path)

    assert result.exit_code == (3 if is_newest else 0) and f"{file}.gz" in result.stderr


@pytest.mark.parametrize("group_id", [OLD, NEW], ids=["same", "other"])
def test_complete_backup_deletes_an_incomplete_one_of_the_same_identity(nightly, tmp_path, group_id):
    incomplete = tmp_path / "mufakat-latest.zip.without-cache"
    incomplete.write_bytes(archive_of(["lock"], backup=lambda group: backup_of(group, OLD)))

    nightly(group_id)

    assert incomplete.exists() == (group_id != OLD)


def test_retention_deletes_only_its_own_old_files_and_never_the_new_one(tmp_path):
    dated = [tmp_path / f"mufakat-202{year}0101T000000Z.zip" for year in range(1, 5)]
    others = [tmp_path / name for name in ("lock.3", "mufakat-mine.zip", f"{dated[0].name}.1.partial")]
    killed = tmp_path / f"{dated[0].name}.2.partial"
    for file in (*dated, *others, killed):
        file.write_bytes(archive_of())

    with in_use(others[2]):
        delete_partial(tmp_path, NAME_PATTERN)
    # The clock was set back, so the new file has an early name.
    delete_older(dated[1], keep=2, earlier=dated)

    assert {*tmp_path.iterdir()} == {dated[1], dated[3], *others}
    with readable(str(tmp_path)) as newest:
        assert newest == dated[3]


def test_overlapping_commands_do_not_delete_each_others_backups(tmp_path, tmp_path_factory, monkeypatch):
    old, slow, fast, later = (tmp_path / f"mufakat-202{year}0101T000000Z.zip" for year in range(1, 5))
    old.write_bytes(archive_of())
    names = (each.name for each in (slow, fast, later))

    def back_up():
        assert run("backup", "--keep", "1", tmp_path).exit_code == 0

    def take_backup(context, group, target, **options):
        if target == slow:
            back_up()
        target.write_bytes(archive_of())
        return []

    monkeypatch.setenv("MUFAKAT_HOME", str(tmp_path_factory.mktemp("home")))
    monkeypatch.setattr("mufakat_server.services.cli.backups.dated_name", lambda: next(names))
    monkeypatch.setattr("mufakat_server.services.cli.backups.take_backup", take_backup)

    back_up()
    assert {*tmp_path.iterdir()} == {slow, fast}
    back_up()
    assert {*tmp_path.iterdir()} == {later}


def test_retention_keeps_a_backup_with_a_group_that_the_new_one_lacks(tmp_path):
    old, new = (tmp_path / f"mufakat-202{year}0101T000000Z.zip" for year in (1, 2))
    old.write_bytes(archive_of())
    new.write_bytes(archive_of(["lock"]))

    with pytest.raises(ClusterError, match="also has cache, queue"):
        delete_older(new, keep=1, earlier=[old])
    assert old.exists()
