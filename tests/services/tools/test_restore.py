"""Tests restoring a backup file into data directories.

A restore never reuses a number (such as a fencing token), overwrites data or leaves a partial result. The tests in
tests/released/data restore backups of earlier releases.
"""

import os
import tracemalloc
from functools import partial
from random import Random
from typing import Any

import pytest

from mufakat_server.raft.admission import group_identity
from mufakat_server.raft.core.types import Configuration, HardState
from mufakat_server.raft.storage import CorruptSnapshot, DiskFull, open_storage
from mufakat_server.raft.storage.backup import BackupEncoder, BackupHead
from mufakat_server.raft.storage.side_directories import copy_ownership
from mufakat_server.raft.storage.snapshots import Snapshots
from mufakat_server.services.cache.replicated.commands import Put
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.operations.catalogue import SERVICES
from mufakat_server.services.queue.api.bodies import MSG_ID_DIGITS_MAX
from mufakat_server.services.queue.replicated.model.commands import Dequeue, Enqueue
from mufakat_server.services.tools.launcher.recovery.backup_files import write_backup
from mufakat_server.services.tools.offline import restore
from mufakat_server.services.tools.offline.restore import (
    NUMBERS_MAX,
    NUMBERS_SINCE_US,
    CounterJump,
    RestoreRefused,
    is_empty,
    load_backup,
    write_group,
)
from tests.services.backups import PLACE, TAKEN_MS, backup_in
from tests.services.sample_states import live, restored

VOTERS = ("node1", "node2", "node3")
SECOND_US = 1_000_000
#: A time after the sample backups were taken.
NOON_US = 1_800_000_000 * SECOND_US


def test_a_restored_directory_has_the_backup_and_a_new_group_identity(tmp_path):
    """The new identity lets the group detect a node with old data from the start (see
    tests/raft/node/test_group_identity.py)."""
    group = load_backup(backup_in(tmp_path, "lock"))

    meta = write_group(group, tmp_path / "lock", voters=VOTERS)
    storage, recovered = open_storage(tmp_path / "lock")
    storage.close()

    assert (recovered.snapshot, recovered.entries, recovered.hard_state) == (meta, [], HardState(PLACE.term))
    assert (meta.index, meta.configuration) == (group.index, Configuration(VOTERS, group_id=group.group_id))
    assert group_identity.is_restored(group.group_id)
    assert [*recovered.chunks()] == [*group.machine.snapshot()]


@pytest.mark.long
@pytest.mark.parametrize("count", [400, 4_000])
def test_a_restore_holds_the_state_only_once(count, tmp_path):
    """A node's container has room for one copy. Buffers have a fixed size."""
    size, buffers = 10_000, 4 << 20
    machine = SERVICES["cache"].replicated()
    value = b'"%b"' % (b"x" * size)
    live(machine, [(1_000, Put(str(key), value, "node1"), None) for key in range(count)], first_index=1)
    encoder = BackupEncoder(BackupHead(TAKEN_MS, "cache", "node1", "0.1.0"), PLACE)
    backup = write_backup(tmp_path / "cache.backup", encoder.pieces(machine.snapshot()))

    tracemalloc.start()
    try:
        write_group(load_backup(backup), tmp_path / "cache", voters=VOTERS)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert count * size < peak < 1.15 * count * size + buffers


def test_a_non_empty_directory_is_not_overwritten(tmp_path):
    directory = tmp_path / "lock"
    storage, _ = open_storage(directory)
    storage.close()
    before = sorted(directory.iterdir())

    with pytest.raises(FileExistsError):
        write_group(load_backup(backup_in(tmp_path, "lock")), directory, voters=VOTERS)

    assert sorted(directory.iterdir()) == before
    assert not is_empty(directory)
    assert is_empty(tmp_path / "elsewhere")


@pytest.mark.parametrize("group", ["lock", "nothing"])
def test_a_backup_with_invalid_content_is_rejected(group, tmp_path):
    """The checksums are valid, but the content is not a snapshot. The result must be a clear error."""
    path = tmp_path / "strange.backup"
    path.write_bytes(b"".join(BackupEncoder(BackupHead(TAKEN_MS, group, "", ""), PLACE).pieces([b"strange"])))

    with pytest.raises(CorruptSnapshot):
        load_backup(path)


# Numbers are never reused


def at(monkeypatch: pytest.MonkeyPatch, us: int) -> None:
    """Sets the wall clock of the restore code, in microseconds."""
    monkeypatch.setattr(restore, "restored_group_id", partial(group_identity.restored_group_id, wall_us=lambda: us))
    monkeypatch.setattr(restore, "wall_us", lambda: us)


def leap(taken_us: int, now_us: int) -> CounterJump:
    """Returns the jump in numbers for a backup that was taken at `taken_us` and is restored at `now_us`."""
    return CounterJump.since(taken_us, group_identity.restored_group_id(1, wall_us=lambda: now_us))


@pytest.mark.parametrize("seed", range(20))
def test_no_order_of_backups_and_restores_reuses_a_number(seed):
    """Every group keeps issuing 500,000 numbers per second."""
    chance, now_us = Random(seed), NOON_US
    #: Pairs of (start or backup time, next number at that time).
    groups, backups = [(now_us, 5)], [(now_us, 5)]

    for _ in range(40):
        now_us += chance.choice([60, 3_600, 86_400]) * SECOND_US
        given = [number + (now_us - began_us) // 2 for began_us, number in groups]
        backups.append((now_us, chance.choice(given)))
        taken_us, number = chance.choice(backups)
        begins = leap(taken_us, now_us)(number)
        assert begins > max(given)
        groups.append((now_us, begins))


@pytest.mark.parametrize("number", [5, 10**15], ids=["normal", "counter ahead of the clock"])
@pytest.mark.parametrize("behind_us", [0, 1, 5 * SECOND_US - 3, -60 * SECOND_US])
def test_a_slightly_slow_clock_reuses_no_number(behind_us, number):
    """On the restoring host, the time of the backup may still be in the future."""
    begins = [leap(NOON_US, NOON_US - behind_us + again)(number) for again in range(3)]

    assert [number, *begins] == sorted({number, *begins})


@pytest.mark.parametrize(
    ("name", "command", "field"),
    [
        ("lock", Acquire("new", "me"), "token"),
        ("queue", Enqueue("new", b"1"), "msg_id"),
        ("queue", Dequeue("q", 1), "receipt"),
        ("cache", Put("new", b"1", "node1"), "version"),
    ],
)
def test_a_restored_group_issues_numbers_above_the_jump(name, command, field, monkeypatch, tmp_path):
    at(monkeypatch, NOON_US)
    group = load_backup(backup_in(tmp_path, name))

    machine = restored(name, group.machine.snapshot())
    [(answer, _)] = live(machine, [(10_000_000, command, None)], first_index=group.index + 1)

    (issued,) = answer.get("messages", [answer])
    assert NOON_US - NUMBERS_SINCE_US <= int(issued[field]) < NUMBERS_MAX
    assert NOON_US - NUMBERS_SINCE_US <= group.index < NUMBERS_MAX
    assert len(str(NUMBERS_MAX)) <= MSG_ID_DIGITS_MAX


def test_a_clearly_wrong_clock_is_rejected(monkeypatch, tmp_path):
    """The new numbers are derived from the clock, so it must not be reset to 1970 or be centuries ahead."""
    for wrong_us in (0, TAKEN_MS * 1_000 - 6 * SECOND_US, NUMBERS_MAX + NUMBERS_SINCE_US + 1):
        at(monkeypatch, wrong_us)
        with pytest.raises(RestoreRefused, match="correct the clock first"):
            load_backup(backup_in(tmp_path, "lock"))


# All nodes of a group get the same state


def test_a_malformed_group_identity_or_one_from_another_source_is_rejected(tmp_path):
    """Two backups with one group identity would give two different states at the same index."""
    for wrong in ("r0", group_identity.given_group_id(), load_backup(backup_in(tmp_path, "lock")).group_id):
        with pytest.raises(RestoreRefused):
            load_backup(backup_in(tmp_path, "queue"), group_id=wrong)


def test_a_group_identity_can_be_reused_for_one_day_only(monkeypatch, tmp_path):
    """A node that has no data after a day has lost it, including its votes and acknowledged entries."""
    path = backup_in(tmp_path, "queue")
    at(monkeypatch, NOON_US)
    first = load_backup(path)
    at(monkeypatch, NOON_US + 86_400 * SECOND_US)
    second = load_backup(path, group_id=first.group_id)
    assert (second.index, [*second.machine.snapshot()]) == (first.index, [*first.machine.snapshot()])

    at(monkeypatch, NOON_US + 86_401 * SECOND_US)
    with pytest.raises(RestoreRefused, match="start it with an empty data directory"):
        load_backup(path, group_id=first.group_id)


def test_restore_writes_all_directories_or_no_directory(tmp_path, monkeypatch):
    """The disk fills up at the third of three nodes. The first two must not be left with restored data."""
    group = load_backup(backup_in(tmp_path, "lock"))
    folders = [tmp_path / name / "lock" for name in VOTERS]
    for folder in folders:
        folder.parent.mkdir()
    save, saved = Snapshots.save, []

    def no_room_at_the_third(snapshots: Snapshots, *arguments: Any) -> None:
        saved.append(snapshots)
        if len(saved) == 3:
            raise DiskFull("no space left")
        save(snapshots, *arguments)

    monkeypatch.setattr(Snapshots, "save", no_room_at_the_third)
    with pytest.raises(DiskFull):
        write_group(group, *folders, voters=VOTERS)
    left = [path for folder in folders for path in folder.parent.iterdir()]
    write_group(group, *folders, voters=VOTERS)

    assert left == []
    assert not any(map(is_empty, folders))


def test_restored_files_keep_their_owner_on_a_root_owned_volume(tmp_path):
    """A pod is not allowed to give files to root, and it could not use them afterwards."""
    volume, draft = tmp_path / "volume", tmp_path / "volume" / "lock.restoring"
    draft.mkdir(parents=True)
    if os.geteuid() != 0:
        pytest.skip("only root makes a volume of root")
    os.chown(draft, 10_001, 10_001)

    copy_ownership(volume, draft)

    assert (draft.stat().st_uid, draft.stat().st_gid) == (10_001, 10_001)
