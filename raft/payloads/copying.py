"""Fetches the payloads that a follower lacks before it may install the leader's snapshot.

The follower installs the snapshot without a payload only if the leader has replied that it cannot read that payload.
A missing reply never counts, because the leader may have the only copy.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from ..core.messages import InstallSnapshot
from ..core.raft import RaftCore
from ..core.types import NodeId, SnapshotMeta, Term
from ..payload_refs import Listed, Manifest, bytes_of, in_groups, listed_in, listed_in_all, page_of
from ..runtime.applier import Applier
from ..runtime.condition import Condition
from ..runtime.disk_tasks import DiskTasks
from ..runtime.pulse import Pulse
from ..storage import DiskFull
from ..storage.disk_queue import DiskQueue
from ..storage.payloads import Payloads
from .reading import PayloadReader, Sources


class Lacking(NamedTuple):
    """The part of a manifest that a node's files lack, and the total length of these payloads."""

    pages: Manifest
    size: int


def lacking_in(files: Payloads, manifest: Manifest) -> Lacking:
    """Call this on the snapshot thread."""
    pages = [page_of(lacking) for page in manifest if (lacking := files.lacking(listed_in(page)))]
    return Lacking(pages, sum([bytes_of(listed_in(page)) for page in pages]))


class PayloadCopy:
    """The missing payloads of one received snapshot."""

    def __init__(
        self,
        core: RaftCore,
        condition: Condition,
        applier: Applier,
        pulse: Pulse,
        disk: DiskQueue,
        files: Payloads,
        reader: PayloadReader,
        tasks: DiskTasks,
        wake: Callable[[], None],
        snapshot_id: str,
        meta: SnapshotMeta,
        manifest: Manifest,
        lacking: Lacking,
    ) -> None:
        self._core = core
        self._condition = condition
        self._applier = applier
        self._pulse = pulse
        self._disk = disk
        self._files = files
        self._reader = reader
        self._tasks = tasks
        self._wake = wake
        self.snapshot_id = snapshot_id
        self.meta = meta
        self.manifest = manifest
        self._lacking = lacking.pages
        self._task: asyncio.Task[None] | None = None
        #: The highest term of a leader that has sent this snapshot. The attempts ask that leader first.
        self._term: Term = 0
        self.size = self.left_bytes = lacking.size
        #: The payloads that no node supplied in the last attempt: the number that the leader reported as damaged, and
        #: the number of the others.
        self.damaged = self.unavailable = 0
        #: True if space ran out in the last attempt.
        self.is_disk_full = False
        #: The sources of the last attempt, and `left_bytes` at its start.
        self._sources: Sources | None = None
        self._attempted_bytes = self.size

    @property
    def unfetched_bytes(self) -> int:
        """The progress for the leader, at least 1. `left_bytes` falls only with each file, which can take minutes."""
        fetched_bytes = 0 if self._sources is None else self._sources.fetched_bytes
        return max(1, min(self.left_bytes, self._attempted_bytes - fetched_bytes))

    async def advance(self, message: InstallSnapshot, seconds: float) -> bool:
        """Handles a poll of a leader. Starts an attempt unless one is running, and waits for it up to `seconds`.
        Returns False if it failed. The snapshot may be installed once `left_bytes` is 0."""
        if message.term < self._term:
            return False
        if message.term > self._term:
            self._follow(message.term)
        if self._is_rest_damaged():
            # A leader also cannot read the payloads that it has freed after the end of a transfer. This poll follows
            # its report, and shows that it still keeps the payloads of this snapshot.
            self.left_bytes = 0
            return True
        if self._task is None:
            self._task = self._tasks.start("copy payloads", self._attempt(message.sender))
        task = self._task
        await asyncio.wait((task,), timeout=seconds)
        if not task.done():
            return True
        if task is self._task:
            self._task = None
        return not self.left_bytes or self._is_rest_damaged()

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _follow(self, term: Term) -> None:
        """Ends the attempt for an earlier leader, which may be frozen. Its reports of damage no longer count."""
        if self._task is not None:
            self._task.cancel()
        self._term, self._task, self.damaged = term, None, 0

    def _is_rest_damaged(self) -> bool:
        return self.damaged > 0 and not self.unavailable

    async def _attempt(self, leader: NodeId) -> None:
        """Copies the payloads that earlier attempts have not copied."""
        sources = self._sources = self._reader.sources(self.meta, leader)
        self._attempted_bytes = self.left_bytes
        damaged: list[Listed] = []
        done = missing = 0
        try:
            for group in in_groups(listed_in_all(self._lacking), self._files.file_bytes_max):
                if not await self._disk.run_aside(partial(self._condition.disk_limits.has_space, self.left_bytes)):
                    raise DiskFull("the payloads do not fit")
                lacking = partial(self._disk.run_aside, partial(self._files.lacking, group))
                unreadable = (await self._reader.obtain(await lacking(), sources)).unreadable
                left = await lacking()
                done += bytes_of(group) - bytes_of(left)
                missing += len(left)
                damaged += [(key, ref) for key, ref in left if (leader, key) in unreadable]
                self.left_bytes = min(self.left_bytes, self.size - done)
            lost = await self._save_from_log(damaged) if damaged else []
        except DiskFull:
            self.is_disk_full = True
        else:
            self.is_disk_full = False
            self.damaged, self.unavailable = len(lost), missing - len(damaged)
            self.left_bytes = min(self.left_bytes, self.size - done - bytes_of(damaged) + bytes_of(lost))

    async def _save_from_log(self, wanted: Sequence[Listed]) -> list[Listed]:
        """Durably writes the wanted payloads that this node's committed entries contain, and returns those that are
        still lacking. The snapshot replaces the log, which may have the last copy. Raises like `Payloads.add`."""
        # Only its key identifies a payload, and a payload gets its key when its entry is applied.
        self._core.snapshot_offered(self.meta)
        committed = self._core.log.commit_index
        if self._applier.applied_index < committed:
            self._wake()
            await self._pulse.wait_until(lambda: self._applier.applied_index >= committed)
        left: list[Listed] = []
        for group in in_groups(wanted, self._files.file_bytes_max):
            await self._reader.save_from_state(self.meta, group)
            # This node's own snapshot may have moved a payload from the state to a file in the meantime.
            left += await self._disk.run_aside(partial(self._files.lacking, group))
        return left
