"""Replicates messages that have a date (`not_before`, the earliest delivery time), and makes them ready on time.

The state machine has no wall clock. So when the leader's clock reaches a date, the leader proposes a `ReachDate`
command, which makes the messages ready. The dates are replicated, so a new leader simply continues.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from mufakat_server.common.clock import since_1970_ms
from mufakat_server.common.timers import aligned
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import Replica

from ..bodies import NewMessage
from ..replicated.commands import Enqueue, ReachDate
from ..replicated.events import DATES_TOPIC
from ..replicated.machine import QueueMachine
from ..replicated.results import SendResult
from .admission import Send, replicate_send
from .consuming import store_of

#: The client gets a warning if its date is more than this in the past. This tolerates clock skew and slow clients.
SKEW_MS_MAX = 60_000
#: Replaces `SKEW_MS_MAX` for a retried request, because the date may have been in the future at the first attempt.
REPEAT_MS_MAX = 86_400_000
#: The longest sleep between checks of the dates. Meanwhile, the wall clock may jump.
POLL_S = 0.5


async def replicate_dated(call: Call[QueueMachine], command: Send, messages: Sequence[NewMessage]) -> SendResult:
    """Replicates new messages, at least one with a date. The result has a `warning` if a date is in the past.

    The caller has converted each date in `command` to a delay from now. If all nodes run a release that can store
    dates, this function puts the dates back. Raises the errors of `Call.replicate`.
    """
    node, now_ms = call.node(), call.context.environment.wall_ms()
    dates_ms = [None if each.not_before is None else since_1970_ms(each.not_before) for each in messages]
    # `original` is used to recognize a retry. It has dates in place of delays, as the delays differ on each attempt.
    original = _with_delays(command, dates_ms)
    # Do not store a date that has passed. Its message would stay delayed until the next `ReachDate`, and later
    # messages of the same message group (an ordered group, as in SQS FIFO) could be delivered before it.
    stored_ms = [0 if each is None or each <= now_ms else each for each in dates_ms]
    if node.machine.version >= ReachDate.SINCE and any(stored_ms):
        command = _with_dates(command, stored_ms)
    result = await replicate_send(call, command, original)
    if not result["ok"]:
        return result
    oldest = min(each.not_before for each in messages if each.not_before is not None)
    if now_ms - since_1970_ms(oldest) <= (REPEAT_MS_MAX if "replayed" in result else SKEW_MS_MAX):
        return result
    return {**result, "warning": f"The date {oldest.isoformat()} is in the past, so the message is not delayed."}


def _with_delays(command: Send, delays_ms: Sequence[int | None]) -> Send:
    """Returns the command with these delays. None keeps the delay of a message."""
    if isinstance(command, Enqueue):
        return replace(command, delay_ms=delays_ms[0] or 0)
    messages = tuple(
        (queue, payload, priority, old_ms if new_ms is None else new_ms, ttl_ms)
        for (queue, payload, priority, old_ms, ttl_ms), new_ms in zip(command.messages, delays_ms, strict=True)
    )
    return replace(command, messages=messages)


def _with_dates(command: Send, dates_ms: Sequence[int]) -> Send:
    """Returns the command with these dates instead of delays. 0 keeps the delay of a message."""
    command = _with_delays(command, [0 if each else None for each in dates_ms])
    if isinstance(command, Enqueue):
        return replace(command, date_ms=dates_ms[0])
    return replace(command, dates_ms=tuple(dates_ms))


async def report_dates(context: NodeContext, node: Replica[QueueMachine]) -> None:
    """Proposes a `ReachDate` whenever a date is reached and this node is the leader. Runs until the node stops."""
    changed = asyncio.Event()
    node.subscribe(DATES_TOPIC, lambda _: changed.set())
    while True:
        if not node.leads:
            await node.wait_until(lambda: node.leads)
        changed.clear()
        first = store_of(node).dates.first() if node.leads else None
        now_ms = context.environment.wall_ms()
        wait_s = aligned(POLL_S)
        if first is not None and first[0] > now_ms:
            wait_s = min(wait_s, (first[0] - now_ms) / 1000)
        elif first is not None:
            with suppress(RaftError):
                await propose(node, ReachDate(now_ms))
                continue
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await changed.wait()
