"""Tests how an interrupted restore into a local cluster is resumed or abandoned. `tests/interruptions` kills it."""

import json
import os
import shutil
from pathlib import Path
from unittest.mock import patch

import pytest

from mufakat_server.common.clock import wall_us
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.incarnation import take_incarnation
from mufakat_server.services.tools.launcher.errors import ClusterError, Conflict
from mufakat_server.services.tools.launcher.home import Cluster, Home, Record
from mufakat_server.services.tools.launcher.journals import JOURNAL_NAME, check_finished
from mufakat_server.services.tools.launcher.recovery import restoring
from mufakat_server.services.tools.launcher.recovery.restoring import abandon_restore, restore_cluster
from mufakat_server.services.tools.offline import restore
from mufakat_server.services.tools.offline.restore import group_id_of, is_empty
from tests.services.backups import archive_of, backup_in
from tests.services.tools.commands import run, told

#: Backup files by group.
FILES: dict[str, Path] = {}


@pytest.fixture(scope="module", autouse=True)
def files(tmp_path_factory: pytest.TempPathFactory) -> None:
    for group in ("lock", "queue"):
        FILES[group] = backup_in(tmp_path_factory.mktemp("backups"), group)


def restore_into(home: Path, file: Path | str = "lock", topology: str = "combined") -> None:
    """Restores `file`, which is a path or the name of a group with a sample backup."""
    restore_cluster(Home(home), FILES.get(str(file), Path(file)), topology)


def folders(home: Path, group: str = "lock") -> list[Path]:
    return [home / "combined" / node / "data" / group for node in ("node1", "node2", "node3")]


def published(home: Path) -> list[Path]:
    return [folder for folder in folders(home) if not is_empty(folder)]


def unfinished_restore(home: Path) -> str | None:
    try:
        check_finished(home)
    except ClusterError as error:
        return str(error)
    return None


def interrupt(home: Path, *, after: int, file: Path | str = "lock") -> None:
    """Starts a restore and injects a disk error once `after` folders have their final name."""
    real, done = restore.publish, []

    def broken(draft: Path, directory: Path) -> None:
        if len(done) == after:
            raise OSError(5, "Input/output error", str(draft))
        done.append(real(draft, directory))

    with patch.object(restore, "publish", broken), pytest.raises(ClusterError, match="Repeat the command"):
        restore_into(home, file)


def test_the_journal_of_release_0_3_0_is_resumed_with_the_other_groups(tmp_path):
    archive, home = tmp_path / "all.zip", tmp_path / "home"
    archive.write_bytes(archive_of())
    restore_cluster(Home(home), archive, "combined", group="lock")
    interrupt(home, after=1, file="queue")
    queue = json.loads((home / JOURNAL_NAME).read_text())["groups"]["queue"]
    old = {"group": "queue", "topology": "combined", "file": str(archive), **queue}
    (home / JOURNAL_NAME).write_text(json.dumps(old))
    group_ids = [group_id_of(folders(home, group)[0]) for group in ("lock", "queue")]
    assert f"`mufakat restore {archive} --topology combined`" in unfinished_restore(home)

    restore_into(home, archive)

    found = [{*map(group_id_of, folders(home, group))} for group in ("lock", "queue", "cache")]
    assert found[:2] == [{each} for each in group_ids] and len(found[2] - {""}) == 1
    assert unfinished_restore(home) is None


def test_a_failure_blocks_the_cluster_only_if_a_folder_is_restored(tmp_path):
    interrupt(tmp_path, after=0)
    assert unfinished_restore(tmp_path) is None

    interrupt(tmp_path, after=1)
    assert unfinished_restore(tmp_path) is not None


def test_the_advice_repeats_the_chosen_group(tmp_path):
    failing = patch.object(restoring, "write_group", side_effect=KeyboardInterrupt)
    with failing, pytest.raises(KeyboardInterrupt):
        restore_cluster(Home(tmp_path), FILES["lock"], "combined", group="lock")

    assert "--topology combined --group lock`" in unfinished_restore(tmp_path)


def test_a_finished_restore_of_one_group_is_not_reported_as_a_new_one(tmp_path):
    """Its counters date from the earlier restore."""
    restore_into(tmp_path)

    with pytest.raises(Conflict, match="The group lock has this backup already"):
        restore_into(tmp_path)


def test_abandon_names_the_groups_that_keep_their_data(tmp_path, capsys):
    restore_into(tmp_path)
    interrupt(tmp_path, after=1, file="queue")

    abandon_restore(Home(tmp_path))

    assert "These groups still have data: lock." in capsys.readouterr().out


def test_a_group_that_lacks_a_folder_does_not_count_as_restored(tmp_path):
    """The missing node may have run. It must not get the same group identity again."""
    restore_into(tmp_path)
    shutil.rmtree(folders(tmp_path)[2])

    with pytest.raises(Conflict, match="there is data in"):
        restore_into(tmp_path)


def test_an_unfinished_restore_gives_advice_and_its_journal_has_mode_600(tmp_path, monkeypatch):
    backup = tmp_path / "a file.backup"
    shutil.copy(FILES["lock"], backup)
    monkeypatch.chdir(tmp_path)

    interrupt(tmp_path / "home", after=1, file=Path(backup.name))
    problem = unfinished_restore(tmp_path / "home")

    assert problem is not None
    assert f"To finish it, run `mufakat restore '{backup}' --topology combined`" in problem
    assert "To abandon it, run `mufakat restore --abandon`" in problem
    assert (tmp_path / "home" / JOURNAL_NAME).stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("file", "topology"), [("queue", "combined"), ("lock", "separated")], ids=["another backup", "another topology"]
)
def test_a_second_restore_is_rejected_while_the_first_is_unfinished(file, topology, tmp_path):
    interrupt(tmp_path, after=1)

    with pytest.raises(Conflict, match=r"Another restore has to be finished first\. A restore of the group lock"):
        restore_into(tmp_path, file, topology)

    abandon_restore(Home(tmp_path))
    restore_into(tmp_path, file, topology)


@pytest.mark.long
def test_a_symlinked_folder_is_written_and_emptied_at_its_target(tmp_path):
    home, elsewhere = tmp_path / "home", tmp_path / "other disk"
    elsewhere.mkdir()
    first = folders(home)[0]
    first.parent.mkdir(parents=True)
    first.symlink_to(elsewhere)

    interrupt(home, after=2)
    assert group_id_of(elsewhere) == group_id_of(first) != ""
    abandon_restore(Home(home))
    assert published(home) == [] and is_empty(elsewhere)
    restore_into(home)

    assert first.is_symlink() and group_id_of(elsewhere) == group_id_of(folders(home)[2]) != ""
    assert sorted(path.name for path in tmp_path.iterdir()) == ["home", "other disk"]


@pytest.mark.long
def test_abandon_fails_once_a_node_has_started(tmp_path):
    """The node may have acknowledged writes. The folders of the other nodes are also kept."""
    interrupt(tmp_path, after=2)
    storage, recovered = open_storage(folders(tmp_path)[0])
    take_incarnation(folders(tmp_path)[0], fresh=recovered.fresh)

    def refused(problem: str) -> None:
        with pytest.raises(Conflict, match=problem):
            abandon_restore(Home(tmp_path))
        assert published(tmp_path) == folders(tmp_path)[:2]

    refused("A node is using this data")
    storage.close()
    refused("node1 has already started with the restored data")
    restore_into(tmp_path)
    assert len(set(map(group_id_of, folders(tmp_path)))) == 1


@pytest.mark.long
def test_a_restore_interrupted_over_a_day_ago_must_start_over(tmp_path, monkeypatch):
    """Its numbers may have been issued since then. However, it can still be finished if a node has started on it."""
    interrupt(tmp_path, after=1)
    later_us = wall_us() + restore.GROUP_ID_AGE_US_MAX + 60_000_000
    monkeypatch.setattr(restoring, "wall_us", lambda: later_us)
    monkeypatch.setattr(restore, "wall_us", lambda: later_us)

    with pytest.raises(Conflict, match=r"more than a day ago, so it cannot be resumed\. Run `mufakat restore"):
        restore_into(tmp_path)
    storage, recovered = open_storage(folders(tmp_path)[0])
    take_incarnation(folders(tmp_path)[0], fresh=recovered.fresh)
    storage.close()
    restore_into(tmp_path)

    assert len(set(map(group_id_of, folders(tmp_path)))) == 1


def test_a_named_pipe_is_rejected_without_blocking(tmp_path, monkeypatch):
    monkeypatch.setenv("MUFAKAT_HOME", str(tmp_path / "home"))
    os.mkfifo(tmp_path / "pipe")

    into_cluster = run("restore", tmp_path / "pipe")
    into_node = run("restore", tmp_path / "pipe", "--data-dir", tmp_path / "d", "--cluster", "node1=h:1")

    for result in (into_cluster, into_node):
        assert result.exit_code == 2
        assert told(result) == f"{tmp_path / 'pipe'} is not a regular file. Specify a backup file."


def test_data_from_another_restore_is_neither_overwritten_nor_removed(tmp_path):
    """A folder with a different group identity does not belong to this restore."""
    interrupt(tmp_path / "one", after=1)
    restore_into(tmp_path / "two")
    shutil.copytree(folders(tmp_path / "two")[2], folders(tmp_path / "one")[2], dirs_exist_ok=True)
    other = group_id_of(folders(tmp_path / "one")[2])

    with pytest.raises(Conflict, match=r"there is data in \S+/node3/data/lock\."):
        restore_into(tmp_path / "one")
    abandon_restore(Home(tmp_path / "one"))

    assert [group_id_of(folder) for folder in folders(tmp_path / "one")] == ["", "", other]


def test_an_unreadable_journal_gives_a_short_error(tmp_path, monkeypatch):
    interrupt(tmp_path, after=1)
    monkeypatch.setenv("MUFAKAT_HOME", str(tmp_path))

    for spoilt in ("{", '{"group": "lock"}', "[]"):
        (tmp_path / JOURNAL_NAME).write_text(spoilt)
        for result in (run("restore", "--abandon"), run("restore", "--topology", "combined", FILES["lock"])):
            assert result.exit_code == 1
            assert "restoring.json cannot be read. On every node, move away" in told(result)
        assert "cannot be read" in (unfinished_restore(tmp_path) or "")


def test_the_output_shows_how_to_start_the_cluster(tmp_path, monkeypatch):
    """The restore writes the folders of local mode, so the suggested command must use that mode."""
    monkeypatch.setenv("MUFAKAT_HOME", str(tmp_path))

    nothing, done = run("restore", "--abandon"), run("restore", "--topology", "combined", FILES["lock"])

    assert told(nothing) == "There is no interrupted restore. Nothing was removed."
    assert done.exit_code == 0, done.output
    assert "Start the cluster: `mufakat up --mode local --topology combined`." in told(done)
    assert "If it had a port offset, add `--port-offset N`." in told(done)


@pytest.mark.parametrize(("offset", "option"), [(0, ""), (700, " --port-offset 700")])
def test_the_suggested_command_has_the_port_offset_of_the_last_run(tmp_path, monkeypatch, offset, option):
    monkeypatch.setenv("MUFAKAT_HOME", str(tmp_path))
    Home(tmp_path).keep(Cluster("", record=Record("local", "combined", offset)))

    done = run("restore", FILES["lock"])

    assert told(done).endswith(f"Start the cluster: `mufakat up --mode local --topology combined{option}`.")
