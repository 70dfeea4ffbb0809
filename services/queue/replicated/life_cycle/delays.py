"""Applies the commands that end or change the initial delay of messages. Each log entry does limited work.

A delay is measured in cluster time, the clock in the log entries, which stops during an outage. A message can
instead have a *date* (`not_before`), a wall clock time that an outage must not postpone. The state machine has no
wall clock, so the leader watches the dates and proposes `ReachDate` (`local.leader.dates`).
"""

from itertools import islice, takewhile

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.versions import TIMER_TURNS_SINCE

from ..model.commands import ChangeDelay, Enqueue, ReachDate
from ..model.events import DATES_TOPIC
from ..model.limits import DUE_ALONE_MAX
from ..model.messages import DATED_MS, DELAYED
from ..model.results import SweepResult
from ..storage.store import QueueStore
from . import transitions


def with_dates(context: ApplyContext, messages: list[Enqueue]) -> list[Enqueue]:
    """Returns the messages with each date stored as a delay that ends at the date plus a huge offset, `DATED_MS`.
    Cluster time never gets that far, so the delay does not end by itself. Also emits `DATES_TOPIC`."""
    context.events.append((DATES_TOPIC, None))
    offset_ms = DATED_MS - context.time_ms
    return [replace(each, delay_ms=offset_ms + each.date_ms) if each.date_ms else each for each in messages]


def reach_date(store: QueueStore, context: ApplyContext, command: ReachDate) -> CommandResult:
    """Ends the delay of the messages that have reached their date, in each queue by date and then by id."""
    takes_turns = context.version >= TIMER_TURNS_SINCE
    for _ in range(DUE_ALONE_MAX):
        if (message_id := store.dates.pop_due(command.wall_ms, takes_turns=takes_turns)) is None:
            break
        message = store.messages[message_id]
        context.spend(1)
        if store.is_leftover(message_id, message):
            store.remove(None, message_id, message, "deleted")
        else:
            transitions.end_delay(store, context, store.queues[message.queue], message_id, message)
    context.events.append((DATES_TOPIC, None))
    return {"ok": True}


def change_delay(store: QueueStore, context: ApplyContext, command: ChangeDelay) -> SweepResult:
    """Changes the delay of one batch of messages. If the result has `"more": True`, the caller proposes the command
    again, with the `before_id` and `after_id` of the result."""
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
            transitions.end_delay(store, context, queue, message_id, message)
        else:
            store.move(queue, message_id, message, message.moved(DELAYED, due_ms, 0, 0))
    context.spend(len(ids))
    more = len(ids) == DUE_ALONE_MAX
    return {"ok": True, "changed": changed, "more": more, "before_id": before_id, "after_id": ids[-1] if ids else 0}
