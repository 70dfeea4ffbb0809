"""Tests that the storage recovers all acknowledged data after a power loss at any filesystem operation.

Before each operation, the test builds all disk images that a power loss could leave (power_loss.py) and opens them.
Each image must recover to a state that the oracle allows, and must then store another write. Some of these
recoveries are interrupted by a second power loss, again at every operation.
"""

import os
from dataclasses import dataclass, field

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.storage import CorruptStorage
from tests.raft.storage.builders import opened, write_of
from tests.raft.storage.oracle import Oracle, State, check_recovered
from tests.raft.storage.power_loss import Image, Moment, PowerLossFiles
from tests.raft.storage.workloads import EVERY_WORK, Work, anything, append, leaders_snapshot, own_snapshots, rotate

pytestmark = pytest.mark.usefixtures("small_blocks")

#: The random workloads. `make test` runs a short one. Set POWER_LOSS_SEEDS to run more.
RANDOM_WORK = [
    pytest.param(anything(seed), marks=[] if seed == 5 else [pytest.mark.nightly])
    for seed in range(int(os.environ.get("POWER_LOSS_SEEDS", "12")))
]
#: Every nth disk image gets a second power loss at every operation of its recovery.
SECOND_LOSS_EVERY = 10


@dataclass
class Counts:
    """Counts the tested cases, so that a test fails if the enumeration is empty."""

    crash_points: int = 0
    states: int = 0
    cut: int = 0
    kept_unacknowledged: int = 0
    seen: set[tuple[int, int]] = field(default_factory=set)
    second_seen: set[tuple[int, int]] = field(default_factory=set)


@pytest.mark.parametrize("work", [*EVERY_WORK, *RANDOM_WORK], ids=lambda work: work.__name__)
def test_every_power_loss_recovers_all_acknowledged_data(work: Work) -> None:
    """Known bugs 2, 26, 52, 53, 56, 57, 62 and 65."""
    counts = enumerate_losses(work, PowerLossFiles())

    assert counts.states > counts.crash_points / 2
    assert counts.second_seen
    if work in (append, rotate):  # Unacknowledged writes are sometimes kept and sometimes truncated.
        assert 0 < counts.cut < counts.states
        assert 0 < counts.kept_unacknowledged < counts.states


@pytest.mark.long
@pytest.mark.parametrize(
    ("work", "omitted"),
    [
        (append, "sync 0000000000000001.wal"),
        (append, "sync 0000000000000001.wal.tmp"),
        (rotate, "sync 0000000000000002.wal.tmp"),
        (rotate, "sync_directory"),
        (own_snapshots, "snapshot.tmp"),
        (own_snapshots, "sync_directory"),
        (leaders_snapshot, ".part"),
    ],
)
def test_every_sync_is_needed(work: Work, omitted: str) -> None:
    """Known bugs 52 and 53. The enumeration must detect data loss if any kind of sync is left out."""
    with pytest.raises((AssertionError, CorruptStorage)):
        enumerate_losses(work, PowerLossFiles(pretends=lambda operation: omitted in operation))


def enumerate_losses(work: Work, files: PowerLossFiles) -> Counts:
    """Runs the workload once, and checks the disk images that a power loss before each operation could leave."""
    moments: list[tuple[Moment, list[State]]] = []
    files.before = lambda operation: moments.append((files.freeze(), [State()]))
    oracle = Oracle(opened(files)[0])
    files.before = lambda operation: moments.append((files.freeze(), list(oracle.allowed)))
    work(oracle)
    files.before("end")

    counts = Counts(crash_points=len(moments))
    for moment, allowed in moments:
        for image in moment.images():
            check_image(image, allowed, counts)
    return counts


def is_new(image: Image, allowed: list[State], seen: set[tuple[int, int]]) -> bool:
    """Many moments leave the same image, which needs only one check. Adds the case to `seen`."""
    before = len(seen)
    seen.add((hash(frozenset(image.items())), hash(tuple(allowed))))
    return len(seen) > before


def check_image(image: Image, allowed: list[State], counts: Counts) -> None:
    """Opens a disk image, checks its state, writes to it, and opens it again."""
    if not is_new(image, allowed, counts.seen):
        return
    moments: list[Moment] = []
    files = PowerLossFiles.from_image(image)
    twice = counts.states % SECOND_LOSS_EVERY == 0
    counts.states += 1
    if twice:
        files.before = lambda operation: moments.append(files.freeze())
    storage, recovered = opened(files)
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
    files.restart()
    check_recovered(*opened(files), oracle.allowed)


def in_place_of_lost(oracle: Oracle, allowed: list[State]) -> Persist:
    """Returns a write as long as the truncated entry, if any. The old records after it must not reappear."""
    after = allowed[min(allowed.index(oracle.state) + 1, len(allowed) - 1)].entries
    size = len(after[-1].data) if after else 20
    return write_of(oracle.last_index + 1, oracle.last_index + 1, term=99, size=size)


def check_second_loss(moments: list[Moment], allowed: list[State], counts: Counts) -> None:
    for moment in moments:
        for image in moment.images():
            if is_new(image, allowed, counts.second_seen):
                check_recovered(*opened(PowerLossFiles.from_image(image)), allowed)
