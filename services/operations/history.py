"""Implements `GET /history`, which returns this node's metrics of the last 15 minutes for charts.

The samples are read from existing metrics, so they add no cost to requests. A column is the series of samples of one
metric. Each service registers its own columns in its `attach` function.
"""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Annotated

from msgspec import Meta, Struct

from mufakat_server.common.telemetry.history import INTERVAL_SECONDS, SAMPLES_MAX, Durations, Rates
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import NO_NAMES, Operations, get
from mufakat_server.services.base.api.table import Table
from mufakat_server.services.base.node.context import NodeContext

from .request_metrics import RequestMetrics

operations = Operations()


class HistoryQuery(Struct, forbid_unknown_fields=True):
    samples: Annotated[int, Meta(ge=1, le=SAMPLES_MAX, description=f"the newest N; default {SAMPLES_MAX} (all)")] = (
        SAMPLES_MAX
    )


class ToldHistory(Answer, kw_only=True):
    """`columns` maps each metric to its values, oldest first. All lists have the same length. A value covers one
    interval of length `seconds`. It is null if the node was stalled, had just started, or had nothing to measure.
    `ends_at` is the end of the newest interval, in seconds since 1970 by this node's clock. Each Raft group has
    these columns: `requests_per_s` (all protocols, without the page's reads); `refused_per_s` (429, 5xx or alike);
    `write_p50_ms` and `write_p99_ms` (from proposal to result); `read_p50_ms` and `read_p99_ms` (read-only requests).
    The latencies exclude waiting for a lock or a message. They include the time that a cache read waits for another
    client to compute the value. The other columns are `lock.held`, `lock.waiting`; `queue.depth`, `queue.in_flight`
    and `queue.dead` (totals of all queues, with `dead_elsewhere`);
    `cache.hits_per_s`, `cache.misses_per_s`; `event_loop_lag_p50_ms` and
    `event_loop_lag_p99_ms`."""

    node: str
    seconds: int
    ends_at: float
    columns: Mapping[str, list[float | None]]


@operations.answers("node.history", get("/history"), names=NO_NAMES, example={"samples": 12})
async def history(call: Call, body: HistoryQuery) -> ToldHistory:
    """Get this node's request rates and latencies for the last 15 minutes."""
    context = call.context
    return ToldHistory(
        node=context.node_id,
        seconds=INTERVAL_SECONDS,
        ends_at=last_sample_at(context),
        columns=context.history.columns(body.samples),
    )


def last_sample_at(context: NodeContext) -> float:
    """Returns the end of the newest interval, in seconds since 1970."""
    ended_s_ago = (context.environment.clock_ms() - context.history.ended_ms) / 1000
    return round(context.environment.wall_us() / 1_000_000 - ended_s_ago, 3)


async def record_history(context: NodeContext, table: Table) -> None:
    """Background task that takes a sample at the end of each interval."""
    watch_node(context, table)
    clock_ms = context.environment.clock_ms
    while True:
        await asyncio.sleep((context.history.due_ms - clock_ms()) / 1000)
        context.history.take_sample(clock_ms())


def watch_node(context: NodeContext, table: Table) -> None:
    """Registers the columns that every node has: event loop lag, and the requests of each group."""
    metrics, watch = context.metrics, context.history.watch
    lag = metrics.event_loop_lag_seconds.labels()
    watch(("event_loop_lag_p50_ms", "event_loop_lag_p99_ms"), Durations(lambda: lag.counts))
    requests = RequestMetrics(metrics, table)
    for group in context.nodes:
        watch((f"{group}.requests_per_s", f"{group}.refused_per_s"), Rates(partial(requests.totals, group)))
        watch((f"{group}.write_p50_ms", f"{group}.write_p99_ms"), Durations(partial(writes_of, metrics, group)))
        watch((f"{group}.read_p50_ms", f"{group}.read_p99_ms"), Durations(partial(requests.reads, group)))


def writes_of(metrics: Metrics, group: str) -> list[int]:
    return metrics.raft_propose_seconds.labels(group).counts
