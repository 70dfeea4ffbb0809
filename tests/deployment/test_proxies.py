"""Tests the nginx and HAProxy configurations of docs/operate/proxies.md, in front of nodes with tokens.

`tests/sqs_clients/test_failover.py` tests them with the SDKs.
"""

import asyncio
import json
import re
import ssl
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPSConnection
from typing import Any

import aiohttp
import boto3
import pytest
import redis
from botocore.config import Config
from redis.backoff import ConstantBackoff
from redis.retry import Retry

import mufakat.sync
from mufakat_server.services.base.api.operation import Kind
from mufakat_server.services.operations.catalogue import OPERATIONS
from tests.chaos.clients.campaign import PAUSE_SECONDS_MAX, stop
from tests.chaos.clients.programs import documented_file
from tests.chaos.clients.proxies import NGINX_FILE, PROXIES, TOKEN, Proxy, running_proxy
from tests.cluster.tools import NODES, Cluster, call, frozen, running_cluster, wait_raised, wait_until
from tests.library.blocking import pool_of, warm_up, without_the_loop

AUTHORIZED = {"Authorization": f"Bearer {TOKEN}"}
#: Longer than each timeout with which a proxy detects a frozen node.
QUIET_SECONDS = 5


def with_nodes(test: Any) -> Any:
    return pytest.mark.cluster(pytest.mark.nightly(test))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {
        "MUFAKAT_AUTH_TOKENS": f"admin:token-of-the-admin,client:{TOKEN}",
        # Repeated freezes raise the election timeout, so one test would lengthen the pauses of the next.
        "MUFAKAT_ELECTION_TIMEOUT_LIMIT_MS": "1000",
    }
    with running_cluster(tmp_path_factory.mktemp("home"), settings) as running:
        for port in running.ports():
            wait_raised(port, AUTHORIZED)
        yield running


@pytest.fixture(params=PROXIES)
def proxy(request: pytest.FixtureRequest, cluster: Cluster, tmp_path) -> Iterator[Proxy]:
    with running_proxy(request.param, cluster, tmp_path / "proxy") as running:
        yield running


@pytest.fixture
async def session(proxy: Proxy) -> AsyncIterator[aiohttp.ClientSession]:
    connector = aiohttp.TCPConnector(ssl=trusting(proxy))
    async with aiohttp.ClientSession(proxy.url, connector=connector, headers=AUTHORIZED) as made:
        yield made


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """A name for the test's lock or queue, because the tests share the cluster."""
    return re.sub(r"\W", "", request.node.name)[-60:]


def trusting(proxy: Proxy) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=proxy.certificate)


async def post(session: aiohttp.ClientSession, path: str, **body: Any) -> dict[str, Any]:
    async with session.post(path, json=body) as response:
        assert response.status == 200, await response.text()
        return await response.json()


async def wait_for_waiters(cluster: Cluster, key: str, count: int) -> None:
    def has_them() -> bool:
        return call(cluster.ports()[0], f"/lock/status?key={key}", headers=AUTHORIZED)[1].get("queue_length") == count

    await asyncio.to_thread(wait_until, has_them)


def redis_client(proxy: Proxy) -> redis.Redis:
    """Returns a client that has no timeout, and repeats a command if its connection closes."""
    retry = Retry(ConstantBackoff(0.05), 20)
    return redis.Redis("127.0.0.1", proxy.redis_port, password=TOKEN, socket_timeout=None, retry=retry)


def restart_all(cluster: Cluster) -> None:
    for node in NODES:
        stop(cluster, node, lambda: None)


def test_nginx_has_the_long_timeout_for_exactly_the_operations_that_can_wait():
    (long,) = re.findall(r"location ~ (\S+) {", documented_file(NGINX_FILE))

    for each in OPERATIONS:
        waits = "wait" in each.body.__struct_fields__ or each.kind is not Kind.ANSWER
        for path in each.paths:
            assert bool(re.match(long, path)) == (waits or path.startswith("/admin/")), path


@with_nodes
async def test_signed_long_poll_waits_for_its_whole_time_or_for_a_message(proxy, name):
    sqs = boto3.Session("client", TOKEN, region_name="us-east-1").client(
        "sqs", endpoint_url=proxy.url, verify=str(proxy.certificate), config=Config(retries={"total_max_attempts": 1})
    )
    empty, late = (sqs.create_queue(QueueName=name + suffix)["QueueUrl"] for suffix in "12")
    body = "x" * 500_000
    sqs.send_message(QueueUrl=late, MessageBody=body, DelaySeconds=QUIET_SECONDS)

    def poll(url: str) -> tuple[int, list[str]]:
        began = time.monotonic()
        messages = sqs.receive_message(QueueUrl=url, WaitTimeSeconds=20).get("Messages", [])
        return round(time.monotonic() - began), [each["Body"] for each in messages]

    polls = await asyncio.gather(asyncio.to_thread(poll, empty), asyncio.to_thread(poll, late))

    assert polls == [(20, []), (QUIET_SECONDS, [body])]
    assert empty.startswith(f"{proxy.url}/")


@with_nodes
async def test_waits_and_streams_outlast_silence_and_a_wait_ends_with_its_client(cluster, proxy, session, name):
    await post(session, "/lock/acquire", key=name, client_id="holder")
    async with session.ws_connect("/stream") as stream:
        await stream.receive_json()
        waiting = asyncio.create_task(post(session, "/lock/acquire", key=name, client_id="waiting", wait=3600))
        leaving = HTTPSConnection("127.0.0.1", proxy.port, context=trusting(proxy))
        body = json.dumps({"key": name, "client_id": "leaving", "wait": 3600})
        leaving.request("POST", "/lock/acquire", body, {"Content-Type": "application/json", **AUTHORIZED})
        await wait_for_waiters(cluster, name, 2)
        assert (await post(session, "/queue/deq", queue=name, wait=QUIET_SECONDS))["reason"] == "empty"

        leaving.close()
        await wait_for_waiters(cluster, name, 1)
        await stream.send_json([[1, "lock.release", {"key": name, "client_id": "holder"}]])

        assert (await stream.receive_json())[0][:2] == [1, 200]
        assert (await waiting)["ok"]


@with_nodes
def test_busy_sync_client_calls_from_its_own_thread(proxy, name):
    """Both proxies choose the node with the fewest connections, which is not the node of the client's link."""
    with mufakat.sync.connect(proxy.url, token=TOKEN, ca=proxy.certificate) as client:
        warm_up(client)

        with without_the_loop(client):
            assert client.cache().incr(name) == client.cache().get(name) == 1
        assert not pool_of(client)._idle[0].implicates_link


@with_nodes
async def test_rolling_restart_keeps_a_wait_and_applies_writes_without_a_key_once(cluster, session, name):
    await post(session, "/lock/acquire", key=name, client_id="holder")
    waiting = asyncio.create_task(post(session, "/lock/acquire", key=name, client_id="waiting", wait=3600))
    await wait_for_waiters(cluster, name, 1)
    restarts = asyncio.create_task(asyncio.to_thread(restart_all, cluster))
    counts = []

    try:
        while not restarts.done():
            counts.append((await post(session, "/cache/incr", key=name))["value"])
    finally:
        await restarts

    assert counts == list(range(1, len(counts) + 1))
    await post(session, "/lock/release", key=name, client_id="holder")
    assert (await waiting)["ok"]


@with_nodes
@pytest.mark.parametrize("proxy", ["HAProxy"], indirect=True)
async def test_haproxy_closes_only_the_streams_of_a_frozen_leader(cluster, session):
    """The other nodes are not ready during the election."""
    streams = {}
    for _ in NODES:
        stream = await session.ws_connect("/stream")
        streams[(await stream.receive_json())[0][2]["node"]] = stream
    leader = cluster.leader("lock")

    with frozen(cluster, leader):
        assert (await streams.pop(leader).receive(PAUSE_SECONDS_MAX)).type is aiohttp.WSMsgType.CLOSED

        for stream in streams.values():
            await stream.send_json([[1, "node.livez", {}]])
        assert [(await stream.receive_json())[0][:2] for stream in streams.values()] == [[1, 200]] * 2


@with_nodes
@pytest.mark.parametrize("proxy", ["HAProxy"], indirect=True)
async def test_haproxy_moves_the_waits_of_a_frozen_node(cluster, session, name):
    """HAProxy chooses the node with the fewest requests, so each node gets one of the waits."""
    await post(session, "/lock/acquire", key=name, client_id="holder")
    waits = [
        asyncio.create_task(post(session, "/lock/acquire", key=name, client_id=owner, mode="S", wait=3600))
        for owner in NODES
    ]
    await wait_for_waiters(cluster, name, len(waits))

    with frozen(cluster, cluster.leader("lock")):
        async with asyncio.timeout(PAUSE_SECONDS_MAX):
            await post(session, "/lock/release", key=name, client_id="holder")
            assert [answer["ok"] for answer in await asyncio.gather(*waits)] == [True] * len(waits)


@with_nodes
@pytest.mark.parametrize("proxy", ["HAProxy"], indirect=True)
def test_redis_client_without_timeouts_leaves_each_frozen_node(cluster, proxy, name):
    with redis_client(proxy) as client:
        assert client.set(name, "kept")
        pauses = []
        for node in NODES:
            with frozen(cluster, node):
                began = time.monotonic()
                assert client.get(name) == b"kept"
                pauses.append(time.monotonic() - began)

    assert 1 < max(pauses) < PAUSE_SECONDS_MAX


@with_nodes
@pytest.mark.parametrize("proxy", ["HAProxy"], indirect=True)
def test_rolling_restart_applies_redis_commands_once(cluster, proxy, name):
    counts = []
    with redis_client(proxy) as client, ThreadPoolExecutor() as pool:
        restarts = pool.submit(restart_all, cluster)
        while not restarts.done():
            counts.append(client.incr(name))

    restarts.result()
    assert counts == list(range(1, len(counts) + 1))
