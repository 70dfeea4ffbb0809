"""The steps of a purge or a delete before log version `OWN_SCANS_SINCE`. They scan the messages of all queues."""

from itertools import islice

from mufakat_server.raft.state_machine import ApplyContext

from ..indexes.queue import Queue
from ..model.commands import Purge
from ..model.messages import DEAD, DELAYED, IN_FLIGHT, READY, Exit
from ..model.results import SweepResult
from ..storage import by_group
from ..storage.cutoffs import NO_CUTOFF
from ..storage.store import QueueStore
from .scanning import is_affected, scan, step_size


def drop(
    store: QueueStore,
    context: ApplyContext,
    queue: Queue,
    why: Exit,
    states: frozenset[int],
    before_id: int,
    after_id: int,
    last_stamp: int | None = None,
) -> SweepResult:
    """Runs one step. Drops dead letters first, then scans all messages after `after_id` for the other `states`."""
    dropped, most = 0, step_size(context)
    while DEAD in states and dropped < most and _starts_with_dead(store, queue, before_id, last_stamp):
        _drop_oldest_dead(store, queue, why)
        dropped += 1
    context.spend(dropped)
    left = _count_live(queue, states)
    if DEAD in states and has_dead(queue, before_id):
        # A dead letter with a new serial may hide older ones, which the scan then has to find.
        left += len(queue.dead)
    serials = range(store.cutoffs.get(queue.name, NO_CUTOFF).deleted, before_id)
    found, after_id, more = scan(
        store, context, queue.name, states, serials, after_id, most - dropped, left, "", last_stamp
    )
    for message_id, message in found:
        store.remove(queue, message_id, message, why)
    return {
        "ok": True,
        "purged": dropped + len(found),
        "more": more or (DEAD in states and _starts_with_dead(store, queue, before_id, last_stamp)),
        "before_id": before_id,
        "after_id": after_id,
    }


def purge_group(
    store: QueueStore, context: ApplyContext, queue: Queue, command: Purge, before_id: int, last_stamp: int | None
) -> SweepResult:
    """Runs one step of the purge of a message group. It takes the group's first messages from the indexes.

    These have no cursor that survives a change of state, and omit the messages in flight. So if they yield too few
    of the purge's messages and the group has further ones, the step scans all messages instead.
    """
    group, states, most, after_id = command.group, frozenset(command.states), step_size(context), command.after_id
    left = sum(by_group.count(queue, group, state) for state in states)
    indexed = ((each, state) for state in sorted(states - {IN_FLIGHT}) for each in by_group.ids(queue, group, state))
    first = [
        (each, message) for each, state in islice(indexed, most) if (message := store.messages[each]).state == state
    ]
    found = [(each, message) for each, message in first if is_affected(each, message, before_id, last_stamp)]
    context.spend(len(first))
    more = len(first) < left
    if more and 2 * len(found) < most:
        serials = range(store.cutoffs.get(queue.name, NO_CUTOFF).deleted, before_id)
        found, after_id, more = scan(
            store, context, queue.name, states, serials, after_id, most, left, group, last_stamp
        )
    for message_id, message in found:
        store.remove(queue, message_id, message, "purged")
    return {"ok": True, "purged": len(found), "more": more, "before_id": before_id, "after_id": after_id}


def _drop_oldest_dead(store: QueueStore, queue: Queue, why: Exit) -> None:
    """Removes the dead letter with the lowest id. The queue must have a dead letter."""
    message_id = queue.dead.first()
    assert message_id is not None, queue.name
    store.remove(queue, message_id, store.messages[message_id], why)


def has_dead(queue: Queue, before_id: int) -> bool:
    oldest = queue.dead.first()
    return oldest is not None and oldest < before_id


def _starts_with_dead(store: QueueStore, queue: Queue, before_id: int, last_stamp: int | None) -> bool:
    """Returns True if the sweep affects the dead letter with the lowest id."""
    oldest = queue.dead.first()
    return oldest is not None and is_affected(oldest, store.messages[oldest], before_id, last_stamp)


def _count_live(queue: Queue, states: frozenset[int]) -> int:
    """Returns the number of messages in these states, not counting dead letters."""
    sizes = {READY: queue.ready, DELAYED: len(queue.delayed), IN_FLIGHT: len(queue.in_flight)}
    return sum(size for state, size in sizes.items() if state in states)
