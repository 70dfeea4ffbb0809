"""Transfers a snapshot file from the leader to a follower, in chunks with a CRC each (Raft paper, section 7).

    leader    sends its newest file, starting at the offset that the follower requests. A new transfer to the same
              follower replaces the previous transfer.
    follower  writes the chunks to a temporary file. After the last chunk, it passes the InstallSnapshot message to
              its *core*, the Raft algorithm without I/O. If the snapshot lists payloads that the follower lacks, the
              follower fetches them first (`raft.payloads.copying`), and the leader polls it with empty chunks.

A follower without enough space refuses the snapshot. It then frees the payloads that the snapshot does not list, so
that the leader's next attempt can succeed.

Every transfer terminates. The follower replies to each chunk with the next offset, the core's reply or a rejection.
The leader stops after a rejection, a broken connection or too many replies without progress, or when its core no
longer needs the transfer. The core would retry a failed transfer immediately. So this module waits, with exponential
backoff, before it reports a failure to the core.

When a transfer ends, the leader releases its payloads. The follower deletes each complete snapshot that its core has
not installed. It keeps an unfinished file or payload copy, which the next transfer resumes or replaces.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from zlib import crc32

from msgspec.structs import replace

from mufakat_server.common.telemetry.logs import get_logger

from ..config import NodeConfig
from ..core import snapshotting
from ..core.messages import AppendEntriesReply, InstallSnapshot, InstallSnapshotReply, Message
from ..core.raft import RaftCore
from ..core.types import NodeId, SnapshotMeta
from ..messaging.limits import CHUNK_BYTES
from ..messaging.peer_messages import PeerMessage, SnapshotChunk, SnapshotChunkReply, Transport
from ..payload_refs import Manifest
from ..payloads.copying import Lacking, PayloadCopy, lacking_in
from ..payloads.keeper import Hold, PayloadKeeper
from ..readiness import Reason, in_progress
from ..runtime.condition import Condition
from ..storage import CorruptSnapshot, DiskFull, RejectedChunk, Storage
from ..storage.disk_queue import DiskQueue
from .snapshot_start import SnapshotStart

#: Maximum number of replies per transfer that do not advance the offset. A first reply with offset 0 counts too.
SETBACKS_MAX = 4
#: Backoff after a failed transfer. It doubles with each failure, up to the maximum.
PAUSE_SECONDS_MIN = 0.05
PAUSE_SECONDS_MAX = 5.0
#: A follower that is fetching payloads reports its progress at this interval.
POLL_SECONDS = 0.5
#: A transfer fails if the follower fetches no payload for this long, because the leader keeps all of them meanwhile.
#: It exceeds the usual timeout of one fetch, after which the follower asks another node.
STALL_MS = 45_000

_OF_ANOTHER_GROUP = SnapshotChunkReply(0, refusal="the follower has joined another group")

logger = get_logger("raft.snapshots")


class TransferFailed(Exception):
    """The follower did not receive the snapshot. The message gives the reason."""


class SnapshotSending:
    def __init__(
        self,
        group: str,
        core: RaftCore,
        disk: DiskQueue,
        storage: Storage,
        transport: Transport,
        keeper: PayloadKeeper,
        wake: Callable[[], None],
        receive: Callable[[PeerMessage], None],
        fail: Callable[[BaseException], None],
    ) -> None:
        self._group = group
        self._core = core
        self._disk = disk
        self._storage = storage
        self._transport = transport
        self._keeper = keeper
        self._wake = wake
        self._receive = receive
        self._fail = fail
        #: The active transfer to each follower. A running transfer stops when a newer transfer replaces it here.
        self._active: dict[NodeId, InstallSnapshot] = {}
        #: The last backoff and the last logged error for each follower. A repeated error is logged only once.
        self._pause_seconds: dict[NodeId, float] = {}
        self._logged: dict[NodeId, str] = {}
        #: Number of completed transfers.
        self.sent = 0

    def begin(self, message: InstallSnapshot) -> Coroutine[None, None, None]:
        """Makes `message` the active transfer to its follower. Returns the coroutine that performs the transfer."""
        self._active[message.to] = message
        return self._run(message)

    async def _run(self, message: InstallSnapshot) -> None:
        try:
            with self._keeper.hold() as hold:
                reply = await self._stream(message, hold)
        except CorruptSnapshot as error:
            self._fail(error)
            return
        except (TransferFailed, ConnectionError, TimeoutError) as failure:
            await self._back_off(message, str(failure) or type(failure).__name__)
            self._report(message, delivered=False)
            return
        delivered = isinstance(reply, InstallSnapshotReply)
        if delivered:
            self.sent += 1
            self._pause_seconds.pop(message.to, None)
            self._logged.pop(message.to, None)
        self._report(message, delivered=delivered)
        if reply is not None:
            self._receive(reply)

    async def _stream(self, message: InstallSnapshot, hold: Hold) -> InstallSnapshotReply | AppendEntriesReply | None:
        """Sends the chunks and returns the reply of the follower's core. Returns None for an obsolete transfer."""
        disk, core = self._disk, self._core
        reader = await disk.run_aside(self._storage.open_snapshot)
        if reader is None:
            raise TransferFailed("there is no snapshot")
        newest = replace(message, snapshot=reader.meta)
        offset, data, setbacks = 0, b"", 0
        #: The most and the latest bytes of payloads that the follower had left to fetch.
        most_bytes = left_bytes = 0
        advanced_ms = core.now_ms
        try:
            hold.manifest = await disk.run_aside(reader.manifest)
            while self._is_wanted(message):
                chunk = SnapshotChunk(newest, reader.id, reader.size, offset, data, crc32(data))
                answer = await self._transport.send_chunk(chunk)
                if answer.reply is not None:
                    return answer.reply
                if answer.refusal:
                    raise TransferFailed(answer.refusal)
                if answer.left_bytes:
                    most_bytes = max(most_bytes, answer.left_bytes)
                    if most_bytes > core.config.catch_up_bytes_max:
                        core.snapshot_takes_long(message.to)
                    elif answer.left_bytes != left_bytes:
                        core.snapshot_advanced(message.to, 1.0)
                    if answer.left_bytes != left_bytes:
                        left_bytes, advanced_ms = answer.left_bytes, core.now_ms
                    elif core.now_ms - advanced_ms > STALL_MS:
                        raise TransferFailed("the follower's copy of the payloads makes no progress")
                elif answer.next_offset > offset:
                    core.snapshot_advanced(message.to, answer.next_offset / reader.size)
                else:
                    setbacks += 1
                    if setbacks > SETBACKS_MAX:
                        raise TransferFailed("the follower's replies show no progress")
                offset = answer.next_offset
                data = await disk.run_aside(partial(reader.read, offset, CHUNK_BYTES))
        finally:
            reader.close()
        return None

    async def _back_off(self, message: InstallSnapshot, why: str) -> None:
        peer = message.to
        if why != self._logged.get(peer):
            self._logged[peer] = why
            logger.info("snapshot transfer failed", group=self._group, peer=peer, error=why)
        pause = min(2 * self._pause_seconds.get(peer, PAUSE_SECONDS_MIN / 2), PAUSE_SECONDS_MAX)
        self._pause_seconds[peer] = pause
        await asyncio.sleep(pause)

    def _report(self, message: InstallSnapshot, *, delivered: bool) -> None:
        """Reports the outcome to the core, unless the core no longer needs this transfer."""
        wanted = self._is_wanted(message)
        if self._active.get(message.to) is message:
            del self._active[message.to]
        if wanted:
            self._core.snapshot_sent(message.to, delivered=delivered, now_ms=self._core.now_ms)
            self._wake()

    def _is_wanted(self, message: InstallSnapshot) -> bool:
        return self._active.get(message.to) is message and snapshotting.is_wanted(self._core, message)


class SnapshotReceiving:
    def __init__(
        self,
        config: NodeConfig,
        core: RaftCore,
        condition: Condition,
        disk: DiskQueue,
        storage: Storage,
        keeper: PayloadKeeper,
        call: Callable[[Message, float], Awaitable[Message | None]],
        new_copy: Callable[[str, SnapshotMeta, Manifest, Lacking], PayloadCopy],
        is_busy: Callable[[], bool],
    ) -> None:
        """`is_busy` returns True while the node takes or restores a snapshot."""
        self._config = config
        self._core = core
        self._condition = condition
        self._disk = disk
        self._storage = storage
        self._keeper = keeper
        self._call = call
        self._is_busy = is_busy
        self._new_copy = new_copy
        #: The payloads of the last received snapshot file, if any were missing.
        self._copy: PayloadCopy | None = None
        #: Number of requests that are completing a snapshot file, or waiting for the core's decision about it.
        self._completing = 0
        self._discarding: asyncio.Future[None] | None = None
        #: The InstallSnapshot message in the most recently received chunk.
        self._message: InstallSnapshot | None = None
        #: The part of that snapshot that is on disk.
        self._fraction = 0.0
        #: The size of that snapshot in bytes if the disk has no space for it; otherwise 0.
        self._no_space_bytes = 0
        #: The first chunks of a snapshot that does not fit, while its manifest is incomplete.
        self._start: SnapshotStart | None = None
        #: The id of the last snapshot for which payloads were given up, and the index of this node's own one then.
        self._given_up = "", 0

    @property
    def _is_pending(self) -> bool:
        return self._message is not None and snapshotting.would_install(self._core, self._message)

    @property
    def refused_bytes(self) -> int:
        return self._no_space_bytes if self._no_space_bytes and self._is_pending else 0

    @property
    def not_ready_reason(self) -> Reason | None:
        """The reason why a snapshot from the leader is still incomplete, or None if no snapshot is pending."""
        if not self._is_pending:
            return None
        if self._no_space_bytes:
            return Reason(
                "no_space_for_snapshot",
                f"not enough disk space for the leader's snapshot of {self._no_space_bytes} bytes; free some space, "
                "and the transfer resumes automatically",
            )
        if (copy := self._copy) is not None and copy.unavailable:
            text = f"{copy.unavailable} payloads of the leader's snapshot are missing; no node has supplied them yet"
            return Reason("missing_payloads", text)
        if copy is not None:
            step, done = "the payloads of the leader's snapshot are being copied", 1 - copy.left_bytes / copy.size
            return in_progress("copying_payloads", step, done, f"{copy.size >> 20} MiB")
        return in_progress("receiving_snapshot", "the leader's snapshot is being received", self._fraction)

    async def receive(self, chunk: SnapshotChunk) -> SnapshotChunkReply:
        """Handles a chunk from the leader. An empty chunk asks for the offset at which to start. Raises DiskClosed
        if this node's disk queue has failed or is closed."""
        run_aside, storage = self._disk.run_aside, self._storage
        if not snapshotting.would_install(self._core, chunk.message):
            return await self._pass_to_core(chunk.message, 0)
        self._message = chunk.message
        if self._copy is not None and self._copy.snapshot_id == chunk.snapshot_id:
            return await self._advance(self._copy, chunk)
        self._abandon_copy()
        if self._start is not None and self._start.id == chunk.snapshot_id and chunk.offset:
            return await self._read_start(self._start, chunk)
        self._start = None
        try:
            if chunk.data:
                offset = await run_aside(partial(self._store, chunk))
                self._on_space_available()
            else:
                offset = await run_aside(lambda: storage.received_bytes(chunk.snapshot_id))
            self._fraction = offset / max(1, chunk.size)
            if offset < chunk.size:
                return SnapshotChunkReply(offset)
            if snapshotting.is_foreign(self._core, chunk.message.snapshot):
                return _OF_ANOTHER_GROUP
            # The payloads that `_finish` finds on disk must stay there until `expect` protects them.
            with self._keeper.hold(), self._keeping_files():
                meta, manifest, lacking = await run_aside(partial(self._finish, chunk.snapshot_id))
        except RejectedChunk as rejected:
            return SnapshotChunkReply(rejected.expected_offset)
        except DiskFull:
            if chunk.offset or not self._may_give_up(chunk):
                return self._reject_for_space(chunk.size)
            self._start = SnapshotStart(chunk.snapshot_id)
            return await self._read_start(self._start, chunk)
        if self._copy is not None:
            self._copy.cancel()  # A concurrent request has begun this copy. Its payloads lose their protection now.
        self._keeper.expect(meta.index, manifest)
        self._copy = self._new_copy(chunk.snapshot_id, meta, manifest, lacking)
        return await (self._advance if lacking.size else self._install)(self._copy, chunk)

    def _store(self, chunk: SnapshotChunk) -> int:
        storage = self._storage
        if not chunk.offset:
            later_bytes = max(0, chunk.size - storage.snapshot_sizes()[0])
            if not self._condition.disk_limits.has_space(chunk.size - storage.reusable_bytes(), later_bytes):
                raise DiskFull("the snapshot does not fit")
        return storage.receive_snapshot(chunk.snapshot_id, chunk.offset, chunk.data, chunk.checksum)

    async def _read_start(self, start: SnapshotStart, chunk: SnapshotChunk) -> SnapshotChunkReply:
        manifest = await self._disk.run_aside(partial(start.add, chunk))
        if manifest is None and start.size() < chunk.size:
            return SnapshotChunkReply(start.size())
        self._start = None
        if manifest is not None:
            await self._give_up(chunk, manifest)
        return self._reject_for_space(chunk.size)

    def _may_give_up(self, chunk: SnapshotChunk) -> bool:
        """Returns True if the manifest of this snapshot may prove that payload files are unnecessary."""
        files, core = self._storage.payloads, self._core
        is_same_group = snapshotting.is_of_this_group(core, chunk.message.snapshot)
        is_new = self._given_up != (chunk.snapshot_id, files.index)
        return bool(files.file_bytes) and is_new and is_same_group and snapshotting.would_install(core, chunk.message)

    async def _give_up(self, chunk: SnapshotChunk, manifest: Manifest) -> None:
        # A snapshot that this node is taking or loading would list the payloads again.
        if self._may_give_up(chunk) and not self._is_busy():
            self._given_up = chunk.snapshot_id, self._storage.payloads.index
            await self._keeper.give_up(chunk.message.snapshot.index, manifest)

    def _finish(self, snapshot_id: str) -> tuple[SnapshotMeta, Manifest, Lacking]:
        meta = self._storage.finish_snapshot(snapshot_id)
        manifest = self._storage.manifest_of(meta)
        self._storage.claim_payloads(meta)
        return meta, manifest, lacking_in(self._storage.payloads, manifest)

    async def _advance(self, copy: PayloadCopy, chunk: SnapshotChunk) -> SnapshotChunkReply:
        """Continues to fetch the payloads, and passes the snapshot to the core once the copy is complete."""
        is_going = await copy.advance(chunk.message, POLL_SECONDS)
        if copy is not self._copy:
            return SnapshotChunkReply(0, refusal="another transfer has replaced this one")
        if not is_going and copy.is_disk_full:
            await self._give_up(chunk, copy.manifest)
            return self._reject_for_space(copy.left_bytes)
        if not is_going:
            return SnapshotChunkReply(0, refusal=f"no node has supplied {copy.unavailable} payloads of the snapshot")
        self._on_space_available()
        if copy.left_bytes:
            return SnapshotChunkReply(chunk.size, left_bytes=copy.unfetched_bytes)
        return await self._install(copy, chunk)

    async def _install(self, copy: PayloadCopy, chunk: SnapshotChunk) -> SnapshotChunkReply:
        self._copy = None
        if copy.damaged:
            logger.warning("the leader's snapshot has damaged payloads", group=self._config.group, count=copy.damaged)
        # Another snapshot may arrive before the core has handled this one.
        with self._keeper.hold(copy.manifest), self._keeping_files():
            return await self._pass_to_core(replace(chunk.message, snapshot=copy.meta), chunk.size)

    @contextmanager
    def _keeping_files(self) -> Iterator[None]:
        self._completing += 1
        try:
            yield
        finally:
            self._completing -= 1

    def _abandon_copy(self) -> None:
        """Stops fetching payloads. Those that have arrived stay if the next snapshot lists them."""
        copy, self._copy = self._copy, None
        if copy is not None:
            copy.cancel()
        self._maybe_discard()

    def _maybe_discard(self) -> None:
        """Deletes the received snapshots that the core has not installed. The next one may need their space."""
        # A snapshot that this node is taking is not in the log yet either.
        if self._completing or self._is_busy() or (self._discarding is not None and not self._discarding.done()):
            return
        index = self._core.log.snapshot.index
        if self._storage.snapshots_after(index):
            self._discarding = self._disk.run_aside(partial(self._storage.discard_snapshots_after, index))
            self._discarding.add_done_callback(asyncio.Future.exception)

    def maybe_end_copy(self) -> None:
        """Frees what is left of a transfer, unless the node still needs the payloads that it is fetching."""
        if self._copy is None or self._copy.meta.index <= self._core.log.commit_index:
            self._abandon_copy()

    def _reject_for_space(self, size: int) -> SnapshotChunkReply:
        if not self._no_space_bytes:
            logger.warning("no disk space for the leader's snapshot", group=self._config.group, bytes=size)
        self._no_space_bytes = size
        return SnapshotChunkReply(0, refusal="the follower has no disk space for the snapshot")

    def _on_space_available(self) -> None:
        if self._no_space_bytes:
            self._no_space_bytes = 0
            logger.info("there is disk space for the leader's snapshot again", group=self._config.group)

    async def _pass_to_core(self, message: InstallSnapshot, next_offset: int) -> SnapshotChunkReply:
        if snapshotting.is_foreign(self._core, message.snapshot):
            return _OF_ANOTHER_GROUP
        reply = await self._call(message, self._config.request_timeout_ms / 1000)
        if isinstance(reply, InstallSnapshotReply | AppendEntriesReply):
            return SnapshotChunkReply(next_offset, reply)
        return SnapshotChunkReply(next_offset, refusal="the follower did not reply in time")
