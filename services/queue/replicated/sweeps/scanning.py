"""Finds the messages for a step of a purge or a delete. Only reads the state."""

from itertools import islice

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE

from ..indexes.queue import Queue
from ..model.limits import SCANNED_PER_ENTRY_MAX, SCANNED_PER_WORK, SWEEP_PER_ENTRY_MAX, SWEPT_PER_ENTRY_MAX
from ..model.messages import IN_FLIGHT, Found, Message
from ..storage import by_group
from ..storage.cutoffs import NO_CUTOFF
from ..storage.store import QueueStore


def find(
    store: QueueStore,
    context: ApplyContext,
    queue: Queue,
    group: str,
    states: frozenset[int],
    before_id: int,
    after_id: int,
    last_stamp: int | None,
) -> tuple[list[Found], int, bool]:
    """Like `scan`, but takes the first messages from the queue's own indexes.

    These have no cursor that survives a change of state. So if many newer messages hide the affected ones, the step
    scans all messages instead.
    """
    found: dict[int, Message] = {}
    own, most, scanned = by_group.messages(store, queue, group, states), step_size(context) // store.removal_cost, 0
    for message_id, message in islice(own, SCANNED_PER_ENTRY_MAX):
        scanned += 1
        is_there = message.state in states and (not group or message.group == group)
        if is_there and is_affected(message_id, message, before_id, last_stamp):
            found[message_id] = message
            if len(found) == most:
                break
    context.spend(len(found) + scanned // SCANNED_PER_WORK)
    left = sum(by_group.count(queue, group, state) for state in states)
    has_unlisted = IN_FLIGHT in states and len(queue.running) < len(queue.in_flight)
    more = len(found) < left and (has_unlisted or next(own, None) is not None)
    if not more or 2 * len(found) >= most:
        return [*found.items()], after_id, more
    serials = range(store.cutoffs.get(queue.name, NO_CUTOFF).deleted, before_id)
    return scan(store, context, queue.name, states, serials, after_id, most, left, group, last_stamp)


def scan(
    store: QueueStore,
    context: ApplyContext,
    name: str,
    states: frozenset[int],
    serials: range,
    after_id: int,
    count_max: int,
    left: int,
    group: str = "",
    last_stamp: int | None = None,
) -> tuple[list[Found], int, bool]:
    """Finds up to `count_max` messages to remove. Returns them, the last scanned id, and whether to scan further.

    `left` is an upper bound for the number of such messages. If `group` is not empty, other groups are skipped.
    """
    found: list[Found] = []
    scanned, more = 0, False
    for scanned, (message_id, message) in enumerate(store.messages.following(after_id)):
        if message_id >= serials.stop or len(found) == left:
            break
        if scanned >= SCANNED_PER_ENTRY_MAX or len(found) >= count_max:
            more = True
            break
        after_id = message_id
        is_there = message.state in states and message.queue == name
        if (
            is_there
            and message.serial(message_id) in serials
            and group in ("", message.group)
            and not message.is_stamped_after(last_stamp)
        ):
            found.append((message_id, message))
    context.spend(len(found) + scanned // SCANNED_PER_WORK)
    return found, after_id, more


def step_size(context: ApplyContext) -> int:
    return SWEEP_PER_ENTRY_MAX if context.version < BOUNDED_SINCE else min(SWEEP_PER_ENTRY_MAX, SWEPT_PER_ENTRY_MAX)


def is_affected(message_id: int, message: Message, before_id: int, last_stamp: int | None) -> bool:
    return message.serial(message_id) < before_id and not message.is_stamped_after(last_stamp)
