"""Decides which requests about declared schedules need a log entry. Most of them do not, however many workers run."""

from collections.abc import Container

from mufakat_server.common.yielding import in_slices
from mufakat_server.services.base.replicated.replica import Replica

from ..replica import features_of, store_of
from ..replicated.machine import QueueMachine
from ..replicated.model.queue_sets import Source
from ..replicated.schedules.commands import Schedule
from ..replicated.schedules.state import Scheduled, version_of

#: A renewal, or a report of a missing declaration, is not written if the previous one is younger than this.
REPEATED_MS_MIN = 60_000
#: The name of a declared schedule begins with its queue and this text. So the index of names finds it by its queue.
SEPARATOR = ":"


def is_repetition(stored: Scheduled, command: Schedule, now_ms: int) -> bool:
    """Returns True if the same declaration was written a moment ago."""
    if stored.declaration is None or now_ms - stored.declaration.at_ms >= REPEATED_MS_MIN:
        return False
    return stored.version == version_of(command)


async def find_undeclared(node: Replica[QueueMachine], source: Source, kept: Container[str]) -> tuple[int, list[str]]:
    """Returns the number of declared schedules of a worker's queues, and the names for its `Prune`."""
    count, undeclared, now_ms = 0, [], node.cluster_time_ms()
    if isinstance(source, str):
        is_prefix, wanted = False, [source]
    else:
        is_prefix, wanted = (True, [source.key]) if isinstance(source.key, str) else (False, [*source.names])
    async for start in in_slices(wanted):
        names = features_of(node).schedules.declared_names(start if is_prefix else start + SEPARATOR)
        async for name in in_slices(names):
            if (stored := features_of(node).schedules.get(name)) is None or stored.declaration is None:
                continue
            if _is_in_prefix(node, stored.said.queue, start) if is_prefix else stored.said.queue == start:
                count += 1
                if name not in kept and now_ms - stored.declaration.counted_ms >= REPEATED_MS_MIN:
                    undeclared.append(name)
    return count, undeclared


def _is_in_prefix(node: Replica[QueueMachine], queue: str, prefix: str) -> bool:
    """The worker of a prefix skips dead-letter queues."""
    return queue.startswith(prefix) and not store_of(node).dispatcher.is_dead_letter_queue(queue)
