"""Holds the state that the queue service has on one node. This state is not replicated."""

from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter

from mufakat_server.services.base.node.context import NodeContext

from ..replica import QueueReplica
from .awaiting import AwaitedEnds
from .largest_queues import LargestQueues
from .loading import PayloadLoader
from .reporting.history import QueueHistory
from .reporting.metrics import Deliveries
from .requeuing import AbandonedDeliveries, UndeliveredMessages
from .waiting import WaitLists


@dataclass(frozen=True, slots=True)
class LocalQueues:
    replica: QueueReplica
    wait_lists: WaitLists
    undelivered: UndeliveredMessages
    abandoned: AbandonedDeliveries
    deliveries: Deliveries
    loader: PayloadLoader
    largest: LargestQueues
    history: QueueHistory
    ends: AwaitedEnds


#: Only for a node that runs the queue service (`LocalServices`).
local_queues: Callable[[NodeContext], LocalQueues] = attrgetter("services.queue")
