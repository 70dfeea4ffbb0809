"""Tests `mufakat recover`, which turns the data of one node into a new single-node group.

The command must ask for confirmation, and it must lose no data if it fails. `tests/interruptions` kills it.
"""

import errno
import os
import shutil
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from mufakat_server.raft.admission.group_identity import is_restored
from mufakat_server.raft.core.types import HardState
from mufakat_server.raft.storage import Recovered, RecoveryUnfinished, open_storage
from mufakat_server.raft.storage.files import RealFile
from mufakat_server.raft.storage.reading import reading
from mufakat_server.raft.storage.side_directories import new_stamp
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.tools.launcher.errors import ClusterError, Conflict, UsageError
from mufakat_server.services.tools.launcher.recovery.recovering import recover
from mufakat_server.services.tools.offline import recovery
from mufakat_server.services.tools.offline.disks import load_disk
from mufakat_server.services.tools.offline.restore import CounterJump
from tests.services.base.failing_start import last_line, serve
from tests.services.disks import GROUP_ID, TERM, applied, damage_log, entries_of, write_disk
from tests.services.sample_states import restored
from tests.services.tools.commands import content_of, run, told


def node_data(root: Path, *groups: str, node: str = "node1") -> Path:
    """Writes a node's data directory in the layout of local mode and returns its path."""
    data = root / node / "data"
    for group in groups or ("lock",):
        write_disk(data / group, group, snapshot_at=4)
    return data


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return node_data(tmp_path)


def agreed(root: Path, group: str = "", *, node: str = "") -> None:
    recover(root, group, node=node, agree=lambda: True)


def opened(directory: Path) -> tuple[Recovered, ReplicatedMachine]:
    """Opens the directory like a starting node. Returns the recovered storage state and the state machine."""
    storage, recovered = open_storage(directory)
    loaded = storage.load_snapshot()
    assert loaded is not None
    machine = restored(directory.name, loaded[1])
    storage.close()
    return recovered, machine


def voters_of(directory: Path) -> tuple[str, ...]:
    return opened(directory)[0].snapshot.configuration.voters


@pytest.mark.parametrize("group", ["lock", "queue", "cache"])
def test_recovery_creates_a_new_group_identity_with_one_voter(group, tmp_path):
    """The new group has the complete state, and the old folder is kept. An earlier attempt's folder is removed."""
    data = node_data(tmp_path, group)
    write_disk(data / f"{group}.recovering-20260131T120000", group)
    before = content_of(data / group)

    agreed(data)
    recovered, machine = opened(data / group)

    [aside] = data.glob(f"{group}.recovered-*")
    assert list(content_of(aside).values()) == list(before.values())
    assert sorted(path.name for path in data.iterdir()) == [group, aside.name]
    assert (recovered.hard_state, recovered.entries) == (HardState(TERM), [])
    members = recovered.snapshot.configuration
    assert (members.voters, members.learners, members.incarnations) == (("node1",), (), ())
    assert members.addresses == (("node1", "127.0.0.1:8001"),)
    assert is_restored(members.group_id) and members.group_id != GROUP_ID
    with reading(aside) as contents:
        leap = CounterJump.since(load_disk(contents, group).written_us, members.group_id)
    expected = applied(group, entries_of(group))
    expected.inner.skip_numbers(leap.skipped, leap.floor)
    assert list(machine.snapshot()) == list(expected.snapshot())


def test_the_output_describes_the_data_the_risk_and_the_next_steps(data):
    index = entries_of("lock")[-1].index

    result = run("recover", data, "--yes")

    assert result.exit_code == 0, result.output
    text = told(result)
    assert f"lock: {data / 'lock'}, the disk of node1: up to index {index} of term {TERM}, last written 20" in text
    assert f"voters node1, node2, node3; group identity {GROUP_ID}, begun " in text
    assert "Writes that only the other disks contain will be lost, even if they were acknowledged" in text
    assert f"The old data is in {data / 'lock.recovered-'}" in text
    assert "Next: start node1 alone and wait until it is ready." in text
    assert "mufakat member add node2 127.0.0.1:8002 --group lock" in text
    assert "mufakat member add node3 HOST:PORT --group lock" in text


def test_no_data_changes_without_confirmation(tmp_path):
    """Without a terminal, the command cannot ask for confirmation."""
    data = node_data(tmp_path, "lock", "queue")
    before = content_of(data)

    without_terminal = run("recover", data)
    with pytest.raises(ClusterError, match="Nothing was changed"):
        recover(data, "", node="", agree=lambda: False)

    assert without_terminal.exit_code == 2
    assert told(without_terminal).endswith("`--yes` skips it.")
    assert content_of(data) == before
    assert sorted(path.name for path in data.iterdir()) == ["lock", "queue"]


def test_the_directory_of_a_running_node_is_rejected(data):
    storage, _ = open_storage(data / "lock")

    with pytest.raises(Conflict, match=r"A node is using this data: .* Stop it first\."):
        agreed(data)
    storage.close()

    agreed(data)


def test_damaged_data_is_reported_and_left_unchanged(tmp_path):
    """The command handles all requested groups or none. So the intact group is recovered only if it is named."""
    data = node_data(tmp_path, "lock", "queue")
    log = damage_log(data / "queue")

    result = run("recover", data, "--yes")

    assert result.exit_code == 1
    assert told(result).startswith(f"{log}: damaged at byte ")
    assert sorted(path.name for path in data.iterdir()) == ["lock", "queue"]
    agreed(data, "lock")
    assert [path.name.partition("-")[0] for path in sorted(data.iterdir())] == ["lock", "lock.recovered", "queue"]


def test_a_full_disk_is_reported_and_changes_no_data(data):
    before = content_of(data)

    full = patch.object(RealFile, "write", side_effect=OSError(errno.ENOSPC, "No space left on device"))
    with full, pytest.raises(ClusterError, match=r"failed: no space left on device\. Repeat the command"):
        agreed(data)

    assert content_of(data) == before
    agreed(data)


def test_recovery_as_root_keeps_the_file_owner(data):
    """Otherwise the node, which runs as another user, could not open the files."""
    if os.geteuid() != 0:
        pytest.skip("only root gives files away")
    for path in (data, data / "lock", *(data / "lock").iterdir()):
        os.chown(path, 12_345, 54_321)

    agreed(data)

    owners = {(path.stat().st_uid, path.stat().st_gid) for path in (data / "lock", *(data / "lock").iterdir())}
    assert owners == {(12_345, 54_321)}


# Finding the node id


@pytest.mark.parametrize(
    ("record", "path", "given", "expected"),
    [
        ('{"node": "node3"}', "node2/data", "", "node3"),
        ("half a recor", "node2/data", "", "node2"),
        ("", "node2/data", "", "node2"),
        ("", "node2/data", "node3", "node3"),
        ("", "somewhere", "node3", "node3"),
    ],
    ids=["PROCESS file", "damaged PROCESS file", "path", "option wins over path", "option"],
)
def test_the_node_id_comes_from_the_process_file_the_option_or_the_path(record, path, given, expected, tmp_path):
    data = tmp_path / path
    write_disk(data / "lock", "lock")
    if record:
        (data / "PROCESS").write_text(record)

    agreed(data / "lock", node=given)

    assert voters_of(data / "lock") == (expected,)


@pytest.mark.parametrize(
    ("record", "given", "problem"),
    [
        ("", "", r"The node of \S+ is unknown: give its id with `--id`\. The members are node1, node2, node3\."),
        ("", "node9", r"node9 is not a member of the group in \S+; the members are node1, node2, node3\."),
        ('{"node": "node9"}', "", "node9 is not a member of the group"),
        ('{"node": "node1"}', "node2", "records that it belongs to node1"),
        ("", "no id", "--id: 'no id' is not a node id"),
    ],
)
def test_an_unclear_node_id_changes_no_data(record, given, problem, tmp_path):
    write_disk(tmp_path / "lock", "lock")
    if record:
        (tmp_path / "PROCESS").write_text(record)

    with pytest.raises(UsageError, match=problem):
        agreed(tmp_path, node=given)

    assert (tmp_path / "lock").is_dir() and not list(tmp_path.glob("lock.*"))


def test_data_without_a_configuration_is_recovered_with_the_given_id(tmp_path):
    """This happens if a group stopped before it wrote its first configuration entry."""
    write_disk(tmp_path / "lock", "lock", members=None)

    result = run("recover", tmp_path, "--id", "node5", "--yes")

    assert result.exit_code == 0, result.output
    assert "voters not known; group identity unknown" in told(result)
    assert "mufakat member add ID HOST:PORT" in told(result)


def test_a_folder_without_usable_data_is_reported(tmp_path):
    empty, aside = tmp_path / "empty" / "lock", tmp_path / "repaired" / "lock.damaged-20260131T120000"
    open_storage(empty)[0].close()
    write_disk(aside, "lock")
    (tmp_path / "nothing").mkdir()

    for root, error, problem in (
        (tmp_path / "nothing", UsageError, "There is no log in"),
        (empty.parent, ClusterError, "contains no log entries of the group lock"),
        (aside.parent, UsageError, "There is no log in"),
        (aside, UsageError, "must be named lock"),
    ):
        with pytest.raises(error, match=problem):
            agreed(root, node="node1")


# Interrupted recovery


def interrupt(data: Path) -> None:
    """Injects a disk error after the old directory was moved aside and before the new directory is renamed."""
    broken = patch.object(recovery, "publish", side_effect=OSError(errno.EIO, "Input/output error"))
    with broken, pytest.raises(ClusterError, match=r"failed: input/output error\. Repeat the command"):
        agreed(data)


def test_the_advised_command_finishes_all_groups_of_the_recovery(tmp_path):
    """The node's error names the folder of one group."""
    data = node_data(tmp_path, "lock", "cache")
    interrupt(data)

    agreed(data / "lock")

    assert [voters_of(data / group) for group in ("lock", "cache")] == [("node1",)] * 2


def test_a_backup_of_the_disk_fails_while_a_group_lacks_its_folder(tmp_path):
    data = node_data(tmp_path, "lock", "cache")
    interrupt(data / "lock")

    result = run("backup", "--data-dir", data, tmp_path / "all.zip")

    assert result.exit_code == 1 and "`mufakat recover" in told(result)


def test_the_incomplete_folder_of_another_recovery_is_not_used(tmp_path, monkeypatch):
    """The two recoveries began in the same second."""
    data = node_data(tmp_path, "lock", "cache")
    monkeypatch.setattr(recovery, "new_stamp", partial(new_stamp, wall_us=lambda: 0))
    (data / "cache.recovering-19700101T000000").mkdir()
    before = content_of(data / "cache")
    interrupt(data / "lock")

    agreed(data / "lock")

    assert voters_of(data / "lock") == ("node1",) and content_of(data / "cache") == before


@pytest.mark.long
@pytest.mark.cluster
def test_a_node_exits_if_its_recovery_is_unfinished_and_names_the_command_that_finishes_it(data, tmp_path):
    """The command needs no second confirmation."""
    interrupt(data)

    code, output = serve(tmp_path, MUFAKAT_GROUPS="lock", MUFAKAT_DATA_DIR=str(data))
    last = last_line(output)
    assert code == 1
    assert f"`mufakat recover {data / 'lock'}` finishes it" in last["error"]
    assert last["advice"] == "finish the recovery with that command, then start the node"
    assert not (data / "lock").exists()

    result = run("recover", data / "lock")
    assert result.exit_code == 0, result.output
    assert "lock: the interrupted recovery is now finished." in told(result)
    assert "Next: start node1 alone" in told(result)


def test_a_symlinked_folder_is_recovered_at_its_target(tmp_path):
    """The data stays on the disk that the operator chose, even after an interruption."""
    elsewhere = tmp_path / "other disk" / "locks"
    write_disk(elsewhere, "lock")
    data = tmp_path / "node1" / "data"
    data.mkdir(parents=True)
    (data / "lock").symlink_to(elsewhere)
    interrupt(data)
    with pytest.raises(RecoveryUnfinished):
        open_storage(data / "lock")
    agreed(data)

    assert (data / "lock").is_symlink() and list(data.iterdir()) == [data / "lock"]
    there = [path.name.partition("-")[0] for path in sorted(elsewhere.parent.iterdir())]
    assert there == ["locks", "locks.recovered"]
    assert voters_of(data / "lock") == ("node1",)


def test_a_temporary_folder_is_ignored_if_the_old_one_was_not_moved_aside(data):
    """A recovery was killed before the move. The node then ran again, and a repair later moved its folder."""
    shutil.copytree(data / "lock", data / "lock.recovering-20260131T120000")
    (data / "lock").rename(data / "lock.damaged-20260131T120000")

    with pytest.raises(UsageError, match="There is no log in"):
        agreed(data)
    storage, recovered = open_storage(data / "lock")
    storage.close()

    assert recovered.fresh
    assert (data / "lock.recovering-20260131T120000").exists()


def test_a_single_node_group_is_left_unchanged(data):
    """A second run of the command must not create another group identity."""
    agreed(data)
    before = content_of(data)

    result = run("recover", data, "--yes")

    assert result.exit_code == 0
    assert "node1 is already its only member" in told(result)
    assert "There is nothing to recover: start node1." in told(result)
    assert content_of(data) == before
