"""Implements `GET /metrics`, and registers the metrics that are computed at scrape time.

A scrape must not slow down clients. It reads existing counters and the status of each local Raft replica, and it
scans the queues in slices. Scrapes are encoded one at a time. A scrape waits only for other scrapes.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Literal

from msgspec import Meta, Struct
from prometheus_client.core import Metric
from prometheus_client.exposition import choose_encoder

from mufakat_server.common.names import Name, check_name
from mufakat_server.common.telemetry.metric_families import CounterFamily, GaugeFamily, Row
from mufakat_server.common.telemetry.metrics import Metrics, Sample, Scrape
from mufakat_server.common.yielding import in_slices
from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.raft.events import CURRENT_TOPIC
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import Operations, Text, get
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.idempotency import IdempotencyTable
from mufakat_server.services.base.version import VERSION

from .status import ROLE_NUMBERS

if TYPE_CHECKING:
    from mufakat_server.raft.reporting.status import NodeStatus
    from mufakat_server.services.base.replicated.replica import Replica

#: The values of the metric `mufakat_membership`.
_MEMBERSHIP_NUMBERS = {"none": 0, "learner": 1, "voter": 2}

#: Maximum number of `queue` parameters. It stays below the limit of 32 parameters per query string.
QUEUES_NAMED_MAX = 30

_OPENMETRICS = "application/openmetrics-text"
#: The terminator of OpenMetrics text. The Prometheus format has none.
_END = b"# EOF\n"

operations = Operations()


class MetricsQuery(Struct, forbid_unknown_fields=True):
    """Without `format`, the `Accept` header selects the format."""

    format: Literal["json", "text", "openmetrics"] | None = None
    queue: Annotated[
        list[Name], Meta(max_length=QUEUES_NAMED_MAX, description="a queue that gets its own label; repeatable")
    ] = []


class Counted(Answer, kw_only=True):
    """The JSON format: counters of the work that this node has done for clients since its start."""

    metrics: dict[str, int]


@operations.answers(
    "node.metrics", get("/metrics"), example={"format": "json"}, media_types=("text/plain", _OPENMETRICS)
)
async def metrics(call: Call, body: MetricsQuery) -> Text | Counted:
    """Get the metrics as Prometheus text, or as OpenMetrics or JSON if `Accept` or `format` requests it.

    If the request names queues, only these queues get their own time series. All others are aggregated.
    """
    for name in body.queue:
        check_name(name, "queue", call.context.settings.name_bytes_max, is_new=False)
    accept, wanted = call.accept, body.format
    if wanted == "json" or (wanted is None and _prefers_json(accept)):
        return Counted(metrics=asdict(call.context.metrics.served))
    if wanted is not None:
        accept = _OPENMETRICS if wanted == "openmetrics" else ""
    encode, content_type = _encoder(accept)
    counted = call.context.metrics
    # Encode one scrape at a time. Each running scrape adds work to every iteration of the event loop, so a hundred
    # concurrent scrapes would delay Raft heartbeats.
    async with counted.scraping:
        if not body.queue:
            for scan in counted.scans:
                await scan()
        return Text(content_type, await _encoded(counted.scrape(tuple(dict.fromkeys(body.queue))), encode))


def watch_nodes(metrics: Metrics, nodes: Mapping[str, Replica]) -> None:
    """Registers the Raft metrics of each replica. Each scrape reads them from `nodes`."""
    columns = _columns(metrics)

    def read(_: Collection[str]) -> Iterable[Sample]:
        stalls = 0
        for group, node in nodes.items():
            status = node.status()
            for family, value in columns:
                yield family, (group,), value(status)
            if node.machine.payloads is not None:
                yield metrics.mufakat_payloads_damaged, (group,), status.damaged_payloads
                yield metrics.mufakat_payloads_restored_total, (group,), status.restored_payloads
                yield metrics.mufakat_payloads_verified_bytes_total, (group,), status.verified_payload_bytes
                yield metrics.mufakat_payload_files_bytes, (group,), status.payload_file_bytes
            if status.read_lease_ms is not None:
                yield metrics.mufakat_read_lease_valid, (group,), status.read_lease_ms > 0
                yield metrics.mufakat_read_lease_seconds, (group,), node.configuration.lease_ms / 1000
            for peer, entries in status.replication_lags:
                yield metrics.mufakat_replication_lag_entries, (group, peer), entries
            # A stall is a pause of the event loop. All replicas share that loop, so do not add up their counts.
            stalls = max(stalls, status.stalls)
        yield metrics.mufakat_stalls_total, (), stalls

    metrics.watch(read)


def _columns(metrics: Metrics) -> tuple[tuple[GaugeFamily | CounterFamily, Callable[[NodeStatus], float]], ...]:
    """Returns the metrics that have one value per replica, each with the function that reads the value."""
    return (
        (metrics.raft_term, lambda each: each.term),
        (metrics.raft_role, lambda each: ROLE_NUMBERS[each.role]),
        (metrics.raft_commit_index, lambda each: each.commit_index),
        (metrics.raft_applied_index, lambda each: each.applied_index),
        (metrics.raft_elections_total, lambda each: each.elections),
        (metrics.raft_leader_changes_total, lambda each: each.leader_changes),
        (metrics.raft_election_timeout_seconds, lambda each: each.election_timeout_ms / 1000),
        (metrics.mufakat_has_leader, lambda each: each.leader != NO_NODE),
        (metrics.mufakat_apply_lag_entries, lambda each: each.lag),
        (metrics.mufakat_log_memory_bytes, lambda each: each.log_memory_bytes),
        (metrics.mufakat_log_disk_bytes, lambda each: each.log_bytes),
        (metrics.mufakat_proposals, lambda each: each.proposals),
        (metrics.mufakat_proposals_bytes, lambda each: each.proposals_bytes),
        (metrics.mufakat_membership, lambda each: _MEMBERSHIP_NUMBERS[each.membership]),
        (metrics.mufakat_disk_full, lambda each: each.disk_full),
        (metrics.mufakat_link_blocked, lambda each: bool(each.blocked_reason)),
        (metrics.mufakat_blocked_step_downs_total, lambda each: each.blocked_step_downs),
        (metrics.mufakat_snapshots_sent_total, lambda each: each.snapshots_sent),
        (metrics.mufakat_snapshots_received_total, lambda each: each.snapshots_received),
    )


def watch_host(context: NodeContext) -> None:
    """Exports the free disk space, the version and the id, the sick nodes, and which groups have unusable data."""

    def unusable(*, is_too_new: bool) -> Iterable[Row]:
        found = {group for group, each in context.damaged.items() if each.is_too_new == is_too_new}
        return [((group,), group in found) for group in context.settings.groups]

    def free_bytes() -> Iterable[Row]:
        return [] if context.space.disk_space is None else [((), context.space.disk_space.free_bytes)]

    context.metrics.mufakat_group_refused.watch(lambda: unusable(is_too_new=False))
    context.metrics.mufakat_group_too_new.watch(lambda: unusable(is_too_new=True))
    context.metrics.mufakat_disk_free_bytes.watch(free_bytes)
    context.metrics.mufakat_disk_margin_bytes.watch(lambda: [((), context.space.disk_margin_bytes)])
    context.metrics.mufakat_sick.watch(
        lambda: [((it.node, it.cause), 1) for it in context.host_state.verdict.sick.values()]
    )
    context.metrics.mufakat_build_info.watch(lambda: [((VERSION,), 1)])
    context.metrics.mufakat_node_info.watch(lambda: [((context.node_id,), 1)])


def watch_pauses(context: NodeContext) -> None:
    """Measures the causes of the pauses that the replicas report. All measurements use existing timers."""
    pauses = context.loop_pauses
    pauses.sample_scheduler()
    context.history.follow(lambda seconds, intervals: pauses.sample_scheduler())
    for node in context.nodes.values():
        node.on_pulse(pauses.measure_usage)


def watch_idempotency(metrics: Metrics, nodes: Mapping[str, Replica]) -> None:
    """Exports the size of each group's idempotency table, which stores responses for requests that may be retried."""

    def with_state() -> list[tuple[str, Replica]]:
        return [(group, node) for group, node in nodes.items() if node.machine.has_state]

    def watch(family: GaugeFamily, value: Callable[[IdempotencyTable], float]) -> None:
        family.watch(lambda: [((group,), value(node.machine.idempotency)) for group, node in with_state()])

    watch(metrics.mufakat_idempotency_bytes, lambda table: table.bytes + table.archive.bytes)
    watch(metrics.mufakat_idempotency_keys, lambda table: len(table) + len(table.archive))

    # A restarted node forgets the same keys again while it replays its log. They must not count as new losses.
    def forgotten() -> Iterable[Row]:
        for group, node in with_state():
            yield (group,), node.machine.idempotency.forgotten_early if node.is_current else 0

    def start_counting(node: Replica, event: None) -> None:
        node.machine.idempotency.forgotten_early = 0

    metrics.mufakat_idempotency_forgotten_early_total.watch(forgotten)
    for node in nodes.values():
        node.subscribe(CURRENT_TOPIC, partial(start_counting, node))


class _SingleMetric:
    """A registry with a single metric, for the encoders of `prometheus_client`."""

    def __init__(self, metric: Metric) -> None:
        self._metric = metric

    def collect(self) -> Iterable[Metric]:
        return (self._metric,)


async def _encoded(scrape: Scrape, encode: Callable[[Any], bytes]) -> bytes:
    """Encodes a scrape. That can take tens of milliseconds, so other tasks may run between two metrics."""
    parts = [encode(_SingleMetric(metric)) async for metric in in_slices(scrape.collect())]
    ends = parts[-1].endswith(_END)
    return b"".join(part.removesuffix(_END) for part in parts) + (_END if ends else b"")


def _encoder(accept: str) -> tuple[Callable[[Any], bytes], str]:
    """Returns the encoder and content type for an `Accept` header. A malformed header selects Prometheus text."""
    try:
        return choose_encoder(accept)
    except TypeError, ValueError:
        return choose_encoder("")


def _prefers_json(accept: str) -> bool:
    """Returns True if the `Accept` header lists JSON, and no Prometheus text format has a higher weight."""
    weights: dict[str, float] = {}
    for part in accept.split(","):
        media_type, *parameters = (piece.strip() for piece in part.split(";"))
        weights[media_type.lower()] = _weight(parameters)
    text = max(weights.get("text/plain", 0.0), weights.get(_OPENMETRICS, 0.0))
    json = weights.get("application/json", 0.0)
    return json > 0 and json >= text


def _weight(parameters: Iterable[str]) -> float:
    for parameter in parameters:
        name, _, value = parameter.partition("=")
        if name.strip().lower() == "q":
            try:
                return float(value)
            except ValueError:
                return 0.0
    return 1.0
