"""Tests which requests write a copy, which is the only kind of value that a full cache evicts by default."""

import asyncio
import json
import re

import pytest

from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import COPIES_SINCE, KNOWN, RaiseVersion
from mufakat_server.services.cache import bodies, writing
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replicated.commands import Put
from tests.services.cache.tools import NODES
from tests.services.cluster import serving_cluster

ITEM = {"key": "k", "val": 1}
TTL = {"ttl": 3600}
COPY = {"evictable": True}

pytestmark = pytest.mark.filterwarnings("ignore:Sending a large body")


def upgrade(cluster, version=KNOWN):
    cluster.log.apply(RaiseVersion(version))
    cluster.log.apply(SetLimits((("lines_max", 8),)))


async def is_evicted(cluster):
    """Fills the cache with copies. Returns whether that evicts `ITEM`, as its line has announced."""
    announced = (await cluster.get("/cache/line?key=k"))["evictable"]
    for number in range(8):
        await cluster.post("/cache/put", {"key": f"page:{number}", "val": 1} | COPY)
    assert announced != (await cluster.post("/cache/get", {"key": "k"}))["hit"]
    return announced


@pytest.mark.parametrize(
    ("path", "body", "is_copy"),
    [
        ("put", ITEM, False),
        ("put", ITEM | TTL, False),
        ("put", ITEM | {"tags": ["t"]}, False),
        ("put", ITEM | TTL | {"evictable": False}, False),
        ("put", ITEM | COPY, True),
        ("put", ITEM | COPY | TTL | {"keep_copy": False}, True),
        ("put", ITEM | COPY | {"if_version": 0}, True),
        ("mput", {"items": [ITEM | TTL | {"tags": ["t"]}, {"key": "a", "val": 1} | COPY]}, False),
        ("mput", {"items": [ITEM | COPY, {"key": "a", "val": 1, "if_version": 0}]}, True),
        ("commit", {"items": [ITEM | TTL]}, False),
        ("commit", {"items": [ITEM | COPY, {"key": "a", "val": 1}], "if_versions": {"b": 0}}, True),
        ("incr", {"key": "k"} | TTL, False),
    ],
)
async def test_only_a_write_with_evictable_is_a_copy(cluster, path, body, is_copy):
    upgrade(cluster)

    await cluster.post(f"/cache/{path}", body)

    assert await is_evicted(cluster) == is_copy


@pytest.mark.parametrize(
    ("fields", "is_copy"), [({}, True), ({"if_version": 0}, True), ({"evictable": False}, False)]
)
async def test_fill_is_a_copy(cluster, fields, is_copy):
    upgrade(cluster)
    lease = (await cluster.post("/cache/get", {"key": "k", "lease_ttl": 10}))["lease"]

    await cluster.post("/cache/put", ITEM | fields | {"lease": lease})

    assert await is_evicted(cluster) == is_copy


async def test_write_in_pieces_is_a_copy(cluster):
    upgrade(cluster)

    await cluster.post("/cache/put", ITEM | COPY | {"val": "x" * writing.WHOLE_BYTES_MAX})

    assert await is_evicted(cluster)


async def test_counter_that_began_as_a_copy_is_protected(cluster):
    upgrade(cluster)
    await cluster.post("/cache/put", ITEM | COPY)

    await cluster.post("/cache/incr", {"key": "k"})

    assert not await is_evicted(cluster)


async def test_value_with_a_ttl_is_protected_before_the_last_node_is_upgraded(cluster):
    upgrade(cluster, FLOOR)

    await cluster.post("/cache/put", ITEM | TTL)

    assert not await is_evicted(cluster)


@pytest.mark.parametrize("path", ["put", "mput"])
async def test_retry_is_recognized_if_an_older_node_took_the_value_for_a_copy(cluster, monkeypatch, path):
    body, headers = ITEM | TTL if path == "put" else {"items": [ITEM | TTL]}, {"Idempotency-Key": "once"}
    upgrade(cluster, FLOOR)
    with monkeypatch.context() as older:
        older.setattr(bodies, "is_copy", lambda body: True)
        older.setattr(bodies, "copies_of", lambda items: (0,))
        written = await cluster.post(f"/cache/{path}", body, headers=headers)

    retried = await cluster.post(f"/cache/{path}", body, "node2", headers=headers)

    assert (retried["version"], retried["replayed"]) == (written["version"], True)


async def test_upgraded_full_cache_shows_its_legacy_lines_until_an_admin_protects_them(over):
    async def shown():
        eviction, lines = await cluster.get("/cache/eviction"), (await cluster.get("/cache/lines"))["lines"]
        evictable = "".join(each["key"] for each in lines if each["evictable"])
        return eviction["policy"], eviction["chosen"], eviction["legacy_lines"], evictable

    async with serving_cluster("cache", NODES, over, COPIES_SINCE - 1) as cluster:
        cluster.log.apply(SetLimits((("lines_max", 8),)))
        for key in "abcdefgh":
            cluster.log.apply(Put(key, b"1", "node1"))
        upgrade(cluster)

        await cluster.post("/cache/incr", {"key": "a"})
        assert await shown() == ("copies-lru", False, 7, "bcdefgh")

        await cluster.post("/cache/set_eviction", {"policy": "copies-lru"})
        assert await shown() == ("copies-lru", True, 0, "")


async def test_rejection_names_requests_that_let_the_write_succeed(cluster):
    upgrade(cluster)
    await cluster.post("/cache/mput", {"items": [{"key": key, "val": 1} for key in "abcdefg"]})

    detail = (await cluster.post("/cache/put", ITEM, status=429))["detail"]

    assert "`mufakat cache eviction POLICY`" in detail
    assert "put cached copies with `evictable`" in detail
    path, body = re.search(r"`POST (\S+) (.*?)`", detail).groups()
    await cluster.post(path, json.loads(body))
    await cluster.post("/cache/put", ITEM)


@pytest.mark.parametrize(("stored", "entries"), [("", 1), ("abcdefg", 3)], ids=["empty", "full"])
async def test_rejected_value_fails_no_other_write_of_its_moment(cluster, stored, entries):
    upgrade(cluster)
    for key in stored:
        await cluster.post("/cache/put", {"key": key, "val": 1})
    batcher, index = local_cache(cluster.hosts["node1"]).write_batcher, cluster.log.index

    writes = [batcher.write((key, b"1", None, None), is_copy=key == "k") for key in "zka"]

    assert [each["ok"] for each in await asyncio.gather(*writes)] == [not stored, True, True]
    assert cluster.log.index - index == entries
    assert [(await cluster.get(f"/cache/line?key={key}"))["evictable"] for key in "ka"] == [True, False]
