"""Tests that `/metrics` and `/history` count the requests of Redis clients, SQS clients and the web page."""

import asyncio
from contextlib import suppress

import aiohttp
import pytest

from mufakat_server.common.telemetry.history import INTERVAL_SECONDS
from mufakat_server.services.simulation.world import mufakat_world
from tests.services.protocols.redis.tools import said
from tests.simulation.fixtures.heartbeats import FEW_HEARTBEATS
from tests.simulation.fixtures.redis_world import SETTINGS, connect
from tests.simulation.fixtures.scraping import scrape, told

pytestmark = pytest.mark.long

QUEUE = {"QueueUrl": "http://n1/000000000000/jobs"}


@pytest.fixture
def world():
    with mufakat_world(seed=5, groups=("queue", "cache"), settings=SETTINGS | FEW_HEARTBEATS) as world:
        world.sleep(2 * INTERVAL_SECONDS)
        yield world
        assert world.failures == []


def counted(world, prefix, metric="mufakat_requests_total"):
    """Returns the samples of n1 that are not zero, by their labels without `prefix`."""
    samples = told(world.run(scrape(world, "n1"))).items()
    found = {" ".join(labels): value for (name, *labels), value in samples if name == metric and value}
    return {labels.removeprefix(prefix): value for labels, value in found.items() if labels.startswith(prefix)}


def history(world, column):
    world.sleep(INTERVAL_SECONDS + 1)
    return [value for value in world.nodes["n1"].context.history.columns(100)[column] if value]


def total(world, column):
    return round(sum(history(world, column)) * INTERVAL_SECONDS)


def redis(world, *commands):
    async def send():
        client = await connect(world.nodes["n1"])
        with suppress(asyncio.IncompleteReadError):
            return await client.together(*commands)

    return world.run(send())


def sqs(world, action, *, as_form=False, **fields):
    async def send():
        request = {"json": fields, "headers": {"X-Amz-Target": f"AmazonSQS.{action}"}}
        request = {"data": {"Action": action, **fields}} if as_form else request
        async with aiohttp.ClientSession() as session, session.post(world.url("n1"), **request) as response:
            return response.status

    return world.run(send())


def lose_majority(world):
    for name in ("n2", "n3"):
        world.nodes[name].kill()
    world.sleep(10)


def test_redis_commands_are_counted_on_each_path(world):
    redis(world, ("SET", "a", "1"), ("SET", "b", "x"), ("INCR", "b"))
    redis(world, ("GET", "a"))
    redis(world, ("GET", "a"), ("GET", "a"), ("GET", "missing"), ("PING",), ("NO-SUCH",), ("NOR-THIS",))

    assert counted(world, "redis.") == {
        "set done": 2,
        "incr refused": 1,
        "get done": 4,
        "ping done": 1,
        "unknown refused": 2,
    }
    assert counted(world, "", "redis_commands_total") == {
        "set ok": 2,
        "incr ERR": 1,
        "get ok": 4,
        "ping ok": 1,
        "unknown ERR": 2,
    }
    assert counted(world, "redis.", "mufakat_request_seconds_count")["get"] == 4
    assert counted(world, "redis.", "mufakat_request_seconds_sum")["set"] > 0
    assert (total(world, "cache.requests_per_s"), total(world, "cache.refused_per_s")) == (10, 0)
    assert history(world, "cache.read_p99_ms")


def test_redis_commands_fail_without_a_majority(world):
    lose_majority(world)

    redis(world, ("SET", "a", "1"))
    redis(world, ("GET", "a"))
    redis(world, ("BLPOP", "jobs", "0"))
    assert redis(world, ("SENTINEL", "get-master-addr-by-name", "mymaster")) == [None]

    assert counted(world, "redis.") == {"set failed": 1, "get failed": 1, "blpop failed": 1, "sentinel failed": 1}
    assert total(world, "cache.refused_per_s") == 4


def test_subscriber_that_the_cluster_disconnects_is_a_failure(world):
    lose_majority(world)

    assert redis(world, ("SUBSCRIBE", "news")) is None

    assert counted(world, "redis.subscribe ")["failed"] == 1


@pytest.mark.parametrize("outcome", ["gone", "failed"])
def test_client_with_a_short_timeout_has_failed_only_if_there_is_no_leader(world, outcome):
    async def give_up():
        receive = {"json": {**QUEUE, "WaitTimeSeconds": 9}, "headers": {"X-Amz-Target": "AmazonSQS.ReceiveMessage"}}
        async with aiohttp.ClientSession(world.url("n1")) as session:
            for path, request in (("/", receive), ("/queue/deq", {"json": {"wait": 9}})):
                with pytest.raises(TimeoutError):
                    await session.post(path, timeout=aiohttp.ClientTimeout(0.3), **request)
            async with session.ws_connect("/stream") as stream:
                await stream.send_json([[1, "queue.deq", {"wait": 9}]])
                await asyncio.sleep(0.3)

    sqs(world, "CreateQueue", QueueName="jobs")
    if outcome == "failed":
        lose_majority(world)
    world.run(give_up())

    assert total(world, "queue.refused_per_s") == (3 if outcome == "failed" else 0)
    assert (counted(world, "sqs.ReceiveMessage "), counted(world, "queue.deq ")) == ({outcome: 1}, {outcome: 2})


def test_blocked_redis_client_is_neither_a_failure_nor_a_slow_read(world):
    async def leave_while_blocked():
        client = await connect(world.nodes["n1"])
        client.writer.write(said("BLPOP", "jobs", "0"))
        await asyncio.sleep(1)
        client.writer.close()

    world.run(leave_while_blocked())
    redis(world, ("XREAD", "BLOCK", "2000", "STREAMS", "events", "$"))

    assert counted(world, "redis.") == {"blpop gone": 1, "xread done": 1}
    assert history(world, "cache.read_p99_ms") == []


@pytest.mark.parametrize("as_form", [False, True], ids=["json", "query"])
def test_sqs_requests_are_counted_by_action(world, as_form):
    assert sqs(world, "SendMessage", as_form=as_form, MessageBody="early", **QUEUE) == 400
    assert sqs(world, "CreateQueue", as_form=as_form, QueueName="jobs") == 200
    assert sqs(world, "SendMessage", as_form=as_form, MessageBody="hello", **QUEUE) == 200
    assert sqs(world, "NoSuchAction", as_form=as_form) == 400
    lose_majority(world)
    assert sqs(world, "SendMessage", as_form=as_form, MessageBody="late", **QUEUE) == 503

    assert counted(world, "sqs.") == {
        "CreateQueue done": 1,
        "SendMessage done": 1,
        "SendMessage refused": 1,
        "SendMessage failed": 1,
        "unknown refused": 1,
    }
    assert counted(world, "queue.") == {}
    assert (total(world, "queue.requests_per_s"), total(world, "queue.refused_per_s")) == (5, 1)


@pytest.mark.parametrize("entry", ["n1", "n2"], ids=["direct", "relayed"])
def test_only_the_writes_of_the_page_count_as_client_requests(world, entry):
    async def use_page():
        key = {"key": "k"}
        url, protocols = f"{world.url(entry)}/stream?node=n1", ["mufakat", "mufakat.page"]
        async with aiohttp.ClientSession() as session, session.ws_connect(url, protocols=protocols) as stream:
            await stream.receive()
            for request in (["cache.line", key], ["admin.limits", {}], ["cache.put", {**key, "val": 1}]):
                await stream.send_json([[1, *request]])
                await stream.receive()

    world.run(use_page())

    assert counted(world, "node.page ") == {"done": 2}
    assert counted(world, "cache.") == {"put done": 1}
    assert total(world, "cache.requests_per_s") == 1
