"""Tests that the storage recovers all acknowledged data after a power loss at any filesystem operation.

Before each operation, the test builds all disk images that a power loss could leave (power_loss.py) and opens them.
Each image must recover to a state that the oracle allows, and must then store another write. Some of these
recoveries are interrupted by a second power loss, again at every operation.
"""

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import HardState
from mufakat_server.raft.storage import CorruptStorage, Recovered, Storage, open_storage, snapshot_file
from mufakat_server.raft.storage.segment import SegmentWriter
from mufakat_server.raft.storage.wal import Wal
from tests.storage.builders import SEGMENT_BYTES, write_of
from tests.storage.memory import MEMORY_DIRECTORY
from tests.storage.oracle import Oracle, State, check_recovered
from tests.storage.power_loss import Image, Moment, PowerLossFiles
from tests.storage.workloads import (
    EVERY_WORK,
    Work,
    anything,
    append,
    append_much,
    leaders_snapshot,
    own_snapshots,
    rotate,
    seal_at_a_sectors_end,
)

#: Seeds of the random workloads. Set POWER_LOSS_SEEDS to run more.
SEEDS = range(int(os.environ.get("POWER_LOSS_SEEDS", "6")))
#: Every nth disk image gets a second power loss at every operation of its recovery.
SECOND_LOSS_EVERY = 10


@dataclass
class Counts:
    """Counts the tested cases, so that a test fails if the enumeration is empty."""

    crash_points: int = 0
    states: int = 0
    second_states: int = 0
    cut: int = 0
    kept_unacknowledged: int = 0
    seen: set[tuple[int, int]] = field(default_factory=set)


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes even small snapshots take several writes, with a sync between them."""
    monkeypatch.setattr(snapshot_file, "BLOCK_BYTES", 1024)
    monkeypatch.setattr(snapshot_file, "SYNC_BYTES", 1500)


@pytest.mark.parametrize("work", [*EVERY_WORK, *map(anything, SEEDS)], ids=lambda work: work.__name__)
def test_every_power_loss_recovers_all_acknowledged_data(work: Work) -> None:
    """Known bugs 2, 26, 52, 53, 56, 57, 62 and 65."""
    counts = enumerate_losses(work)

    assert counts.states > counts.crash_points / 2
    assert counts.second_states > 0
    if work in (append, rotate):  # Unacknowledged writes are sometimes kept and sometimes truncated.
        assert 0 < counts.cut < counts.states
        assert 0 < counts.kept_unacknowledged < counts.states


def pretend(*words: str) -> Callable[[str], bool]:
    return lambda operation: any(word in operation for word in words)


@pytest.mark.parametrize(
    ("work", "pretends"),
    [
        (append, pretend("sync 0000000000000001.wal")),
        (append, pretend("sync 0000000000000001.wal.tmp")),
        (rotate, pretend("sync 0000000000000002.wal.tmp")),
        (rotate, pretend("sync_directory")),
        (own_snapshots, pretend("snapshot.tmp")),
        (own_snapshots, pretend("sync_directory")),
        (leaders_snapshot, pretend(".part")),
    ],
    ids=[
        "batch",
        "first segment",
        "next segment",
        "name of a segment",
        "snapshot",
        "name of a snapshot",
        "part",
    ],
)
def test_every_sync_is_needed(work: Work, pretends: Callable[[str], bool]) -> None:
    """Known bugs 52 and 53. The enumeration must detect data loss if any kind of sync is left out."""
    with pytest.raises((AssertionError, CorruptStorage)):
        enumerate_losses(work, pretends)


def leave_tail(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plants known bug 57: recovery skips a torn tail but does not truncate it."""
    monkeypatch.setattr(PowerLossFiles, "open", lambda self, path: _Untruncated(self.open_readonly(path)))


def claim_unsynced(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plants a bug: the batch after an unsynced seal claims that the seal is durable."""
    append_ = SegmentWriter.append

    def patched(self: SegmentWriter, data: bytes) -> None:
        append_(self, data)
        self.durable = self.end

    monkeypatch.setattr(SegmentWriter, "append", patched)


def name_snapshot_first(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plants known bug 52: the log refers to a snapshot before its file exists."""
    make = Storage.__init__

    def patched(self: Storage, *parts) -> None:
        make(self, *parts)
        save, mark = self.save_snapshot, self.mark_snapshot
        self.save_snapshot = lambda meta, chunks: (mark(meta), save(meta, chunks))
        self.mark_snapshot = lambda meta: None

    monkeypatch.setattr(Storage, "__init__", patched)


def forget_to_carry(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plants a bug: a new segment does not repeat the hard state."""
    encode = Wal._encode_start

    def patched(self: Wal, sequence: int, previous_bytes: int, seed: int) -> bytes:
        hard_state, self._hard_state = self._hard_state, HardState()
        start = encode(self, sequence, previous_bytes, seed)
        self._hard_state = hard_state
        return start

    monkeypatch.setattr(Wal, "_encode_start", patched)


@pytest.mark.parametrize(
    ("work", "plant"),
    [
        (append_much, leave_tail),
        (seal_at_a_sectors_end, claim_unsynced),
        (own_snapshots, name_snapshot_first),
        (rotate, forget_to_carry),
    ],
    ids=lambda part: part.__name__,
)
def test_planted_bugs_are_caught(
    work: Work, plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)

    with pytest.raises((AssertionError, CorruptStorage, FileNotFoundError)):
        enumerate_losses(work)


class _Untruncated:
    """A file that ignores `truncate`."""

    def __init__(self, file) -> None:
        self._file = file

    def truncate(self, size: int) -> None:
        pass

    def __getattr__(self, name: str):
        return getattr(self._file, name)


def enumerate_losses(work: Work, pretends: Callable[[str], bool] = lambda operation: False) -> Counts:
    counts = Counts()
    for moment, allowed in run(work, pretends):
        counts.crash_points += 1
        for image in moment.images():
            check_image(image, allowed, counts)
    return counts


def run(
    work: Work, pretends: Callable[[str], bool] = lambda operation: False
) -> Iterator[tuple[Moment, list[State]]]:
    """Runs the workload once. Yields the disk state before each operation, with the states that recovery may find."""
    files = PowerLossFiles(pretends=pretends)
    moments: list[tuple[Moment, list[State]]] = []
    oracle: Oracle | None = None

    def before(operation: str) -> None:
        moments.append((files.freeze(), list(oracle.allowed) if oracle is not None else [State()]))

    files.before = before
    storage, _ = open_storage(MEMORY_DIRECTORY, segment_bytes=SEGMENT_BYTES, files=files)
    oracle = Oracle(storage)
    work(oracle)
    before("end")
    yield from moments


def check_image(image: Image, allowed: list[State], counts: Counts) -> None:
    """Opens a disk image, checks its state, writes to it, and opens it again."""
    identity = (hash(frozenset(image.items())), hash(tuple(allowed)))
    if identity in counts.seen:
        return
    counts.seen.add(identity)
    moments: list[Moment] = []
    files = PowerLossFiles.from_image(image)
    twice = counts.states % SECOND_LOSS_EVERY == 0
    counts.states += 1
    if twice:
        files.before = lambda operation: moments.append(files.freeze())
    storage, recovered = open_storage(MEMORY_DIRECTORY, segment_bytes=SEGMENT_BYTES, files=files)
    state = check_recovered(storage, recovered, allowed)
    files.before = lambda operation: None
    counts.cut += recovered.cut_bytes > 0
    counts.kept_unacknowledged += state != allowed[0]

    if twice:
        check_second_loss(moments, allowed, counts)
        # The recovered state counts as acknowledged, so it must survive a second power loss.
        check_second_loss([files.freeze()], [state], counts)
    oracle = Oracle(storage, state)
    oracle.write(in_place_of_lost(oracle, allowed))
    storage.close(seal=False)
    check_recovered(*reopened(files), oracle.allowed)


def in_place_of_lost(oracle: Oracle, allowed: list[State]) -> Persist:
    """Returns a write as long as the truncated entry, if any. The old records after it must not reappear."""
    after = allowed[min(allowed.index(oracle.state) + 1, len(allowed) - 1)].entries
    size = len(after[-1].data) if after else 20
    return write_of(oracle.last_index + 1, oracle.last_index + 1, term=99, size=size)


def check_second_loss(moments: list[Moment], allowed: list[State], counts: Counts) -> None:
    for moment in moments:
        for image in moment.images():
            counts.second_states += 1
            check_recovered(*open_image(image), allowed)


def reopened(files: PowerLossFiles) -> tuple[Storage, Recovered]:
    files.restart()
    return open_storage(MEMORY_DIRECTORY, segment_bytes=SEGMENT_BYTES, files=files)


def open_image(image: Image) -> tuple[Storage, Recovered]:
    return reopened(PowerLossFiles.from_image(image))
