"""Defines `NodeContext`, through which operations reach the node's groups, settings, metrics and environment."""

import os
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import count
from typing import TYPE_CHECKING

from mufakat_server.common.byte_budget import ByteBudget
from mufakat_server.common.loop_budget import BODY_BUDGET_BYTES, LoopBudget
from mufakat_server.common.net.connection_usage import OpenConnection
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.settings.tokens import Tokens
from mufakat_server.common.system.disk_space import DiskSpace
from mufakat_server.common.system.runtime import Background
from mufakat_server.common.telemetry.history import History
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.host_state import HostState
from mufakat_server.raft.requests.flow_control import NodeQuotas

from .environment import SYSTEM, Environment
from .event_loop_pauses import LoopPauses
from .operator_state import OperatorState
from .response_budget import ResponseBudget
from .slow_commands import SlowCommands
from .tls_setup import Encryption

if TYPE_CHECKING:
    from mufakat_server.raft.administration import Administration
    from mufakat_server.services.base.replicated.replica import Replica

    from .damaged import DamagedGroup
    from .start_gate import StartGate

#: Total size of the large cache requests in progress over HTTP and streams. A request needs about three times its
#: size in memory.
LARGE_REQUESTS_BYTES_MAX = 128 << 20


@dataclass(slots=True)
class LocalServices:
    """The local (not replicated) state of each service, or None while this node does not run the service.

    This layer cannot name the types. Each service builds its object in one call, and has one typed function that
    returns the object, such as `local_cache`. Those functions are `attrgetter`s, which add no Python call to a
    request.
    """

    lock: object = None
    queue: object = None
    cache: object = None
    redis: object = None
    #: The limits of cache requests, which a node also needs without the cache. `limits_of` computes them once.
    cache_limits: object = None


@dataclass(slots=True)
class SpaceStatus:
    """The last figures of the guard for memory and disk space."""

    #: The last successful measurement of the space on the data directory's file system.
    disk_space: DiskSpace | None = None
    #: A voter that has just reported a short disk, or "". It stops the sends until the leader's entry can arrive.
    short_node: str = ""
    #: The data stops growing when less disk space than this is free.
    disk_margin_bytes: int = 0
    #: The memory limit of the process, and the one that the groups' limits need. 0 means no limit, or unknown.
    memory_limit_bytes: int = 0
    memory_needed_bytes: int = 0


@dataclass(slots=True)
class RedisPortStatus:
    """What the other protocols report about the Redis port."""

    is_open: bool = False
    #: Why the port is closed although it is enabled, and how to open it.
    problem: str | None = None
    #: None if the port is disabled.
    slow_log: SlowCommands | None = None


@dataclass(slots=True)
class NodeContext:
    settings: Settings
    metrics: Metrics
    #: The boot id: a random id of this run of the node's process.
    boot: str
    #: The replicas on this node, by group.
    nodes: Mapping[str, Replica]
    #: The operator's access to the same replicas.
    admins: Mapping[str, Administration] = field(default_factory=dict, kw_only=True)
    #: Clocks, random number generator and file system.
    environment: Environment = SYSTEM
    encryption: Encryption = Encryption()  # noqa: RUF009 - it has no state
    #: The groups that this node does not serve because their data is damaged.
    damaged: dict[str, DamagedGroup] = field(default_factory=dict)
    #: The groups whose requests must wait until this node has caught up after its start. Usually empty.
    starting: dict[str, StartGate] = field(default_factory=dict)
    space: SpaceStatus = field(default_factory=SpaceStatus)
    redis_port: RedisPortStatus = field(default_factory=RedisPortStatus)
    #: Why the token file is unusable, otherwise empty.
    token_file_problem: str = ""
    services: LocalServices = field(default_factory=LocalServices)
    operator: OperatorState = field(init=False)
    #: For each client port, a function that returns its open connections.
    connections: list[Callable[[], Iterable[OpenConnection]]] = field(default_factory=list)
    node_id: str = field(init=False)
    tokens: Tokens = field(init=False)
    #: Samples of this node's metrics from the last minutes.
    history: History = field(init=False)
    loop_pauses: LoopPauses = field(init=False)
    #: The cluster id, the sick nodes and the clock for dates.
    host_state: HostState = field(init=False)
    #: Each client has a quota of pending writes. This object holds the state that all these quotas share.
    sharing: NodeQuotas = field(init=False)
    #: Tasks that outlive the request that started them.
    background: Background = field(default_factory=Background)
    #: Spreads the decoding of large request bodies over iterations of the event loop.
    body_budget: LoopBudget = field(default_factory=lambda: LoopBudget(BODY_BUDGET_BYTES))
    large_requests: ByteBudget = field(default_factory=lambda: ByteBudget(LARGE_REQUESTS_BYTES_MAX))
    responses: ResponseBudget = field(init=False)
    _waiter_numbers: count[int] = field(default_factory=count)

    def __post_init__(self) -> None:
        self.node_id = self.settings.node_id
        self.tokens = Tokens(self.settings.auth_tokens, has_file=bool(self.settings.auth_tokens_file))
        self.history = History(self.environment.clock_ms())
        self.loop_pauses = LoopPauses(self.environment, self.metrics.event_loop_pause_seconds.observe)
        self.host_state = HostState(self.node_id, self.boot, self.environment)
        self.operator = OperatorState(self.boot)
        self.sharing = NodeQuotas(self.settings.proposals_max, self.settings.proposals_bytes_max)
        self.responses = ResponseBudget(lambda: self.space.memory_limit_bytes, self.metrics)

    @property
    def data_dir(self) -> str:
        return os.path.abspath(self.settings.data_dir)

    @property
    def waiter_prefix(self) -> str:
        """The prefix of the ids of waiting requests, such as a blocked acquire. It is unique to this process."""
        return f"{self.settings.node_id}:{self.boot}:"

    async def wait_started(self, group: str, deadline_ms: int) -> None:
        """Waits until the group's replica has caught up after startup. Returns at once if it already has.

        Raises:
            RaftError: see `StartGate.wait`.
            ApiError: 503, the group's data is damaged. The node then has no local parts of its service either.
        """
        if group in self.damaged:
            self.nodes[group]  # The lookup raises the error (`ByGroup`).
        if group in self.starting:
            await self.starting[group].wait(deadline_ms)

    def note_client_left(self, operation: str, group: str) -> None:
        """Counts an aborted request as failed if the group has no leader. Otherwise the metrics would show no
        failures for clients whose timeout is shorter than the node's wait for a leader."""
        if group in self.nodes and not self.nodes[group].leader:
            self.metrics.given_up[operation, group] += 1

    def new_waiter_id(self) -> str:
        """Returns an id that is unique across the cluster and across restarts."""
        return f"{self.waiter_prefix}{next(self._waiter_numbers)}"
