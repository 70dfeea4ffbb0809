"""Holds the state that the Redis port has on one node. This state is not replicated."""

from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter

from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.slow_commands import SlowCommands

from .client_state.abandoned_commands import AbandonedCommandDetector
from .client_state.memory_budget import MemoryBudget
from .client_state.subscription_table import SubscriptionTable
from .client_state.tracking import Tracking
from .client_state.waiters import Waiters
from .client_state.watches import Watches
from .failover.sentinel import Sentinel
from .monitoring.command_metrics import CommandCounts
from .monitoring.info_counters import Statistics
from .pubsub.channels import Channels
from .runners import CommandRunners
from .session import Sessions


@dataclass(frozen=True, slots=True)
class LocalRedis:
    runners: CommandRunners
    budget: MemoryBudget
    subscription_table: SubscriptionTable
    channels: Channels
    waiters: Waiters
    tracking: Tracking
    watches: Watches
    sessions: Sessions
    counts: CommandCounts
    statistics: Statistics
    slow_log: SlowCommands
    abandoned_commands: AbandonedCommandDetector
    sentinel: Sentinel


#: Only for a node that runs the Redis port (`LocalServices`).
local_redis: Callable[[NodeContext], LocalRedis] = attrgetter("services.redis")
