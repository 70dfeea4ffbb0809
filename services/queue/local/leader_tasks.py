"""Starts the leader's tasks, which enqueue scheduled messages, move messages between queues, finish sweeps,
and make a message ready at its `not_before` time."""

import asyncio

from mufakat_server.raft.node import RaftNode
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.queue.local.dates import report_dates
from mufakat_server.services.queue.moves.runner import carry_out_moves
from mufakat_server.services.queue.schedules.runner import run_schedules
from mufakat_server.services.queue.sweeps.runner import finish_sweeps


async def run_leader_tasks(context: NodeContext, node: RaftNode) -> None:
    """Runs on every node until it stops. The tasks are idle unless the node is the leader."""
    await asyncio.gather(
        run_schedules(context, node), carry_out_moves(context, node), finish_sweeps(node), report_dates(context, node)
    )
