"""Commands that end or change the initial delay of messages. Each handles a bounded number of messages."""

from collections.abc import Callable
from itertools import islice, takewhile
from typing import Any

from raft.state_machine import ApplyContext
from services.queue.replicated.commands import ChangeDelay
from services.queue.replicated.limits import DUE_ALONE_MAX
from services.queue.replicated.messages import DELAYED
from services.queue.replicated.room import Room
from services.queue.replicated.store import QueueStore

Answer = dict[str, Any]


def change_delay(store: QueueStore, room: Room, context: ApplyContext, command: ChangeDelay) -> Answer:
    """One step of a sweep, with an answer like those of `sweeps`."""
    queue = store.queues.get(command.queue)
    before_id = command.before_id or store.next_id
    if queue is None:
        return {"ok": True, "changed": 0, "more": False}
    ids = [*islice(takewhile(before_id.__gt__, queue.delayed.after(command.after_id)), DUE_ALONE_MAX)]
    changed = 0
    for message_id in ids:
        message = store.messages.get(message_id)
        assert message is not None, message_id
        if message.receipt or message.due_ms != message.enqueued_ms + command.old_ms:
            continue
        changed += 1
        due_ms = message.enqueued_ms + command.new_ms
        if due_ms <= context.time_ms:
            store.end_delay(context, queue, message_id, message)
        else:
            store.move(queue, message_id, message, message.moved(DELAYED, due_ms, 0, 0))
    context.spend(len(ids))
    more = len(ids) == DUE_ALONE_MAX
    return {"ok": True, "changed": changed, "more": more, "before_id": before_id, "after_id": ids[-1] if ids else 0}


#: What each command does.
HANDLERS: dict[type, Callable[[QueueStore, Room, ApplyContext, Any], Answer]] = {ChangeDelay: change_delay}
