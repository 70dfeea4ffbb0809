"""Starts the leader's tasks, which enqueue scheduled messages, move messages between queues, finish sweeps,
and make a message ready at its `not_before` time."""

import asyncio

from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.replica import Replica

from ..moves.runner import carry_out_moves
from ..replicated.machine import QueueMachine
from ..schedules.runner import run_schedules
from ..sweeps.runner import finish_sweeps
from .dates import report_dates


async def run_leader_tasks(context: NodeContext, node: Replica[QueueMachine]) -> None:
    """Runs on every node until it stops. The tasks are idle unless the node is the leader."""
    await asyncio.gather(
        run_schedules(context, node), carry_out_moves(context, node), finish_sweeps(node), report_dates(context, node)
    )
