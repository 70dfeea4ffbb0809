"""Defines `HostState`, the facts that a host learns about its cluster. They belong to no single group."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from mufakat_server.common.lookups import Lookups

from .admission.cluster_id import ClusterId
from .core.types import NodeId
from .health.verdict import Verdict
from .health.wall_clock import WallClock
from .host_settings import HostEnvironment

if TYPE_CHECKING:
    from .transport.partition import Partition


class HostState:
    """The host updates this object, and the application reads it. The object needs no event loop, so an application
    can create it before the host."""

    def __init__(self, node_id: NodeId, boot: str, environment: HostEnvironment) -> None:
        #: A random id of this run of the process.
        self.boot = boot
        self.cluster = ClusterId()
        #: The id in the file `cluster_id_file`, otherwise empty.
        self.shared_cluster_id = ""
        #: An error text if another node has the same id, otherwise empty.
        self.duplicate_id_problem = ""
        #: The sick nodes, in this node's opinion.
        self.verdict = Verdict(node_id)
        #: The clock for all dates. `HostEnvironment.wall_us` is only this machine's clock.
        self.wall_clock = WallClock(environment.wall_us, environment.steady_ms)
        #: The addresses of the other nodes' host names.
        self.lookups = Lookups(environment.look_up)
        #: Cuts this node off from its peers on request. None until the host is open.
        self.partition: Partition | None = None
        #: Returns the peers that a wrong secret, TLS or address keeps disconnected, each with the reason.
        self.peer_refusals: Callable[[], dict[NodeId, str]] = dict

    @property
    def reported_cluster_id(self) -> str | None:
        """The id by which clients tell this cluster from others."""
        return self.cluster.id or self.shared_cluster_id or None
