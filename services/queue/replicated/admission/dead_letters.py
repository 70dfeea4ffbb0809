"""Decides when the dead letters of a queue stop its sends. This applies from log version `DEAD_KEPT_SINCE` on.

By default, nothing drops a dead letter. So a failing consumer could fill the Raft group, and stop all other queues.
Therefore a queue refuses new messages while its dead letters exceed its `max_bytes`, or half of a limit for all
messages. Scarce memory counts as such a limit. That half includes those in its `dead_letter_queue`. Messages that are
already in the queue can still fail.
"""

from shlex import quote
from typing import NamedTuple

from mufakat_server.services.base.replicated.room import MEMORY_ROOM
from mufakat_server.services.base.replicated.versions import DEAD_KEPT_SINCE

from ..indexes.queue import Queue
from ..storage.store import QueueStore
from .totals import MEMORY_LIMIT, binding_usage, forwarded_sizes


class Usage(NamedTuple):
    """The bytes of a queue's dead letters that count towards one limit, and how many it allows."""

    limit: str
    used: int
    allowed: int

    @property
    def ratio(self) -> float:
        return self.used / max(self.allowed, 1)


def sizes_of(store: QueueStore, queue: Queue) -> tuple[int, int]:
    """Returns the bytes and the memory of the dead letters, including those in the `dead_letter_queue`."""
    size, memory = forwarded_sizes(store, queue)
    return queue.dead_bytes + size, queue.dead_memory_bytes + memory


def usages(store: QueueStore, queue: Queue, version: int) -> list[Usage]:
    size, memory = sizes_of(store, queue)
    if not size or version < DEAD_KEPT_SINCE:
        return []
    limits, settings = store.limits, queue.settings
    found = [Usage("max_bytes", queue.dead_bytes, settings.max_bytes)] if settings.has_max_bytes else []
    for name in binding_usage(store, version):
        found.append(Usage(name, memory if name == MEMORY_LIMIT else size, limits.in_force[name] // 2))
    if limits.room is not None:
        found.append(Usage(MEMORY_ROOM, memory, limits.room.memory_bytes // 2))
    return found


def fullest(store: QueueStore, queue: Queue, version: int) -> Usage | None:
    """Returns the limit that is closest to stopping the sends, or None if the queue has no dead letters."""
    return max(usages(store, queue, version), key=lambda each: each.ratio, default=None)


def exceeded(store: QueueStore, queue: Queue) -> Usage | None:
    """Returns the limit that stops the sends of the queue, or None."""
    return next((each for each in usages(store, queue, store.version) if each.used > each.allowed), None)


def describe_excess(store: QueueStore, queue: Queue, usage: Usage) -> str:
    """Returns the error text. It names only the commands that would reach some of the dead letters."""
    name, is_own = quote(queue.name), usage.limit == "max_bytes"
    remedies = []
    if queue.dead_bytes:
        remedies.append(
            f"requeue them with `mufakat queue redrive {name}`, remove them with "
            f"`mufakat queue purge {name} --state dead`"
        )
    if sizes_of(store, queue)[0] > queue.dead_bytes and not is_own:
        # The client may not be allowed to see the name of that queue.
        remedies.append("run `mufakat queue move` or `mufakat queue purge` on its `dead_letter_queue`")
    if usage.limit == MEMORY_ROOM:
        remedies.append("or give the nodes more memory")
    else:
        remedies.append(f"or raise `{usage.limit}` with {'/queue/config' if is_own else '/admin/limits'}")
    return (
        f"the dead letters of the queue `{queue.name}` take {usage.used} bytes, which is more than "
        f"{'its' if is_own else 'half of'} `{usage.limit}` ({usage.allowed} bytes); {', '.join(remedies)}"
    )
