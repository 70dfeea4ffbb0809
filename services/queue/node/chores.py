"""What the leader of the queues sees to without being asked."""

import asyncio

from raft.node import RaftNode
from services.node.host import Host
from services.queue.node.dates import report_dates
from services.queue.node.firing import keep_schedules
from services.queue.node.moving import carry_out_moves


async def do_chores(here: Host, node: RaftNode) -> None:
    """Runs as long as the node does."""
    await asyncio.gather(keep_schedules(here, node), carry_out_moves(here, node), report_dates(here, node))
