"""Tests `GET /history` (services/operations/history.py), which returns a node's metrics for the last minutes."""

import asyncio
from typing import Any

import aiohttp

from mufakat_server.common.history import INTERVAL_SECONDS
from mufakat_server.common.metrics import Metrics
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.operations.history import EMPTY_COUNTS, Requests
from mufakat_server.services.simulation.world import mufakat_world

COLUMNS = {
    "event_loop_lag_p50_ms", "event_loop_lag_p99_ms",
    *(
        f"{group}.{name}"
        for group in ("lock", "queue", "cache")
        for name in ("requests_per_s", "refused_per_s", "write_p50_ms", "write_p99_ms", "read_p50_ms", "read_p99_ms")
    ),
    "lock.held", "lock.waiting", "queue.depth", "queue.in_flight", "queue.dead",
    "cache.hits_per_s", "cache.misses_per_s",
}  # fmt: skip


async def ask(url: str, path: str, body: dict[str, Any] | None = None) -> dict[str, Any]:
    async with aiohttp.ClientSession() as session:
        method = "GET" if body is None else "POST"
        async with session.request(method, url + path, json=body) as response:
            assert response.status == 200, await response.text()
            told: dict[str, Any] = await response.json()
            return told


def test_history_has_recent_samples_and_a_gap_while_the_node_was_frozen():
    """The node records the samples itself, so the web page has data without Prometheus."""
    with mufakat_world(seed=11, nodes=1) as world:
        url = world.url("n1")

        async def use() -> None:
            for key in "abcde":
                await ask(url, "/lock/acquire", {"key": key, "client_id": "me"})
            await ask(url, "/queue/enq", {"key": "k", "value": 1})
            await ask(url, "/cache/get", {"key": "nobody wrote it"})
            await asyncio.sleep(INTERVAL_SECONDS)

        world.run(use(), within_s=60)
        # An open web page polls only the newest samples.
        busy = world.run(ask(url, "/history?samples=2"))["columns"]
        world.nodes["n1"].freeze()
        world.sleep(2 * INTERVAL_SECONDS)
        world.nodes["n1"].thaw()
        world.sleep(INTERVAL_SECONDS)
        told = world.run(ask(url, "/history"))

    assert busy.keys() == COLUMNS
    assert sum(busy["lock.requests_per_s"]) * INTERVAL_SECONDS == 5
    assert sum(busy["cache.misses_per_s"]) * INTERVAL_SECONDS == 1
    assert max(filter(None, busy["lock.write_p99_ms"])) > 0
    assert (busy["lock.held"][-1], busy["queue.depth"][-1]) == (5, 1)
    assert told["seconds"] == INTERVAL_SECONDS
    held = told["columns"]["lock.held"]
    assert {len(column) for column in told["columns"].values()} == {len(held)}
    assert held.count(None) in (2, 3)
    assert held[-1] == 5


def test_http_and_stream_requests_are_counted_per_group():
    """Requests of disconnected clients and event streams, which have no bounded duration, are not counted."""
    metrics = Metrics()
    requests = Requests(metrics, OPERATIONS)
    for route, method, status in (
        ("/lock/acquire", "POST", "200"), ("/lock/acquire", "POST", "503"), ("/lock/acquire", "POST", "499"),
        ("/lock/status", "GET", "200"), ("/queue/enq", "POST", "429"), ("/cache/watch", "GET", "200"),
        ("/health", "GET", "200"), ("unmatched", "unmatched", "404"),
    ):  # fmt: skip
        metrics.http_request_seconds.labels(route, method, status).observe(0.001)
    metrics.mufakat_stream_request_seconds.labels("lock.release", "200").observe(0.001)

    assert {group: requests.totals(group) for group in ("lock", "queue", "cache")} == {
        "lock": (4, 1), "queue": (1, 1), "cache": (0, 0),
    }  # fmt: skip
    assert sum(requests.reads("lock")) == 1
    assert requests.reads("queue") == EMPTY_COUNTS
