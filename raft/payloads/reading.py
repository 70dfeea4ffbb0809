"""Reads payloads for clients and for peers, and replaces damaged payloads with the copies of other nodes.

Every payload is checked against its reference, whether it comes from this node's disk or from a peer.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.yielding import in_slices

from ..core import snapshotting
from ..core.raft import RaftCore
from ..core.types import NO_NODE, NodeId, SnapshotMeta
from ..errors import Overloaded, Stopping
from ..messaging.peer_messages import FETCH_BYTES_MAX, Transport
from ..messaging.reach import Reach
from ..payload_refs import Listed, Payload, bytes_of, in_groups, listed_in_all, ref_of
from ..runtime.condition import Condition
from ..runtime.disk_tasks import DiskTasks
from ..state_machine import StateMachine
from ..storage import DiskFull, payloads
from ..storage.disk_queue import DiskClosed, DiskQueue
from ..storage.errors import OutOfResources
from ..storage.payloads import Payloads

#: Pause between two attempts to restore the damaged payloads.
RESTORE_PAUSE_SECONDS = 5.0
#: While a client waits, a peer gets this long to supply payloads before the next peer is asked.
CLIENT_FETCH_SECONDS = 2.0
#: If this node's disk takes longer to read payloads for a client, the peers are asked. The disk may hang.
CLIENT_READ_SECONDS = 1.0

logger = get_logger("raft.payloads")


class Fetched(NamedTuple):
    #: The payloads that a peer has supplied, by key.
    found: dict[int, bytes]
    #: The peer and the key of each reply that reported a payload as missing or damaged.
    unreadable: set[tuple[NodeId, int]]


class Sources:
    """The peers that one read, or one attempt to copy or restore payloads, asks in order.

    A peer is dropped when a request to it fails. Otherwise a frozen peer would cost one timeout for each file.
    Only peers of the group that took `snapshot` count, because another group uses the same keys for other payloads.
    """

    def __init__(
        self, transport: Transport, snapshot: SnapshotMeta, peers: Iterable[NodeId], timeout_s: float | None = None
    ) -> None:
        self._transport = transport
        self.snapshot = snapshot
        self._peers = list(peers)
        self._timeout_s = timeout_s
        #: The length of all payloads that the peers have supplied.
        self.fetched_bytes = 0

    async def fetch(self, listed: Iterable[Listed]) -> Fetched:
        fetched, wanted = Fetched({}, set()), list(listed)
        for peer in tuple(self._peers):
            try:
                for group in in_groups(wanted, FETCH_BYTES_MAX):
                    await self._ask(peer, group, fetched)
            except ConnectionError, TimeoutError:
                self._peers.remove(peer)
            wanted = [each for each in wanted if each[0] not in fetched.found]
        return fetched

    async def _ask(self, peer: NodeId, group: list[Listed], fetched: Fetched) -> None:
        async with asyncio.timeout(self._timeout_s):
            answers = await self._transport.fetch_payloads(peer, self.snapshot.configuration.group_id, group)
        for (key, ref), data in zip(group, answers, strict=False):
            if data is None:
                fetched.unreadable.add((peer, key))
            elif ref_of(data) == ref:
                fetched.found[key] = data
                self.fetched_bytes += len(data)


class PayloadReader:
    def __init__(
        self,
        group: str,
        core: RaftCore,
        condition: Condition,
        machine: StateMachine,
        disk: DiskQueue,
        transport: Transport,
        reach: Reach,
        tasks: DiskTasks,
        files: Payloads,
    ) -> None:
        self._group = group
        self._core = core
        self._condition = condition
        self._machine = machine
        self._disk = disk
        self._transport = transport
        self._reach = reach
        self._tasks = tasks
        self.files = files
        self._restoring: asyncio.Task[None] | None = None
        self._lock = asyncio.Lock()
        self._damaged = 0
        #: Number of damaged payloads that were restored since the node started.
        self.restored = 0
        #: True if the manifest lists a damaged payload that the state no longer has. A snapshot ends that damage.
        self.wants_snapshot = False

    @property
    def damaged(self) -> int:
        """Number of payloads that the state needs, and that are known to be damaged or missing on this node."""
        return self._damaged if self.files.damaged else 0

    async def read(self, listed: Sequence[Listed]) -> dict[int, bytes]:
        """Returns the payloads by key, from this node's files or else from a peer. Omits those that no node supplies.

        Raises:
            Stopping: the node's disk is closed.
        """
        reading = self._begin_read(listed)
        try:
            await asyncio.wait((reading,), timeout=CLIENT_READ_SECONDS)
            if not reading.done():
                found = await self._fetch_for_client(listed)
                return found if len(found) == len(listed) else found | await self._end_read(reading, listed)
            found = await self._end_read(reading, listed)
        finally:
            reading.cancel()
        if len(found) < len(listed):
            unread = [each for each in listed if each[0] not in found]
            found |= await self._fetch_for_client(unread)
        return found

    async def serve(self, listed: Sequence[Listed]) -> list[bytes | None]:
        """Returns the payloads for a peer, and None for each that is missing or damaged on this node.

        Raises:
            Overloaded: a file cannot be opened now. After None, a follower would stop waiting for an intact payload.
            Stopping: the node's disk is closed.
        """
        found = self._in_memory(listed)
        # Before the first snapshot, the files may be left from another group.
        stored = [each for each in listed if each[0] not in found] if self._core.log.snapshot.index else []
        try:
            found |= await self._end_read(self._begin_read(stored, is_strict=True), stored)
        except OutOfResources as error:
            raise Overloaded(f"this node cannot open a payload file now: {error}") from error
        return [found.get(key) for key, _ in listed]

    def _in_memory(self, listed: Iterable[Listed]) -> dict[int, bytes]:
        owner = self._machine.payloads
        return {} if owner is None else {key: data for key, _ in listed if type(data := owner.get(key)) is bytes}

    def _begin_read(self, listed: Sequence[Listed], *, is_strict: bool = False) -> asyncio.Future[dict[int, bytes]]:
        return self._disk.run_read(partial(self.files.read, listed, is_strict=is_strict))

    async def _end_read(self, reading: Awaitable[dict[int, bytes]], listed: Sequence[Listed]) -> dict[int, bytes]:
        try:
            found = await reading
        except DiskClosed, OSError:
            raise self._condition.closed or Stopping("this node is stopping; use another node") from None
        if len(found) < len(listed):
            self._tasks.start("check payloads", self._record([each for each in listed if each[0] not in found]))
        return found

    async def _record(self, unread: Sequence[Listed]) -> None:
        await self._disk.run_aside(partial(self.files.check, unread))

    async def _fetch_for_client(self, listed: Sequence[Listed]) -> dict[int, bytes]:
        snapshot, peers = self._core.log.snapshot, self._reach.connected_peers()
        return (await Sources(self._transport, snapshot, peers, CLIENT_FETCH_SECONDS).fetch(listed)).found

    def sources(self, snapshot: SnapshotMeta, leader: NodeId = NO_NODE) -> Sources:
        """Returns the sources for the payloads of a snapshot: `leader` if there is one, and the connected members."""
        others = [peer for peer in self._reach.connected_peers() if peer != leader]
        return Sources(self._transport, snapshot, others if leader == NO_NODE else [leader, *others])

    async def obtain(self, listed: Sequence[Listed], sources: Sources) -> Fetched:
        """Fetches payloads and durably writes them to one file. Raises like `Payloads.add`."""
        fetched = await sources.fetch(listed)
        found = fetched.found
        # The last intact copy may be in this node's state, which a leader's snapshot is about to replace.
        found |= self._in_memory([each for each in listed if each[0] not in found])
        await self._save(sources.snapshot, listed, found)
        return fetched

    async def save_from_state(self, snapshot: SnapshotMeta, listed: Sequence[Listed]) -> None:
        """Like `obtain`, but asks no peer."""
        await self._save(snapshot, listed, self._in_memory(listed))

    async def _save(self, snapshot: SnapshotMeta, listed: Sequence[Listed], found: dict[int, bytes]) -> None:
        if snapshotting.is_foreign(self._core, snapshot):
            return
        obtained = [Payload(key, ref, found[key]) for key, ref in listed if key in found]
        await self._disk.run_aside(partial(self.files.add, obtained))

    # Damage

    async def check_all(self) -> AsyncIterator[float]:
        """Reads all used payloads to find damaged ones. Yields the fraction that is done. Raises DiskClosed."""
        done, total = 0, self.files.used_bytes
        for group in in_groups(listed_in_all(self.files.manifest), payloads.FILE_BYTES):
            await self._record(group)
            done += bytes_of(group)
            yield min(1.0, done / max(1, total))

    def maybe_restore(self) -> None:
        """Starts an attempt to restore the damaged payloads, unless there are none or an attempt was recent."""
        is_idle = self._restoring is None or self._restoring.done()
        # While the log is replayed, the state still has messages that later entries remove.
        if self.files.damaged and not self._condition.is_loading and is_idle:
            self._restoring = self._tasks.start("restore payloads", self._restore_and_pause())

    async def _restore_and_pause(self) -> None:
        await self.restore()
        await asyncio.sleep(RESTORE_PAUSE_SECONDS)

    async def restore(self) -> None:
        """Replaces the damaged payloads with the copies of peers, and updates `damaged`. Raises DiskClosed."""
        async with self._lock:
            before, restored = self._damaged, self.restored
            needed, sources = await self._needed(), self.sources(self._core.log.snapshot)
            if len(needed) > before:
                logger.error("payloads are damaged", group=self._group, count=len(needed), first_key=needed[0][0])
            with suppress(DiskFull):
                for group in in_groups(needed, payloads.FILE_BYTES):
                    # The cause may have been temporary, such as a lack of file descriptors.
                    intact = await self._disk.run_aside(partial(self.files.check, group))
                    wanted = [each for each in group if each[0] not in intact]
                    self.restored += len((await self.obtain(wanted, sources)).found)
            await self._needed()
            if self.restored > restored:
                logger.warning("payloads were restored from peers", group=self._group, count=self.restored - restored)

    async def _needed(self) -> list[Listed]:
        """Returns the damaged payloads that the state still has, and updates `damaged` and `wants_snapshot`."""
        damaged, owner = self.files.damaged.copy(), self._machine.payloads
        if owner is None:
            return []  # A snapshot is replacing the state, so it is unknown which payloads are needed.
        needed = [each async for each in in_slices(damaged.items()) if owner.get(each[0]) is not None]
        self._damaged, self.wants_snapshot = len(needed), len(needed) < len(damaged)
        return needed
