"""Tests that a command deletes the temporary files of killed commands, and no others."""

import errno
import fcntl
import os
import tempfile

from mufakat_server.services.tools.launcher.recovery.backup_files import replacing
from mufakat_server.services.tools.launcher.recovery.temporary_files import delete_abandoned, temporary_folder


def test_a_folder_is_kept_while_its_command_runs(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    names = ("mufakat-a.deleted-when-unlocked", "mufakat-copy", "mufakat-b.deleted-when-unlocked")
    abandoned, foreign, link = (tmp_path / name for name in names)
    for folder in (abandoned, foreign):
        folder.mkdir()
        (folder / "file").touch()
    link.symlink_to(foreign)

    with temporary_folder() as first, temporary_folder() as second:
        assert {*tmp_path.iterdir()} == {foreign, link, first, second}

    assert (foreign / "file").exists()


def test_only_the_partial_files_of_the_same_target_are_deleted(tmp_path):
    kept = [tmp_path / name for name in ("a1.zip.7.partial", "a[1].zip.mine.partial", "a[1].zip.x.7.partial")]
    for file in (*kept, tmp_path / "a[1].zip.7.partial"):
        file.touch()

    with replacing(tmp_path / "a[1].zip") as output:
        delete_abandoned([tmp_path / output.name])

    assert {*tmp_path.iterdir()} == {*kept, tmp_path / "a[1].zip"}


def test_the_age_decides_on_a_file_system_without_locks(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(fcntl, "flock", refuse)
    old, recent = tmp_path / "a.zip.1.partial", tmp_path / "a.zip.2.partial"
    old.touch()
    recent.touch()
    os.utime(old, (0, 0))

    with replacing(tmp_path / "a.zip"):
        pass

    assert {*tmp_path.iterdir()} == {recent, tmp_path / "a.zip"}
