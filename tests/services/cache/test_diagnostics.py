"""Tests `/cache/largest` and `/cache/slowlog`."""

from random import Random

import pytest

from mufakat_server.services.cache import diagnostics
from mufakat_server.services.protocols.redis.parts import local_redis
from tests.services.cache.tools import NODES
from tests.services.cluster import serving_cluster
from tests.services.protocols.redis.tools import redis_cluster


@pytest.fixture
async def redis():
    async with redis_cluster() as cluster:
        yield cluster


async def test_largest_keys_of_all_types_and_databases_come_first(redis):
    client = await redis.connect()
    await client.together(("SET", "small", "x"), ("RPUSH", "list", "x" * 5000), ("SET", "old", "x" * 9000, "EX", 5))
    await client.together(("SELECT", 2), ("SET", "other", "x" * 3000))
    redis.cluster.log.advance(6000)

    found = await redis.cluster.get("/cache/largest?limit=2", "node2")

    assert [(each["key"], each["type"]) for each in found["largest"]] == [("list", "list"), ("\x102:other", "string")]
    assert found["largest"][0]["bytes"] == (await redis.cluster.get("/cache/line?key=list"))["bytes"]
    assert found["next"] is None


async def test_bounded_requests_together_find_the_same_keys_as_sorting(redis, monkeypatch):
    monkeypatch.setattr(diagnostics, "SLICE_SIZE", 10)
    monkeypatch.setattr(diagnostics, "SCANNED_KEYS_MAX", 30)
    sizes = {f"a:{number}": size for number, size in enumerate(Random(1).sample(range(1, 500), 100))}
    client = await redis.connect()
    await client("MSET", "b:outside", "x" * 900, *(word for key in sizes for word in (key, "x" * sizes[key])))

    pages = [await redis.cluster.get("/cache/largest?prefix=a:&limit=5")]
    while pages[-1]["next"]:
        pages.append(await redis.cluster.get(f"/cache/largest?prefix=a:&limit=5&after={pages[-1]['next']}"))

    merged = sorted((each for page in pages for each in page["largest"]), key=lambda each: -each["bytes"])
    assert [each["key"] for each in merged[:5]] == sorted(sizes, key=sizes.get, reverse=True)[:5]
    assert [(page["scanned"], len(page["largest"])) for page in pages] == [(30, 5), (30, 5), (30, 5), (10, 5)]


@pytest.mark.long
async def test_slow_log_has_the_commands_of_one_node_as_text(redis):
    client = await redis.connect()
    local_redis(redis.cluster.hosts["node1"]).slow_log.set_threshold(0)
    await client("CLIENT", "SETNAME", "shop")
    await client("SET", "größe", b"\xff")

    log = await redis.cluster.get("/cache/slowlog?limit=1")

    (entry,) = log["commands"]
    assert (log["node"], log["threshold_s"], log["count"]) == ("node1", 0, 2)
    assert (entry["words"], entry["name"], entry["user"]) == (["SET", "größe", "\\xff"], "shop", None)
    assert entry["address"] == "{}:{}".format(*client.writer.get_extra_info("sockname"))
    assert (await redis.cluster.get("/cache/slowlog", "node2"))["commands"] == []


async def test_node_without_a_redis_port_has_no_slow_log():
    async with serving_cluster("cache", NODES) as cluster:
        log = await cluster.get("/cache/slowlog")

    assert (log["threshold_s"], log["count"], log["commands"]) == (None, 0, [])
