"""Assembles the queue service: its operations, its local parts on each node, and the tasks of its leader."""

import asyncio
from functools import lru_cache

from mufakat_server.common.timers import Chore
from mufakat_server.raft.hooks import ServiceHooks
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.replica import Replica

from . import GROUP
from .api import batches, declarations, jobs, moves, operations, schedules, sweeps
from .local.awaiting import AwaitedEnds
from .local.keeping import CHECK_MS, QueueKeeper
from .local.largest_queues import LargestQueues
from .local.leader.dates import report_dates
from .local.leader.moves import carry_out_moves
from .local.leader.schedules import run_schedules
from .local.leader.sweeps import finish_sweeps
from .local.loading import FORGET_MS, PayloadLoader
from .local.parts import LocalQueues
from .local.reporting.history import QueueHistory
from .local.reporting.metrics import Deliveries, QueueMetrics, dead_fullness, fullness
from .local.requeuing import AbandonedDeliveries, UndeliveredMessages
from .local.waiting import WaitLists
from .replica import QueueReplica, store_of
from .replicated.inspection import queries
from .replicated.machine import QueueMachine

#: In the order of the API reference.
OPERATIONS = (
    *operations.queue, *jobs.queue, *batches.queue, *schedules.queue, *declarations.queue, *moves.queue, *sweeps.queue
)  # fmt: skip


def attach(context: NodeContext, node: QueueReplica) -> ServiceHooks:
    """Creates the local queue state of a node and registers the queue metrics."""
    wait_lists = WaitLists(node, context.settings.heartbeat_ms)
    undelivered = UndeliveredMessages(node, context.background)
    abandoned = AbandonedDeliveries(node, context.background)
    context.metrics.mufakat_withdrawals_waiting.watch(lambda: [((GROUP,), len(undelivered) + len(abandoned))])
    deliveries = Deliveries()
    loader = PayloadLoader(node, context.background)
    node.on_pulse(Chore(loader.forget_removed, FORGET_MS, context.environment.clock_ms).run_if_due)
    keeper = QueueKeeper(node, wait_lists, context.background)
    node.on_pulse(Chore(keeper.check, CHECK_MS, context.environment.clock_ms).run_if_due)
    largest = LargestQueues(context, node)
    context.metrics.mufakat_queue_fullness_ratio.watch(lambda: fullness(node.machine))
    context.metrics.mufakat_queue_dead_fullness_ratio.watch(lambda: dead_fullness(node.machine))
    metrics = QueueMetrics(context.metrics, node, wait_lists, deliveries)
    context.metrics.scans.append(metrics.scan)
    context.metrics.watch(metrics.read)

    # The sum visits all queues, so it is reused until an entry or a snapshot changes the state.
    @lru_cache(maxsize=1)
    def totals_of(state: object) -> tuple[int, int, int]:
        found = queries.totals(store_of(node))
        return found.ready, found.in_flight, found.dead_letters

    columns = ("queue.depth", "queue.in_flight", "queue.dead")
    context.history.watch(columns, lambda _: totals_of((id(store_of(node)), node.applied_index())))
    history = QueueHistory(node)
    context.history.follow(history.take_sample)
    ends = AwaitedEnds(node)
    context.services.queue = LocalQueues(
        node, wait_lists, undelivered, abandoned, deliveries, loader, largest, history, ends
    )
    return ServiceHooks(count_waiting=lambda: wait_lists.waiting + ends.count)


async def run_leader_tasks(context: NodeContext, node: Replica[QueueMachine]) -> None:
    """Runs on every node until it stops. The tasks are idle unless the node is the leader."""
    await asyncio.gather(
        run_schedules(context, node), carry_out_moves(context, node), finish_sweeps(node), report_dates(context, node)
    )
