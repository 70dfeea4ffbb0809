"""Fetches the payloads that a follower lacks before it may install the leader's snapshot."""

import asyncio
from functools import partial
from typing import NamedTuple

from ..core.types import NodeId, SnapshotMeta
from ..payload_refs import Listed, Manifest, bytes_of, in_groups, listed_in, listed_in_all, page_of
from ..storage import DiskFull, payloads
from ..storage.payloads import Payloads
from .keeper import PayloadNode, StartTask
from .reading import PayloadReader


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
        self, node: PayloadNode, files: Payloads, reader: PayloadReader, start: StartTask, snapshot_id: str,
        meta: SnapshotMeta, manifest: Manifest, lacking: Lacking,
    ) -> None:  # fmt: skip
        self._node = node
        self._files = files
        self._reader = reader
        self._start = start
        self.snapshot_id = snapshot_id
        self.meta = meta
        self.manifest = manifest
        self._lacking = lacking.pages
        self._task: asyncio.Task[None] | None = None
        self.size = self.left_bytes = lacking.size
        #: The outcome of the last attempt: the number of payloads that no node supplied, and whether space ran out.
        self.unavailable = 0
        self.is_disk_full = False

    async def advance(self, leader: NodeId, seconds: float) -> bool:
        """Starts an attempt unless one is running, and waits for it up to `seconds`. Returns False if it failed."""
        if self._task is None:
            self._task = self._start(self._attempt(leader), "copy payloads")
        task = self._task
        await asyncio.wait((task,), timeout=seconds)
        if not task.done():
            return True
        if task is self._task:
            self._task = None
        return not self.left_bytes

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _attempt(self, leader: NodeId) -> None:
        done = unavailable = 0
        try:
            for group in in_groups(listed_in_all(self._lacking), payloads.FILE_BYTES):
                left = await self._copy(group, leader)
                done += bytes_of(group) - bytes_of(left)
                unavailable += len(left)
                self.left_bytes = min(self.left_bytes, self.size - done)
        except DiskFull:
            self.is_disk_full = True
        else:
            self.is_disk_full, self.unavailable = False, unavailable

    async def _copy(self, group: list[Listed], leader: NodeId) -> list[Listed]:
        """Copies the payloads that an earlier attempt has not copied. Returns those that are still missing."""
        lacking = partial(self._node.disk.run_aside, partial(self._files.lacking, group))
        others = [peer for peer in self._node.connected_peers() if peer != leader]
        await self._reader.obtain(await lacking(), (leader, *others))
        return await lacking()
