"""Read-only views of single message groups. Do not change the queue while iterating over a result."""

from collections.abc import Iterator

from ..indexes.buckets import DeliveryLimit
from ..indexes.queue import Queue
from .limiter import limit_of


def ready_count(queue: Queue, group: str) -> int:
    return 0 if queue.groups is None else queue.groups.ready_count(group)


def in_flight_count(queue: Queue, group: str) -> int:
    return 0 if queue.groups is None else queue.groups.in_flight(group)


def in_line(queue: Queue, group: str, after: int = 0) -> Iterator[tuple[int, int]]:
    """Yields the position and id of each ready message after the position `after`, oldest first. In a FIFO queue,
    the delayed messages that keep their position are among them."""
    if (groups := queue.groups) is not None:
        for position in groups.positions(group, after):
            yield position, groups.id_at(position)


def name_parts(queue: Queue) -> Iterator[list[str]]:
    """Yields the names of the groups with a message `in_line`, unsorted. The queue may change between parts."""
    return iter(()) if queue.groups is None else queue.groups.name_parts()


def limits(queue: Queue, group: str) -> DeliveryLimit:
    """Returns the limits in effect, whether they come from the queue or from an exception."""
    return limit_of(queue, group)
