"""Moves the large payloads of a replica to disk with each snapshot, and frees the space of unused payloads.

All methods run on the event loop. Changes of the files run on the snapshot thread, in the order of the requests.
"""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice

from mufakat_server.common.yielding import in_fair_slices

from ..config import NodeConfig
from ..core.raft import RaftCore
from ..core.types import Index
from ..payload_refs import Manifest, Payload, in_groups
from ..runtime.applier import Applier
from ..runtime.condition import Condition
from ..runtime.disk_tasks import DiskTasks
from ..state_machine import PayloadOwner, StateMachine
from ..storage import DiskFull
from ..storage.disk_queue import DiskQueue
from ..storage.payloads import Payloads

#: A snapshot is due if the state has lost a quarter of the manifest's payload bytes, but at least this many.
UNUSED_BYTES_MIN = 4 << 20
#: During a snapshot, the payloads may grow by the interval between snapshots divided by this number. If the snapshot
#: writes more payloads than that interval, as after an upgrade, their length counts instead.
OUTRUN_DIVISOR = 3


class StatePayloads:
    """The large payloads of a copy of the state. The lists are filled by `complete`, or by `complete_now`."""

    def __init__(self, owner: PayloadOwner | None) -> None:
        """Copies the state immediately."""
        self._items: Iterable[Payload | bytes] = () if owner is None else owner.copy()
        self.manifest: list[bytes] = []
        #: The payloads whose bytes the state has, by key. The others are on disk.
        self.in_memory: dict[int, Payload] = {}

    async def complete(self) -> None:
        async for item in in_fair_slices(self._items):
            self._add(item)

    def complete_now(self) -> None:
        """For programs without an event loop."""
        for item in self._items:
            self._add(item)

    def _add(self, item: Payload | bytes) -> None:
        if isinstance(item, Payload):
            self.in_memory[item.key] = item
        elif item:
            self.manifest.append(item)


@dataclass(slots=True, eq=False)
class Hold:
    """Keeps the payloads of `manifest` on disk. No space is freed while the manifest is still unknown."""

    manifest: Manifest | None


class PayloadKeeper:
    def __init__(
        self,
        config: NodeConfig,
        core: RaftCore,
        condition: Condition,
        machine: StateMachine,
        applier: Applier,
        disk: DiskQueue,
        files: Payloads,
        tasks: DiskTasks,
    ) -> None:
        self._config = config
        self._core = core
        self._condition = condition
        self._machine = machine
        self._applier = applier
        self._disk = disk
        self._files = files
        self._tasks = tasks
        self._holds: set[Hold] = set()
        #: The index of the last snapshot received from a leader, and its manifest until that index is committed.
        self._incoming_index: Index = 0
        self._incoming: Manifest = ()
        #: The index of the leader's snapshot for which `give_up` has dropped payloads of this node's own snapshot.
        self._given_up_index: Index = 0
        #: The index of the newest snapshot that was taken before any payload file existed.
        self._plain_index: Index = 0
        #: True if some file may have become unnecessary since `maybe_free` last started.
        self._has_garbage = True
        self._freeing: asyncio.Task[None] | None = None
        #: The length of the large payloads when the state was last copied, and the part of it that was in memory.
        self._copied_bytes = self._unwritten_bytes = 0

    def on_copied(self) -> None:
        """Records that a snapshot has begun."""
        owner = self._machine.payloads
        self._copied_bytes = 0 if owner is None else owner.large_bytes
        self._unwritten_bytes = self._copied_bytes - self._files.used_bytes

    def is_outrun(self, interval_bytes: int) -> bool:
        """Returns True if so many payloads have arrived during the running snapshot that writers must slow down.
        Otherwise each snapshot could take longer than the previous one, and memory would grow without a bound."""
        owner = self._machine.payloads
        allowed = max(interval_bytes, self._unwritten_bytes) // OUTRUN_DIVISOR
        return owner is not None and owner.large_bytes - self._copied_bytes > allowed

    async def write(self, copied: StatePayloads) -> None:
        """Durably writes the payloads that are only in memory. Raises like `DiskQueue.save_snapshot`."""
        pending = iter(copied.in_memory.values())
        for group in in_groups(((key, ref) for key, ref, _ in copied.in_memory.values()), self._files.file_bytes_max):
            await self._disk.run_aside(partial(self._files.add, [*islice(pending, len(group))]))

    async def on_saved(self, index: Index, copied: StatePayloads) -> None:
        """Frees the memory of the payloads of a snapshot that is durably in effect."""
        if not copied.manifest and not self._files.last_number:
            self._plain_index = index
            return
        await self._disk.run_aside(partial(self._files.use, index, copied.manifest))
        self._has_garbage = True
        async for key, ref, _ in in_fair_slices(copied.in_memory.values()):
            owner = self._machine.payloads
            if owner is None or self._files.index != index:
                return  # A snapshot from the leader has replaced this one.
            owner.release(key, ref)

    def on_garbage(self) -> None:
        """Makes `maybe_free` look for unused files, such as those of a snapshot that has failed."""
        self._has_garbage = True

    def expect(self, index: Index, manifest: Manifest) -> None:
        """Keeps the payloads of a leader's snapshot until this node has committed `index`, or expects another one."""
        self._incoming_index, self._incoming = index, manifest
        self._has_garbage = True

    async def give_up(self, index: Index, manifest: Manifest) -> None:
        """Makes space for the leader's snapshot at `index`: frees the payloads that its manifest does not list.
        Committed entries have removed their messages, so no later state needs them."""
        self._given_up_index = max(self._given_up_index, index)
        self.expect(index, manifest)
        await self._disk.run_aside(partial(self._files.keep_only, manifest))
        self._has_garbage = True

    @property
    def lacks_payloads(self) -> bool:
        """True while the state may refer to payloads that were given up. A snapshot of it would be incomplete."""
        return self._applier.applied_index < self._given_up_index

    @contextmanager
    def hold(self, manifest: Manifest | None = None) -> Iterator[Hold]:
        """Keeps payloads during the block. If `manifest` is unknown, set `Hold.manifest` as soon as possible."""
        hold = Hold(manifest)
        self._holds.add(hold)
        try:
            yield hold
        finally:
            self._holds.remove(hold)
            self._has_garbage = True

    def wants_snapshot(self, interval_bytes: int) -> bool:
        """Returns True if a snapshot would free much disk space or memory. `interval_bytes` is the log that is due
        between two snapshots. It grows with their cost, and so do the thresholds here."""
        owner, listed = self._machine.payloads, self._files.used_bytes
        if owner is None:
            return False
        change, growth = owner.large_bytes - listed, max(0, interval_bytes - self._config.snapshot_bytes)
        return -change >= max(UNUSED_BYTES_MIN + growth, listed // 4) or change >= interval_bytes

    def maybe_free(self) -> None:
        """Starts to free disk space, if there may be any to free. Do not call it while a snapshot is being taken."""
        if self._incoming and self._incoming_index <= self._core.log.commit_index:
            self._incoming, self._has_garbage = (), True
        if not self._has_garbage or not self._files.last_number or not self._may_free():
            return
        self._has_garbage = False
        if self._freeing is not None:
            self._freeing.cancel()
        # Queue this now, before the next snapshot adds files that no manifest lists yet.
        settled = self._disk.run_aside(self._files.settle)
        self._freeing = self._tasks.start("free payload files", self._free(settled))

    def _may_free(self) -> bool:
        # A node that has just started may have the files of an interrupted copy, which the leader will resume.
        if not self._condition.is_current and not self._incoming_index:
            return False
        return self._is_manifest_current() and all(hold.manifest is not None for hold in self._holds)

    def _is_manifest_current(self) -> bool:
        return self._core.log.snapshot.index in (self._files.index, self._plain_index)

    async def _free(self, settled: asyncio.Future[None]) -> None:
        disk = self._disk
        await settled
        # A message may have been removed before the snapshot, while the read of its payload is still queued.
        await disk.run_read(lambda: None)
        with suppress(DiskFull):  # The next snapshot tries again.
            while self._may_free():
                held = [*self._incoming, *(page for hold in self._holds for page in hold.manifest or ())]
                if not await disk.run_aside(partial(self._files.free, held)):
                    return
            self._has_garbage = True
