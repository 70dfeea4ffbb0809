"""Writes a Raft group's log to disk on a background thread, in order, with one fsync for each batch of writes.

- Writes become durable in the order of the `submit` calls. Their callbacks run in that order, on the event loop.
- Writes that arrive while the disk is busy form the next batch (group commit). There is no timer.
- This *log thread* does not write snapshot files; a separate *snapshot thread* does. When a snapshot is saved, the
  log thread completes its earlier writes and then records that the log now starts at the snapshot.
- A third thread reads payloads, so that a client waits neither for the log nor for a snapshot.
- A failed write or sync is fatal: `on_fatal` is called once, and no thread writes anything afterwards.
- A full disk is not fatal: no part of the batch was written, and the batch is retried until there is space.
  A leader's snapshot does not wait for that space, because it replaces the entries of all earlier writes.
"""

import asyncio
import contextlib
import queue
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import Any

from msgspec import Struct

from mufakat_server.common.system.runtime import settle
from mufakat_server.common.threads import SYSTEM_THREADS, Queue, Threads

from ..core.ready import Persist
from ..core.types import Index, SnapshotMeta
from ..payload_refs import Manifest
from . import DiskFull, Storage

#: A batch stops growing at this many bytes of entry data. A single larger write is still accepted.
BATCH_BYTES_MAX = 16 * 1024 * 1024
#: After this idle time the log is *sealed*: a record is appended which proves that the last batch was fully written.
#: If that batch is damaged at the next start, the node then knows that the cause is corruption, not a torn write.
SEAL_AFTER_SECONDS = 0.2
#: Interval between retries of a write while the disk is full.
FULL_RETRY_SECONDS = 0.25
#: If the disk stays full for this long, spare snapshots are deleted, so that the log can record deletes again.
FULL_PATIENCE_SECONDS = 1.0
#: Number of batches whose durations are kept for `raft.health`.
LATEST_BATCHES = 5


@dataclass(frozen=True, slots=True)
class DiskStatistics:
    #: Batches that were written and synced.
    batches: int
    #: Total size of the records in those batches.
    written_bytes: int
    #: Number of `submit` calls whose callback has not run yet.
    waiting: int
    #: Time spent on the current batch, or 0.0 if the disk is idle. The value keeps growing if the disk hangs.
    busy_seconds: float


class _Write(Struct, frozen=True):
    persist: Persist
    on_durable: Callable[[], None]


@dataclass(frozen=True, slots=True)
class _Task:
    """A job other than a log write. A thread runs `call()`, and `future` receives the result or exception."""

    call: Callable[[], Any]
    future: asyncio.Future[Any]


class DiskClosed(Exception):
    """The disk queue was closed before the operation completed."""


class DiskQueue:
    """Runs the I/O of one `Storage` on background threads. Call all public methods from the event loop."""

    def __init__(
        self,
        storage: Storage,
        *,
        on_fatal: Callable[[BaseException], None],
        on_full: Callable[[bool], None],
        on_batch: Callable[[float], object],
        batch_bytes_max: int = BATCH_BYTES_MAX,
        seal_after_seconds: float = SEAL_AFTER_SECONDS,
        full_retry_seconds: float = FULL_RETRY_SECONDS,
        threads: Threads = SYSTEM_THREADS,
    ) -> None:
        """Args:
        on_fatal: called once, with the error. The node must stop.
        on_full: called with True when the disk is full, and with False when a write succeeds again.
        on_batch: called after each batch with the duration of the write and sync, in seconds.
        """
        self._storage = storage
        #: Creates threads, queues and events. Simulations replace it.
        self.threads = threads
        self._on_fatal = on_fatal
        self._on_full = on_full
        self._on_batch = on_batch
        self._batch_bytes_max = batch_bytes_max
        self._seal_after_seconds = seal_after_seconds
        self._full_retry_seconds = full_retry_seconds
        self._loop: asyncio.AbstractEventLoop | None = None
        #: Putting None into a queue stops its thread.
        self._log_queue: Queue[_Write | _Task | None] = threads.queue()
        self._snapshot_queue: Queue[_Task | None] = threads.queue()
        #: Created with its thread at the first read, because most groups have no payloads.
        self._read_queue: Queue[_Task | None] | None = None
        #: One future for each thread, done when the thread has exited.
        self._ends: list[asyncio.Future[None]] = []
        #: Set after a fatal error. No thread may write afterwards.
        self._failed = threads.event()
        #: Set by `close`. Aborts a snapshot that is being saved, and a write that waits for disk space.
        self._closing = threads.event()
        #: Number of `submit` calls whose callback has not run yet.
        self.waiting = 0
        #: The durations of the latest batches. `raft.health` removes them.
        self.latest_seconds: deque[float] = deque(maxlen=LATEST_BATCHES)
        self._futures: set[asyncio.Future[Any]] = set()
        #: Tasks or None that were taken from the log queue while collecting a batch. They are next. Log thread only.
        self._put_back: list[_Task | None] = []
        #: The last local snapshot that was saved. Its marker may still wait behind log writes.
        self._saved: SnapshotMeta | None = None
        #: The writes with a leader's snapshot that are not durable yet. Only the log thread removes them.
        self._resets: deque[_Write] = deque()
        #: True if the log was written to since it was last sealed. Log thread only.
        self._unsealed = False
        self._failure_reported = False
        self._batches = 0
        self._written_bytes = 0
        #: Monotonic start time of the current batch, or 0.0 if the disk is idle. The log thread sets it.
        self._busy_since = 0.0

    def start(self) -> None:
        """Starts the threads. Callbacks will run on the current event loop."""
        assert self._loop is None, "started twice"
        self._loop = asyncio.get_running_loop()
        self._ends = [
            self._start_thread("disk", self._run_log),
            self._start_thread("snapshots", partial(self._run_tasks, self._snapshot_queue)),
        ]

    def submit(self, persist: Persist, on_durable: Callable[[], None]) -> None:
        """Writes `persist` after all earlier submissions, and calls `on_durable` when it is durable.

        Submit an empty `Persist` to wait until all earlier writes are durable. If no write is pending, its callback
        runs in the next loop iteration. After a fatal error, all submissions are ignored.
        """
        assert self._loop is not None, "not started"
        if self._failed.is_set():
            return
        if self.waiting == 0 and not (persist.entries or persist.hard_state or persist.snapshot):
            self._loop.call_soon(on_durable)
            return
        self.waiting += 1
        write = _Write(persist, on_durable)
        if persist.snapshot is not None:
            self._resets.append(write)
        self._log_queue.put(write)

    async def save_snapshot(
        self,
        meta: SnapshotMeta,
        chunks: Iterable[bytes],
        manifest: Manifest = (),
        *,
        compact_index: Index | None = None,
    ) -> None:
        """Saves a local snapshot. Then, after all earlier log writes, records that the log starts at the snapshot.

        Deletes the log files whose entries are all at or below `compact_index` (default: the snapshot's index). Pass
        a lower index if a slow follower still needs entries. `chunks` is iterated on the snapshot thread.

        Raises:
            DiskFull: no snapshot was taken, and the log is unchanged.
            DiskClosed: the queue was closed first.
            OSError: the fatal error that was passed to `on_fatal`.
        """

        def save() -> None:
            # This is the last chance to claim the files, and later snapshots may need them.
            self._storage.claim_payloads(meta)
            self._storage.save_snapshot(meta, self._until_closing(chunks), manifest)

        await self.run_aside(save)
        self._saved = meta
        limit = meta.index if compact_index is None else compact_index
        await self._enqueue(self._log_queue, lambda: self._mark(meta, limit))

    def run_aside[Result](self, call: Callable[[], Result]) -> asyncio.Future[Result]:
        """Runs a snapshot operation of `Storage`, such as receiving or reading, on the snapshot thread. An
        `OSError` or `AssertionError` is fatal to the queue. Other errors only fail the returned future."""
        return self._enqueue(self._snapshot_queue, call)

    def run_read[Result](self, call: Callable[[], Result]) -> asyncio.Future[Result]:
        """Runs a read of payloads on the reading thread, after all earlier reads. Handles errors like `run_aside`."""
        if self._read_queue is None:
            self._read_queue = self.threads.queue()
            if not self._closing.is_set():
                self._ends.append(self._start_thread("payloads", partial(self._run_tasks, self._read_queue)))
        return self._enqueue(self._read_queue, call)

    async def close(self) -> None:
        """Finishes the submitted writes, aborts a snapshot in progress, seals the log and unlocks the data directory.
        Hangs if the disk hangs, so the caller must apply a timeout."""
        if self._closing.is_set():
            return
        self._closing.set()
        if self._loop is None:
            self._storage.close()
            return
        log_ended, *others_ended = self._ends
        self._snapshot_queue.put(None)
        if self._read_queue is not None:
            self._read_queue.put(None)
        for ended in others_ended:
            await ended
        self._log_queue.put(None)
        await log_ended
        # After an error nothing may be written, so skip the seal. Close in a thread, because it may need an fsync.
        seal = not self._failed.is_set()
        try:
            await self._loop.run_in_executor(None, lambda: self._storage.close(seal=seal))
        except OSError as error:
            # Report the failure, although all acknowledged writes are durable and only the seal is missing.
            self._failed.set()
            self._on_failure(error)
        for future in tuple(self._futures):
            self._settle(future, None, DiskClosed("the disk queue was closed"))

    @property
    def has_tasks(self) -> bool:
        """True while an operation on snapshots or payloads is unfinished."""
        return bool(self._futures)

    @property
    def log_bytes(self) -> int:
        return self._storage.log_bytes

    def statistics(self) -> DiskStatistics:
        since = self._busy_since
        busy_seconds = self.threads.monotonic() - since if since else 0.0
        return DiskStatistics(self._batches, self._written_bytes, self.waiting, busy_seconds)

    # Methods that run on the background threads

    def _run_log(self) -> None:
        while (item := self._next_item()) is not None:
            if isinstance(item, _Task):
                self._run_task(item)
            else:
                self._write_batch(self._gather(item))

    def _run_tasks(self, tasks: Queue[_Task | None]) -> None:
        while (task := tasks.get()) is not None:
            self._run_task(task)

    def _next_item(self) -> _Write | _Task | None:
        if self._put_back:
            return self._put_back.pop(0)
        if self._unsealed:
            try:
                return self._log_queue.get(timeout=self._seal_after_seconds)
            except queue.Empty:
                self._check_not_failed()
                with contextlib.suppress(DiskFull):
                    self._storage.seal()
                self._unsealed = False
        return self._log_queue.get()

    def _gather(self, first: _Write) -> list[_Write]:
        """Returns the next batch: `first` and the writes that are queued after it, up to the size limit."""
        batch, size = [first], 0
        # This thread is the only consumer of the queue, so `get_nowait` cannot fail.
        while not self._log_queue.empty():
            size += _data_bytes(batch[-1].persist)
            if size >= self._batch_bytes_max:
                break
            item = self._log_queue.get_nowait()
            if not isinstance(item, _Write):
                self._put_back.append(item)
                break
            batch.append(item)
        return batch

    def _write_batch(self, batch: list[_Write]) -> None:
        persists = list(map(attrgetter("persist"), batch))
        self._busy_since = began = self.threads.monotonic()
        full = False
        while True:
            self._check_not_failed()
            try:
                written = self._storage.write(persists)
                break
            except DiskFull:
                if not full:
                    full = True
                    self._call_loop(self._on_full, True)
                if self._resets:
                    persists = self._extend_to(self._resets[-1], batch)
                if self.threads.monotonic() - began >= FULL_PATIENCE_SECONDS:
                    self._storage.remove_spare_snapshots(self._saved)
                if self._closing.wait(self._full_retry_seconds):
                    raise DiskClosed("the disk was still full when the queue was closed") from None
        while self._resets and any(write is self._resets[0] for write in batch):
            self._resets.popleft()
        seconds = self.threads.monotonic() - began
        self._busy_since = 0.0
        self._unsealed = self._unsealed or written > 0
        if full:
            self._call_loop(self._on_full, False)
        self._call_loop(self._on_written, batch, written, seconds)

    def _extend_to(self, reset: _Write, batch: list[_Write]) -> list[Persist]:
        """Extends the batch up to a leader's snapshot, and returns its records without those that the snapshot
        replaces. Recovery would discard them too, and no callback runs before the snapshot is durable."""
        position = next((index for index, write in enumerate(batch) if write is reset), None)
        while position is None:
            item = self._log_queue.get()
            if isinstance(item, _Write):
                position = len(batch) if item is reset else None
                batch.append(item)
            else:
                self._put_back.append(item)
        replaced = [Persist(write.persist.hard_state, ()) for write in batch[:position]]
        return replaced + [write.persist for write in batch[position:]]

    def _run_task(self, task: _Task) -> None:
        self._check_not_failed()
        try:
            result = task.call()
        except OSError, AssertionError:
            raise
        except Exception as error:
            self._call_loop(self._settle, task.future, None, error)
        else:
            self._call_loop(self._settle, task.future, result, None)

    def _mark(self, meta: SnapshotMeta, compact_index: Index) -> None:
        self._storage.mark_snapshot(meta)
        self._storage.compact(compact_index)

    def _until_closing(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            if self._closing.is_set() or self._failed.is_set():
                raise DiskClosed("the snapshot was aborted")
            yield chunk

    def _check_not_failed(self) -> None:
        """Raises DiskClosed if another thread has failed, because this thread must then stop writing too."""
        if self._failed.is_set():
            raise DiskClosed("another thread failed")

    def _call_loop(self, callback: Callable[..., None], *arguments: Any) -> None:
        assert self._loop is not None
        try:
            self._loop.call_soon_threadsafe(callback, *arguments)
        except RuntimeError:
            return  # The loop is already closed.

    def _start_thread(self, name: str, body: Callable[[], None]) -> asyncio.Future[None]:
        assert self._loop is not None
        ended = self._loop.create_future()

        def run() -> None:
            try:
                body()
            except DiskClosed:
                pass
            except BaseException as error:
                self._failed.set()
                self._call_loop(self._on_failure, error)
            self._call_loop(ended.set_result, None)

        self.threads.start(name, run)
        return ended

    # Methods that run on the event loop

    def _on_written(self, batch: list[_Write], written: int, seconds: float) -> None:
        if self._failure_reported:
            return
        try:
            if written:
                self._batches += 1
                self._written_bytes += written
                self._on_batch(seconds)
                self.latest_seconds.append(seconds)
            for item in batch:
                self.waiting -= 1
                item.on_durable()
        except Exception as error:  # Fatal, because the remaining callbacks of the batch would be lost.
            self._failed.set()
            self._on_failure(error)

    def _on_failure(self, error: BaseException) -> None:
        if self._failure_reported:
            return
        self._failure_reported = True
        for future in tuple(self._futures):
            self._settle(future, None, error)
        self._on_fatal(error)

    def _enqueue[Result](self, tasks: Queue[Any], call: Callable[[], Result]) -> asyncio.Future[Result]:
        assert self._loop is not None, "not started"
        future: asyncio.Future[Result] = self._loop.create_future()
        if self._failed.is_set() or self._closing.is_set():
            future.set_exception(DiskClosed("the disk queue has failed or is closed"))
        else:
            self._futures.add(future)
            tasks.put(_Task(call, future))
        return future

    def _settle(self, future: asyncio.Future[Any], result: Any, error: BaseException | None) -> None:
        self._futures.discard(future)
        settle(future, result, error)


def _data_bytes(persist: Persist) -> int:
    return sum([len(entry.data) for entry in persist.entries])
