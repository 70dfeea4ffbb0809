"""Tells a replica's service when the replica cannot follow the log, so that waiting clients try another node."""

import asyncio

from ..core.types import NO_NODE
from ..events import LEADERLESS_SECONDS, UNAVAILABLE_TOPIC
from .node import RaftNode

LEADERLESS_POLL_SECONDS = 0.5


async def watch_availability(node: RaftNode) -> None:
    """Background task that announces `UNAVAILABLE_TOPIC`."""
    state, condition, without_s = node.core.state, node.condition, 0.0
    while True:
        if state.leader != NO_NODE:
            await node.pulse.wait_until(
                lambda: state.leader == NO_NODE or condition.stuck_reason or condition.blocked_reason
            )
        if condition.stuck_reason or condition.blocked_reason:
            node.applier.announce(UNAVAILABLE_TOPIC, condition.closed or condition.fault_error())
        await asyncio.sleep(LEADERLESS_POLL_SECONDS)
        without_s = 0.0 if state.leader != NO_NODE else without_s + LEADERLESS_POLL_SECONDS
        # An election takes longer on a busy host.
        if without_s and without_s >= LEADERLESS_SECONDS * (node.core.timeouts.factor if node.has_majority() else 1):
            without_s = 0.0
            node.applier.announce(UNAVAILABLE_TOPIC, node.why_no_leader())
