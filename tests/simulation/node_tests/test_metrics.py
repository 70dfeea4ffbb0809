"""Tests of the Prometheus metrics of simulated nodes: format, cardinality, and the reporting of failed nodes."""

import shutil
import subprocess
from collections.abc import Iterator

import aiohttp
import pytest
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from mufakat_server.common.net.middleware import CLIENT_CLOSED_REQUEST
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http.openapi.operations import refusals_of
from mufakat_server.services.protocols.redis.monitoring.command_metrics import CommandCounts
from mufakat_server.services.protocols.redis.resp.errors import CODES
from mufakat_server.services.protocols.redis.table import COMMANDS
from mufakat_server.services.queue.local.reporting.metrics import QUEUE_LABELS_MAX
from mufakat_server.services.queue.replicated.model.commands import Enqueue
from mufakat_server.services.simulation.world import World, mufakat_world
from tests.helpers import numbers_about
from tests.simulation.fixtures.scraping import scrape, told


async def use(world: World) -> None:
    """Sends requests with the outcomes `done`, `declined` and `refused`, over HTTP and over a stream."""
    async with aiohttp.ClientSession(world.url("n1")) as session:
        for owner in ("a", "b"):
            await session.post("/lock/acquire", json={"key": "A", "client_id": owner})
        await session.post("/lock/acquire", json={"key": ""})
        await session.post("/queue/enq", json={"value": 1, "queue": 'odd "name" \\ é'})
        await session.post("/cache/put", json={"key": "k", "val": 1})
        await session.get("/cache/read?key=k")
        await session.head("/cache/line?key=nobody+wrote+it")
        async with session.ws_connect("/stream") as stream:
            await stream.receive()
            await stream.send_json([[1, "lock.acquire", {"key": "A", "client_id": "c"}]])
            await stream.receive()


async def acquire(world: World, node: str) -> None:
    async with aiohttp.ClientSession(world.url(node)) as session:
        await session.post("/lock/acquire", json={"key": "A", "client_id": "a"})


def series(metrics: Metrics) -> int:
    """Returns the number of time series in one scrape."""
    return sum(len(family.samples) for family in metrics.scrape().collect())


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    with mufakat_world(seed=3) as world:
        world.run(use(world))
        yield world


@pytest.mark.long
@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed (Debian: prometheus)")
def test_promtool_accepts_the_metrics(world: World) -> None:
    """Names, units, types and help texts follow the Prometheus conventions."""
    text = world.run(scrape(world, "n1"))

    done = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True)

    assert (done.returncode, done.stdout + done.stderr) == (0, "")


@pytest.mark.long
def test_openmetrics_has_the_same_metrics(world: World) -> None:
    """Prometheus prefers this format, and its parser is strict."""
    text, strict = world.run(scrape(world, "n2")), world.run(scrape(world, "n2", "?format=openmetrics"))

    families = [*openmetrics.text_string_to_metric_families(strict)]

    assert [each.name for each in families] == [each.name for each in text_string_to_metric_families(text)]
    units = {each.name: each.unit for each in families}
    assert [units[name] for name in ("raft_fsync_seconds", "mufakat_log_disk_bytes")] == ["seconds", "bytes"]


def test_requests_are_counted_by_outcome(world: World) -> None:
    """An alert on failed requests must not fire just because a lock is held."""
    numbers = told(world.run(scrape(world, "n1")))

    def outcomes(operation: str) -> list[float | None]:
        each = ("done", "declined", "refused", "failed", "gone")
        return [numbers.get(("mufakat_requests_total", operation, outcome)) for outcome in each]

    assert outcomes("lock.acquire") == [1, 2, 1, 0, None]
    assert outcomes("cache.line") == [0, 1, None, 0, None]


def test_scrape_can_select_queues_by_name(world: World) -> None:
    """An operator with too many queues can monitor the important ones without reconfiguring the nodes."""
    numbers = told(world.run(scrape(world, "n3", "?queue=mail&queue=odd+%22name%22+%5C+%C3%A9")))

    depth = {key[1]: number for key, number in numbers.items() if key[0] == "queue_depth"}
    assert depth == {"mail": 0, 'odd "name" \\ é': 1, "other": 0}


@pytest.mark.long
def test_forgotten_queue_without_a_label_is_named_by_each_node_that_has_a_leader() -> None:
    async def send() -> None:
        async with aiohttp.ClientSession(world.url("n1")) as session:
            for number in range(QUEUE_LABELS_MAX):
                await session.post("/queue/push", json={"queue": str(number), "payload": 1, "delay": 3_600})
            await session.post("/queue/push", json={"queue": "forgotten", "payload": 1})

    with mufakat_world(seed=5, groups=("queue",)) as world:
        world.run(send())
        world.isolate("n3")
        world.sleep(20)
        *connected, isolated = (told(world.run(scrape(world, name))) for name in world.nodes)

    for numbers in connected:
        age = numbers["mufakat_queue_oldest_seconds", "other"]
        assert 19 < age == numbers["mufakat_worst_queue_unread_seconds", "forgotten"]
        assert numbers["queue_depth", "other"] == numbers["mufakat_worst_queue_depth", "forgotten"] == 1
    assert ("mufakat_worst_queue_unread_seconds", "forgotten") not in isolated


@pytest.mark.long
def test_number_of_series_is_bounded() -> None:
    """The bound holds with 10,000 queues and with every possible status of every operation."""
    with mufakat_world(seed=5, nodes=1) as world:
        here = world.nodes["n1"].context
        assert here is not None
        machine = here.nodes["queue"].machine
        for number in range(10_000):
            machine.inner.apply(ApplyContext(1, 1), Enqueue(f"queue {number}", b"1", 0, 0, 0))
        text = world.run(scrape(world, "n1"))
        assert text.count("\nmufakat_worst_queue_depth{") == 10
        assert "\nmufakat_worst_queue_" not in world.run(scrape(world, "n1", "?queue=mail"))
        usual, counts = series(here.metrics), CommandCounts(here.metrics)
        for operation in OPERATIONS:
            for status in (200, CLIENT_CLOSED_REQUEST, *refusals_of(operation)):
                here.metrics.mufakat_stream_request_seconds.labels(operation.name, str(status))
                for path in operation.paths:
                    here.metrics.http_request_seconds.labels(path, operation.at.method, str(status))
        for name in COMMANDS:
            for reason in CODES:
                counts.rejected(name.decode().lower(), refused(reason, "why"), 0)
        most = series(here.metrics)

    assert usual < 2_000 and most < 60_000
    assert numbers_about("reference/metrics.md", "series") >= {2_000, 60_000}


@pytest.mark.long
def test_remaining_nodes_report_a_dead_peer_and_a_missing_leader() -> None:
    with mufakat_world(seed=4, groups=("lock",)) as world:
        leader = world.leader("lock")
        assert leader is not None
        away, last = (name for name in world.nodes if name != leader.name)
        world.sleep(1)
        before = told(world.run(scrape(world, leader.name)))
        world.nodes[away].kill()
        world.run(acquire(world, leader.name))
        without_one = told(world.run(scrape(world, leader.name)))
        world.nodes[last].kill()
        world.sleep(5)
        alone = told(world.run(scrape(world, leader.name)))

    assert [each["mufakat_peer_connected", away] for each in (before, without_one, alone)] == [1, 0, 0]
    assert [each["mufakat_has_leader", "lock"] for each in (before, without_one, alone)] == [1, 1, 0]
    assert without_one["mufakat_replication_lag_entries", "lock", last] == 0
    assert without_one["mufakat_replication_lag_entries", "lock", away] > 0
    assert before["mufakat_peer_messages_dropped_total", away] < alone["mufakat_peer_messages_dropped_total", away]
    assert before["mufakat_peer_round_trip_seconds_count", away] > 0


@pytest.mark.long
def test_lag_of_a_killed_leader_is_the_number_of_entries_that_it_lacks() -> None:
    async def lags(node: str) -> tuple[float, int, int]:
        metric = told(await scrape(world, node))["mufakat_replication_lag_entries", "lock", old.name]
        async with aiohttp.ClientSession() as session, session.get(f"{world.url(node)}/status") as response:
            group = (await response.json())["groups"]["lock"]
        return metric, group["peer_lags"][old.name], group["last_index"] - stored

    with mufakat_world(seed=4, groups=("lock",)) as world:
        old = world.leader("lock")
        for _ in range(100):
            world.run(acquire(world, old.name))
        world.sleep(0.2)
        stored = old.context.nodes["lock"].core.log.last_index
        old.kill()
        world.sleep(5)
        new = world.leader("lock").name
        for _ in range(20):
            world.run(acquire(world, new))

        metric, in_status, lacking = world.run(lags(new))

    assert 20 < metric == in_status == lacking < 100 < stored
