"""What this node measured of itself in the last quarter of an hour: what a page needs to draw its charts at once.

The rule of the file: it reads the metrics that are counted anyway, so no request costs more for it. What a service
has to tell besides it says itself, where it is attached to a node.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Annotated

from msgspec import Meta, Struct

from mufakat_server.common.history import INTERVAL_SECONDS, SAMPLES_MAX, Durations, Rates
from mufakat_server.common.metric_families import SECONDS_BOUNDS
from mufakat_server.common.metrics import Metrics
from mufakat_server.common.middleware import CLIENT_CLOSED_REQUEST
from mufakat_server.services.api.answers import Answer
from mufakat_server.services.api.call import Call
from mufakat_server.services.api.operation import Kind, Operations, get
from mufakat_server.services.api.table import Table
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.operations.scrape import Answered, answered

#: Besides every 5xx, the status of what a node refused and would have done at another time.
TOO_MANY_REQUESTS = 429

#: The `counts` of a histogram that has seen nothing.
NOTHING = [0] * (len(SECONDS_BOUNDS) + 1)

operations = Operations()


class HistoryQuery(Struct, forbid_unknown_fields=True):
    samples: Annotated[int, Meta(ge=1, le=SAMPLES_MAX, description=f"the newest; {SAMPLES_MAX}, which are all")] = (
        SAMPLES_MAX
    )


class ToldHistory(Answer, kw_only=True):
    """`columns`: by name a list of numbers, one for each interval of `seconds` seconds, the newest last; all lists
    are of one length. Null: the node stood still or had just begun, or there was nothing to time. The newest interval
    ended at `ends_at`, in seconds since 1970 by this node's clock. Of each group: `requests_per_s` that this node
    answered, over HTTP and the stream; `refused_per_s`, those among them with 429 or 5xx; `write_p50_ms` and
    `write_p99_ms`, from the proposal of a change to its answer; `read_p50_ms` and `read_p99_ms`, of requests that
    only look. How long somebody waits for a lock or a message is in none of them; a read of the cache that waits for
    a fill counts whole. Besides: `lock.held`, `lock.waiting`; `queue.depth`, `queue.in_flight` and `queue.dead` of
    all queues together; `cache.hits_per_s`, `cache.misses_per_s`; `event_loop_lag_p50_ms`,
    `event_loop_lag_p99_ms`."""

    node: str
    seconds: int
    ends_at: float
    columns: Mapping[str, list[float | None]]


@operations.answers("node.history", get("/history"), example={"samples": 12})
async def history(call: Call, body: HistoryQuery) -> ToldHistory:
    """Tell how busy and how quick this node was in the last 15 minutes."""
    context = call.context
    ended_s_ago = (context.environment.clock_ms() - context.history.ended_ms) / 1000
    return ToldHistory(
        node=context.node_id,
        seconds=INTERVAL_SECONDS,
        ends_at=round(context.environment.wall_us() / 1_000_000 - ended_s_ago, 3),
        columns=context.history.columns(body.samples),
    )


async def keep_history(context: NodeContext, table: Table) -> None:
    """Runs as long as the node does: measure it at the end of each interval."""
    watch_node(context, table)
    clock_ms = context.environment.clock_ms
    while True:
        await asyncio.sleep((context.history.due_ms - clock_ms()) / 1000)
        context.history.look(clock_ms())


def watch_node(context: NodeContext, table: Table) -> None:
    """Measure what every node has: its loop, and the requests of each group."""
    metrics, watch = context.metrics, context.history.watch
    lag = metrics.event_loop_lag_seconds.labels()
    watch(("event_loop_lag_p50_ms", "event_loop_lag_p99_ms"), Durations(lambda: lag.counts))
    requests = Requests(metrics, table)
    for group in context.nodes:
        watch((f"{group}.requests_per_s", f"{group}.refused_per_s"), Rates(partial(requests.totals, group)))
        watch((f"{group}.write_p50_ms", f"{group}.write_p99_ms"), Durations(partial(writes_of, metrics, group)))
        watch((f"{group}.read_p50_ms", f"{group}.read_p99_ms"), Durations(partial(requests.reads, group)))


def writes_of(metrics: Metrics, group: str) -> list[int]:
    """How long its proposals took, as the `counts` of a histogram."""
    return metrics.raft_propose_seconds.labels(group).counts


class Requests:
    """The requests of each group that this node has answered since it started, however they came."""

    def __init__(self, metrics: Metrics, table: Table) -> None:
        self._metrics = metrics
        self._by_http = metrics.http_request_seconds.children()
        self._by_stream = metrics.mufakat_stream_request_seconds.children()
        self._table = table
        #: By group; and of how many histograms these were made.
        self._counted: dict[str, list[Answered]] = {}
        self._known = 0

    def totals(self, group: str) -> tuple[int, int]:
        """How many there were, and how many of them were refused for now."""
        answered = refused = 0
        for _, status, histogram in self._of(group):
            count = sum(histogram.counts)
            answered += count
            if status >= 500 or status == TOO_MANY_REQUESTS:
                refused += count
        return answered, refused

    def reads(self, group: str) -> list[int]:
        """How long those took that only look, as the `counts` of one histogram."""
        found = [histogram.counts for operation, _, histogram in self._of(group) if operation.right == "reader"]
        return [sum(counts) for counts in zip(NOTHING, *found, strict=True)]

    def _of(self, group: str) -> Sequence[Answered]:
        known = len(self._by_http) + len(self._by_stream)
        if known != self._known:
            # Some status was answered for the first time.
            self._known, self._counted = known, {}
            for each in self._all():
                self._counted.setdefault(each[0].group, []).append(each)
        return self._counted.get(group, ())

    def _all(self) -> Iterator[Answered]:
        """Each operation that has one answer, with each status that was answered."""
        for operation, status, histogram in answered(self._metrics, self._table):
            if operation.kind is Kind.ANSWER and status != CLIENT_CLOSED_REQUEST:
                yield operation, status, histogram
