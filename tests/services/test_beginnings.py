"""Data that only `fc3f489` has written is told from all other, whatever happens when today's program starts first."""

from pathlib import Path
from typing import Any

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, HardState, SnapshotMeta
from mufakat_server.raft.state_machine import EARLIEST_VERSION, FIRST_VERSION
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.files import RealFiles
from mufakat_server.raft.storage.incarnation import VERSION_NAME, keep_life, kept_beginning
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.services import process_file
from mufakat_server.services.offline.disks import load_disk
from mufakat_server.services.offline.restore import write_beginning
from mufakat_server.services.process_file import PROCESS_NAME, reserve
from mufakat_server.services.version0.detection import beginning_of

LIFE = "g0006449c1d2e3f-9c0d1e77a1b2"


def write_log(directory: Path) -> None:
    storage, _ = open_storage(directory)
    storage.write([Persist(HardState(1), ())])
    storage.close()


def begun(data_dir: Path, group: str = "lock") -> int:
    return beginning_of(data_dir / group, None)


def test_the_first_process_of_a_later_release_notes_how_the_logs_began(tmp_path: Path) -> None:
    write_log(tmp_path / "lock")

    reserve(tmp_path).close()
    write_log(tmp_path / "queue")
    reserve(tmp_path).close()

    assert (begun(tmp_path), begun(tmp_path, "queue")) == (EARLIEST_VERSION, FIRST_VERSION)


def test_a_process_that_dies_on_the_way_leaves_it_to_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PROCESS tells that a later release was here, so it comes last."""
    for group in ("cache", "lock"):
        write_log(tmp_path / group)

    def note_one(data_dir: Path) -> None:
        (data_dir / "cache" / VERSION_NAME).write_text("0\n")
        raise OSError("the machine loses power")

    with monkeypatch.context() as patched, pytest.raises(OSError, match="loses power"):
        patched.setattr(process_file, "note_beginnings", note_one)
        reserve(tmp_path)
    assert not (tmp_path / PROCESS_NAME).exists()
    reserve(tmp_path).close()

    assert (begun(tmp_path, "cache"), begun(tmp_path)) == (EARLIEST_VERSION, EARLIEST_VERSION)


def noted_process(data_dir: Path) -> None:
    """As `a6f0564` leaves it, which notes nothing, also where the members of the group have never all met."""
    (data_dir / PROCESS_NAME).write_text("{}")


def met_members(data_dir: Path) -> None:
    """A copy of a group's folder alone."""
    keep_life(data_dir / "lock", LIFE)


@pytest.mark.parametrize("leave", [noted_process, met_members])
def test_a_log_that_a6f0564_has_carried_on_goes_by_the_rules_of_today(tmp_path: Path, leave: Any) -> None:
    write_log(tmp_path / "lock")
    leave(tmp_path)

    reserve(tmp_path).close()

    assert begun(tmp_path) == FIRST_VERSION
    assert not (tmp_path / "lock" / VERSION_NAME).exists()


def test_what_was_restored_and_never_started_goes_by_the_rules_of_today(tmp_path: Path) -> None:
    """No node was there to leave a word of it but the restore itself."""
    restored = Configuration(("node1",), life=LIFE.replace("g", "r", 1))
    meta = SnapshotMeta(9, 1, 1_000, restored)
    write_beginning(tmp_path / "lock", meta, [b"\x91\xc4\x01\x00"])

    reserve(tmp_path).close()

    assert beginning_of(tmp_path / "lock", meta) == FIRST_VERSION


def test_a_log_that_begins_where_another_was_is_a_new_one(tmp_path: Path) -> None:
    write_log(tmp_path / "lock")
    reserve(tmp_path).close()

    assert kept_beginning(tmp_path / "lock", fresh=True) == FIRST_VERSION
    assert begun(tmp_path) == FIRST_VERSION


def test_who_only_reads_a_folder_finds_the_same_and_writes_nothing(tmp_path: Path) -> None:
    write_log(tmp_path / "lock")
    before = sorted(path.name for path in tmp_path.rglob("*"))

    machine = load_disk(read_directory(tmp_path / "lock"), "lock").machine

    assert (machine.begins, machine.version) == (EARLIEST_VERSION, FIRST_VERSION)
    assert sorted(path.name for path in tmp_path.rglob("*")) == before


def test_what_else_is_in_the_data_directory_is_not_looked_at(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The root of a volume has a folder lost+found, which only root may read."""
    write_log(tmp_path / "lock")
    (tmp_path / "lost+found").mkdir()
    names = RealFiles.names

    def checked(files: RealFiles, directory: Path) -> list[str]:
        assert directory.name != "lost+found"
        return names(files, directory)

    monkeypatch.setattr(RealFiles, "names", checked)
    reserve(tmp_path).close()

    assert begun(tmp_path) == EARLIEST_VERSION
