"""What an operation can reach: the groups on this node, its settings, its metrics, and its `Environment`."""

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import count
from typing import TYPE_CHECKING, Any

from mufakat_server.common.config import Settings
from mufakat_server.common.disk_space import DiskSpace
from mufakat_server.common.history import History
from mufakat_server.common.loop_budget import BODY_BYTES_PER_TURN, Turns
from mufakat_server.common.metrics import Metrics
from mufakat_server.common.runtime import Background
from mufakat_server.raft.cluster_id import ClusterId
from mufakat_server.raft.flow_control import Sharing
from mufakat_server.services.node.encryption import Encryption
from mufakat_server.services.node.environment import SYSTEM, Environment

if TYPE_CHECKING:
    from mufakat_server.raft.node import RaftNode
    from mufakat_server.services.node.damaged import DamagedGroup
    from mufakat_server.services.node.start_gate import StartGate


@dataclass(slots=True)
class NodeContext:
    """One node as its operations see it."""

    settings: Settings
    metrics: Metrics
    #: Distinguishes this run of the node from its earlier ones.
    boot: str
    #: The replicas on this node, by group.
    nodes: Mapping[str, "RaftNode"]
    #: Its clocks, its chance, its files.
    environment: Environment = SYSTEM
    #: With what it speaks TLS.
    encryption: Encryption = Encryption()  # noqa: RUF009 - it has no state
    #: The groups that this node takes no part in, because their data is damaged.
    damaged: dict[str, "DamagedGroup"] = field(default_factory=dict)
    #: The groups whose requests have to wait, because this node has just started. Empty for most of a node's life.
    starting: dict[str, "StartGate"] = field(default_factory=dict)
    #: Room on the file system of the data directory, as found last; None while that is not known.
    disk_space: DiskSpace | None = None
    #: Why this node may have the name of another one; empty where it has not.
    namesake: str = ""
    #: Whether its port for Redis's clients is open.
    serves_redis: bool = False
    #: Which cluster this node is of.
    cluster: ClusterId = field(default_factory=ClusterId)
    #: What a service keeps at this node beside its replicated state, by its class.
    parts: dict[type, Any] = field(default_factory=dict)
    node_id: str = field(init=False)
    #: What it measured of itself in the last minutes.
    history: History = field(init=False)
    #: Who asks here, as far as it bounds what others ask.
    sharing: Sharing = field(init=False)
    #: Work that outlives the request that began it.
    background: Background = field(default_factory=Background)
    #: When the long bodies of requests are decoded.
    body_turns: Turns = field(default_factory=lambda: Turns(BODY_BYTES_PER_TURN))
    _waiter_numbers: "count[int]" = field(default_factory=count)

    def __post_init__(self) -> None:
        self.node_id = self.settings.node_id
        self.history = History(self.environment.clock_ms())
        self.sharing = Sharing(self.settings.proposals_max, self.settings.proposals_bytes_max)

    @property
    def data_dir(self) -> str:
        """Where this node's data lies, as an absolute path."""
        return os.path.abspath(self.settings.data_dir)

    @property
    def waiter_prefix(self) -> str:
        """Begins the ids of the requests that wait in this run of the node, and of no others."""
        return f"{self.settings.node_id}:{self.boot}:"

    async def wait_started(self, group: str) -> None:
        """Return when this node may start an operation of the group. Hot paths check `starting` first.

        Raises:
            RaftError: see `StartGate.wait`.
        """
        if group in self.starting:
            await self.starting[group].wait()

    def new_waiter_id(self) -> str:
        """An id that no other request of this cluster has or had."""
        return f"{self.waiter_prefix}{next(self._waiter_numbers)}"
