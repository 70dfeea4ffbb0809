"""From a backup file to data directories: no number is given twice, nothing is overwritten or left half-done.

tests/released/data restores the backups of earlier releases.
"""

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest

from mufakat_server.raft import group_identity as life
from mufakat_server.raft.core.types import Configuration, HardState
from mufakat_server.raft.storage import CorruptSnapshot, DiskFull, open_storage
from mufakat_server.raft.storage.backup import BackupEncoder, BackupHead
from mufakat_server.raft.storage.side_directories import give_to_owner_of
from mufakat_server.raft.storage.snapshots import Snapshots
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.offline import restore
from mufakat_server.services.offline.restore import (
    NUMBERS_MAX,
    NUMBERS_SINCE_US,
    Leap,
    RestorableGroup,
    RestoreRefused,
    is_empty,
    load_backup,
    write_group,
)
from mufakat_server.services.queue.bodies import MSG_ID_DIGITS_MAX
from mufakat_server.services.queue.replicated.commands import Enqueue
from tests.services.backups import PLACE, TAKEN_MS, backup_in
from tests.services.test_replicated_snapshots import live, restored

VOTERS = ("node1", "node2", "node3")
SECOND_US = 1_000_000
#: Some time after the backups were taken.
NOON_US = 1_800_000_000 * SECOND_US


def test_a_restored_directory_begins_with_the_backup_in_a_life_of_its_own(tmp_path: Path) -> None:
    """From the first moment: an old disk that finds itself beside it is told apart (tests/node/test_lives.py)."""
    group = load_backup(backup_in(tmp_path, "lock"))

    meta = write_group(group, tmp_path / "lock", voters=VOTERS)
    storage, recovered = open_storage(tmp_path / "lock")
    storage.close()

    assert (recovered.snapshot, recovered.entries, recovered.hard_state) == (meta, [], HardState(PLACE.term))
    assert (meta.index, meta.configuration) == (group.index, Configuration(VOTERS, life=group.life))
    assert life.is_restored(group.life)
    assert tuple(recovered.chunks()) == group.chunks


def test_a_directory_that_holds_anything_is_left_alone(tmp_path: Path) -> None:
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
def test_a_backup_whose_content_no_version_wrote_is_refused(group: str, tmp_path: Path) -> None:
    """Whole by its checksums and still not ours: told as such, not by a trace."""
    path = tmp_path / "strange.backup"
    path.write_bytes(b"".join(BackupEncoder(BackupHead(TAKEN_MS, group, "", ""), PLACE).pieces([b"strange"])))

    with pytest.raises(CorruptSnapshot):
        load_backup(path)


# Numbers are given once


def at(monkeypatch: pytest.MonkeyPatch, us: int) -> None:
    """This machine's wall clock says so."""
    monkeypatch.setattr(restore, "restored_life", partial(life.restored_life, wall_us=lambda: us))
    monkeypatch.setattr(restore, "wall_us", lambda: us)


def leap(taken_us: int, now_us: int) -> Leap:
    """Of a backup that was taken then and is restored now."""
    return Leap.since(taken_us, life.restored_life(1, wall_us=lambda: now_us))


@pytest.mark.parametrize("seed", range(20))
def test_no_number_is_given_twice_in_whatever_order_backups_are_taken_and_restored(seed: int) -> None:
    """By groups that give half a million numbers a second all the time."""
    chance, now_us = Random(seed), NOON_US
    #: When each began or was taken, and its next number then.
    groups, backups = [(now_us, 5)], [(now_us, 5)]

    for _ in range(40):
        now_us += chance.choice([60, 3_600, 86_400]) * SECOND_US
        given = [number + (now_us - began_us) // 2 for began_us, number in groups]
        backups.append((now_us, chance.choice(given)))
        taken_us, number = chance.choice(backups)
        begins = leap(taken_us, now_us)(number)
        assert begins > max(given)
        groups.append((now_us, begins))


@pytest.mark.parametrize("number", [5, 10**15], ids=["as ever", "ahead of the clock, since one ran ahead"])
@pytest.mark.parametrize("behind_us", [0, 1, 5 * SECOND_US - 3, -60 * SECOND_US])
def test_a_clock_that_is_somewhat_behind_gives_no_number_twice(behind_us: int, number: int) -> None:
    """A backup is restored on a machine that believes it was not taken yet."""
    begins = [leap(NOON_US, NOON_US - behind_us + again)(number) for again in range(3)]

    assert [number, *begins] == sorted({number, *begins})


@pytest.mark.parametrize("name", ["lock", "queue"])
def test_a_restored_group_gives_numbers_beyond_the_leap(
    name: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    at(monkeypatch, NOON_US)
    group = load_backup(backup_in(tmp_path, name))
    ask = Acquire("new", "me") if name == "lock" else Enqueue("new", b"1")

    [(answer, _)] = live(restored(name, group.chunks), [(10_000_000, ask, None)], first_index=group.index + 1)

    assert NOON_US - NUMBERS_SINCE_US <= int(answer["token" if name == "lock" else "msg_id"]) < NUMBERS_MAX
    assert NOON_US - NUMBERS_SINCE_US <= group.index < NUMBERS_MAX
    assert len(str(NUMBERS_MAX)) <= MSG_ID_DIGITS_MAX


def test_a_clock_that_is_clearly_wrong_is_told(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """All numbers follow it: nothing is restored by a clock that lost its battery, or that is centuries ahead."""
    for wrong_us in (0, TAKEN_MS * 1_000 - 6 * SECOND_US, NUMBERS_MAX + NUMBERS_SINCE_US + 1):
        at(monkeypatch, wrong_us)
        with pytest.raises(RestoreRefused, match="set it right first"):
            load_backup(backup_in(tmp_path, "lock"))


# All nodes of a group are restored alike


@pytest.mark.parametrize(
    "wrong",
    [lambda _: "r0", lambda _: life.given_life(), lambda folder: load_backup(backup_in(folder, "lock")).life],
    ids=["no life", "not of a restore", "of another backup"],
)
def test_a_life_that_no_restore_of_this_backup_has_named_is_refused(
    wrong: Callable[[Path], str], tmp_path: Path
) -> None:
    """Two backups under one life would be two states at one index."""
    with pytest.raises(RestoreRefused):
        load_backup(backup_in(tmp_path, "queue"), life=wrong(tmp_path))


def test_a_life_is_for_the_beginning_only(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """A day later a node whose data is missing has lost it, and with it what it promised."""
    path = backup_in(tmp_path, "queue")
    at(monkeypatch, NOON_US)
    first = load_backup(path)
    at(monkeypatch, NOON_US + 86_400 * SECOND_US)
    assert load_backup(path, life=first.life) == first

    at(monkeypatch, NOON_US + 86_401 * SECOND_US)
    with pytest.raises(RestoreRefused, match="start it empty"):
        load_backup(path, life=first.life)


def test_all_directories_of_a_group_are_written_or_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The disk is full at the third of three nodes: none of them begins, with half of the group."""
    group: RestorableGroup = load_backup(backup_in(tmp_path, "lock"))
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


def test_what_a_pod_restores_stays_its_own_where_the_volume_is_of_root(tmp_path: Path) -> None:
    """It may not give files to root, and could not use them then."""
    volume, draft = tmp_path / "volume", tmp_path / "volume" / "lock.restoring"
    draft.mkdir(parents=True)
    if os.geteuid() != 0:
        pytest.skip("only root makes a volume of root")
    os.chown(draft, 10_001, 10_001)

    give_to_owner_of(volume, draft)

    assert (draft.stat().st_uid, draft.stat().st_gid) == (10_001, 10_001)
