"""Tests offline backups from the data directory of a stopped node. The directory must stay unchanged."""

import os
from dataclasses import replace

import pytest

from mufakat_server.common.wire import pack
from mufakat_server.raft.admission.group_identity import founded_group_id
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Entry, EntryKind, HardState, SnapshotMeta
from mufakat_server.raft.storage import open_storage
from mufakat_server.raft.storage.backup import BackupEncoder, BackupHead, backup_chunks, verify_backup
from mufakat_server.services.tools.launcher.errors import ClusterError, UsageError
from mufakat_server.services.tools.launcher.recovery.backups import back_up_disk
from mufakat_server.services.tools.offline.restore import load_backup
from tests.raft.storage.builders import segments
from tests.services.disks import MEMBERS, TERM, applied, entries_of, write_disk
from tests.services.sample_states import restored
from tests.services.tools.commands import content_of, run, told


@pytest.mark.parametrize(("group", "snapshot_at"), [("lock", 0), ("lock", -1), ("queue", 4), ("cache", 2)])
def test_the_backup_includes_the_snapshot_and_all_later_entries(group, snapshot_at, tmp_path):
    """The backup has the time of the last write. A restore advances counters by the age of the backup, because the
    group may have continued after this disk."""
    entries = entries_of(group)
    data, file = tmp_path / "data", tmp_path / "a.backup"
    write_disk(data / group, group, snapshot_at=snapshot_at % (len(entries) + 1))
    for path in (data / group).iterdir():
        os.utime(path, (1_600_000_000, 1_600_000_000))
    before = content_of(data)

    (backup,) = back_up_disk(data, "", file)

    assert content_of(data) == before
    assert (backup.head.group, backup.head.node, backup.head.taken_ms) == (group, "offline", 1_600_000_000_000)
    assert backup == verify_backup(file)
    last = entries[-1]
    assert backup.meta == SnapshotMeta(last.index, TERM, last.time_ms, MEMBERS)
    machine = restored(group, backup_chunks(file))
    assert list(machine.snapshot()) == list(applied(group, entries).snapshot())
    assert load_backup(file).index > last.index


@pytest.mark.parametrize(
    ("group_id", "ahead", "problem"),
    [
        (MEMBERS.group_id, 0, ""),
        (MEMBERS.group_id, 1, "has a later state of lock"),
        (founded_group_id(), 0, "earlier group identity"),
    ],
    ids=["same state", "later state", "other identity"],
)
def test_a_disk_replaces_no_backup_that_has_more_data(tmp_path, group_id, ahead, problem):
    write_disk(tmp_path / "data" / "lock", "lock")
    file, last = tmp_path / "a.backup", entries_of("lock")[-1]
    meta = SnapshotMeta(last.index + ahead, TERM, last.time_ms, replace(MEMBERS, group_id=group_id))
    before = b"".join(BackupEncoder(BackupHead(1, "lock", "node1", "0.1.0"), meta).pieces([]))
    file.write_bytes(before)

    result = run("backup", "--data-dir", tmp_path / "data", file)

    assert (result.exit_code, file.read_bytes() == before) == ((3, True) if problem else (0, False))
    assert problem in told(result)


def test_the_output_names_the_node_and_warns_that_only_one_disk_was_read(tmp_path):
    """The node id comes from the PROCESS file or from `--id`."""
    write_disk(tmp_path / "data" / "lock", "lock")
    index = entries_of("lock")[-1].index

    given = run("backup", "--data-dir", tmp_path / "data", "--id", "node7", tmp_path / "a.backup")
    (tmp_path / "data" / "PROCESS").write_text("half of a recor")
    unread = run("backup", "--data-dir", tmp_path / "data", tmp_path / "a.backup")
    (tmp_path / "data" / "PROCESS").write_text('{"node": "node2", "pid": 4}\n')
    recorded = run("backup", "--data-dir", tmp_path / "data" / "lock", tmp_path / "a.backup")

    for result, node in ((given, "node7"), (unread, "offline"), (recorded, "node2")):
        assert result.exit_code == 0, result.output
        assert f"group lock at index {index}, " in told(result)
        assert f" at {node} by version " in told(result)
        assert "This backup contains the state of one disk. It may lack writes that only other nodes" in told(result)
        assert told(result).endswith(f"The backup is complete and verified: {tmp_path / 'a.backup'}")


def test_a_wrong_group_is_a_usage_error(tmp_path):
    data, file = tmp_path / "data", tmp_path / "a.backup"
    for group in ("lock", "queue"):
        write_disk(data / group, group)
    write_disk(tmp_path / "copy", "lock")
    write_disk(data / "queue.damaged-20260131T120000", "queue")

    for root, group, problem in (
        (data, "cache", r"has no data of the group cache"),
        (data, "locks", r"There is no group 'locks'; the groups are lock, queue, cache"),
        (data / "lock", "queue", r"lock belongs to the group lock, not queue"),
        (tmp_path / "copy", "", r"The name of .*copy does not identify its group: use `--group`"),
        (tmp_path / "nowhere", "", r"There is no folder .*nowhere"),
    ):
        with pytest.raises(UsageError, match=problem):
            back_up_disk(root, group, file)
    assert not file.exists()

    assert back_up_disk(data, "queue", file)[0].head.group == "queue"
    assert back_up_disk(tmp_path / "copy", "lock", tmp_path / "lock.backup")[0].head.group == "lock"
    assert back_up_disk(data / "queue.damaged-20260131T120000", "", file)[0].head.group == "queue"


@pytest.mark.parametrize(
    ("command", "problem"),
    [
        (pack(["later", [], None, None]), "holds the command .later.*use the version that wrote it"),
        (b"no command", "cannot be applied"),
    ],
    ids=["from a newer release", "malformed"],
)
def test_an_entry_that_cannot_be_applied_is_reported(command, problem, tmp_path):
    write_disk(tmp_path / "lock", "lock")
    storage, recovered = open_storage(tmp_path / "lock")
    index = recovered.entries[-1].index + 1
    storage.write([Persist(HardState(TERM), (Entry(index, TERM, 99_000, EntryKind.COMMAND, command),))])
    storage.close()

    with pytest.raises(ClusterError, match=f"entry {index} {problem}"):
        back_up_disk(tmp_path / "lock", "", tmp_path / "a.backup")


def test_a_target_inside_the_data_directory_is_rejected(tmp_path):
    """A log segment is a regular file, so the backup could otherwise replace it."""
    write_disk(tmp_path / "data" / "lock", "lock")
    before = content_of(tmp_path)

    for file in (segments(tmp_path / "data" / "lock")[0], tmp_path / "data" / "a.backup"):
        with pytest.raises(UsageError, match="which must not be changed"):
            back_up_disk(tmp_path / "data", "", file)

    assert content_of(tmp_path) == before
