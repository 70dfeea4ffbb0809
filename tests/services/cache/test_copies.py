"""Tests which requests write a copy, which is the only kind of value that a full cache evicts by default."""

import asyncio
import json
import re

import pytest

from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.base.replicated.versions import COPIES_SINCE, RaiseVersion
from mufakat_server.services.cache import writing
from mufakat_server.services.cache.local.parts import local_cache

ITEM = {"key": "k", "val": 1}
TTL = {"ttl": 3600}

pytestmark = pytest.mark.filterwarnings("ignore:Sending a large body")


def upgrade(cluster):
    cluster.log.apply(RaiseVersion(COPIES_SINCE))
    cluster.log.apply(SetLimits((("lines_max", 8),)))


async def is_evicted(cluster):
    """Fills the cache with copies. Returns whether that evicts `ITEM`, as its line has announced."""
    announced = (await cluster.get("/cache/line?key=k"))["evictable"]
    for number in range(8):
        await cluster.post("/cache/put", {"key": f"page:{number}", "val": 1} | TTL)
    assert announced != (await cluster.post("/cache/get", {"key": "k"}))["hit"]
    return announced


@pytest.mark.parametrize(
    ("path", "body", "is_copy"),
    [
        ("put", ITEM, False),
        ("put", ITEM | TTL, True),
        ("put", ITEM | {"tags": ["t"]}, True),
        ("put", ITEM | TTL | {"keep_copy": False}, True),
        ("put", ITEM | TTL | {"if_version": 0}, False),
        ("put", ITEM | TTL | {"evictable": False}, False),
        ("put", ITEM | {"if_version": 0, "evictable": True}, True),
        ("mput", {"items": [ITEM, {"key": "a", "val": 1} | TTL]}, False),
        ("mput", {"items": [ITEM | TTL, {"key": "a", "val": 1}]}, True),
        ("mput", {"items": [ITEM | TTL, {"key": "a", "val": 1, "if_version": 0}]}, False),
        ("mput", {"items": [ITEM | TTL | {"evictable": False}]}, False),
        ("mput", {"items": [ITEM | {"evictable": True}]}, True),
        ("commit", {"items": [ITEM | TTL]}, False),
        ("commit", {"items": [ITEM | {"evictable": True}, {"key": "a", "val": 1}], "if_versions": {"b": 0}}, True),
        ("incr", {"key": "k"} | TTL, False),
    ],
)
async def test_only_a_plain_write_with_a_ttl_or_tags_is_a_copy_unless_it_says_otherwise(cluster, path, body, is_copy):
    upgrade(cluster)

    await cluster.post(f"/cache/{path}", body)

    assert await is_evicted(cluster) == is_copy


@pytest.mark.parametrize(("fields", "is_copy"), [({}, True), ({"evictable": False}, False)])
async def test_fill_is_a_copy(cluster, fields, is_copy):
    upgrade(cluster)
    lease = (await cluster.post("/cache/get", {"key": "k", "lease_ttl": 10}))["lease"]

    await cluster.post("/cache/put", ITEM | fields | {"lease": lease})

    assert await is_evicted(cluster) == is_copy


async def test_write_in_pieces_is_a_copy(cluster):
    upgrade(cluster)

    await cluster.post("/cache/put", ITEM | TTL | {"val": "x" * writing.WHOLE_BYTES_MAX})

    assert await is_evicted(cluster)


async def test_counter_that_began_as_a_copy_is_protected(cluster):
    upgrade(cluster)
    await cluster.post("/cache/put", ITEM | TTL)

    await cluster.post("/cache/incr", {"key": "k"})

    assert not await is_evicted(cluster)


@pytest.mark.parametrize("evictable", [True, False])
@pytest.mark.parametrize("path", ["put", "mput", "commit"])
async def test_write_during_an_upgrade_is_protected_and_its_later_retry_is_recognized(cluster, path, evictable):
    item, headers = ITEM | TTL | {"evictable": evictable}, {"Idempotency-Key": "once"}
    body = item if path == "put" else {"items": [item]}
    cluster.log.apply(RaiseVersion(COPIES_SINCE - 1))
    written = await cluster.post(f"/cache/{path}", body, headers=headers)

    upgrade(cluster)

    assert (await cluster.post(f"/cache/{path}", body, headers=headers))["version"] == written["version"]
    assert not await is_evicted(cluster)


async def test_new_policy_cannot_be_chosen_during_an_upgrade(cluster):
    cluster.log.apply(RaiseVersion(COPIES_SINCE - 1))

    refused = await cluster.post("/cache/set_eviction", {"policy": "copies-lru"}, status=503)

    assert refused["reason"] == "not_ready"


async def test_rejection_names_requests_that_let_the_write_succeed(cluster):
    upgrade(cluster)
    await cluster.post("/cache/mput", {"items": [{"key": key, "val": 1} for key in "abcdefg"]})

    detail = (await cluster.post("/cache/put", ITEM, status=429))["detail"]

    assert "`mufakat cache eviction POLICY`" in detail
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
