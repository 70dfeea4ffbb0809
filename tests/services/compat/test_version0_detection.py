"""Tests the detection of logs that only release `fc3f489` has written (log version 0), even across a crash."""

from pathlib import Path
from unittest.mock import patch

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, HardState, SnapshotMeta
from mufakat_server.raft.state_machine import FIRST_VERSION, VERSION_0
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.files import RealFiles
from mufakat_server.raft.storage.incarnation import VERSION_NAME, load_initial_version, save_group_id
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.services.compat.detection import beginning_of
from mufakat_server.services.server import process_file
from mufakat_server.services.server.process_file import PROCESS_NAME, reserve
from mufakat_server.services.tools.offline.disks import load_disk
from mufakat_server.services.tools.offline.restore import write_initial_log

GROUP_ID = "g0006449c1d2e3f-9c0d1e77a1b2"


def write_log(directory: Path) -> None:
    storage, _ = open_storage(directory)
    storage.write([Persist(HardState(1), ())])
    storage.close()


def begun(data_dir: Path, group: str = "lock") -> int:
    return beginning_of(data_dir / group, None)


def test_the_first_start_after_an_upgrade_marks_existing_logs_as_version_0(tmp_path):
    write_log(tmp_path / "lock")

    reserve(tmp_path).close()
    write_log(tmp_path / "queue")
    reserve(tmp_path).close()

    assert (begun(tmp_path), begun(tmp_path, "queue")) == (VERSION_0, FIRST_VERSION)
    # A fresh log removes the marker of the previous log.
    assert load_initial_version(tmp_path / "lock", fresh=True) == begun(tmp_path) == FIRST_VERSION


def test_the_next_start_finishes_the_marking_after_a_crash(tmp_path):
    """The PROCESS file shows that a later release has used the directory, so it must be written last."""
    for group in ("cache", "lock"):
        write_log(tmp_path / group)

    def note_one(data_dir: Path) -> None:
        (data_dir / "cache" / VERSION_NAME).write_text("0\n")
        raise OSError("the machine loses power")

    with patch.object(process_file, "mark_version0_logs", note_one), pytest.raises(OSError, match="loses power"):
        reserve(tmp_path)
    assert not (tmp_path / PROCESS_NAME).exists()
    reserve(tmp_path).close()

    assert (begun(tmp_path, "cache"), begun(tmp_path)) == (VERSION_0, VERSION_0)


def noted_process(data_dir: Path) -> None:
    """Leaves a PROCESS file. `a6f0564` records no log version, but writes this file even if the members never met."""
    (data_dir / PROCESS_NAME).write_text("{}")


def met_members(data_dir: Path) -> None:
    """Leaves only the group identity, as in a copy of the group's folder without the PROCESS file."""
    save_group_id(data_dir / "lock", GROUP_ID)


@pytest.mark.parametrize("leave", [noted_process, met_members])
def test_a_log_that_a6f0564_has_used_follows_the_current_rules(tmp_path, leave):
    write_log(tmp_path / "lock")
    leave(tmp_path)

    reserve(tmp_path).close()

    assert begun(tmp_path) == FIRST_VERSION
    assert not (tmp_path / "lock" / VERSION_NAME).exists()


def test_a_restored_log_that_never_ran_follows_the_current_rules(tmp_path):
    """No node has written a PROCESS file yet, so only the restored snapshot shows that the log is not version 0."""
    restored = Configuration(("node1",), group_id=GROUP_ID.replace("g", "r", 1))
    meta = SnapshotMeta(9, 1, 1_000, restored)
    write_initial_log(tmp_path / "lock", meta, [b"\x91\xc4\x01\x00"])

    reserve(tmp_path).close()

    assert beginning_of(tmp_path / "lock", meta) == FIRST_VERSION


def test_offline_reading_detects_version_0_without_writing(tmp_path):
    write_log(tmp_path / "lock")
    before = sorted(path.name for path in tmp_path.rglob("*"))

    machine = load_disk(read_directory(tmp_path / "lock"), "lock").machine

    assert (machine.begins, machine.version) == (VERSION_0, FIRST_VERSION)
    assert sorted(path.name for path in tmp_path.rglob("*")) == before


def test_unrelated_folders_are_not_read(tmp_path, monkeypatch):
    """The root of a volume has a folder lost+found, which only root may read."""
    write_log(tmp_path / "lock")
    (tmp_path / "lost+found").mkdir()
    names = RealFiles.names

    def checked(files: RealFiles, directory: Path) -> list[str]:
        assert directory.name != "lost+found"
        return names(files, directory)

    monkeypatch.setattr(RealFiles, "names", checked)
    reserve(tmp_path).close()

    assert begun(tmp_path) == VERSION_0
