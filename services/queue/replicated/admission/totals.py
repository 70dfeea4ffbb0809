"""Measures the usage of the limits for all messages."""

from mufakat_server.services.base.replicated.versions import GROWTH_SINCE

from ..indexes.queue import Queue
from ..model.limits import NEARLY_EMPTY_BYTES, NEARLY_EMPTY_DIVISOR
from ..storage.store import QueueStore

MEMORY_LIMIT = "memory_bytes_max"


def total_usage(store: QueueStore) -> dict[str, int]:
    """Returns the usage of the limits for all messages, by name."""
    size, buckets = store.bytes - store.history_bytes, max(store.dispatcher.usage.bucket_bytes, store.bucket_reserve)
    return {"disk_bytes_max": size, MEMORY_LIMIT: store.memory_bytes + buckets, "bytes_max": size}


def binding_usage(store: QueueStore, version: int) -> dict[str, int]:
    """Like `total_usage`, but omits a limit that follows another one. The other one is reached first, and an error
    must name it. The memory limit always counts, because its reserve can make it the first."""
    return {
        name: used
        for name, used in total_usage(store).items()
        if not store.limits.followed(name, version) or (name == MEMORY_LIMIT and version >= GROWTH_SINCE)
    }


def memory_usage(store: QueueStore) -> int:
    """Returns the memory of the messages and of the store's tables."""
    tables_bytes = store.dedup_bytes + store.declared_bytes + store.dispatcher.lists.bytes + store.batches.bytes
    return total_usage(store)[MEMORY_LIMIT] + tables_bytes


def nearly_empty_bytes_max(limit_bytes: int) -> int:
    """Returns the size up to which a queue is nearly empty, for one limit."""
    return min(limit_bytes // NEARLY_EMPTY_DIVISOR, NEARLY_EMPTY_BYTES)


def forwarded_sizes(store: QueueStore, queue: Queue) -> tuple[int, int]:
    """Returns the bytes and the memory of the queue's dead letters in its `dead_letter_queue`."""
    return store.bytes_by_source.get((queue.name, queue.settings.dead_letter_queue), (0, 0))


def largest_queue(store: QueueStore, limit: str) -> str | None:
    """Returns the queue that uses most of a limit for all messages, or None. Visits all queues."""

    def size(queue: Queue) -> int:
        return queue.memory_usage(store.version) if limit.startswith("memory") else queue.bytes

    queue = max(store.queues.values(), key=size, default=None)
    return queue.name if queue is not None and size(queue) else None
