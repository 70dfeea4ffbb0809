"""Replicates the sends of clients. Rejects them while a disk is nearly full, and explains why the queues are full."""

from collections.abc import Coroutine
from typing import Any, TypeVar

from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.command import Command, CommandResult
from mufakat_server.services.base.replicated.envelope import fingerprint
from mufakat_server.services.base.replicated.replica import Replica

from ..replicated.arrivals import first_with
from ..replicated.capacity import exceeded_total, largest_queue
from ..replicated.commands import AckThen, Enqueue, EnqueueBatch, ReportDisk
from ..replicated.machine import QueueMachine
from ..replicated.store import QueueStore
from .consuming import store_of
from .disk_guard import DiskGuard

Send = Enqueue | EnqueueBatch | AckThen
Result = TypeVar("Result", bound=CommandResult)

#: The search for the largest queue visits all queues, so its result is reused for this long.
LARGEST_VALID_MS = 5_000


def replicate_send(
    call: Call[QueueMachine], command: Command[Result], asked: Command | None = None
) -> Coroutine[Any, Any, Result]:
    """Works like `Call.replicate_at` for a `Send`. The coroutine raises `ApiError` (429) if a disk is nearly full."""
    if call.context.parts[DiskGuard].reports:
        return _replicate_if_harmless(call, command, asked)
    return call.replicate_at(call.node(), command, asked)


async def _replicate_if_harmless(call: Call[QueueMachine], command: Command[Result], asked: Command | None) -> Result:
    assert isinstance(command, Send), command
    guard, node = call.context.parts[DiskGuard], call.node()
    if guard.short_node() is not None:
        if call.given_key is not None or isinstance(command, AckThen) or _dedup_ids(command):
            # An earlier attempt may be in the log, but not applied here yet. An entry without effect waits for it.
            await call.replicate_without_key(ReportDisk("", is_short=False))
        short = guard.short_node()
        if short is not None and not _is_retry(call, asked or command) and _adds_data(store_of(node), command):
            raise refused(
                "quota",
                f"The disk of {short} is nearly full, so no message was added. Consume or purge messages, or free "
                "space on that disk. Then retry.",
            )
    return await call.replicate_at(node, command, asked)  # type: ignore[arg-type]  # `assert` has hidden `Result`


def _is_retry(call: Call[QueueMachine], asked: Command) -> bool:
    """Returns True if the response to this request is stored under its idempotency key."""
    if call.given_key is None:
        return False
    node, mark = call.node(), fingerprint(asked)

    def is_stored(key: str) -> bool:
        return node.machine.idempotency.has_request(key, mark, store_of(node).time_ms)

    return is_stored(call.choose_key(node, is_stored) or "")


def _adds_data(store: QueueStore, command: Send) -> bool:
    """Returns False for duplicates, and for an ack whose follow-ups are no larger than the acknowledged message."""
    ids = _dedup_ids(command)
    if isinstance(command, AckThen):
        done = store.messages.get(command.msg_id)
        size = sum(len(each[1]) for each in command.messages) + sum(len(each[3]) for each in command.more)
        if done is None or (len(command.messages) <= 1 and size <= done.content_bytes):
            return False
    return not ids or any(first_with(store, name, dedup_id) is None for name, dedup_id in ids)


def _dedup_ids(command: Send) -> list[tuple[str, str]]:
    """Returns the queue and the `dedup_id` of each message. Returns nothing unless all messages have an id."""
    if isinstance(command, Enqueue):
        ids = [(command.queue, command.dedup_id)]
    else:
        ids = [(new[0], more[1]) for new, more in zip(command.messages, command.more, strict=False)]
    return ids if all(dedup_id for _, dedup_id in ids) else []


class LargestQueues:
    """Remembers which queue uses most of each limit for all messages."""

    def __init__(self, context: NodeContext, node: Replica[QueueMachine]) -> None:
        self._clock_ms = context.environment.clock_ms
        self._node = node
        #: Limit -> the name of the queue, and the time of the search.
        self._found: dict[str, tuple[str | None, int]] = {}

    def of(self, limit: str) -> str | None:
        now_ms, found = self._clock_ms(), self._found.get(limit)
        if found is None or now_ms - found[1] >= LARGEST_VALID_MS:
            found = self._found[limit] = largest_queue(store_of(self._node), limit), now_ms
        return found[0]


def check_space(call: Call[QueueMachine], result: CommandResult) -> None:
    """Raises `ApiError` (429) with the name of the largest queue if a limit for all messages has rejected a send."""
    limit = exceeded_total(result)
    name = None if limit is None else call.context.parts[LargestQueues].of(limit)
    if name is not None:
        shown = f"`{name}`" if name.startswith(call.prefixes) else "outside the prefixes of this token"
        raise refused("quota", f"{result['detail']}; the largest queue is {shown}", limit=limit)
