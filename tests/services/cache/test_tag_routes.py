"""Tests tag invalidation over HTTP, and that no reader sees an invalidated line."""



from mufakat_server.services.cache.replicated import store
from mufakat_server.services.cache.replicated.commands import Invalidate
from mufakat_server.services.replicated.versions import RaiseVersion
from tests.services.cache.tools import MISS, NODES


async def test_invalidation_removes_the_lines_on_every_node(cluster):
    await cluster.post("/cache/put", {"key": "a", "val": 1, "tags": ["users", "eu"]})
    await cluster.post("/cache/write", {"key": "b", "value": 1, "tags": ["users"]}, "node2")
    await cluster.post("/cache/mput", {"items": [{"key": "c", "val": 1, "tags": ["eu"]}, {"key": "d", "val": 1}]})
    for node in NODES:
        await cluster.post("/cache/mget", {"keys": ["a", "b", "c", "d"]}, node)
    index = cluster.log.index

    answer = await cluster.post("/cache/invalidate", {"tag": "users"}, "node3")

    assert answer == {"ok": True, "invalidated": 2}
    assert cluster.log.index == index + 1
    for node in NODES:
        items = (await cluster.post("/cache/mget", {"keys": ["a", "b", "c", "d"]}, node))["items"]
        assert [item["hit"] for item in items] == [False, False, True, True]
        assert [item["source"] for item in items[2:]] == ["local", "local"]
    assert cluster.metric("cache_invalidated_total", "node2") == 2
    assert cluster.metric("cache_tags") == 1


async def test_a_value_that_another_tag_removed_does_not_count_again(cluster, monkeypatch):
    """This holds even if the line is not swept yet. A request from before an upgrade still matches its key."""
    monkeypatch.setattr(store, "SWEPT_PER_ENTRY_MAX", 0)
    key = {"headers": {"Idempotency-Key": "k"}}
    await cluster.post("/cache/put", {"key": "a", "val": 1, "tags": ["s", "t"]})
    before = await cluster.post("/cache/invalidate", {"tag": "s"}, **key)
    cluster.log.apply(RaiseVersion(Invalidate.FIELDS_SINCE["exact"]))

    again = await cluster.post("/cache/invalidate", {"tag": "s"}, **key)
    other = await cluster.post("/cache/invalidate", {"tag": "t"})

    assert before["invalidated"] == 1
    assert again == {**before, "replayed": True}
    assert other["invalidated"] == 0


async def test_no_node_serves_a_line_that_is_not_swept_yet(cluster, monkeypatch):
    """A local hit checks the line's tags, so it does not depend on the sweep."""
    monkeypatch.setattr(store, "SWEPT_PER_ENTRY_MAX", 0)
    for number in range(5):
        await cluster.post("/cache/put", {"key": f"k{number}", "val": 1, "tags": ["t"]})

    await cluster.post("/cache/invalidate", {"tag": "t"}, "node2")

    assert (await cluster.get("/cache/lines"))["lines"] == []
    assert await cluster.get("/cache/line?key=k0") == {"ok": False, "reason": "not_found"}
    assert await cluster.get("/cache/read?key=k0") == {"ok": False, "reason": "not_found"}
    stale = await cluster.post("/cache/get", {"key": "k1", "stale_ok": True})
    assert stale == {**MISS, "stale": True}
    items = (await cluster.post("/cache/mget", {"keys": ["k2", "k3"]}))["items"]
    assert [item["hit"] for item in items] == [False, False]


async def test_an_unswept_line_is_read_by_a_fill_and_not_by_read_index(cluster, monkeypatch):
    """Only a fill waits for the holders of the invalidated lines."""
    monkeypatch.setattr(store, "SWEPT_PER_ENTRY_MAX", 0)
    await cluster.post("/cache/put", {"key": "k", "val": 1, "tags": ["t"]})
    cluster.log.time_ms += 100_000
    await cluster.post("/cache/invalidate", {"tag": "t"})
    index = cluster.log.index

    assert not (await cluster.post("/cache/get", {"key": "k"}, "node2"))["hit"]

    assert cluster.log.index == index + 1
