"""Stops the growth of failure reasons, results, queues and labels while a node lacks space.

`sending` does that for messages. The node decides before the proposal, because a short disk is not part of the
replicated state.
"""

from msgspec.structs import replace

from mufakat_server.services.base.api.answers import error_of
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.replicated.command import Command
from mufakat_server.services.base.replicated.versions import JOBS_SINCE

from ..replica import store_of
from ..replicated.delivery.views import exception_bytes, is_listed
from ..replicated.machine import QueueMachine
from ..replicated.model.commands import Ack, AckBatch, AckThen, Configure, ConfigureGroup, Extend, Nack, Reject
from ..replicated.model.jobs import Returned
from ..replicated.model.limits import QUEUE_OVERHEAD_BYTES
from ..replicated.model.settings import labels_bytes, merged
from ..replicated.storage.store import QueueStore
from .sending import may_lack_space, shortage

#: While a node lacks space, queues and their labels may use this many bytes in total, and so may schedules. Workers
#: declare them when they start.
DECLARED_BYTES_MAX = 1 << 20
NO_SPACE = Returned(b"", "a node had no space for the result")


def fit_reason(call: Call[QueueMachine], command: Nack | Reject) -> Nack | Reject:
    """Returns the command without its reason if the nodes lack space for a send to the message's queue.

    Even short reasons could double the size of a backlog. A rejection would keep the message in flight.
    """
    return replace(command, reason="") if command.reason and _lacks_space(call, command.msg_id) else command


async def fit_progress(call: Call[QueueMachine], command: Extend) -> Extend:
    """Returns the command without its progress if the nodes lack space for it, or do not all support it."""
    if command.progress and (not await supports(call, JOBS_SINCE) or _lacks_space(call, command.msg_id)):
        return replace(command, progress=b"")
    return command


async def fit_results[AckT: Ack | AckBatch | AckThen](call: Call[QueueMachine], command: AckT) -> AckT:
    """Like `fit_progress`. A missing result leaves its cause. Before `JOBS_SINCE`, no job can have a record."""
    if not command.returned:
        return command
    is_supported = await supports(call, JOBS_SINCE)
    if isinstance(command, AckBatch):
        pairs = zip(command.messages, command.returned, strict=True) if is_supported else ()
        return replace(command, returned=tuple([_fit(call, named[0], each) for named, each in pairs]))
    return replace(command, returned=_fit(call, command.msg_id, command.returned) if is_supported else None)


async def supports(call: Call[QueueMachine], version: int) -> bool:
    """Returns True if the group has reached this log version."""
    if call.node().machine.version < version:
        # This replica may have missed the new version.
        await call.linearizable()
    return call.node().machine.version >= version


def _fit(call: Call[QueueMachine], message_id: int, returned: Returned | None) -> Returned | None:
    return NO_SPACE if returned is not None and _lacks_space(call, message_id) else returned


def _lacks_space(call: Call[QueueMachine], message_id: int) -> bool:
    context, node = call.context, call.node()
    if not may_lack_space(context, node):
        return False
    message = store_of(node).messages.get(message_id)
    return shortage(context, node, () if message is None else (message.queue,)) is not None


async def check_declaration(
    call: Call[QueueMachine], change: Configure | ConfigureGroup, asked: Command | None = None
) -> None:
    """Raises `ApiError` (429) if `change` adds queues, labels or exceptions for which a node lacks space. `asked` is
    the command of the request, if a retry can get a stored response."""
    if shortage(call.context, call.node()) is None:
        return
    # An outdated replica could miss the queue, its labels, or the response to an earlier attempt.
    store = (await call.linearizable()).store
    growth = _growth_bytes(store, change)
    if growth <= 0 or store.declared_bytes + growth <= DECLARED_BYTES_MAX:
        return
    error = shortage(call.context, call.node(), effect="no queue, label or exception was added")
    if error is not None and not (asked is not None and call.has_stored_response(asked)):
        raise error_of(error)


def _growth_bytes(store: QueueStore, change: Configure | ConfigureGroup) -> int:
    queue = store.queues.get(change.queue)
    if isinstance(change, ConfigureGroup):
        if queue is None:
            return QUEUE_OVERHEAD_BYTES + exception_bytes(change.group)
        return 0 if is_listed(queue, change.group) or change.reset else exception_bytes(change.group)
    labels = () if queue is None else queue.settings.labels
    new_queues = [name for name in (change.queue, change.dead_letter_queue) if name and name not in store.queues]
    label_bytes = labels_bytes(merged(labels, change.labels or ())) - labels_bytes(labels)
    return len(new_queues) * QUEUE_OVERHEAD_BYTES + label_bytes
