"""The `mufakat top` command, a live view of request rates, the busiest queues and the most contended locks."""

import time
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from .connection import Cluster, with_cluster_and_json
from .live import show
from .output import NONE, table
from .queue.limits import in_words, limit_of

if TYPE_CHECKING:
    from rich.console import RenderableType

    from .site import NodeResponses, Site

#: Polling interval. The nodes sample their metrics every five seconds.
POLL_SECONDS = 2.0
#: Maximum number of rows in each list.
ROWS_MAX = 10


@click.command("top")
@with_cluster_and_json
def command(cluster: Cluster) -> None:
    """Show how busy the cluster is, live, until you press Ctrl-C.

    Request rates cover the last five seconds. With --json, prints a document every two seconds.
    """
    show(cluster, partial(TopView, cluster), POLL_SECONDS)


#: The counters of one queue: `(time of the poll, total enqueued, total delivered)`.
Count = tuple[float, int, int]


class Sample(NamedTuple):
    """The result of one poll.

    Attributes:
        groups: the metrics of each group, aggregated over its nodes.
        queues: `(name, in per second, out per second, ready, in flight)`, busiest first. The first poll has no rates.
        locks: `(name, number of waiters)`, most waiters first.
        limits: the limit that holds messages back, for those of `queues` that have one.
    """

    groups: dict[str, dict[str, float | None]]
    queues: list[tuple[str, float | None, float | None, int, int]]
    locks: list[tuple[str, int]]
    limits: dict[str, str]


class TopView:
    def __init__(self, cluster: Cluster, site: Site) -> None:
        self._client = cluster.client
        self._site = site
        #: The counters of each queue at the previous poll.
        self._counts: dict[str, Count] = {}

    async def poll(self) -> Sample:
        (history,) = await self._site.ask_all("node.history", samples=1)
        queues = await self._queues()
        limits = await self._limits([name for name, _, _, ready, _ in queues if ready])
        return Sample(figures_of(history), queues, await self._locks(), limits)

    def document(self, sample: Sample) -> Mapping[str, Any]:
        names = ("queue", "in_per_s", "out_per_s", "ready", "in_flight")
        return {
            "groups": sample.groups,
            "queues": [
                dict(zip(names, row, strict=True), limited_by=sample.limits.get(row[0])) for row in sample.queues
            ],
            "locks": [{"key": key, "waiting": count} for key, count in sample.locks],
        }

    def render(self, sample: Sample, height: int) -> RenderableType:
        from rich.console import Group

        names = ("requests_per_s", "refused_per_s", "write_p99_ms", "read_p99_ms")
        rows = [
            (group, *(rounded(figures[name]) for name in names), describe(group, figures))
            for group, figures in sample.groups.items()
        ]
        headings = ("GROUP", "REQUESTS/S", "REFUSED/S", "WRITE P99 MS", "READ P99 MS", "")
        new = "The nodes have just started, and sample their metrics every five seconds."
        parts: list[RenderableType] = [table(headings, rows) if rows else new]
        if sample.queues:
            limits = {name: in_words(limit) for name, limit in sample.limits.items()}
            queues = [(name, *map(rounded, figures), limits.get(name, NONE)) for name, *figures in sample.queues]
            parts += ["", table(("QUEUE", "IN/S", "OUT/S", "READY", "IN FLIGHT", "LIMITED BY"), queues)]
        if sample.locks:
            parts += ["", table(("LOCK", "WAITING"), sample.locks)]
        return Group(*parts)

    async def _queues(self) -> list[tuple[str, float | None, float | None, int, int]]:
        before, self._counts = self._counts, {}
        rows = []
        for now_s, queue in await self._all_queues():
            name = queue["queue"]
            count = self._counts[name] = (now_s, queue["enqueued_total"], queue["delivered_total"])
            rows.append((name, *_rates(before.get(name), count), queue["ready"], queue["in_flight"]))
        rows.sort(key=lambda row: ((row[1] or 0) + (row[2] or 0), row[3] + row[4]), reverse=True)
        return rows[:ROWS_MAX]

    async def _limits(self, names: list[str]) -> dict[str, str]:
        """Asks only for the rows that are shown, so that the list of all queues stays small."""
        from asyncio import gather

        responses = await gather(*(self._ask("queue.stats", queue=name) for name in names))
        return {stats["queue"]: limit for stats in responses if stats and (limit := limit_of(stats))}

    async def _all_queues(self) -> list[tuple[float, Mapping[str, Any]]]:
        """Returns the rows of all pages, each with the time of its page. Returns no rows on failure."""
        rows: list[tuple[float, Mapping[str, Any]]] = []
        body: dict[str, Any] = {}
        while response := await self._ask("queue.activity", **body):
            now_s = time.monotonic()
            rows += ((now_s, queue) for queue in response["queues"])
            if response["next"] is None:
                return rows
            body["after"] = response["next"]
        return []

    async def _locks(self) -> list[tuple[str, int]]:
        response = await self._ask("lock.list", sort="waiting", limit=ROWS_MAX)
        return [(each["key"], each["queue_length"]) for each in response.get("locks", ())]

    async def _ask(self, operation: str, **body: Any) -> Mapping[str, Any]:
        """Returns the response, or an empty dict on failure, so that the rest of the view is still shown."""
        from mufakat import MufakatError

        try:
            return await self._client.ask(operation, body, changes=False)
        except MufakatError:
            return {}


def _rates(before: Count | None, now: Count) -> tuple[float | None, float | None]:
    if before is None:
        return None, None
    passed_s = now[0] - before[0]
    return (now[1] - before[1]) / passed_s, (now[2] - before[2]) / passed_s


def figures_of(history: NodeResponses) -> dict[str, dict[str, float | None]]:
    """Aggregates the latest metrics of the nodes by group.

    Rates are summed. For other metrics, the maximum is taken. It gives the latency of the slowest node, and it avoids
    adding up replicated counts, such as the number of held locks.
    """
    found: dict[str, dict[str, float | None]] = {}
    for response in history.values():
        for column, values in response["columns"].items() if isinstance(response, dict) else ():
            group, is_of_group, name = column.partition(".")
            if is_of_group:
                figures = found.setdefault(group, {})
                known = [each for each in (figures.get(name), *values[-1:]) if each is not None]
                figures[name] = None if not known else sum(known) if "per_s" in name else max(known)
    return dict(sorted(found.items()))


def describe(group: str, figures: Mapping[str, float | None]) -> str:
    """Summarizes the metrics that are specific to the lock, queue or cache group."""
    if group == "lock":
        return f"{rounded(figures['held'])} held, {rounded(figures['waiting'])} waiting"
    if group == "queue":
        return f"{rounded(figures['depth'])} ready, {rounded(figures['dead'])} dead letters"
    hits, misses = figures["hits_per_s"] or 0, figures["misses_per_s"] or 0
    return f"{100 * hits / (hits + misses):.0f} % hits" if hits + misses else "no reads"


def rounded(value: float | None) -> int | float | str:
    """Rounds a number for display. Only values below 10 keep a decimal."""
    return NONE if value is None else round(value, 1) if value < 10 and value % 1 else round(value)
