"""Fails waiting requests, such as a blocked acquire or receive, when the node has had no leader for some time.

A node that is partitioned from its peers may still have clients, and their requests would wait there in vain. An
election takes less than `LEADERLESS_SECONDS`. After that time, waiting requests get the same error as new requests,
so their clients can try another node.
"""

import asyncio

from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.services.base.replicated.replica import Replica

#: Topic of the event that is sent after every `LEADERLESS_SECONDS` without a leader. Its body is the error.
LEADERLESS_TOPIC = "node.leaderless"
LEADERLESS_SECONDS = 3.0
POLL_SECONDS = 0.5


async def watch_leaderless(node: Replica) -> None:
    """Background task that announces `LEADERLESS_TOPIC`."""
    without_s = 0.0
    while True:
        if node.core.state.leader != NO_NODE:
            await node.pulse.wait_until(lambda: node.core.state.leader == NO_NODE)
        await asyncio.sleep(POLL_SECONDS)
        without_s = 0.0 if node.core.state.leader != NO_NODE else without_s + POLL_SECONDS
        # An election takes longer on a busy host.
        if without_s and without_s >= LEADERLESS_SECONDS * (node.core.timeouts.factor if node.has_majority() else 1):
            without_s = 0.0
            node.applier.announce(LEADERLESS_TOPIC, node.why_no_leader())
