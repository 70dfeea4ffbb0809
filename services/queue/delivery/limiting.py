"""Applies the changes of delivery limits: new settings, exceptions, holds and timers. `limiter` has the rules."""

from itertools import islice

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import CommandResult

from ..admission.capacity import Capacity
from ..replicated.commands import ConfigureGroup, Nack, Reject
from ..replicated.limits import RECHECKED_PER_ENTRY_MAX
from ..replicated.messages import Message
from ..replicated.results import ErrorResult
from ..replicated.state import Queue, QueueSettings
from ..replicated.store import QueueStore
from .buckets import BucketTimers
from .limiter import QUEUE, bucket_of, exception_of
from .scopes import NO_EXCEPTION

#: Scanning this many messages counts as one unit of work.
SCANNED_PER_WORK = 8


def on_new_settings(store: QueueStore, context: ApplyContext, queue: Queue, before: QueueSettings) -> None:
    settings = queue.settings
    if settings.own_limits != before.own_limits:
        queue.ensure_scopes()
        _check_again(store, queue, QUEUE)
    if settings.group_limits != before.group_limits:
        queue.ensure_scopes()
        store.limiter.rechecks[queue.name] = 0
        _recheck_groups(store, context, queue, RECHECKED_PER_ENTRY_MAX)


def configure_group(
    store: QueueStore, capacity: Capacity, context: ApplyContext, command: ConfigureGroup
) -> CommandResult:
    known, group = store.queues.get(command.queue), command.group
    before = NO_EXCEPTION if known is None else exception_of(known, group)
    changes = {name: value for name in before.__struct_fields__ if (value := getattr(command, name)) is not None}
    exception = NO_EXCEPTION if command.reset else replace(before, **changes)
    if known is None and exception == NO_EXCEPTION:
        return {"ok": True}
    is_new = before == NO_EXCEPTION != exception
    error = capacity.check_queues((command.queue,)) or (capacity.check_exception(group) if is_new else None)
    if error is not None:
        return {**error}
    capacity.make_room((command.queue,))
    queue = store.queue(command.queue)
    store.limiter.set_exception(queue, group, exception)
    if command.reset or command.paused is False:
        end_hold(store, queue, group)
    _check_again(store, queue, group)
    return {"ok": True}


def hold(store: QueueStore, queue: Queue, message: Message, command: Nack | Reject) -> ErrorResult | None:
    """Closes the group or the queue of the message for the command's delay. A longer hold remains."""
    if command.hold == "group" and not message.group:
        detail = "The message has no message group; set `hold` to `queue`, or omit it."
        return {"ok": False, "reason": "bad_request", "detail": detail}
    group = message.group if command.hold == "group" else QUEUE
    until_ms = max(store.time_ms + command.delay_ms, bucket_of(queue, group).held_until_ms)
    store.limiter.hold(queue, group, until_ms, store.time_ms)
    _check_again(store, queue, group)
    return None


def end_hold(store: QueueStore, queue: Queue, group: str) -> None:
    if bucket_of(queue, group).held_until_ms:
        store.limiter.hold(queue, group, 0, store.time_ms)
        _check_again(store, queue, group)


def advance(store: QueueStore, context: ApplyContext, count_max: int) -> None:
    """Runs up to `count_max` timers of each kind. Other deadlines must not delay them, or a rate would fall."""
    limiter = store.limiter
    _run_timers(store, context, limiter.blocking, count_max)
    _run_timers(store, context, limiter.ending, count_max)
    if limiter.rechecks:
        _recheck_groups(store, context, store.queues[min(limiter.rechecks)], count_max)


def next_due_ms(store: QueueStore) -> int | None:
    if store.limiter.rechecks:
        return store.time_ms
    first = store.limiter.blocking.first()
    return None if first is None else first.due_ms


def _run_timers(store: QueueStore, context: ApplyContext, timers: BucketTimers, count_max: int) -> None:
    for _ in range(count_max):
        bucket = timers.first()
        if bucket is None or bucket.due_ms > store.time_ms:
            return
        queue = store.queues[bucket.queue]
        store.limiter.settle(queue, bucket, store.time_ms)
        if bucket.is_blocking:
            _check_again(store, queue, bucket.group)
        context.spend(1)


def _check_again(store: QueueStore, queue: Queue, group: str) -> None:
    """After the command, the scope offers its next message if it is open, and otherwise gets its timer."""
    if group == QUEUE:
        store.reopened[queue.name] = None
    else:
        store.changed_groups[queue, group] = None


def _recheck_groups(store: QueueStore, context: ApplyContext, queue: Queue, groups_max: int) -> None:
    """Checks further message groups against changed settings, in the order of their waiting messages."""
    groups, after = queue.groups, store.limiter.rechecks.pop(queue.name)
    if groups is None:
        return
    for scanned, position in enumerate(islice(groups.waiting.after(after), RECHECKED_PER_ENTRY_MAX), 1):
        _check_again(store, queue, store.messages[groups.id_at(position)].group)
        if scanned == RECHECKED_PER_ENTRY_MAX or len(store.changed_groups) >= groups_max:
            store.limiter.rechecks[queue.name] = position
            context.spend(len(store.changed_groups) + scanned // SCANNED_PER_WORK)
            return
