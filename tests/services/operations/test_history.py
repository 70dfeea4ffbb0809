"""Tests a node's metrics for the last minutes (services/operations/history.py and item_history.py)."""

import asyncio

import pytest

from mufakat_server.common.telemetry.history import INTERVAL_SECONDS
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.operations.request_metrics import EMPTY_COUNTS, RequestMetrics
from mufakat_server.services.queue.local.reporting import history as queue_history
from mufakat_server.services.simulation.world import mufakat_world
from tests.services.simulated_requests import ask, send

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


def total_of(rates: list[float | None]) -> int:
    return round(sum(filter(None, rates)) * INTERVAL_SECONDS)


def test_history_has_recent_samples_and_a_gap_while_the_node_was_frozen():
    """The node records the samples itself, so the web page has data without Prometheus."""
    with mufakat_world(seed=11, nodes=1) as world:
        for key in "abcde":
            ask(world, "/lock/acquire", key=key, client_id="me")
        ask(world, "/queue/enq", key="k", value=1)
        ask(world, "/cache/get", key="nobody wrote it")
        world.sleep(INTERVAL_SECONDS)
        # An open web page polls only the newest samples.
        busy = ask(world, "/history?samples=2")["columns"]
        world.nodes["n1"].freeze()
        world.sleep(2 * INTERVAL_SECONDS)
        world.nodes["n1"].thaw()
        world.sleep(INTERVAL_SECONDS)
        told = ask(world, "/history")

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
    requests = RequestMetrics(metrics, OPERATIONS)
    for route, method, status in (
        ("/lock/acquire", "POST", "200"),
        ("/lock/acquire", "POST", "503"),
        ("/lock/acquire", "POST", "499"),
        ("/lock/status", "GET", "200"),
        ("/queue/enq", "POST", "429"),
        ("/cache/watch", "GET", "200"),
        ("/health", "GET", "200"),
        ("unmatched", "unmatched", "404"),
    ):
        metrics.http_request_seconds.labels(route, method, status).observe(0.001)
    metrics.mufakat_stream_request_seconds.labels("lock.release", "200").observe(0.001)

    assert {group: requests.totals(group) for group in ("lock", "queue", "cache")} == {
        "lock": (4, 1),
        "queue": (1, 1),
        "cache": (0, 0),
    }
    assert sum(requests.reads("lock")) == 1
    assert requests.reads("queue") == EMPTY_COUNTS


# The history of one queue, lock or key prefix


@pytest.mark.long
def test_oldest_queues_are_recorded_before_anybody_asks(monkeypatch):
    """Another node than the one that got the requests has the samples, too."""
    monkeypatch.setattr(queue_history, "QUEUES_RECORDED_MAX", 1)
    with mufakat_world(seed=3, nodes=3) as world:
        for name in ("old", "young"):
            ask(world, "/queue/push", queue=name, payload=1)
        world.sleep(INTERVAL_SECONDS)
        for _ in range(4):
            ask(world, "/queue/push", queue="old", payload=1)
        ask(world, "/queue/pop", queue="old")
        ask(world, "/queue/deq", queue="old", visibility=600)
        world.sleep(INTERVAL_SECONDS + 1)
        old, young = (ask(world, "/queue/history", at="n2", queue=name)["columns"] for name in ("old", "young"))
        world.sleep(INTERVAL_SECONDS)
        later = ask(world, "/queue/history", at="n2", queue="young")["columns"]

    assert (old["ready"][0], old["ready"][-1], old["in_flight"][-1]) == (1, 3, 1)
    assert [total_of(old[f"{name}_per_s"]) for name in ("enqueued", "delivered", "acknowledged")] == [4, 2, 1]
    assert (young["ready"], later["ready"]) == ([], [1])


def test_lock_is_recorded_from_the_first_request():
    """A lock whose key only begins with the same text is not counted."""

    async def wait_for_both(url: str) -> None:
        await asyncio.gather(*(send(url, {"key": key, "client_id": key, "wait": 6}) for key in ("a", "ab")))

    with mufakat_world(seed=3, nodes=1) as world:
        ask(world, "/lock/history", key="a")
        world.sleep(INTERVAL_SECONDS)
        for key, owner in (("a", "one"), ("a", "two"), ("ab", "one")):
            ask(world, "/lock/acquire", key=key, client_id=owner, mode="S")
        world.run(wait_for_both(f"{world.url('n1')}/lock/acquire"))
        world.sleep(INTERVAL_SECONDS)
        columns = ask(world, "/lock/history", key="a")["columns"]

    assert (columns["holders"][0], columns["holders"][-1]) == (0, 2)
    assert (max(columns["waiting"]), columns["waiting"][-1]) == (1, 0)


@pytest.mark.long
def test_changes_are_counted_for_each_requested_prefix_of_their_key():
    with mufakat_world(seed=3, nodes=3) as world:
        for prefix in ("user:", ""):
            ask(world, "/cache/history", at="n2", prefix=prefix)
        world.sleep(INTERVAL_SECONDS)
        for key in ("user:1", "user:2", "user:é", "users"):
            ask(world, "/cache/put", key=key, val=1)
        ask(world, "/cache/get", at="n2", key="user:1")
        ask(world, "/cache/delete", key="user:2")
        world.sleep(INTERVAL_SECONDS + 1)
        users, everything = (ask(world, "/cache/history", at="n2", prefix=each)["columns"] for each in ("user:", ""))

    assert (users["keys"][0], users["keys"][-1], everything["keys"][-1]) == (0, 2, 3)
    assert [total_of(users[f"{name}_per_s"]) for name in ("writes", "fills", "deleted", "evicted")] == [3, 1, 1, 0]
    assert total_of(everything["writes_per_s"]) == 4
