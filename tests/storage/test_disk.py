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
from mufakat_server.raft.disk import DiskClosed, DiskQueue
from mufakat_server.raft.storage import DiskFull, Storage
from tests.helpers import WITHIN_SECONDS, eventually
from tests.storage.builders import indexes, meta, recover, reopen, write_of
from tests.storage.workloads import snapshot_file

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

    def save_snapshot(self, meta: SnapshotMeta, chunks: Iterator[bytes]) -> None:
        for _ in chunks:
            pass
        self.calls.append(f"save {meta.index}")

    def mark_snapshot(self, meta: SnapshotMeta) -> None:
        self.calls.append(f"mark {meta.index} after {len(self.batches)}")

    def compact(self, index: int) -> None:
        self.calls.append(f"compact {index}")

    def close(self, *, seal: bool = True) -> None:
        self.calls.append(f"close seal={seal}")


class Listener:
    """Records the callbacks of the disk queue."""

    def __init__(self) -> None:
        self.done: list[int] = []
        self.fatal: list[BaseException] = []
        self.full: list[bool] = []
        self.changed = asyncio.Event()

    def durable(self, number: int) -> None:
        self.done.append(number)
        self.changed.set()

    def on_fatal(self, error: BaseException) -> None:
        self.fatal.append(error)
        self.changed.set()

    def on_full(self, full: bool) -> None:
        self.full.append(full)
        self.changed.set()

    async def until(self, fact: str) -> None:
        """Waits until `fact`, a Python expression over this listener's attributes, is true."""
        async with asyncio.timeout(WITHIN_SECONDS):
            while not eval(fact, {}, vars(self)):
                self.changed.clear()
                await self.changed.wait()


def queue_for(
    storage: FakeStorage | Storage, listener: Listener, *, seal_after_seconds: float = 3600, **options: float
) -> DiskQueue:
    """Returns a started disk queue. By default its automatic seal is so late that tests never see it."""
    queue = DiskQueue(
        storage,  # type: ignore[arg-type]
        on_fatal=listener.on_fatal,
        on_full=listener.on_full,
        full_retry_seconds=0.01,
        seal_after_seconds=seal_after_seconds,
        **options,  # type: ignore[arg-type]
    )
    queue.start()
    return queue


def faked(**options: float) -> tuple[FakeStorage, Listener, DiskQueue]:
    storage, listener = FakeStorage(), Listener()
    return storage, listener, queue_for(storage, listener, **options)


async def test_writes_submitted_during_a_sync_form_the_next_batch_in_order() -> None:
    storage, listener, queue = faked()
    storage.gate.clear()
    for number in range(1, 51):
        queue.submit(write_of(number, number), lambda number=number: listener.durable(number))
    storage.gate.set()

    await listener.until("len(done) == 50")
    await queue.close()

    assert list(range(1, 51)) == listener.done
    assert len(storage.batches) <= 2
    written = [entry.index for batch in storage.batches for item in batch for entry in item.entries]
    assert list(range(1, 51)) == written


async def test_a_batch_is_bounded_by_bytes() -> None:
    storage, listener, queue = faked(batch_bytes_max=3000)
    storage.gate.clear()
    for number in range(1, 11):
        queue.submit(write_of(number, number, size=1000), lambda number=number: listener.durable(number))
    storage.gate.set()

    await listener.until("len(done) == 10")
    await queue.close()

    assert max(map(len, storage.batches)) == 3


async def test_barrier_needs_no_sync_when_idle_and_otherwise_waits_for_earlier_writes() -> None:
    """A barrier is an empty write for `messages_after_persist`. These messages must not overtake queued writes."""
    storage, listener, queue = faked()
    queue.submit(EMPTY, lambda: listener.durable(0))
    done_at_once = list(listener.done)
    await asyncio.sleep(0)
    done_next_turn = list(listener.done)
    storage.gate.clear()
    queue.submit(write_of(1, 1), lambda: listener.durable(1))
    queue.submit(EMPTY, lambda: listener.durable(2))
    await eventually(lambda: queue.statistics().busy_seconds > 0.0)
    done_while_busy = list(listener.done)
    storage.gate.set()
    await listener.until("len(done) == 3")

    statistics = queue.statistics()
    await queue.close()

    assert (done_at_once, done_next_turn, done_while_busy, listener.done) == ([], [0], [0], [0, 1, 2])
    assert (statistics.batches, statistics.waiting, statistics.busy_seconds) == (1, 0, 0.0)


async def test_a_failed_write_is_fatal_and_nothing_is_written_after_it() -> None:
    """Known bug 54: a failed fsync is never retried, and only durable writes are acknowledged."""
    storage, listener, queue = faked()
    queue.submit(write_of(1, 1), lambda: listener.durable(1))
    await listener.until("done == [1]")
    storage.errors = [OSError(errno.EIO, "fsync")]
    queue.submit(write_of(2, 2), lambda: listener.durable(2))
    await listener.until("len(fatal) == 1")
    queue.submit(write_of(3, 3), lambda: listener.durable(3))
    queue.submit(EMPTY, lambda: listener.durable(4))
    with pytest.raises(DiskClosed):
        await queue.save_snapshot(meta(1), [b"state"])

    await queue.close()

    assert listener.done == [1]
    assert listener.fatal[0].errno == errno.EIO  # type: ignore[attr-defined]
    assert (len(listener.fatal), len(storage.batches)) == (1, 1)
    assert storage.calls == ["close seal=False"]


async def test_a_callback_that_raises_is_fatal() -> None:
    """Continuing would silently lose the remaining callbacks."""
    _, listener, queue = faked()

    def broken() -> None:
        raise KeyError("broken")

    queue.submit(write_of(1, 1), broken)
    await listener.until("len(fatal) == 1")
    await queue.close()

    assert isinstance(listener.fatal[0], KeyError)


async def test_full_disk_delays_the_batch_until_there_is_space() -> None:
    """No write is lost. `on_full` is called when the disk fills and when it has space again."""
    storage, listener, queue = faked()
    storage.full = True
    queue.submit(write_of(1, 1), lambda: listener.durable(1))
    queue.submit(write_of(2, 2), lambda: listener.durable(2))
    await listener.until("full == [True]")
    full = queue.statistics().full

    storage.full = False
    await listener.until("done == [1, 2]")
    await queue.close()

    assert full
    assert (listener.full, listener.fatal) == ([True, False], [])
    assert not queue.statistics().full


async def test_closing_with_a_full_disk_gives_up_and_acknowledges_nothing() -> None:
    storage, listener, queue = faked()
    storage.full = True
    queue.submit(write_of(1, 1), lambda: listener.durable(1))
    await listener.until("full == [True]")

    await queue.close()

    assert (listener.done, listener.fatal) == ([], [])


async def test_snapshot_takes_effect_after_the_earlier_writes() -> None:
    storage, listener, queue = faked()
    queue.submit(write_of(1, 9), lambda: listener.durable(1))
    await queue.save_snapshot(meta(9), [b"state"], compact_index=5)
    await queue.close()

    assert storage.calls == ["save 9", "mark 9 after 1", "compact 5", "close seal=True"]


async def test_appends_continue_while_a_snapshot_is_written() -> None:
    """Known bug 50."""
    _, listener, queue = faked()
    slow = threading.Event()

    def chunks() -> Iterator[bytes]:
        yield b"first"
        slow.wait(WITHIN_SECONDS)
        yield b"second"

    saving = asyncio.ensure_future(queue.save_snapshot(meta(1), chunks()))
    for number in range(1, 4):
        queue.submit(write_of(number, number), lambda number=number: listener.durable(number))
        await listener.until(f"len(done) == {number}")
    saved_meanwhile = saving.done()
    slow.set()
    await saving
    await queue.close()

    assert not saved_meanwhile


async def test_io_error_outside_the_log_also_stops_the_log() -> None:
    """A failed fsync of a snapshot indicates the same disk problem as a failed fsync of the log."""
    storage, listener, queue = faked()

    def fail() -> None:
        raise OSError(errno.EIO, "fsync")

    with pytest.raises(OSError, match="fsync"):
        await queue.run_aside(fail)
    queue.submit(write_of(1, 1), lambda: listener.durable(1))
    await queue.close()

    assert (len(listener.fatal), listener.done, storage.batches) == (1, [], [])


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


async def test_idle_log_is_sealed_once(tmp_path: Path) -> None:
    """With the seal, recovery can distinguish a damaged last batch from a torn write."""
    storage, listener, queue = faked(seal_after_seconds=0.01)
    queue.submit(write_of(1, 1), lambda: listener.durable(1))
    await listener.until("done == [1]")
    await eventually(lambda: storage.calls)
    await asyncio.sleep(0.05)

    calls = list(storage.calls)
    await queue.close()

    assert calls == ["seal"]


async def test_local_and_received_snapshots_work_concurrently_with_writes(tmp_path: Path) -> None:
    """Both disk threads use one real directory. Every acknowledged write must be recovered."""
    storage, _ = reopen(tmp_path)
    listener = Listener()
    queue = queue_for(storage, listener, seal_after_seconds=0.0001)
    content, snapshot_id = snapshot_file(meta(500, 9))
    snapshots: list[asyncio.Task[None]] = []
    for number in range(1, 301):
        queue.submit(write_of(number, number, size=300), lambda number=number: listener.durable(number))
        if number % 20 == 0:
            await asyncio.sleep(0)
        if number % 60 == 0:
            await listener.until(f"len(done) == {number}")
            snapshots.append(asyncio.ensure_future(queue.save_snapshot(meta(number), [b"x" * 5000] * 5)))
    await asyncio.gather(*snapshots)
    await queue.run_aside(lambda: storage.receive_snapshot(snapshot_id, 0, content, crc32(content)))
    received = await queue.run_aside(lambda: storage.finish_snapshot(snapshot_id))
    queue.submit(Persist(HardState(9), (), received), lambda: listener.durable(301))
    queue.submit(write_of(501, 520, term=9), lambda: listener.durable(302))
    await listener.until("len(done) == 302")
    await queue.close()

    recovered = recover(tmp_path)

    assert (recovered.hard_state, recovered.snapshot) == (HardState(9), meta(500, 9))
    assert indexes(recovered) == list(range(501, 521))
    assert listener.done == list(range(1, 303))
    assert listener.fatal == []
