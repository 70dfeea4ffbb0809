"""Tests that looking at a key leaves no trace, and that an edit changes only what it names."""

import pytest
from msgspec.structs import replace

from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.cache import writing
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replicated import eviction_policies as categories
from mufakat_server.services.cache.replicated import layouts
from mufakat_server.services.cache.replicated.commands import KEEP_VALUE, ConditionalWrite, EditLine, Put
from tests.services.cache.tools import NODES, Log, observable, redis_set

#: Commands that write the key `k` in each category.
WRITES = {
    categories.PLAIN: Put("k", b"1", "node1", tags=("t",)),
    categories.EXPIRING: redis_set("k", ttl_ms=5_000),
    categories.PERMANENT: redis_set("k"),
    categories.CLAIMED: redis_set("k", claimed=("k",)),
    categories.PINNED: ConditionalWrite((), (("k", b"1", None, (), True),), "node1", wall_ms=1),
    categories.PINNED_EXPIRING: redis_set("k", ttl_ms=5_000),
    categories.LOCK: redis_set("k", ttl_ms=5_000, claimed=("k",)),
    categories.COPY: Put("k", b"1", "node1", tags=("t",), is_copy=True),
    categories.EXPIRING_COPY: Put("k", b"1", "node1", 5_000, is_copy=True),
}


def written(category):
    log = Log()
    if category == categories.PINNED_EXPIRING:
        log.apply(WRITES[categories.PINNED])
    log.apply(WRITES[category])
    line = log.machine.store.line("k")
    assert line.category == category
    return log, line


def collection(kind, *values):
    splices = [(0, 0, [b""] * len(values), list(values))]
    change = ("k", KEEP_VALUE, None, (), True)
    return ConditionalWrite((), (change,), "node1", edits=(("k", kind, None, splices),), wall_ms=1)


@pytest.mark.parametrize("category", range(categories.LEGACY))
def test_an_edit_of_the_value_changes_nothing_else(category):
    log, before = written(category)
    twin, command = log.restored(), EditLine("k", before.version, "node1", b"2")

    result = log.apply(command, 100)

    after = log.machine.store.line("k")
    assert after == replace(before, value=b"2", version=log.index, touched=log.index, sweep_at=after.sweep_at)
    assert (twin.apply(command, 100), observable(twin.machine)) == (result, observable(log.machine))


@pytest.mark.parametrize("ttl_ms", [None, 9_000])
@pytest.mark.parametrize("category", range(categories.LEGACY))
def test_an_edit_of_the_expiry_keeps_the_value_and_its_protection(category, ttl_ms):
    log, before = written(category)

    log.apply(EditLine("k", before.version, "node1", ttl_ms=ttl_ms))

    after = log.machine.store.line("k")
    assert (after.value, after.tags, after.expires_at) == (b"1", before.tags, ttl_ms and log.time_ms + ttl_ms)
    # As with `EXPIRE`, an expiry turns the key of a `SETNX` into a lock.
    is_lock = bool(ttl_ms) and category in (categories.LOCK, categories.CLAIMED)
    for policy in (categories.COPIES_LRU, categories.VOLATILE_FIRST):
        assert policy.protects[after.category] == (is_lock or policy.protects[category])
    assert categories.POLICIES["volatile-lru"].protects[after.category] == (not ttl_ms or is_lock)
    assert after.is_lock == is_lock
    assert observable(log.restored().machine) == observable(log.machine)


@pytest.mark.parametrize("is_in_pieces", [False, True])
async def test_an_edit_needs_the_version_that_was_shown(cluster, monkeypatch, is_in_pieces):
    cluster.log.apply(RaiseVersion(KNOWN))
    first = await cluster.post("/cache/put", {"key": "k", "val": 1, "ttl": 60, "tags": ["t"], "evictable": False})
    if is_in_pieces:
        monkeypatch.setattr(writing, "WHOLE_BYTES_MAX", 0)
    edit = {"key": "k", "if_version": first["version"]}

    second = await cluster.post("/cache/edit", edit | {"val": None})
    late = await cluster.post("/cache/edit", edit | {"val": 3}, status=409)
    kept = await cluster.get("/cache/line?key=k&with_value=true")
    await cluster.post("/cache/edit", {"key": "k", "if_version": second["version"], "ttl": None, "tags": []})
    cleared = await cluster.get("/cache/line?key=k")

    assert (late["reason"], late["version"]) == ("version_mismatch", second["version"])
    assert (kept["val"], kept["tags"], kept["evictable"], kept["editable"]) == (None, ["t"], False, True)
    assert 59 < kept["expires_in_s"] <= 60
    assert (cleared["tags"], cleared["expires_in_s"], "val" in cleared) == ([], None, False)


@pytest.mark.parametrize("kind", [layouts.BITMAP, layouts.LIST])
async def test_a_placeholder_is_marked_and_cannot_be_written_back(cluster, monkeypatch, kind):
    monkeypatch.setattr(layouts, "WHOLE_BYTES_MAX", 100)
    monkeypatch.setattr(layouts, "SHARED_WHOLE_BYTES_MAX", 100)
    cluster.log.apply(RaiseVersion(KNOWN))
    version = cluster.log.apply(collection(kind, b"x" * 256))["node1"]["version"]

    shown = await cluster.get("/cache/line?key=k&with_value=true")
    reads = [await cluster.post("/cache/get", {"key": "k"}, "node2") for _ in ("fill", "local hit")]
    reads.append((await cluster.get("/cache/read?key=k"))["value"])
    reads.append((await cluster.post("/cache/mget", {"keys": ["k", "other"]}, "node3"))["items"][0])
    item = {"key": "k", "val": shown["val"], "if_version": version}
    for path, body in {"edit": item, "put": item, "mput": {"items": [item]}, "commit": {"items": [item]}}.items():
        assert "Redis port" in (await cluster.post(f"/cache/{path}", body, status=400))["detail"]

    assert [each["placeholder"] for each in (shown, *reads)] == [True] * 5
    assert not shown["editable"]
    assert cluster.machine.store.line("k").version == version


async def test_a_value_that_only_looks_like_a_placeholder_is_ordinary(cluster):
    value = {"$type": "bitmap", "length": 9, "items": []}
    for _ in ("create", "replace"):
        await cluster.post("/cache/put", {"key": "k", "val": value})

    shown = await cluster.get("/cache/line?key=k&with_value=true")

    assert (shown["val"], shown["editable"], "placeholder" in shown) == (value, True, False)


@pytest.mark.parametrize("write", [Put("k", b"1", "node1"), collection(layouts.LIST, b"x")], ids=["string", "list"])
async def test_looking_at_a_key_leaves_no_trace(cluster, monkeypatch, write):
    cluster.log.apply(write)
    uses = []
    for node in NODES:
        coherence = local_cache(cluster.hosts[node]).coherence
        monkeypatch.setattr(type(coherence.uses), "record", lambda *arguments: uses.append(arguments))
    before = observable(cluster.machine), cluster.log.index

    for node in NODES:
        for key in ("k", "missing"):
            assert (await cluster.get(f"/cache/line?key={key}&with_value=true", node))["ok"] == (key == "k")
            await cluster.get(f"/cache/elements?key={key}&stale_ok=true", node)

    assert (observable(cluster.machine), cluster.log.index, uses) == (*before, [])
    assert not any(cluster.metric(name, node) for name in ("cache_hit_total", "cache_miss_total") for node in NODES)
    await cluster.post("/cache/get", {"key": "k", "stale_ok": True}, "node2")
    assert (len(uses), cluster.metric("cache_hit_total", "node2")) == (1, 1)
