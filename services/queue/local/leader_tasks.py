"""What the leader of the queues sees to without being asked."""

import asyncio

from mufakat_server.raft.node import RaftNode
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.queue.local.dates import report_dates
from mufakat_server.services.queue.moves.runner import carry_out_moves
from mufakat_server.services.queue.schedules.runner import keep_schedules


async def do_chores(context: NodeContext, node: RaftNode) -> None:
    """Runs as long as the node does."""
    await asyncio.gather(keep_schedules(context, node), carry_out_moves(context, node), report_dates(context, node))
