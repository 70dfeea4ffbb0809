"""Counts and lists the messages of one message group or queue, at a cost that does not depend on the others."""

from collections.abc import Iterable, Iterator

from ..delivery import group_views, views
from ..indexes.queue import Queue
from ..model.messages import DEAD, DELAYED, IN_FLIGHT, READY, Found
from .store import QueueStore


def count(queue: Queue, group: str, state: int) -> int:
    """Returns the number of the group's messages in a state. The group "" stands for the whole queue."""
    if state == READY:
        return group_views.ready_count(queue, group) if group else queue.ready
    if state == IN_FLIGHT:
        return group_views.in_flight_count(queue, group) if group else len(queue.in_flight)
    if not group and state <= DEAD:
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


def messages(store: QueueStore, queue: Queue, group: str, states: Iterable[int]) -> Iterator[Found]:
    """Yields the group's messages in these states, in the same order on all replicas. The group "" stands for the
    whole queue. Do not change the queue meanwhile.

    For a group, the result also has the deliveries of other groups, and can repeat a delayed message (see `ids`).
    The deliveries from before log version `RUNNING_SINCE` are missing.
    """
    for state in sorted(states):
        if state == IN_FLIGHT:
            found: Iterable[int] = queue.running
        elif group or state > DEAD:
            found = ids(queue, group, state)
        elif state == READY:
            found = store.messages.existing(views.upcoming(store.dispatcher, queue))
        else:
            found = queue.delayed if state == DELAYED else queue.dead
        yield from ((each, store.messages[each]) for each in found)
