"""Who waits at a node that knows no leader: for a message, a lock or a change that others hear of meanwhile.

A node that is cut off from the others may still be reached by its clients. An election takes less than
`LEADERLESS_SECONDS`. After that, whoever waits is refused as a new request would be, and can go to another node.
"""

import asyncio

from mufakat_server.raft.core.types import NOBODY
from mufakat_server.raft.node import RaftNode

#: What listeners hear, with the error to be told, each time that a node has known no leader for so long.
LEADERLESS_TOPIC = "node.leaderless"
LEADERLESS_SECONDS = 3.0
#: How often that is looked at.
LOOK_SECONDS = 0.5


async def let_waiters_go(node: RaftNode) -> None:
    """Runs as long as the node does."""
    without_s = 0.0
    while True:
        await asyncio.sleep(LOOK_SECONDS)
        without_s = 0.0 if node.core.state.leader != NOBODY else without_s + LOOK_SECONDS
        if without_s >= LEADERLESS_SECONDS:
            without_s = 0.0
            node.applier.announce(LEADERLESS_TOPIC, node.why_no_leader())
