"""Tests that a backup file is written atomically, replaces only a regular file and leaves no temporary file."""

import errno
import fcntl
import os
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.errors import ClusterError, UsageError
from mufakat_server.services.tools.launcher.home import Home
from mufakat_server.services.tools.launcher.recovery.backup_files import check_target, write_backup
from mufakat_server.services.tools.launcher.recovery.backups import take_backup
from tests.services.backups import backup_of


def interrupted() -> Iterator[bytes]:
    yield backup_of("lock")[:100]
    raise KeyboardInterrupt


def never() -> Iterator[bytes]:
    raise AssertionError("the backup was requested before the target file was checked")
    yield b""


def device(path: Path) -> None:
    """Creates a device file like /dev/null."""
    try:
        os.mknod(path, 0o20666, os.makedev(1, 3))
    except PermissionError:
        pytest.skip("making a device is not allowed here")


@pytest.mark.parametrize(
    ("make", "kind"),
    [
        (os.mkdir, "a folder"),
        (os.mkfifo, "a named pipe"),
        (lambda path: path.symlink_to("elsewhere"), "a symbolic link"),
        (lambda path: socket.socket(socket.AF_UNIX).bind(str(path)), "a socket"),
        (device, "a device"),
    ],
)
def test_a_target_that_is_not_a_regular_file_is_rejected_before_any_request(make, kind, tmp_path, monkeypatch):
    """A backup to /dev/null must not replace the device."""
    monkeypatch.chdir(tmp_path)
    file = Path("file")
    make(file)
    before = os.lstat(file)
    nobody = LauncherContext(Home(tmp_path / "home"), {})

    for attempt in (lambda: write_backup(file, never()), lambda: take_backup(nobody, "lock", file)):
        with pytest.raises(UsageError, match=f"file is {kind}, and a backup can only replace a regular file"):
            attempt()

    assert os.lstat(file) == before
    assert [path.name for path in tmp_path.iterdir()] == ["file"]


def test_an_invalid_target_path_gives_a_short_error(tmp_path):
    (tmp_path / "file").touch()

    with pytest.raises(UsageError, match=r"There is no folder .*/missing\. Create it first, or choose another"):
        write_backup(tmp_path / "missing" / "lock.backup", never())
    with pytest.raises(UsageError, match="file is not a folder"):
        check_target(tmp_path / "file" / "lock.backup")
    with pytest.raises(ClusterError, match="file name too long"):
        check_target(tmp_path / ("x" * 300))


def test_an_unwritable_folder_is_reported_before_any_request(tmp_path, monkeypatch):
    real = os.open

    def refuse(path: object, *rest: object) -> int:
        if str(path).endswith(".partial"):
            raise PermissionError(13, "Permission denied", str(path))
        return real(path, *rest)

    monkeypatch.setattr(os, "open", refuse)
    with pytest.raises(ClusterError) as refused:
        write_backup(tmp_path / "lock.backup", never())

    assert str(refused.value) == f"No backup was written: {tmp_path}: permission denied."
    assert list(tmp_path.iterdir()) == []


def test_only_a_complete_backup_replaces_the_old_file_and_it_gets_mode_600(tmp_path):
    file, whole = tmp_path / "lock.backup", backup_of("lock")
    file.write_bytes(good := backup_of("lock", index=98))

    with pytest.raises(KeyboardInterrupt):
        write_backup(file, interrupted())
    with pytest.raises(ClusterError, match="is incomplete"):
        write_backup(file, [whole[:-1]])
    assert (list(tmp_path.iterdir()), file.read_bytes()) == ([file], good)

    backup = write_backup(file, iter([whole[:100], whole[100:]]))

    assert (backup.path, backup.head.group, file.read_bytes()) == (file, "lock", whole)
    assert file.stat().st_mode & 0o777 == 0o600


def is_folder(descriptor: int) -> bool:
    return stat.S_ISDIR(os.fstat(descriptor).st_mode)


def fail_folder_sync(monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    def fsync(descriptor: int) -> None:
        if is_folder(descriptor):
            raise OSError(code, os.strerror(code))

    monkeypatch.delattr(fcntl, "F_FULLFSYNC", raising=False)
    monkeypatch.setattr(os, "fsync", fsync)


@pytest.mark.parametrize("code", [errno.EINVAL, errno.ENOTSUP, errno.EACCES])
def test_a_backup_succeeds_in_a_folder_that_has_no_sync(tmp_path, monkeypatch, code):
    file, whole = tmp_path / "lock.backup", backup_of("lock")
    file.write_bytes(backup_of("lock", index=98))
    fail_folder_sync(monkeypatch, code)

    write_backup(file, [whole])

    assert ([file], whole) == (list(tmp_path.iterdir()), file.read_bytes())


def test_a_disk_error_after_the_rename_does_not_deny_the_new_file(tmp_path, monkeypatch):
    file, whole = tmp_path / "lock.backup", backup_of("lock")
    fail_folder_sync(monkeypatch, errno.EIO)

    with pytest.raises(ClusterError, match=r"lock\.backup was written, but .*: input/output error"):
        write_backup(file, [whole])

    assert whole == file.read_bytes()


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (0, ["full file", "full folder"]),
        (errno.ENOTSUP, ["full file", "plain file", "full folder", "plain folder"]),
        (errno.EIO, ["full file", "failed"]),
    ],
    ids=["local disk", "network share", "broken disk"],
)
def test_a_backup_on_macos_flushes_the_cache_of_the_drive(tmp_path, monkeypatch, code, expected):
    whole, calls = backup_of("lock"), []

    def sync(descriptor: int, command: int = 0) -> None:
        kind = "full" if command == fcntl.F_FULLFSYNC else "plain"
        calls.append(f"{kind} {'folder' if is_folder(descriptor) else 'file'}")
        if command and code:
            raise OSError(code, os.strerror(code))

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", sync)
    monkeypatch.setattr(os, "fsync", sync)
    try:
        write_backup(tmp_path / "lock.backup", [whole])
    except ClusterError:
        calls.append("failed")

    assert expected == calls
