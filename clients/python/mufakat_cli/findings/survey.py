"""Asks a cluster for all that the checks need, and converts the responses to their types."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from msgspec import convert, to_builtins

from ..cluster_view import ClusterView, NodeView
from ..connection import PAGE_MAX, Cluster, ConnectionInfo
from ..errors import CommandFailed
from ..queue.rows import QueueRow, row_of
from ..queue.schedules import PAGE_MAX as SCHEDULES_PAGE_MAX
from ..site import NodeResponses, Site, reports_of, view_of
from .batches import BatchRow
from .elections import ElectionsReport
from .limits import EvictionReport, LimitsReport
from .queues import ScheduleRow

#: Maximum number of queues and of schedules that are checked. No cluster can have more.
QUEUES_MAX = SCHEDULES_MAX = 100_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """All that `doctor` has learned about a cluster. Only `view` has the nodes that have not responded."""

    view: ClusterView[NodeView]
    #: The addresses at which the cluster was reached.
    addresses: Sequence[str]
    #: All Raft groups of the cluster.
    groups: Collection[str]
    #: By node id.
    elections: Mapping[str, ElectionsReport]
    #: Empty unless the token is an admin's.
    limits: Collection[LimitsReport]
    eviction: Collection[EvictionReport]
    queues: Sequence[QueueRow] = ()
    schedules: Sequence[ScheduleRow] = ()
    #: The pending batches that have been idle longest.
    batches: Sequence[BatchRow] = ()


def survey_of(cluster: Cluster) -> Survey:
    survey = cluster.finish(_ask_nodes(cluster.connection_info))
    queues: list[QueueRow] = []
    schedules: list[ScheduleRow] = []
    batches: list[BatchRow] = []
    # If the queue group is unavailable, skip its checks. The other findings explain the cause.
    with suppress(CommandFailed):
        queues = [*map(row_of, cluster.read_pages("queue.list", "queues", QUEUES_MAX)["queues"])]
        if needs_all := any(queue.skipped_runs_total for queue in queues):
            schedules = _schedules(cluster)
        # The rest comes last, because an older node refuses it.
        pending = cluster.read("queue.batches", limit=PAGE_MAX)["batches"]
        batches = convert(to_builtins(pending, enc_hook=float), list[BatchRow])
        if not needs_all:
            schedules = _schedules(cluster, declared=True)
    return replace(survey, queues=queues, schedules=schedules, batches=batches)


def _schedules(cluster: Cluster, **filters: bool) -> list[ScheduleRow]:
    listed = cluster.read_pages("queue.schedules", "schedules", SCHEDULES_MAX, page_max=SCHEDULES_PAGE_MAX, **filters)
    return convert(to_builtins(listed["schedules"], enc_hook=float), list[ScheduleRow])


async def _ask_nodes(connection_info: ConnectionInfo) -> Survey:
    async with Site(connection_info) as site:
        status, elections = await site.ask_all("node.status", "node.elections")
        view = view_of(status)
        limits: NodeResponses = {}
        # Only an admin may read the limits.
        with suppress(CommandFailed):
            (limits,) = await site.ask_all("admin.limits")
        eviction: NodeResponses = {}
        if any(each.known.ready for each in view.replicas if each.group == "cache" and each.known):
            with suppress(CommandFailed):
                (eviction,) = await site.ask_all("cache.eviction")
        return Survey(
            view=view,
            addresses=connection_info.addresses,
            groups=site.groups,
            elections=reports_of(elections, ElectionsReport),
            limits=reports_of(limits, LimitsReport).values(),
            eviction=reports_of(eviction, EvictionReport).values(),
        )
