"""Holds the cluster id, which a node sends to its peers and compares with their ids.

A node reads the id from its settings or its data directory. If neither has an id, the node learns it from its
leader and saves it in the data directory.

Without the id, two clusters with the same node names and secret would accept each other's messages. So a node
ignores the requests and replies of a peer with a different id. If either node has no id, this check is
skipped. All Raft groups of a node share the id, and a known id never changes.
"""

import asyncio
from collections.abc import Callable

from mufakat_server.common.settings.parsers import CLUSTER_ID_LENGTH_MAX, parse_cluster_id
from mufakat_server.common.telemetry.logs import SparseLog, get_logger

#: Pause before retrying a failed write of the id.
KEEP_SECONDS = 1.0

_logger = get_logger("raft.cluster_id")


class ClusterId:
    """The cluster id, if this node knows it.

    Args:
        id: the id from the settings or the data directory; empty if neither has an id.
        is_kept: True if the id is already saved in the data directory.
        keep: saves the id durably in the data directory. Runs in a thread and may raise OSError.
    """

    def __init__(self, id: str = "", *, is_kept: bool = False, keep: Callable[[str], None] = lambda id: None) -> None:
        #: Empty while the id is unknown. Only `maybe_learn` changes it.
        self.id = id
        self._is_kept = is_kept
        self._keep = keep
        self._known = asyncio.Event()
        if id:
            self._known.set()
        self._sparse_log = SparseLog(_logger)

    def is_other(self, peer_id: str) -> bool:
        """Returns True if both this node and the peer have a cluster id, and the ids differ."""
        return bool(self.id and peer_id and self.id != peer_id)

    def maybe_learn(self, peer_id: str) -> bool:
        """Adopts `peer_id` and returns True if this node had no id. The peer must be the authenticated leader."""
        if self.id or not peer_id:
            return False
        try:
            self.id = parse_cluster_id(peer_id)
        except ValueError:
            return False
        self._known.set()
        _logger.info("learned the cluster id", cluster=self.id)
        return True

    async def maybe_keep(self) -> bool:
        """Saves the id if it is known and not saved yet. Returns False if the write failed."""
        if not self.id or self._is_kept:
            return True
        try:
            await asyncio.to_thread(self._keep, self.id)
        except OSError as error:
            # The disk may be full. Continue: after a restart, the settings or the leader supply the id again.
            self._sparse_log.warning("could not save the cluster id", error=str(error))
            return False
        self._is_kept = True
        return True

    async def keep_learned(self) -> None:
        """Background task: waits until the id is known, then retries until it is saved."""
        await self._known.wait()
        while not await self.maybe_keep():  # noqa: ASYNC110 - no event tells that the disk works again
            await asyncio.sleep(KEEP_SECONDS)

    def log_other(self, event: str, peer: str, peer_id: str) -> None:
        """Logs that a peer belongs to another cluster. The warning is rate-limited for each peer."""
        self._sparse_log.warning(event, kind=peer, peer=peer, its=peer_id[:CLUSTER_ID_LENGTH_MAX], ours=self.id)
