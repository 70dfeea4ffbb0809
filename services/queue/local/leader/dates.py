"""Makes the messages with a date (`not_before`) ready on time.

The state machine has no wall clock. So when the leader's clock reaches a date, the leader proposes a `ReachDate`
command, which makes the messages ready. The dates are replicated, so a new leader simply continues.
"""

import asyncio
from contextlib import suppress

from mufakat_server.common.timers import aligned
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import Replica

from ...replica import store_of
from ...replicated.machine import QueueMachine
from ...replicated.model.commands import ReachDate
from ...replicated.model.events import DATES_TOPIC

#: The longest sleep between checks of the dates. Meanwhile, the wall clock may jump.
POLL_S = 0.5


async def report_dates(context: NodeContext, node: Replica[QueueMachine]) -> None:
    """Proposes a `ReachDate` whenever a date is reached and this node is the leader. Runs until the node stops."""
    changed = asyncio.Event()
    node.subscribe(DATES_TOPIC, lambda _: changed.set())
    while True:
        if not node.leads:
            await node.wait_until(lambda: node.leads)
        changed.clear()
        wall_clock, due_ms = context.host_state.wall_clock, None
        now_ms = wall_clock.now_ms()
        if node.leads and not wall_clock.is_disputed():
            # This makes the time exact, so that no entry comes too early.
            store_of(node).dates.advance_horizon(now_ms)
            due_ms = store_of(node).dates.next_due_ms()
        wait_s = aligned(POLL_S)
        if due_ms is not None and due_ms > now_ms:
            wait_s = min(wait_s, (due_ms - now_ms) / 1000)
        elif due_ms is not None:
            with suppress(RaftError):
                await propose(node, ReachDate(now_ms))
                continue
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await changed.wait()
