"""Takes, sends, receives and restores the snapshots of one replica (Raft paper, section 7; thesis 5).

    take     The state machine is copied in one step. The copy is encoded in slices on the event loop, so that
             heartbeats are not delayed. A thread writes the file, and then the log is compacted. Large payloads
             go to their own files first (`raft.payloads`).
    send     The newest file is sent to a follower in chunks, and can be resumed (`raft.snapshots.transfer`).
    receive  Chunks go to a temporary file. Then the Raft core (the protocol logic) gets the InstallSnapshot.
    restore  After the log is reset to the verified snapshot, the old state is freed, and a thread builds the new
             state. The node still replies to heartbeats, but committed entries wait until the restore is done.
    load     A restore from the node's own snapshot at startup (`raft.snapshots.loading`).

A node takes one snapshot at a time, and restores one at a time. A failed snapshot or transfer is retried later.
"""

import asyncio
import gc
import queue
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from itertools import chain

from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.threads import Queue
from mufakat_server.common.yielding import PAUSE_SECONDS, in_fair_slices, in_slices

from ..config import NodeConfig
from ..core import catching_up, snapshotting
from ..core.messages import InstallSnapshot
from ..core.raft import RaftCore
from ..core.types import Index, SnapshotMeta
from ..events import DROPPED_TOPIC
from ..messaging.peer_messages import SnapshotChunk, SnapshotChunkReply
from ..payload_refs import Manifest
from ..payloads.keeper import PayloadKeeper, StatePayloads
from ..payloads.reading import PayloadReader
from ..payloads.verifying import PayloadVerifier
from ..readiness import Reason, in_progress
from ..requests.proposals import Proposals
from ..runtime.applier import Applier
from ..runtime.condition import Condition
from ..runtime.disk_tasks import DiskTasks
from ..runtime.pulse import Pulse
from ..state_machine import StateMachine
from ..storage import Storage, StorageError
from ..storage.disk_limits import DiskUsage
from ..storage.disk_queue import DiskClosed, DiskQueue
from .freeing import OldState
from .interval import interval_after
from .transfer import SnapshotReceiving, SnapshotSending

#: Maximum number of chunks that are encoded but not written yet: usually, and while space is scarce.
ENCODED_MAX, ENCODED_SCARCE_MAX = 64, 8
#: Maximum number of entries that one turn drops from memory. Freeing a million at once would delay heartbeats.
DROPPED_ENTRIES_MAX = 125_000
#: After a failed snapshot, the next attempt waits for this many more entries, but at most this long.
RETRY_ENTRIES, RETRY_MS = 1_000, 10_000
#: While new data arrives faster than a snapshot frees its space, the node sends its commands at this interval.
PACE_MS = 250
#: A restore waits this long for the readers of the old state, such as a listing. Then it keeps both states in memory.
READERS_WAIT_SECONDS = 2.0
#: The pause between two checks for such readers.
READERS_POLL_SECONDS = 0.25
#: Each further wait for them is this many times longer, because a wait ends with a full garbage collection.
READERS_WAIT_FACTOR = 8

logger = get_logger("raft.snapshots")


class _Ending(Enum):
    """The marker that the writer thread receives after the last chunk."""

    WHOLE = auto()
    ABANDONED = auto()


_Encoded = Queue[bytes | _Ending]


class SnapshotAbandoned(StorageError):
    """The snapshot in progress was aborted. The log is unchanged."""


class Snapshotter:
    """Manages the snapshots of a `RaftNode`. All public methods run on the node's event loop."""

    def __init__(
        self,
        *,
        config: NodeConfig,
        core: RaftCore,
        condition: Condition,
        machine: StateMachine,
        applier: Applier,
        proposals: Proposals,
        disk: DiskQueue,
        storage: Storage,
        tasks: DiskTasks,
        wake: Callable[[], None],
        on_restored: Callable[[SnapshotMeta], None],
        pulse: Pulse,
        keeper: PayloadKeeper,
        reader: PayloadReader,
        verifier: PayloadVerifier,
        sending: SnapshotSending,
        receiving: SnapshotReceiving,
    ) -> None:
        self._config = config
        self._core = core
        self._condition = condition
        self._machine = machine
        self._applier = applier
        self._proposals = proposals
        self._disk = disk
        self._storage = storage
        self._tasks = tasks
        self._wake = wake
        self._on_restored = on_restored
        self.keeper, self.reader, self.verifier = keeper, reader, verifier
        self._sending, self._receiving = sending, receiving
        pulse.listeners.append(self._on_pulse)
        self.taking = False
        self._not_before: Index = 0
        self._not_before_ms = 0
        #: The service sets this to get a snapshot before it is due.
        self.is_requested = False
        #: The in-memory log retains no entry up to this index after a snapshot.
        self._unwanted_index: Index = 0
        #: The work units counted up to the last snapshot or restore.
        self._work_before = 0
        self.interval = interval_after(0, self._config)
        self._snapshot_bytes, self._log_bytes_max = 0, sys.maxsize
        #: True while the in-memory log retains extra entries, for followers that are catching up or for later turns.
        self.retains_extra_entries = False
        #: The snapshot that the state machine is being restored from, or None.
        self.restoring: SnapshotMeta | None = None
        #: This node's own snapshot, which it loaded at startup.
        self._own: SnapshotMeta | None = None
        #: The fraction of the snapshot that the state machine has read. The restoring thread sets it.
        self._restored_fraction = 0.0
        #: Counters for the status page.
        self.taken = self.installed = 0

    @property
    def sent(self) -> int:
        """Number of snapshots that were delivered to followers."""
        return self._sending.sent

    def disk_usage(self) -> DiskUsage:
        core, storage = self._core, self._storage
        log, (newest_bytes, older_bytes) = core.log, storage.snapshot_sizes()
        return DiskUsage(
            log_bytes=storage.log_bytes,
            new_log_bytes=max(storage.bytes_since_snapshot, log.data_bytes(log.snapshot.index, log.last_index)),
            snapshot_bytes=newest_bytes,
            older_bytes=older_bytes,
            payload_file_bytes=storage.payloads.file_bytes,
            payload_bytes=storage.payloads.used_bytes,
            refused_bytes=self._receiving.refused_bytes,
            is_taking_snapshot=self.taking,
            refused_index=core.refused_index,
        )

    # Taking

    def copy(self) -> tuple[SnapshotMeta, Iterator[bytes]] | None:
        """Copies the state machine as of the last applied entry. Returns the metadata and the chunks, which may be
        consumed while newer entries are applied. Returns None while a snapshot is not possible."""
        index = self._applier.applied_index
        if self.restoring is not None or self._core.log.term_at(index) is None:
            return None
        if not snapshotting.may_take(self._core, index):
            return None
        meta = snapshotting.meta_at(self._core, index, self._applier.applied_time_ms)
        return meta, self._machine.snapshot()

    def maybe_take(self) -> bool:
        """Starts a snapshot if the log since the last snapshot exceeds a threshold. Returns True if it started."""
        index = self._applier.applied_index
        is_too_early = index < self._not_before and self._core.now_ms < self._not_before_ms
        if self.taking or self._condition.is_loading or is_too_early:
            return False
        interval, entries = self.interval, index - self._core.log.snapshot.index
        few = entries < interval.entries and self._applier.work - self._work_before < interval.work
        if few and self._storage.bytes_since_snapshot < interval.bytes:
            return False
        return self._begin_taking()

    def limit_log(self, bytes_max: int) -> None:
        self._log_bytes_max = bytes_max
        self._set_interval(self._snapshot_bytes)

    def _set_interval(self, snapshot_bytes: int) -> None:
        self._snapshot_bytes = snapshot_bytes
        self.interval = interval_after(snapshot_bytes, self._config).within(self._log_bytes_max, snapshot_bytes)
        segment_bytes = self.interval.bytes if self.interval.is_shortened else sys.maxsize
        file_bytes = self._storage.payloads.limit_bytes = self._condition.disk_limits.file_bytes_max
        self._storage.limit_segments(min(file_bytes, segment_bytes))
        self._core.limit_catching_up(self.interval.catch_up_bytes_max)

    def _on_pulse(self) -> None:
        """Does the work that may be due while no entry is applied."""
        if self.restoring is None and not self.taking:
            # A follower that waits for a snapshot must free space too, although it may be loading or have no state.
            self._receiving.maybe_end_copy()
            self.keeper.maybe_free()
        if self.restoring is not None or self._condition.is_loading:
            return
        if self.taking:
            is_long = self.interval.is_shortened and self._storage.bytes_since_snapshot > 2 * self.interval.bytes
            if is_long or self.keeper.is_outrun(self.interval.bytes):
                self._proposals.pace_ms = min(PACE_MS, self._config.leader_wait_ms // 4)
            return
        if self._machine.payloads is not None:
            self.reader.maybe_restore()
            self.verifier.on_pulse()
        is_wanted = self.reader.wants_snapshot or self.keeper.wants_snapshot(self.interval.bytes)
        # A request does not wait after a failure. The service asks when a snapshot fits, and that may not last.
        if self.is_requested or (is_wanted and self._core.now_ms >= self._not_before_ms):
            self._begin_taking()

    def _begin_taking(self) -> bool:
        is_possible = self._applier.applied_index > self._core.log.snapshot.index and not self.keeper.lacks_payloads
        copied = self.copy() if is_possible else None
        if copied is None:
            return False
        self.taking = True
        self.is_requested = self.reader.wants_snapshot = False
        self.keeper.on_copied()
        self._work_before = self._applier.work
        self._tasks.start("take a snapshot", self._take(*copied, StatePayloads(self._machine.payloads)))
        return True

    async def _take(self, meta: SnapshotMeta, chunks: Iterator[bytes], payloads: StatePayloads) -> None:
        try:
            await payloads.complete()
            if payloads.manifest:
                await self._disk.run_aside(partial(self._storage.claim_payloads, meta))
            await self.keeper.write(payloads)
            await self._save(meta, chunks, payloads.manifest)
            self._compact(meta)
            await self.keeper.on_saved(meta.index, payloads)
        except StorageError as error:
            logger.warning("no snapshot was taken", group=self._config.group, error=str(error))
            self._not_before, self._not_before_ms = meta.index + RETRY_ENTRIES, self._core.now_ms + RETRY_MS
            self.keeper.on_garbage()
            return
        finally:
            self.taking = False
            if self._proposals.pace_ms:
                self._proposals.pace_ms = 0
                self._wake()
        self.taken += 1
        logger.info("snapshot taken", group=self._config.group, index=meta.index)
        self.keeper.maybe_free()

    async def _save(self, meta: SnapshotMeta, chunks: Iterator[bytes], manifest: Manifest) -> None:
        encoded: _Encoded = self._disk.threads.queue(
            ENCODED_SCARCE_MAX if self.interval.is_shortened else ENCODED_MAX
        )
        # A leader's snapshot may have replaced the log while this one's payloads were written.
        retains_nothing = self.interval.is_shortened or meta.index <= self._core.log.snapshot.index
        # Compact the log on disk even if a follower is catching up: it gets its entries from the in-memory log.
        retain_from = meta.index + 1 if retains_nothing else self._retain_from(meta.index)
        writing = asyncio.ensure_future(
            self._disk.save_snapshot(meta, _drain(encoded), manifest, compact_index=retain_from - 1)
        )
        writing.add_done_callback(lambda done: done.cancelled() or done.exception())
        whole = False
        try:
            whole = await _encode(self._counted(chunks, manifest), encoded, writing)
            await writing
        finally:
            if not whole:
                _abandon(encoded)

    def _compact(self, meta: SnapshotMeta) -> None:
        """Compacts the in-memory log, unless a newer snapshot from the leader was installed in the meantime."""
        if meta.index > self._core.log.snapshot.index:
            retain_from, needed_from = self._in_memory_from(meta.index), catching_up.needed_from(self._core)
            first = min(retain_from, needed_from, self._core.log.first_index + DROPPED_ENTRIES_MAX)
            self.retains_extra_entries = first < retain_from
            self._core.snapshot_taken(meta, first)

    def _counted(self, chunks: Iterator[bytes], manifest: Manifest) -> Iterator[bytes]:
        size = sum(map(len, manifest))
        for chunk in chunks:
            size += len(chunk)
            yield chunk
        self._set_interval(size)

    def _retain_from(self, index: Index) -> Index:
        """Returns the first index that the log must retain after a snapshot up to `index`."""
        config = self._config
        return self._core.log.first_within(
            index, entries_max=config.snapshot_retain_entries, bytes_max=self.interval.retain_bytes_max
        )

    def _in_memory_from(self, index: Index) -> Index:
        return max(self._retain_from(index), min(index, self._unwanted_index) + 1)

    def drop_log(self) -> None:
        """Drops the applied entries from memory as soon as a snapshot covers them."""
        self._unwanted_index, self.retains_extra_entries = self._applier.applied_index, True

    def release_log(self) -> None:
        """Drops extra entries, once the lagging followers have caught up or the leader gives up on them."""
        core = self._core
        retain_from = self._in_memory_from(core.log.snapshot.index)
        if catching_up.needed_from(core) >= retain_from:
            first = min(retain_from, core.log.first_index + DROPPED_ENTRIES_MAX)
            self.retains_extra_entries = first < retain_from
            core.release_log(first)

    # Sending and receiving

    def send(self, message: InstallSnapshot) -> None:
        """Starts sending the newest snapshot to `message.to`. The outcome is reported to the core."""
        self._tasks.start(f"send a snapshot to {message.to}", self._sending.begin(message))

    async def receive(self, chunk: SnapshotChunk) -> SnapshotChunkReply:
        return await self._receiving.receive(chunk)

    @property
    def waits_for_disk(self) -> bool:
        """True if a leader's snapshot is incomplete, and this node's disk is busy or lacks the space for it."""
        return bool(self._receiving.not_ready_reason and (self._disk.has_tasks or self._receiving.refused_bytes))

    @property
    def not_ready_reason(self) -> Reason | None:
        """Describes the progress of receiving or restoring a snapshot. None if neither is happening."""
        if self.restoring is None:
            return self._receiving.not_ready_reason
        whose = "this node's" if self.restoring is self._own else "the leader's"
        return in_progress("restoring_snapshot", f"{whose} snapshot is being restored", self._restored_fraction)

    # Restoring

    def load(self, snapshot: SnapshotMeta) -> None:
        """Restores the state machine from this node's own snapshot at startup."""
        self._own = snapshot
        self.restore(snapshot)

    def restore(self, snapshot: SnapshotMeta) -> None:
        """Starts rebuilding the state machine from `snapshot`. No entries are applied until the rebuild is done."""
        again = self.restoring is not None
        self.restoring = snapshot
        self._proposals.on_snapshot_installed(snapshot.index)
        if not again:
            self._tasks.start("restore a snapshot", self._restore())

    async def _restore(self) -> None:
        wanted = None
        while wanted != self.restoring:
            if self.restoring is not self._own:
                await self._drop_state()
            wanted = self.restoring
            self._set_interval(await self._disk.run_aside(self._load))
        assert wanted is not None
        self.restoring = None
        self._work_before = self._applier.work
        if wanted is self._own:
            logger.info("snapshot loaded", group=self._config.group, index=wanted.index)
        else:
            self.installed += 1
            logger.info("snapshot installed", group=self._config.group, index=wanted.index)
        self._on_restored(wanted)

    async def _drop_state(self) -> None:
        """Frees the old state, so that the new state can use its memory."""
        # A snapshot that is being written shares its data with the old state.
        await self._disk.run_aside(lambda: None)
        old = OldState(self._machine.drop())
        self._applier.announce(DROPPED_TOPIC, None)
        if not await _free(old, READERS_WAIT_SECONDS):
            logger.info("the old state is still in use and will be freed later", group=self._config.group)
            self._tasks.start("free the old state", _free_later(old))

    def _load(self) -> int:
        """Restores the newest snapshot, and returns the size of its file."""
        loaded = self._storage.load_snapshot()
        assert loaded is not None, "the log starts at a snapshot"
        self._storage.payloads.use(loaded[0].index, self._storage.manifest_of(loaded[0]))
        size, _ = self._storage.snapshot_sizes()
        self._machine.restore(self._observed(loaded[1], size))
        return size

    def _observed(self, chunks: Iterator[bytes], size: int) -> Iterator[bytes]:
        """Yields the chunks and records the progress, on the restoring thread. Aborts if the node is stopping."""
        read = 0
        for chunk in chunks:
            if self._tasks.is_stopping:
                raise DiskClosed("the snapshot was aborted")
            yield chunk
            read += len(chunk)
            self._restored_fraction = min(1.0, read / size)


async def _free(old: OldState, wait_seconds: float) -> bool:
    """Frees the state once nothing uses it. Returns False if it is still in use after `wait_seconds`."""
    while old.is_in_use():
        if wait_seconds <= 0:
            return False
        await asyncio.sleep(READERS_POLL_SECONDS)
        wait_seconds -= READERS_POLL_SECONDS
        # A dead reference cycle looks like a reader. The traceback of a failed request is one, and Python may not
        # collect it for days. A collection blocks the event loop, so it is the last resort. The simulator disables
        # the collector to stay deterministic.
        if wait_seconds <= 0 and gc.isenabled() and old.is_in_use():
            gc.collect()
    async for _ in in_slices(old.free()):
        pass
    return True


async def _free_later(old: OldState) -> None:
    wait_seconds = READERS_WAIT_SECONDS * READERS_WAIT_FACTOR
    while not await _free(old, wait_seconds):
        wait_seconds *= READERS_WAIT_FACTOR


async def _encode(chunks: Iterator[bytes], encoded: _Encoded, writing: asyncio.Future[None]) -> bool:
    """Moves the chunks into the writer's queue, in time slices. Returns False if the writer stopped first."""
    whole: Iterator[bytes | _Ending] = chain(chunks, (_Ending.WHOLE,))
    async for chunk in in_fair_slices(whole):
        while encoded.full() and not writing.done():  # noqa: ASYNC110 - the other end is a thread
            await asyncio.sleep(PAUSE_SECONDS)
        if writing.done():
            return False
        encoded.put_nowait(chunk)
    return True


def _abandon(encoded: _Encoded) -> None:
    """Makes the writer abort the snapshot. Discards queued chunks if the queue is full."""
    while True:
        try:
            encoded.put_nowait(_Ending.ABANDONED)
            return
        except queue.Full:
            with suppress(queue.Empty):
                encoded.get_nowait()


def _drain(encoded: _Encoded) -> Iterator[bytes]:
    """Yields the chunks on the writer thread. Raises if the snapshot was aborted, so no partial file is kept."""
    while (item := encoded.get()) is not _Ending.WHOLE:
        if item is _Ending.ABANDONED:
            raise SnapshotAbandoned("the snapshot was aborted")
        yield item
