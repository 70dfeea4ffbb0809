"""Keeps one queue from taking all the space. This applies from log version `SHARES_SINCE` on.

A queue may grow only while it holds at most `SHARE_MULTIPLE` times the space that is still free. Network switches
divide their buffers with this *dynamic threshold*. It needs no setting, a lone queue gets nearly everything, and each
further queue gets most of the rest. The space is each limit for all messages, and the *room* while a resource is
scarce.

A queue holds its messages and its dead letters, also those in its `dead_letter_queue`. With a `keep`, it also holds
the bytes by which its messages will grow when they become records, because nothing can refuse that.
"""

from typing import NamedTuple

from mufakat_server.services.base.replicated.limits import text_bytes
from mufakat_server.services.base.replicated.room import AMPLE, DISK_ROOM, MEMORY_ROOM
from mufakat_server.services.base.replicated.versions import JOBS_SINCE, SHARES_SINCE

from ..indexes.queue import Queue
from ..model.details import NO_DETAILS
from ..model.limits import JOB_OVERHEAD_BYTES, REASON_MULTIPLE, RESERVE_DIVISOR, SHARE_MULTIPLE, SHORT_REASON_BYTES
from ..model.messages import Message
from ..storage.store import QueueStore
from . import dead_letters
from .totals import MEMORY_LIMIT, binding_usage, forwarded_sizes, memory_usage, nearly_empty_bytes_max

#: The end of a shortened reason.
ELLIPSIS = "..."
#: What an error calls the records of a queue.
RECORDS = "the records of ended jobs, which stay for their `keep`"
_REMEDIES = {MEMORY_ROOM: "give the nodes more memory", DISK_ROOM: "give the nodes more disk space"}


class Share(NamedTuple):
    """One queue's part of one limit."""

    limit: str
    limit_bytes: int
    held_bytes: int
    free_bytes: int

    @property
    def is_memory(self) -> bool:
        return self.limit in (MEMORY_LIMIT, MEMORY_ROOM)

    @property
    def allowed_bytes(self) -> int:
        """The size that the queue can reach, if the other queues stay as they are."""
        return max(0, self.held_bytes + self.free_bytes) * SHARE_MULTIPLE // (SHARE_MULTIPLE + 1)


def shares_of(store: QueueStore, queue: Queue) -> list[Share]:
    if store.version < SHARES_SINCE:
        return []
    size, memory = forwarded_sizes(store, queue)
    size, memory = size + queue.bytes, memory + queue.memory_usage(store.version)
    rows = [
        (name, store.limits.in_force[name], memory if name == MEMORY_LIMIT else size, used)
        for name, used in binding_usage(store, store.version).items()
    ]
    if (room := store.limits.room) is not None:
        rows.append((MEMORY_ROOM, room.memory_bytes, memory + queue.window_bytes, memory_usage(store)))
        rows.append((DISK_ROOM, room.disk_bytes, size, store.bytes))
    ending = queue.ready + len(queue.in_flight) + len(queue.delayed) if queue.settings.keep_ms else 0
    reserve = ending * JOB_OVERHEAD_BYTES
    return [
        Share(name, limit, held + reserve, limit - used - reserve)
        for name, limit, held, used in rows
        if limit != AMPLE
    ]


def exceeded(store: QueueStore, queue: Queue) -> Share | None:
    """Returns the share that keeps the queue from growing, or None."""
    for share in shares_of(store, queue):
        if share.held_bytes > share.allowed_bytes and not _may_use_reserve(queue, share):
            return share
    return None


def exceeded_by_records(store: QueueStore, queue: Queue) -> Share | None:
    """Returns a share that the records of the queue exceed alone, or None."""
    for share in shares_of(store, queue):
        held_bytes = queue.record_memory_bytes if share.is_memory else queue.record_bytes
        if held_bytes > share.allowed_bytes and not _may_use_reserve(queue, share):
            return share
    return None


def _may_use_reserve(queue: Queue, share: Share) -> bool:
    """A queue whose messages all fail stays nearly empty. So its dead letters must be few, too."""
    is_nearly_empty = queue.bytes - queue.dead_bytes <= nearly_empty_bytes_max(share.limit_bytes)
    return is_nearly_empty and share.held_bytes <= share.limit_bytes // RESERVE_DIVISOR


def describe_excess(store: QueueStore, queue: Queue, share: Share) -> str:
    remedy = _REMEDIES.get(share.limit, f"raise `{share.limit}` with /admin/limits")
    is_memory = share.is_memory
    held = f"{share.held_bytes} bytes"
    if dead_bytes := dead_letters.sizes_of(store, queue)[is_memory]:
        held += f" ({dead_bytes} in dead letters)"
    if record_bytes := queue.record_memory_bytes if is_memory else queue.record_bytes:
        held += f" ({record_bytes} in {RECORDS})"
    if is_memory and (rate_bytes := queue.rate_bytes(store.version)):
        held += f" ({rate_bytes} in the rates and holds of message groups)"
    if share.limit == MEMORY_ROOM and queue.window_bytes:
        held += f" ({queue.window_bytes} in deduplication ids, which stay for its `dedup_window`)"
    return (
        f"the queue `{queue.name}` holds {held}, and its share of `{share.limit}` is {share.allowed_bytes} bytes, "
        f"or {SHARE_MULTIPLE}/{SHARE_MULTIPLE + 1} of what the other queues leave; consume or purge messages, or "
        f"{remedy}"
    )


class Growth(NamedTuple):
    """A number of bytes, and the part of them that stays in memory."""

    size: int
    memory_bytes: int


def growth_max(store: QueueStore, queue: Queue) -> Growth:
    """Returns how much the results and the progress of a queue's jobs may add to it."""
    size, memory_bytes = _growth_in_shares(store, queue)
    if queue.settings.has_max_bytes:
        size = min(size, queue.settings.max_bytes - (queue.bytes - queue.dead_bytes))
    return Growth(size, memory_bytes)


def _growth_in_shares(store: QueueStore, queue: Queue) -> Growth:
    """After this growth, the queue holds `REASON_MULTIPLE` times the space that is free."""
    left = {False: AMPLE, True: AMPLE}
    for share in shares_of(store, queue):
        own = (REASON_MULTIPLE * share.free_bytes - share.held_bytes) // (REASON_MULTIPLE + 1)
        left[share.is_memory] = min(left[share.is_memory], own)
    return Growth(left[False], left[True])


def fit_reason(store: QueueStore, queue: Queue, message: Message, reason: str) -> str:
    """Returns the reason for a failure of the message, or its beginning if the queue has no space for it."""
    if not reason:
        return reason
    details = message.details or NO_DETAILS
    failure = details.failure
    # The first reason of a forwarded dead letter is not replaced. It stays as its `cause`.
    stays = store.version >= JOBS_SINCE and message.is_forwarded and details.cause is None
    replaced_bytes = 0 if failure is None or stays else text_bytes(failure.reason)
    growth = text_bytes(reason) - max(SHORT_REASON_BYTES, replaced_bytes)
    if growth <= 0 or growth <= min(_growth_in_shares(store, queue)):
        return reason
    return shortened(reason)


def shortened(text: str) -> str:
    """Returns the text, or its beginning if it has more than `SHORT_REASON_BYTES`."""
    if text_bytes(text) <= SHORT_REASON_BYTES:
        return text
    kept = text[: SHORT_REASON_BYTES - len(ELLIPSIS)]
    while text_bytes(kept + ELLIPSIS) > SHORT_REASON_BYTES:
        kept = kept[:-1]
    return kept + ELLIPSIS
