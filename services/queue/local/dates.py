"""Stores the dates of messages (`not_before`, the earliest delivery time), and makes the messages ready on time.

The state machine has no wall clock. So when the leader's clock reaches a date, the leader proposes a `ReachDate`
command, which makes the messages ready. The dates are replicated, so a new leader simply continues.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from mufakat_server.common.clock import Moment, since_1970_ms
from mufakat_server.common.timers import aligned
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import Replica

from ..replica import store_of
from ..replicated.commands import ReachDate, Send, messages_of, with_messages
from ..replicated.events import DATES_TOPIC
from ..replicated.machine import QueueMachine
from ..replicated.results import SendResult

#: The client gets a warning if its date is more than this in the past. This tolerates clock skew and slow clients.
SKEW_MS_MAX = 60_000
#: Replaces `SKEW_MS_MAX` for a retried request, because the date may have been in the future at the first attempt.
REPEAT_MS_MAX = 86_400_000
#: The longest sleep between checks of the dates. Meanwhile, the wall clock may jump.
POLL_S = 0.5


def dated_commands(command: Send, dates: Sequence[Moment | None], now_ms: int) -> tuple[Send, Send]:
    """Takes a command in which each date is a delay from now. Returns the command to propose, and the command that
    identifies a retry. The latter has dates in place of the delays, because these differ on each attempt."""
    proposed, asked = messages_of(command), messages_of(command)
    for index, date in enumerate(dates):
        if date is not None:
            date_ms = since_1970_ms(date)
            asked[index] = replace(asked[index], delay_ms=date_ms)
            # Do not store a date that has passed. Its message would stay delayed until the next `ReachDate`, and
            # later messages of the same message group could be delivered before it.
            if date_ms > now_ms:
                proposed[index] = replace(proposed[index], delay_ms=0, date_ms=date_ms)
    return with_messages(command, proposed), with_messages(command, asked)


def with_warning(result: SendResult, dates: Sequence[Moment | None], now_ms: int) -> SendResult:
    """Adds a `warning` to the result if a date is in the past."""
    oldest = min(each for each in dates if each is not None)
    if now_ms - since_1970_ms(oldest) <= (REPEAT_MS_MAX if "replayed" in result else SKEW_MS_MAX):
        return result
    return {**result, "warning": f"The date {oldest.isoformat()} is in the past, so the message is not delayed."}


async def report_dates(context: NodeContext, node: Replica[QueueMachine]) -> None:
    """Proposes a `ReachDate` whenever a date is reached and this node is the leader. Runs until the node stops."""
    changed = asyncio.Event()
    node.subscribe(DATES_TOPIC, lambda _: changed.set())
    while True:
        if not node.leads:
            await node.wait_until(lambda: node.leads)
        changed.clear()
        first = (
            store_of(node).dates.first() if node.leads and not context.host_state.wall_clock.is_disputed() else None
        )
        now_ms = context.host_state.wall_clock.now_ms()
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
