"""Applies the commands that change the settings of a queue, the exception of a message group, or its idle time."""

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.versions import MAKING_ROOM_SINCE

from ..admission.capacity import Capacity
from ..delivery.views import NO_EXCEPTION, QUEUE, exception_of
from ..model.commands import Configure, ConfigureGroup, KeepQueues
from ..model.limits import AWAITED_MS
from ..model.settings import merged
from ..storage.preconditions import settings_version
from ..storage.store import QueueStore


def configure(store: QueueStore, capacity: Capacity, context: ApplyContext, command: Configure) -> CommandResult:
    known = store.queues.get(command.queue)
    if command.if_version and command.if_version != settings_version(known):
        return {"ok": False, "reason": "changed"}
    if command.begins is not None and command.begins is (known is not None):
        return {"ok": False, "reason": "exists" if command.begins else "queue_gone"}
    names = {command.queue, command.dead_letter_queue or command.queue}
    labels_before = () if known is None else known.settings.labels
    labels = merged(labels_before, command.labels or ())
    error = capacity.check_queues(names) or capacity.check_labels(labels_before, labels)
    if error is not None:
        return {**error}
    capacity.make_room(names)
    queue = store.queue(command.queue)
    if command.dead_letter_queue:
        store.queue(command.dead_letter_queue)
    if context.version >= MAKING_ROOM_SINCE:
        # A client that declares its queue is about to use it, even if it changes no setting.
        queue.empty_since_ms = context.time_ms
    store.configure(context, queue, queue.settings.changed_by(command, context.version))
    if command.paused is False:
        store.dispatcher.end_hold(queue, QUEUE)
    return {"ok": True}


def configure_group(store: QueueStore, capacity: Capacity, command: ConfigureGroup) -> CommandResult:
    known, group = store.queues.get(command.queue), command.group
    if command.if_version and command.if_version != settings_version(known, group):
        return {"ok": False, "reason": "changed"}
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
    store.dispatcher.set_exception(queue, group, exception)
    if command.reset or command.paused is False:
        store.dispatcher.end_hold(queue, group)
    return {"ok": True}


def keep_queues(store: QueueStore, context: ApplyContext, command: KeepQueues) -> CommandResult:
    for name in command.names:
        if (queue := store.queues.get(name)) is not None:
            queue.empty_since_ms = context.time_ms + AWAITED_MS
            store.idle.update(queue)
    context.spend(len(command.names))
    return {"ok": True}
