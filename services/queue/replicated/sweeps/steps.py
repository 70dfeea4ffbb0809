"""Runs the steps that remove messages for a purge or a delete, and those that requeue dead letters for a redrive.

Each log entry does one step. If its result has `"more": True`, the caller runs the command again, with the
`after_id` and `before_id` of that result. These bound the message ids that remain to be scanned. The first step sets
`before_id` to the next unused id, so messages that are enqueued later are not affected. The module
`apply` records the next step, and `storage.cutoffs` protects older messages that arrive later.
With the `last_stamp` of a mark, a step also spares the messages that have entered their state since that mark.
"""

from collections.abc import Iterator
from itertools import islice, takewhile

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE

from ..indexes.queue import Queue
from ..model.commands import Delete, Purge, Redrive
from ..model.limits import SCANNED_PER_ENTRY_MAX, SCANNED_PER_WORK, SWEEP_PER_ENTRY_MAX, SWEPT_PER_ENTRY_MAX
from ..model.messages import DEAD, DELAYED, IN_FLIGHT, NO_DETAILS, READY, Details, Exit, Message
from ..model.results import SweepResult
from ..storage import by_group
from ..storage.cutoffs import NO_CUTOFF
from ..storage.store import QueueStore

ALL_STATES = frozenset((READY, DELAYED, IN_FLIGHT, DEAD))


def redrive(store: QueueStore, context: ApplyContext, command: Redrive, last_stamp: int | None = None) -> SweepResult:
    """Requeues dead letters at the end of the queue, in id order. `more` is true if another step is needed.

    If the next dead letter does not fit into the queue, the redrive ends, and `limit` names the exceeded setting.
    """
    queue = store.queues.get(command.queue)
    before_id = command.before_id or store.next_id
    if queue is None:
        return {"ok": True, "moved": 0, "more": False, "before_id": before_id}
    ids = dead_after(store, queue, command, command.after_id)
    moved, after_id, limit = 0, command.after_id, None
    skipped = 0
    for message_id in list(islice(takewhile(before_id.__gt__, ids), step_size(context))):
        dead = store.messages[message_id]
        if (
            dead.serial(message_id) >= before_id
            or dead.is_stamped_after(last_stamp)
            or store.is_purged(message_id, dead)
        ):
            skipped, after_id = skipped + 1, message_id
            continue
        if limit := queue.exceeded_limit(1, _redriven_bytes(dead), context.version):
            break
        store.move(queue, message_id, dead, redriven(store, context, dead, context.time_ms))
        moved, after_id = moved + 1, message_id
    context.spend(moved + skipped)
    result: SweepResult = {"ok": True, "moved": moved, "more": False, "before_id": before_id}
    if limit:
        return {**result, "limit": limit}
    if command.ids:
        return result
    more = next(dead_after(store, queue, command, after_id), before_id) < before_id
    return {**result, "more": True, "after_id": after_id} if more else result


def dead_after(store: QueueStore, queue: Queue, command: Redrive, after_id: int) -> Iterator[int]:
    """Returns the ids of the dead letters that remain to be redriven, in order."""
    if command.ids:
        chosen = (each for each in sorted(set(command.ids)) if each in queue.dead)
        return (each for each in chosen if command.group in ("", store.messages[each].group))
    return by_group.ids(queue, command.group, DEAD, after_id) if command.group else queue.dead.after(after_id)


def redriven(store: QueueStore, context: ApplyContext, dead: Message, arrived_ms: int) -> Message:
    """Returns the record of a dead letter that is ready again."""
    before = dead.details or NO_DETAILS
    kept = Details(
        before.group, before.dedup_id, headers=before.headers, source=before.source, arrived_ms=arrived_ms,
        until_started=before.until_started,
    )  # fmt: skip
    return replace(dead, expires_ms=0, state=READY, receipt=0, deliveries=0, details=store.requeued(context, kept))


def _redriven_bytes(dead: Message) -> int:
    """Returns the size of a dead letter without the records of its deliveries, which a redrive removes."""
    if dead.details is None:
        return len(dead.payload)
    return len(dead.payload) + replace(dead.details, failure=None, first_ms=0).counted_bytes


def purge(store: QueueStore, context: ApplyContext, command: Purge, last_stamp: int | None = None) -> SweepResult:
    queue = store.queues.get(command.queue)
    before_id = command.before_id or store.next_id
    if queue is None:
        return {"ok": True, "purged": 0, "more": False, "before_id": before_id, "after_id": 0}
    if command.group:
        return _purge_group(store, context, queue, command, before_id, last_stamp)
    states = frozenset(command.states)
    return _drop(store, context, queue, "purged", states, before_id, command.after_id, last_stamp)


def drop_all(store: QueueStore, context: ApplyContext, command: Delete) -> SweepResult:
    """Removes the next messages of a queue for a delete. The caller then deletes the queue.

    Without `force`, the first step fails if messages are in flight.
    """
    queue = store.queues.get(command.queue)
    before_id = command.before_id or store.next_id
    if queue is None:
        return {"ok": True, "deleted": False, "purged": 0, "more": False, "before_id": before_id, "after_id": 0}
    if queue.in_flight and not command.force and not command.before_id:
        return {"ok": False, "reason": "in_flight", "in_flight": len(queue.in_flight)}
    return {**_drop(store, context, queue, "deleted", ALL_STATES, before_id, command.after_id), "deleted": True}


def drop_leftovers(store: QueueStore, context: ApplyContext, command: Delete) -> SweepResult:
    """Runs a later step of a delete. It does not touch a new queue with the same name."""
    name, serials = command.queue, range(command.before_id)
    left = store.leftovers.get(name, 0)
    found, after_id, more = _scan(
        store, context, name, ALL_STATES, serials, command.after_id, step_size(context), left
    )
    for message_id, message in found:
        store.remove(None, message_id, message, "deleted")
    return {"ok": True, "purged": len(found), "more": more, "before_id": command.before_id, "after_id": after_id}


def _drop(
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
    found, after_id, more = _scan(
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


def _purge_group(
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
    found = [(each, message) for each, message in first if _is_affected(each, message, before_id, last_stamp)]
    context.spend(len(first))
    more = len(first) < left
    if more and 2 * len(found) < most:
        serials = range(store.cutoffs.get(queue.name, NO_CUTOFF).deleted, before_id)
        found, after_id, more = _scan(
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


def _scan(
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
) -> tuple[list[tuple[int, Message]], int, bool]:
    """Finds up to `count_max` messages to remove. Returns them, the last scanned id, and whether to scan further.

    `left` is an upper bound for the number of such messages. If `group` is not empty, other groups are skipped.
    """
    found: list[tuple[int, Message]] = []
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


def has_dead(queue: Queue, before_id: int) -> bool:
    oldest = queue.dead.first()
    return oldest is not None and oldest < before_id


def _starts_with_dead(store: QueueStore, queue: Queue, before_id: int, last_stamp: int | None) -> bool:
    """Returns True if the sweep affects the dead letter with the lowest id."""
    oldest = queue.dead.first()
    return oldest is not None and _is_affected(oldest, store.messages[oldest], before_id, last_stamp)


def _is_affected(message_id: int, message: Message, before_id: int, last_stamp: int | None) -> bool:
    return message.serial(message_id) < before_id and not message.is_stamped_after(last_stamp)


def _count_live(queue: Queue, states: frozenset[int]) -> int:
    """Returns the number of messages in these states, not counting dead letters."""
    sizes = {READY: queue.ready, DELAYED: len(queue.delayed), IN_FLIGHT: len(queue.in_flight)}
    return sum(size for state, size in sizes.items() if state in states)
