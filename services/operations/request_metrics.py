"""Combines the request histograms of all protocols, for `/metrics` and `/history`.

A request is recorded in a histogram for its operation and HTTP status. A Redis command gets the status that the same
result would have over HTTP. All other figures are derived from these histograms, so they add no cost to a request.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from http import HTTPStatus

from mufakat_server.common.net.middleware import CLIENT_CLOSED_REQUEST
from mufakat_server.common.telemetry.metric_families import SECONDS_BOUNDS, Histogram
from mufakat_server.common.telemetry.metrics import Metrics, RequestKind, Sample
from mufakat_server.services.base.api.operation import GET, Kind, Operation
from mufakat_server.services.base.api.table import Table

#: The `counts` of an empty histogram.
EMPTY_COUNTS = [0] * (len(SECONDS_BOUNDS) + 1)

#: `(kind, status, durations)`
RequestSeries = tuple[RequestKind, int, Histogram]


class RequestMetrics:
    def __init__(self, metrics: Metrics, table: Table) -> None:
        self._metrics = metrics
        self._by_http = metrics.http_request_seconds.children()
        self._by_stream = metrics.mufakat_stream_request_seconds.children()
        self._table = table
        #: Caches the histograms of each group. `_known` is the total number of histograms when the cache was built.
        self._by_group: dict[str, list[RequestSeries]] = {}
        self._known = 0

    def scrape(self, _: Collection[str]) -> Iterator[Sample]:
        """Yields the samples of `mufakat_requests_total`, and updates `mufakat_request_seconds`."""
        family = self._metrics.mufakat_requests_total
        durations: defaultdict[str, list[Histogram]] = defaultdict(list)
        for kind, status, histogram in self._all():
            durations[kind.name].append(histogram)
            yield family, (kind.name, _outcome_of(status)), sum(histogram.counts)
        for name, histograms in durations.items():
            self._metrics.mufakat_request_seconds.labels(name).set_to_sum(histograms)
            # Prometheus computes no increase for the first sample of a series, so it would miss a short outage.
            yield family, (name, "failed"), 0
        # A response with `"ok": false` has the status 200.
        for name, count in self._metrics.declined.items():
            yield family, (name, "declined"), count
            yield family, (name, "done"), -count
        for (name, _group), count in self._metrics.given_up.items():
            yield family, (name, "failed"), count
            yield family, (name, "gone"), -count

    def totals(self, group: str) -> tuple[int, int]:
        """Returns the number of requests and the number of temporary rejections."""
        total = refused = sum(count for (_, each), count in self._metrics.given_up.items() if each == group)
        for _, status, histogram in self._of(group):
            count = sum(histogram.counts)
            total += count
            if status >= 500 or status == HTTPStatus.TOO_MANY_REQUESTS:
                refused += count
        return total, refused

    def reads(self, group: str) -> list[int]:
        """Returns the combined histogram `counts` of the group's read-only requests."""
        found = [histogram.counts for kind, _, histogram in self._of(group) if kind.is_read]
        return [sum(counts) for counts in zip(EMPTY_COUNTS, *found, strict=True)]

    def _of(self, group: str) -> Sequence[RequestSeries]:
        """Returns the histograms of a group, without those of aborted requests."""
        known = len(self._by_http) + len(self._by_stream) + len(self._metrics.requests)
        if known != self._known:
            self._known, self._by_group = known, {}
            for kind, status, histogram in self._all():
                if status != CLIENT_CLOSED_REQUEST:
                    self._by_group.setdefault(kind.group, []).append((kind, status, histogram))
        return self._by_group.get(group, ())

    def _all(self) -> Iterator[RequestSeries]:
        for (route, method, label), histogram in self._by_http:
            # HEAD runs the same operation as GET.
            operation = self._table.by_path.get((GET if method == "HEAD" else method, route))
            if operation is not None:
                yield _kind_of(operation), int(label), histogram
        for (name, label), histogram in self._by_stream:
            yield _kind_of(self._table.by_name[name]), int(label), histogram
        for (kind, status), histogram in self._metrics.requests.items():
            yield kind, status, histogram


def _kind_of(operation: Operation) -> RequestKind:
    # A streamed response has no bounded duration, so the history leaves it out.
    group = operation.group if operation.kind is Kind.ANSWER else ""
    return RequestKind(operation.name, group, is_read=operation.right == "reader")


def _outcome_of(status: int) -> str:
    if status < 400:
        return "done"
    if status == CLIENT_CLOSED_REQUEST:
        return "gone"
    return "refused" if status < 500 else "failed"
