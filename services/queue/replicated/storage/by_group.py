"""Counts and lists the messages of one message group, at a cost that does not depend on the other groups."""

from collections.abc import Iterator

from ..delivery import group_views
from ..indexes.queue import Queue
from ..model.messages import DELAYED, IN_FLIGHT, READY


def count(queue: Queue, group: str, state: int) -> int:
    """Returns the number of the group's messages in a state. The group "" stands for the whole queue."""
    if state == READY:
        return group_views.ready_count(queue, group) if group else queue.ready
    if state == IN_FLIGHT:
        return group_views.in_flight_count(queue, group) if group else len(queue.in_flight)
    if not group:
        return len(queue.delayed if state == DELAYED else queue.dead)
    return 0 if queue.by_group is None else queue.by_group.count(group, state)


def ids(queue: Queue, group: str, state: int, after: int = 0) -> Iterator[int]:
    """Yields the ids of the group's messages in a state other than in flight. Do not change the queue meanwhile.

    Ready messages follow the position `after`, and may include delayed ones (`in_line`). Others follow that id.
    """
    assert state != IN_FLIGHT, "no index has these ids, because it would slow down each delivery"
    if state == READY:
        return (message_id for _, message_id in group_views.in_line(queue, group, after))
    return iter(()) if queue.by_group is None else queue.by_group.ids(group, state, after)
