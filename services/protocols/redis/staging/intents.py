"""Recognizes locks, producers and workers by what a Redis command does, because clients do not declare them.

The result matters only in a full cache (`services.cache.replicated.admission`), and for a late reply
(`services.protocols.redis.writes.lock_grants`).
"""

from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.cache.replicated.commands import BOOKKEEPING, DRAINING, ENQUEUING, KEEP_EXPIRY, STORING
from mufakat_server.services.cache.replicated.eviction_policies import RESERVE_DIVISOR
from mufakat_server.services.cache.replicated.layouts import LIST, STREAM

from .drafts import Draft
from .types import StagedChange

#: In a full cache, the reserve has room for the records of this many stream reads without `COUNT`.
READS_PER_RESERVE = 16


class Intent(Struct):
    """What one command, transaction or script has done. A failed part of it still counts, which is harmless."""

    #: For each changed collection, its number of elements before the command.
    counts: dict[str, int] = {}
    #: The keys for which `EXISTS` or `NX` found that they are missing.
    missing: dict[str, None] = {}
    #: The keys that `INCR` or a similar command has changed.
    counters: dict[str, None] = {}
    has_collections: bool = False
    #: These override the number of elements. A stream, for example, also stores its consumers as elements.
    drains: bool = False
    enqueues: bool = False

    def conclude(self, changes: dict[str, StagedChange], changed: Iterable[str], context: NodeContext) -> int:
        """Marks the counters and locks among the `changed` keys, and returns the command's purpose."""
        purpose, drains = DRAINING, self.drains
        for name in changed:
            change = changes[name]
            value, count = change.value, self.counts.get(name, 0)
            if value is None:
                drains |= count > 0
                continue
            if name in self.missing:
                change = changes[name] = replace(change, is_claim=True)
            own = BOOKKEEPING
            if isinstance(value, Draft):
                count_after = value.value.count
                drains |= count_after < count
                if 0 < count < count_after and _is_backlog(value.value, context):
                    own = ENQUEUING
            elif change.ttl_ms in (None, KEEP_EXPIRY):
                if self.has_collections:
                    # Job queues keep counters beside their collections, such as the next job id.
                    changes[name] = replace(change, is_pinned=True)
                elif change.ttl_ms is None:
                    own = STORING
            if own < purpose:
                purpose = own
        return DRAINING if drains else ENQUEUING if self.enqueues else purpose


def room_for_deliveries(context: NodeContext) -> int:
    """Returns the bytes that one read of a stream may use to record its pending entries."""
    store = local_cache(context).coherence.store
    bytes_max = store.bytes_max()
    free = store.policy.quota(bytes_max) - store.protected_usage()[1]
    return max(free, bytes_max // RESERVE_DIVISOR // READS_PER_RESERVE)


def _is_backlog(value: Collection, context: NodeContext) -> bool:
    """Takes a collection that had elements and got more; a list that was empty may carry a reply to a new worker.
    Returns True for a list, and for a collection that is too large to be the records of workers."""
    if value.kind in (LIST, STREAM):
        return value.kind == LIST
    bytes_max = local_cache(context).coherence.store.bytes_max()
    return len(value) > bytes_max // RESERVE_DIVISOR
