"""Tests read-only access to a data directory. It changes nothing and excludes a running node."""

import errno
import os
from pathlib import Path

import pytest

from mufakat_server.raft.storage import DataDirectoryInUse, open_storage
from mufakat_server.raft.storage.files import RealFiles
from mufakat_server.raft.storage.reading import reading
from tests.raft.storage.builders import filled


def test_reader_and_running_node_exclude_each_other(tmp_path: Path) -> None:
    filled(tmp_path)
    storage, _ = open_storage(tmp_path)
    with pytest.raises(DataDirectoryInUse), reading(tmp_path):
        pass
    storage.close()

    with reading(tmp_path), reading(tmp_path), pytest.raises(DataDirectoryInUse):
        open_storage(tmp_path)


def test_reading_creates_no_lock_file_and_works_without_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A copy of a disk may have no lock file, and another user's directory cannot be locked."""
    filled(tmp_path)

    def refuse(self: RealFiles, path: Path) -> None:
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))

    with monkeypatch.context() as patch:
        patch.setattr(RealFiles, "lock_shared", refuse)
        with reading(tmp_path) as not_ours:
            pass
    (tmp_path / "LOCK").unlink()
    with reading(tmp_path) as copied:
        pass

    assert not_ours.last_index == copied.last_index == 10
    assert not (tmp_path / "LOCK").exists()
