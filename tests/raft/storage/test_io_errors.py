"""Injects an error at every filesystem operation. Writing must stop, and no acknowledged data may be lost."""

import errno
from collections.abc import Iterator
from itertools import count
from zlib import crc32

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import HardState
from mufakat_server.raft.storage import DiskFull
from mufakat_server.raft.storage.recovery import LogContents
from mufakat_server.raft.storage.segment import SegmentWriter
from mufakat_server.raft.storage.wal import Wal
from tests.raft.storage.builders import SEGMENT_BYTES, indexes, meta, opened, write_of
from tests.raft.storage.io_faults import NEED_SPACE, Fault
from tests.raft.storage.memory import MEMORY_DIRECTORY
from tests.raft.storage.oracle import Oracle, check_recovered
from tests.raft.storage.power_loss import PowerLossFiles
from tests.raft.storage.workloads import EVERY_WORK, Work, append
from tests.raft.storage.workloads import snapshot_file as snapshot_of

pytestmark = pytest.mark.usefixtures("small_blocks")


def interrupted(work: Work, code: int, kinds: tuple[str, ...] = ("",), *, lasts: bool = False) -> Iterator[tuple]:
    """Runs the workload once for each of its operations, with a fault at that operation. Yields each finished run."""
    for number in count():
        files, fault = PowerLossFiles(), Fault(number, code, kinds, lasts=lasts)
        oracle = Oracle(opened(files)[0])
        files.before = fault
        try:
            work(oracle)
        except OSError as error:
            assert error.errno == code == errno.EIO
        except AssertionError:
            assert lasts and oracle.full_count == 100
        if not fault.struck:
            assert number >= 3
            return
        yield files, oracle, fault


@pytest.mark.parametrize("work", EVERY_WORK, ids=lambda work: work.__name__)
def test_an_error_at_any_operation_stops_all_writing_and_a_restart_recovers(work: Work) -> None:
    """Known bugs 54 and 55: after a failed sync, pages are readable but not on the disk. The data that a restart
    reads must survive a later power loss."""
    for files, oracle, fault in interrupted(work, errno.EIO):
        oracle.storage.close(seal=False)
        # Only a received snapshot whose sync has failed is still deleted.
        assert all(each.startswith("remove ") and each.endswith(".part") for each in fault.after)
        files.restart()
        state = check_recovered(*opened(files), oracle.allowed)
        for image in files.freeze().images():
            check_recovered(*opened(PowerLossFiles.from_image(image)), [state])


def test_recovery_that_does_not_rewrite_the_last_batch_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """Plants known bug 55, to show that the test above detects it."""

    def trusting(self: Wal, contents: LogContents) -> None:
        last = contents.segments[-1]
        file = self._files.open(last.path)
        self._writer = SegmentWriter(file, seed=contents.seed, end=last.size, ahead_bytes=SEGMENT_BYTES)

    monkeypatch.setattr(Wal, "_continue", trusting)

    with pytest.raises(AssertionError):
        test_an_error_at_any_operation_stops_all_writing_and_a_restart_recovers(append)


@pytest.mark.parametrize("operation", ["write", "sync"])
def test_all_writes_are_rejected_after_a_failed_write(operation: str) -> None:
    """Known bug 54: a retry would appear to succeed although pages were lost."""
    files = PowerLossFiles()
    storage, _ = opened(files)
    storage.write([write_of(1, 1)])
    storage.save_snapshot(meta(1), [b"one"])
    files.before = fault = Fault(0, errno.EIO, (operation,))
    with pytest.raises(OSError, match=operation):
        storage.write([write_of(2, 2)])

    for call in (
        lambda: storage.write([write_of(2, 2)]),
        lambda: storage.mark_snapshot(meta(1)),
        lambda: storage.compact(0),
        storage.seal,
    ):
        with pytest.raises(OSError, match="failed before"):
            call()
    storage.close()

    assert fault.after == []


@pytest.mark.parametrize("work", EVERY_WORK, ids=lambda work: work.__name__)
def test_full_disk_at_any_operation_loses_nothing_once_there_is_space(work: Work) -> None:
    """Known bug 61: a retry of the call succeeds, and the recovered state is the same as without the error."""
    reported = 0
    for files, oracle, _ in interrupted(work, errno.ENOSPC, NEED_SPACE):
        reported += oracle.full_count
        oracle.storage.close(seal=False)
        files.restart()
        check_recovered(*opened(files), [oracle.state])

    assert reported > 0


@pytest.mark.long
@pytest.mark.parametrize("work", EVERY_WORK, ids=lambda work: work.__name__)
def test_disk_that_stays_full_keeps_all_acknowledged_data(work: Work) -> None:
    """The disk fills permanently at some operation. Then the process is killed or the power fails."""
    for files, oracle, _ in interrupted(work, errno.ENOSPC, NEED_SPACE, lasts=True):
        files.before = lambda operation: None
        oracle.storage.close()
        images = list(files.freeze().images())
        files.restart()
        for disk in (files, *map(PowerLossFiles.from_image, images)):
            check_recovered(*opened(disk), oracle.allowed)


def test_partly_written_batch_leaves_nothing_behind_after_a_full_disk() -> None:
    """A shorter batch overwrites the failed batch. Recovery must not read the rest of the failed batch."""
    files = PowerLossFiles()
    storage, _ = opened(files)
    storage.write([write_of(1, 1)])
    files.before = Fault(0, errno.ENOSPC, ("write",))
    with pytest.raises(DiskFull):
        storage.write([write_of(2, 9, size=10)])

    storage.write([write_of(2, 2, term=2, size=10)])
    storage.close(seal=False)
    files.restart()
    _, recovered = opened(files)

    assert indexes(recovered) == [1, 2]
    assert recovered.entries[-1].term == 2


def test_directory_is_unlocked_after_an_error_while_opening() -> None:
    files = PowerLossFiles()
    files.before = Fault(0, errno.EIO, ("sync",))
    with pytest.raises(OSError, match="sync"):
        opened(files)
    files.before = lambda operation: None

    storage, _ = opened(files)
    storage.write([Persist(HardState(1), ())])

    storage.close()


def test_received_snapshot_is_not_resumed_after_a_failed_sync() -> None:
    """The bytes may be only in the page cache, and a second sync would not write them."""
    files = PowerLossFiles()
    storage, _ = opened(files)
    content, snapshot_id = snapshot_of(meta(9, 2))
    storage.receive_snapshot(snapshot_id, 0, content, crc32(content))
    files.before = Fault(0, errno.EIO, ("sync",))

    with pytest.raises(OSError):
        storage.finish_snapshot(snapshot_id)

    assert storage.received_bytes(snapshot_id) == 0
    storage.close(seal=False)


@pytest.mark.parametrize("finds", ["preallocate", "sync"])
def test_received_snapshot_that_does_not_fit_is_removed(finds: str) -> None:
    """The partial file would take space from the log. Some filesystems report ENOSPC only at the sync. That is not
    fatal here, because nothing depends on the partial file yet."""
    files = PowerLossFiles()
    storage, _ = opened(files)
    content, snapshot_id = snapshot_of(meta(9, 2))
    files.before = Fault(0, errno.ENOSPC, (finds,))

    with pytest.raises(DiskFull):
        storage.receive_snapshot(snapshot_id, 0, content, crc32(content))
        storage.finish_snapshot(snapshot_id)

    assert not [name for name in files.names(MEMORY_DIRECTORY) if name.endswith(".part")]
    assert storage.received_bytes(snapshot_id) == 0
    storage.receive_snapshot(snapshot_id, 0, content, crc32(content))
    assert storage.finish_snapshot(snapshot_id) == meta(9, 2)
