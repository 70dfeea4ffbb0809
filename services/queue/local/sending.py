"""Replicates the sends of clients. Rejects them while a node lacks space, and explains why the queues are full."""

from collections.abc import Collection, Sequence

from mufakat_server.common.clock import Moment
from mufakat_server.services.base.api.answers import error_of
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.base.replicated.room import MEMORY_ROOM

from ..replica import store_of
from ..replicated.admission import dead_letters
from ..replicated.admission.capacity import exceeded_total
from ..replicated.life_cycle.arrivals import first_with
from ..replicated.life_cycle.members import known_member
from ..replicated.machine import QueueMachine
from ..replicated.model.commands import AckThen, Enqueue, ReportDisk, Send, messages_of
from ..replicated.model.jobs import NO_TRACKING, Tracking
from ..replicated.model.limits import NEARLY_EMPTY_DIVISOR, RESERVE_DIVISOR
from ..replicated.model.results import SendResult
from ..replicated.storage.store import QueueStore
from .dates import dated_commands, with_warning
from .parts import local_queues


async def send(
    call: Call[QueueMachine], command: Send, dates: Sequence[Moment | None], asked: Send | None = None
) -> SendResult:
    """Replicates new messages, and counts them. `dates` has the `not_before` of each. For `asked` and the errors, see
    `Call.replicate_at`. Also raises `ApiError` (429) if a node lacks space or the queues are full."""
    context, node, has_dates = call.context, call.node(), any(dates)
    if has_dates:
        now_ms = context.host_state.wall_clock.now_ms()
        command, dated = dated_commands(command, dates, now_ms)
        asked = dated if asked is None else dated_commands(asked, dates, now_ms)[1]
    if may_lack_space(context, node):
        await _check_nodes(call, command, asked or command)
    result: SendResult = await call.replicate_at(node, command, asked)
    if not result["ok"]:
        check_space(call, result)
        return result
    context.metrics.served.queue_push += len(dates)
    return with_warning(result, dates, now_ms) if has_dates else result


async def _check_nodes(call: Call[QueueMachine], command: Send, asked: Send) -> None:
    queues = {each.queue for each in messages_of(command)}
    if shortage(call.context, call.node(), queues) is None:
        return
    has_dedup_ids = all(each.dedup_id or _tracking_of(each).batch for each in messages_of(command))
    if call.given_key is not None or isinstance(command, AckThen) or has_dedup_ids or not call.node().leader:
        # An earlier attempt or the end of the shortage may be in the log, but not applied here yet. An entry without
        # effect waits for it.
        await call.replicate_without_key(ReportDisk("", is_short=False))
    error = shortage(call.context, call.node(), queues)
    if error is not None and not call.has_stored_response(asked) and _adds_data(store_of(call.node()), command):
        raise error_of(error)


class Shortage(CommandResult, total=False):
    """A rejection. An exception in a variable would form a cycle with its traceback, and keep the messages alive."""

    limit: str
    limit_value: int


def may_lack_space(context: NodeContext, node: Replica[QueueMachine]) -> bool:
    """Returns False if `shortage` would find none. It is much cheaper."""
    limits = node.machine.limits
    return bool(context.space.short_node or limits.short_node) or limits.room is not None


def shortage(
    context: NodeContext,
    node: Replica[QueueMachine],
    queues: Collection[str] = (),
    effect: str = "no message was added",
) -> Shortage | None:
    """Returns the rejection of new data in `queues`, or None if the nodes have space for it."""
    # A report arrives before the leader's log entry, which may wait behind sends that fill the disk. The entry also
    # reaches a node that gets no reports from the short one.
    if short := context.space.short_node or node.machine.limits.short_node:
        return Shortage(
            reason="quota",
            detail=f"The disk of {short} is nearly full, so {effect}. Consume or purge messages, or free "
            "space on that disk. Then retry.",
        )
    if (room := node.machine.limits.room) is None:
        return None
    limit, store = room.memory_bytes, store_of(node)
    found = [*filter(None, map(store.queues.get, queues))]
    is_new = any(name not in store.queues for name in queues)
    excess = node.machine.inner.footprint().data_bytes - limit
    # As at the limits for all messages, one stalled queue must not stop the nearly empty ones.
    has_reserve = all(each.bytes - each.dead_bytes <= limit // NEARLY_EMPTY_DIVISOR for each in found)
    has_failures = any(dead_letters.sizes_of(store, each)[0] > limit // NEARLY_EMPTY_DIVISOR for each in found)
    if excess < (limit // RESERVE_DIVISOR // (2 if has_failures or is_new else 1) if has_reserve else 0):
        return None
    return Shortage(
        reason="quota",
        detail=f"A node is close to its memory limit, so {effect}. Consume or purge messages, give the "
        "nodes more memory, or lower `bytes_max` of a cache on the same nodes. Then retry.",
        limit=MEMORY_ROOM,
        limit_value=limit,
    )


def _adds_data(store: QueueStore, command: Send) -> bool:
    """Returns False for duplicates, and for an ack whose follow-ups are no larger than the acknowledged message."""
    messages = messages_of(command)
    if isinstance(command, AckThen):
        done = store.messages.get(command.msg_id)
        size = sum(len(each.payload) + len(each.headers) for each in messages)
        if done is None or (len(messages) <= 1 and size <= done.content_bytes):
            return False
    return not all(_is_duplicate(store, each) for each in messages)


def _tracking_of(new: Enqueue) -> Tracking:
    return new.tracking or NO_TRACKING


def _is_duplicate(store: QueueStore, new: Enqueue) -> bool:
    if new.dedup_id:
        return first_with(store, new.queue, new.dedup_id) is not None
    return known_member(store, _tracking_of(new)) is not None


def check_space(call: Call[QueueMachine], result: SendResult) -> None:
    """Raises `ApiError` (429) with the name of the largest queue if a limit for all messages has rejected a send."""
    limit = exceeded_total(result)
    name = None if limit is None else local_queues(call.context).largest.of(limit)
    if name is not None:
        shown = f"`{name}`" if name.startswith(call.prefixes) else "outside the prefixes of this token"
        raise refused("quota", f"{result['detail']}; the largest queue is {shown}", limit=limit)
