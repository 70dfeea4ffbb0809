"""Tests the disk queue: ordering, batched syncs, barriers, I/O errors and a full disk."""

import asyncio
import errno
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from zlib import crc32

import pytest

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import HardState, SnapshotMeta
from mufakat_server.raft.storage import DiskFull, Storage
from mufakat_server.raft.storage.disk_queue import DiskClosed, DiskQueue
from mufakat_server.raft.storage.payloads import Payloads
from tests.helpers import WITHIN_SECONDS, eventually
from tests.raft.storage.builders import indexes, meta, recover, reopen, take_snapshot, write_of
from tests.raft.storage.memory import MEMORY_DIRECTORY, MemoryFiles, open_memory_storage
from tests.raft.storage.payload_workloads import payload
from tests.raft.storage.workloads import snapshot_file

EMPTY = Persist(None, ())


class FakeStorage:
    """A fake `Storage` that records batches. A test can block it or make it fail."""

    def __init__(self) -> None:
        self.batches: list[list[Persist]] = []
        self.errors: list[Exception] = []
        self.full = False
        self.calls: list[str] = []
        self.gate = threading.Event()
        self.gate.set()

    def write(self, batch: Sequence[Persist]) -> int:
        self.gate.wait(WITHIN_SECONDS)
        if self.errors:
            raise self.errors.pop(0)
        if self.full:
            raise DiskFull("no room")
        self.batches.append(list(batch))
        return sum(len(persist.entries) for persist in batch)

    def seal(self) -> None:
        self.calls.append("seal")

    def claim_payloads(self, meta: SnapshotMeta) -> None:
        """This storage has no payload files."""

    def save_snapshot(self, meta: SnapshotMeta, chunks: Iterator[bytes], manifest=()) -> None:
        for _ in chunks:
            pass
        self.calls.append(f"save {meta.index}")

    def mark_snapshot(self, meta: SnapshotMeta) -> None:
        self.calls.append(f"mark {meta.index} after {len(self.batches)}")

    def compact(self, index: int) -> None:
        self.calls.append(f"compact {index}")

    def close(self, *, seal: bool = True) -> None:
        self.calls.append(f"close seal={seal}")


class Driver:
    """Starts a disk queue and records its callbacks. By default the automatic seal is too late for a test to see."""

    def __init__(self, storage: FakeStorage | Storage, **options: float) -> None:
        self.done: list[int] = []
        self.fatal: list[BaseException] = []
        self.full: list[bool] = []
        options = {"full_retry_seconds": 0.01, "seal_after_seconds": 3600, **options}
        options.setdefault("on_batch", float)
        self.queue = DiskQueue(storage, on_fatal=self.fatal.append, on_full=self.full.append, **options)
        self.queue.start()

    def submit(self, number: int, persist: Persist | None = None, *, size: int = 0) -> None:
        """Submits a write, by default of entry `number`. The number is added to `done` when the write is durable."""
        write = write_of(number, number, size=size) if persist is None else persist
        self.queue.submit(write, lambda: self.done.append(number))

    async def until_done(self, count: int) -> None:
        await eventually(lambda: len(self.done) == count)


def faked(**options: float) -> tuple[FakeStorage, Driver, DiskQueue]:
    storage = FakeStorage()
    driver = Driver(storage, **options)
    return storage, driver, driver.queue


@pytest.mark.parametrize(("options", "batches_max", "writes_max"), [({}, 2, 50), ({"batch_bytes_max": 3000}, 18, 3)])
async def test_writes_submitted_during_a_sync_form_bounded_batches_in_order(options, batches_max, writes_max) -> None:
    storage, driver, queue = faked(**options)
    storage.gate.clear()

    for number in range(1, 51):
        driver.submit(number, size=1000)
    storage.gate.set()
    await driver.until_done(50)
    await queue.close()

    written = [entry.index for batch in storage.batches for item in batch for entry in item.entries]
    assert written == driver.done == list(range(1, 51))
    assert len(storage.batches) <= batches_max
    assert max(map(len, storage.batches)) <= writes_max


async def test_barrier_needs_no_sync_when_idle_and_otherwise_waits_for_earlier_writes() -> None:
    """A barrier is an empty write for `messages_after_persist`. These messages must not overtake queued writes."""
    storage, driver, queue = faked()
    driver.submit(0, EMPTY)
    done_at_once = list(driver.done)
    await asyncio.sleep(0)
    done_next_turn = list(driver.done)
    storage.gate.clear()
    driver.submit(1)
    driver.submit(2, EMPTY)
    await eventually(lambda: queue.statistics().busy_seconds > 0.0)
    done_while_busy = list(driver.done)
    storage.gate.set()
    await driver.until_done(3)

    statistics = queue.statistics()
    await queue.close()

    assert (done_at_once, done_next_turn, done_while_busy, driver.done) == ([], [0], [0], [0, 1, 2])
    assert (statistics.batches, statistics.waiting, statistics.busy_seconds) == (1, 0, 0.0)


async def test_a_failed_write_is_fatal_and_nothing_is_written_after_it() -> None:
    """Known bug 54: a failed fsync is never retried, and only durable writes are acknowledged."""
    storage, driver, queue = faked()
    driver.submit(1)
    await driver.until_done(1)
    storage.errors = [OSError(errno.EIO, "fsync")]
    driver.submit(2)
    await eventually(lambda: driver.fatal)
    driver.submit(3)
    driver.submit(4, EMPTY)
    with pytest.raises(DiskClosed):
        await queue.save_snapshot(meta(1), [b"state"])

    await queue.close()

    assert driver.done == [1]
    assert driver.fatal[0].errno == errno.EIO  # type: ignore[attr-defined]
    assert (len(driver.fatal), len(storage.batches)) == (1, 1)
    assert storage.calls == ["close seal=False"]


async def test_a_callback_that_raises_is_fatal() -> None:
    """Continuing would silently lose the remaining callbacks."""
    _, driver, queue = faked()

    queue.submit(write_of(1, 1), lambda: {}["missing"])
    await eventually(lambda: driver.fatal)
    await queue.close()

    assert isinstance(driver.fatal[0], KeyError)


async def test_full_disk_delays_the_batch_until_there_is_space() -> None:
    """No write is lost. `on_full` is called when the disk fills and when it has space again."""
    storage, driver, queue = faked()
    storage.full = True
    driver.submit(1)
    driver.submit(2)
    await eventually(lambda: driver.full == [True])

    storage.full = False
    await eventually(lambda: driver.done == [1, 2])
    await queue.close()

    assert (driver.full, driver.fatal) == ([True, False], [])


async def test_closing_with_a_full_disk_gives_up_and_acknowledges_nothing() -> None:
    storage, driver, queue = faked()
    storage.full = True
    driver.submit(1)
    await eventually(lambda: driver.full == [True])

    await queue.close()

    assert (driver.done, driver.fatal) == ([], [])


async def test_snapshot_takes_effect_after_the_earlier_writes() -> None:
    storage, driver, queue = faked()
    driver.submit(1, write_of(1, 9))
    await queue.save_snapshot(meta(9), [b"state"], compact_index=5)
    await queue.close()

    assert storage.calls == ["save 9", "mark 9 after 1", "compact 5", "close seal=True"]


async def test_first_snapshot_deletes_the_payload_files_of_an_unknown_group() -> None:
    """Later snapshots claim nothing, so they could use such a file."""
    files, left = MemoryFiles(), payload(1, 20)
    Payloads(files, MEMORY_DIRECTORY).add([left])
    storage, _ = open_memory_storage(files)
    driver = Driver(storage)
    driver.submit(1, write_of(1, 9))
    assert storage.payloads.find(left.key, left.ref)

    await driver.queue.save_snapshot(meta(9), [b"state"])
    await driver.queue.close()

    assert not Payloads(files, MEMORY_DIRECTORY).find(left.key, left.ref)


async def test_appends_continue_while_a_snapshot_is_written() -> None:
    """Known bug 50."""
    _, driver, queue = faked()
    slow = threading.Event()

    def chunks() -> Iterator[bytes]:
        yield b"first"
        slow.wait(WITHIN_SECONDS)
        yield b"second"

    saving = asyncio.ensure_future(queue.save_snapshot(meta(1), chunks()))
    for number in range(1, 4):
        driver.submit(number)
        await driver.until_done(number)
    saved_meanwhile = saving.done()
    slow.set()
    await saving
    await queue.close()

    assert not saved_meanwhile


async def test_io_error_outside_the_log_also_stops_the_log() -> None:
    """A failed fsync of a snapshot indicates the same disk problem as a failed fsync of the log."""
    storage, driver, queue = faked()

    def fail() -> None:
        raise OSError(errno.EIO, "fsync")

    with pytest.raises(OSError, match="fsync"):
        await queue.run_aside(fail)
    driver.submit(1)
    await queue.close()

    assert (len(driver.fatal), driver.done, storage.batches) == (1, [], [])


async def test_closing_aborts_a_snapshot_and_fails_its_caller() -> None:
    storage, _, queue = faked()
    release = threading.Event()

    def chunks() -> Iterator[bytes]:
        release.wait(WITHIN_SECONDS)
        yield b"one"
        raise AssertionError("went on after closing")

    saving = asyncio.ensure_future(queue.save_snapshot(meta(1), chunks()))
    await asyncio.sleep(0)
    closing = asyncio.ensure_future(queue.close())
    await asyncio.sleep(0)
    release.set()
    await closing

    with pytest.raises(DiskClosed):
        await saving
    assert storage.calls == ["close seal=True"]


async def test_idle_log_is_sealed_once() -> None:
    """With the seal, recovery can distinguish a damaged last batch from a torn write."""
    storage, driver, queue = faked(seal_after_seconds=0.01)
    driver.submit(1)
    await driver.until_done(1)
    await eventually(lambda: storage.calls)
    await asyncio.sleep(0.05)

    calls = list(storage.calls)
    await queue.close()

    assert calls == ["seal"]


async def test_local_and_received_snapshots_work_concurrently_with_writes(tmp_path: Path) -> None:
    """Both disk threads use one real directory. Every acknowledged write must be recovered."""
    storage, _ = reopen(tmp_path)
    driver = Driver(storage, seal_after_seconds=0.0001)
    queue = driver.queue
    content, snapshot_id = snapshot_file(meta(500, 9))
    snapshots: list[asyncio.Task[None]] = []
    for number in range(1, 301):
        driver.submit(number, size=300)
        if number % 20 == 0:
            await asyncio.sleep(0)
        if number % 60 == 0:
            await driver.until_done(number)
            snapshots.append(asyncio.ensure_future(queue.save_snapshot(meta(number), [b"x" * 5000] * 5)))
    await asyncio.gather(*snapshots)
    await queue.run_aside(lambda: storage.receive_snapshot(snapshot_id, 0, content, crc32(content)))
    received = await queue.run_aside(lambda: storage.finish_snapshot(snapshot_id))
    driver.submit(301, Persist(HardState(9), (), received))
    driver.submit(302, write_of(501, 520, term=9))
    await driver.until_done(302)
    await queue.close()

    recovered = recover(tmp_path)

    assert (recovered.hard_state, recovered.snapshot) == (HardState(9), meta(500, 9))
    assert indexes(recovered) == list(range(501, 521))
    assert driver.done == list(range(1, 303))
    assert driver.fatal == []


def reject_entries_while(is_full, storage: Storage, monkeypatch) -> None:
    """Leaves space only for small records."""
    write = storage.write

    def write_if_it_fits(batch: Sequence[Persist]) -> int:
        if is_full() and any(persist.entries for persist in batch):
            raise DiskFull("no room")
        return write(batch)

    monkeypatch.setattr(storage, "write", write_if_it_fits)


@pytest.mark.parametrize("has_marker", [False, True], ids=["only writes", "behind a marker"])
async def test_leaders_snapshot_replaces_the_entries_that_wait_for_space(tmp_path: Path, monkeypatch, has_marker):
    monkeypatch.setattr("mufakat_server.raft.storage.disk_queue.FULL_PATIENCE_SECONDS", WITHIN_SECONDS)
    storage, _ = reopen(tmp_path)
    reject_entries_while(lambda: True, storage, monkeypatch)
    driver = Driver(storage)
    driver.submit(1)
    await eventually(lambda: driver.full == [True])
    saving = [asyncio.ensure_future(driver.queue.save_snapshot(meta(1), [b"own"]))] if has_marker else []
    await eventually(lambda: any(tmp_path.glob("*.snapshot")) == has_marker)
    content, snapshot_id = snapshot_file(meta(500, 9))
    await driver.queue.run_aside(lambda: storage.receive_snapshot(snapshot_id, 0, content, crc32(content)))
    received = await driver.queue.run_aside(lambda: storage.finish_snapshot(snapshot_id))

    driver.submit(2, write_of(2, 2, term=9, hard_state=HardState(9, "node2")))
    driver.submit(3, Persist(None, (), received))
    await driver.until_done(3)
    await asyncio.gather(*saving)
    await driver.queue.close()

    recovered = recover(tmp_path)
    assert (recovered.hard_state, recovered.snapshot, indexes(recovered)) == (HardState(9, "node2"), meta(500, 9), [])
    assert (driver.done, driver.full, driver.fatal) == ([1, 2, 3], [True, False], [])


async def test_snapshot_gives_its_space_to_the_write_that_its_marker_waits_for(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("mufakat_server.raft.storage.disk_queue.FULL_PATIENCE_SECONDS", 0)
    storage, _ = reopen(tmp_path)
    storage.write([write_of(1, 2)])
    take_snapshot(storage, meta(1), b"one")
    storage.save_snapshot(meta(2), [b"two"])
    reject_entries_while(lambda: len([*tmp_path.glob("*.snapshot")]) > 1, storage, monkeypatch)
    driver = Driver(storage)

    driver.submit(3)
    with pytest.raises(DiskFull):
        await driver.queue.save_snapshot(meta(2), [b"two"])
    await driver.queue.close()

    recovered = recover(tmp_path)
    assert (recovered.snapshot, indexes(recovered), driver.done, driver.fatal) == (meta(1), [2, 3], [3], [])
