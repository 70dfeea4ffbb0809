"""Defines what an operator can do with a replica: change the group, and inspect, copy or repair its data."""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from itertools import islice

from .core.types import Entry, Index, NodeId, SnapshotMeta
from .messaging.peer_messages import MemberChange
from .node.node import RaftNode
from .payload_refs import Listed, Payload, in_groups
from .payloads.keeper import StatePayloads
from .reporting.election_history import ElectionRecord
from .storage import payloads

#: A check that is requested while the node loads its data waits for the end of that, and looks this often.
LOADING_POLL_SECONDS = 0.1


class Administration:
    def __init__(self, node: RaftNode) -> None:
        self._node = node

    async def change_members(self, change: MemberChange) -> bool:
        """See `Membership.change`."""
        return await self._node.membership.change(change)

    async def move_leadership(self, to: NodeId) -> tuple[NodeId, NodeId]:
        """See `Leadership.transfer`."""
        return await self._node.leadership.transfer(to)

    def version_to_raise(self) -> int | None:
        """Leader only: returns the log version to which the group can be raised now, or None."""
        return self._node.versions.to_raise()

    def raise_version(self, version: int, command: bytes) -> None:
        """See `Versions.raise_to`."""
        self._node.versions.raise_to(version, command)

    def fail(self, error: BaseException) -> None:
        """Stops the replica, and with it the process."""
        self._node.fail(error)

    def elections(self) -> Sequence[ElectionRecord]:
        return self._node.elections.records()

    def entries(self, last: Index, count: int) -> list[Entry]:
        """Returns the last `count` entries up to the index `last`, as far as they are in memory."""
        log = self._node.core.log
        last = min(last, log.last_index)
        return [log.entry(index) for index in range(max(log.first_index, last - count + 1), last + 1)]

    def overwritten_entries(self) -> Sequence[Entry]:
        return self._node.core.log.overwritten()

    def copy_state(self) -> tuple[SnapshotMeta, Iterator[bytes]] | None:
        """See `Snapshotter.copy`."""
        return self._node.snapshotter.copy()

    @asynccontextmanager
    async def keeping_payloads(self) -> AsyncIterator[tuple[list[bytes], dict[int, Payload]]]:
        """Keeps the state's current payloads readable. Yields their manifest, and those that are not on disk yet.
        Enter it right after `copy_state`, without an await in between."""
        copied = StatePayloads(self._node.machine.payloads)
        with self._node.snapshotter.keeper.hold() as hold:
            await copied.complete()
            hold.manifest = copied.manifest
            yield copied.manifest, copied.in_memory

    async def read_payloads(self, listed: Sequence[Listed]) -> dict[int, bytes]:
        """See `PayloadReplica.read_payloads`."""
        return await self._node.read_payloads(listed)

    async def repair_payloads(self) -> AsyncIterator[tuple[int, int]]:
        """Checks all payloads, and restores damaged ones from peers. Yields the checked bytes and the total."""
        # Until the log is replayed, the state has messages whose payloads were freed.
        while self._node.condition.is_loading:  # noqa: ASYNC110 - the end of the replay has no event
            await asyncio.sleep(LOADING_POLL_SECONDS)
        total = self._node.stored_payload_bytes()
        yield 0, total
        async for fraction in self._node.payloads.check_all():
            yield round(fraction * total), total
        await self._node.payloads.restore()

    async def lost_payloads(self, count_max: int) -> AsyncIterator[int]:
        """Yields the keys of damaged payloads that no node supplies. It asks the peers once more, because a payload
        also stays damaged if this node had no space to write it."""
        owner, damaged = self._node.machine.payloads, self._node.payloads.files.damaged.copy()
        needed = (each for each in damaged.items() if owner is not None and owner.get(each[0]) is not None)
        for group in in_groups([*islice(needed, count_max)], payloads.FILE_BYTES):
            found = await self._node.read_payloads(group)
            for key, _ in group:
                if key not in found:
                    yield key
