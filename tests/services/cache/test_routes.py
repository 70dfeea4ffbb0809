"""Tests the cache routes on three nodes that share an in-memory log."""

import pytest
from msgspec.structs import replace

from mufakat_server.services.base.api import search
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.cache import reading
from mufakat_server.services.cache.replicated.commands import KEYS_MAX
from mufakat_server.services.cache.replicated.tables.tags import TAGS_PER_LINE_MAX
from mufakat_server.services.cache.request_limits import limits_of
from tests.services.cache.tools import MISS, NODES


def items(*keys: str, **more: int) -> list[dict[str, object]]:
    return [{"key": key, "val": key, **more} for key in keys]


async def test_the_writer_reads_its_value_from_memory_as_owner(cluster):
    value = {"name": "Arya", "score": 99}

    written = await cluster.post("/cache/put", {"key": "user:42", "val": value})
    read = await cluster.post("/cache/get", {"key": "user:42"})

    assert written == {"ok": True, "version": 1, "state": "M"}
    assert read == {"ok": True, "hit": True, "val": value, "state": "M", "version": 1, "source": "local"}
    assert cluster.log.index == 1
    # The response is cached with the line until the line changes.
    assert await cluster.post("/cache/get", {"key": "user:42"}) == read
    await cluster.post("/cache/get", {"key": "user:42"}, "node2")
    assert await cluster.post("/cache/get", {"key": "user:42"}) == {**read, "state": "S"}


async def test_cross_site_get_cannot_take_a_lease(cluster):
    """An `<img>` on another site could otherwise block all fills of a key."""
    cases = [("lease_ttl=5", "same-site", 403), ("wait=1", "cross-site", 403), ("wait=1", "same-origin", 200)]
    for query, site, status in cases:
        response = await cluster.clients["node1"].get(f"/cache/read?key=k&{query}", headers={"Sec-Fetch-Site": site})

        assert (response.status, "lease" in await response.json()) == (status, status == 200), site


async def test_head_request_cannot_take_a_lease_or_watch(cluster):
    """A HEAD response has no body, so the lease token would be lost and the event stream could never end."""
    for path in ("/cache/read?key=k&lease_ttl=5", "/cache/watch?key=k"):
        assert (await cluster.clients["node1"].head(path)).status == 405

    assert cluster.log.index == 0


async def test_stale_read_contacts_no_peer_and_is_marked_stale(cluster):
    """A node without its peers can still serve clients that accept stale data. A local hit is not marked as stale."""
    await cluster.post("/cache/put", {"key": "k", "val": 1})
    index = cluster.log.index

    other = await cluster.post("/cache/get", {"key": "k", "stale_ok": True}, "node2")
    long = await cluster.get("/cache/read?key=k&stale_ok=true", "node2")
    absent = await cluster.post("/cache/get", {"key": "none", "stale_ok": True}, "node2")
    own = await cluster.post("/cache/get", {"key": "k", "stale_ok": True})

    as_known = {"ok": True, "hit": True, "val": 1, "state": "I", "version": 1, "source": "replica", "stale": True}
    assert other == as_known
    assert long == {"ok": True, "value": {"state": "I", "value": 1, "version": 1}, "stale": True}
    assert (absent["hit"], absent["stale"]) == (False, True)
    assert "stale" not in own
    assert (cluster.log.index, cluster.replica("node2").read_rounds) == (index, 0)


async def test_an_absent_key_costs_no_log_entry(cluster):
    """The node must have run long enough to know all removals that another holder may not have applied yet."""
    cluster.log.time_ms += 10_000

    assert await cluster.post("/cache/get", {"key": "k"}) == MISS
    assert await cluster.get("/cache/read?key=k") == {"ok": False, "reason": "not_found"}
    assert (cluster.log.index, cluster.replica().read_rounds) == (0, 2)
    await cluster.post("/cache/put", {"key": "k", "val": 1})
    read = await cluster.post("/cache/mget", {"keys": ["k", *(f"none{number}" for number in range(500))]})
    assert [item["hit"] for item in read["items"]] == [True] + [False] * 500
    assert (cluster.log.index, cluster.replica().read_rounds) == (1, 3)


async def test_values_are_returned_byte_for_byte(cluster):
    """The JSON text is preserved, including numbers that fit no native type."""
    value = b'[null, 1.10, 123456789012345678901234567890, "\xc3\xa9\\u00e9"]'
    body, headers = b'{"key": "k", "val": %b}' % value, {"Content-Type": "application/json"}
    async with cluster.clients["node1"].post("/cache/put", data=body, headers=headers) as response:
        assert response.status == 200

    async with (await cluster.client("node2")).post("/cache/get", json={"key": "k"}) as response:
        assert value in await response.read()


async def test_value_expires_on_every_node(cluster):
    """The TTL applies even if no entry has advanced the state machine's time."""
    await cluster.post("/cache/put", {"key": "k", "val": 1, "ttl": 1.5})
    await cluster.post("/cache/put", {"key": "long", "val": 1, "ttl": 60})

    cluster.log.time_ms += 1499
    assert (await cluster.post("/cache/get", {"key": "k"}))["source"] == "local"
    cluster.log.time_ms += 1
    assert await cluster.get("/cache/line?key=k") == {"ok": False, "reason": "not_found"}
    assert [line["key"] for line in (await cluster.get("/cache/lines"))["lines"]] == ["long"]
    for node in NODES:
        assert not (await cluster.post("/cache/get", {"key": "k"}, node))["hit"]


@pytest.mark.catches("old_version_can_be_swapped")
async def test_put_with_an_outdated_version_changes_nothing(cluster):
    seen = await cluster.post("/cache/put", {"key": "k", "val": 1})
    await cluster.post("/cache/put", {"key": "k", "val": 2}, "node2")

    refused = await cluster.post("/cache/put", {"key": "k", "val": 3, "if_version": seen["version"]}, status=409)

    assert refused["reason"] == "version_mismatch"
    assert (await cluster.post("/cache/get", {"key": "k"}))["val"] == 2


async def test_the_retry_of_a_conditional_write_succeeds_after_its_ttl(cluster):
    """`version_mismatch` means "not done". A compare-and-set loop would apply its change a second time."""
    cluster.log.apply(RaiseVersion(KNOWN))
    create, headers = {"key": "count", "val": 1, "ttl": 1, "if_version": 0}, {"Idempotency-Key": "k"}
    first = await cluster.post("/cache/put", create, headers=headers)
    await cluster.post("/cache/put", {"key": "count", "val": 2, "ttl": 60, "if_version": first["version"]}, "node2")
    cluster.log.advance(1500)

    assert await cluster.post("/cache/put", create, "node3", headers=headers) == {**first, "replayed": True}
    assert (await cluster.post("/cache/get", {"key": "count"}))["val"] == 2


async def test_mput_and_mget_take_one_entry_each(cluster):
    await cluster.post("/cache/mput", {"items": [{"key": "a", "val": 1}, {"key": "b", "value": [2], "ttl": 60}]})
    assert cluster.log.index == 1

    read = await cluster.post("/cache/mget", {"keys": ["b", "none", "a"]}, "node2")
    again = await cluster.post("/cache/mget", {"keys": ["a", "b"]}, "node2")

    assert read["items"] == [
        {"key": "b", "hit": True, "val": [2], "state": "S", "version": 1, "source": "fill"},
        {"key": "none", "hit": False, "val": None, "state": "I"},
        {"key": "a", "hit": True, "val": 1, "state": "S", "version": 1, "source": "fill"},
    ]
    assert [item["source"] for item in again["items"]] == ["local", "local"]
    assert cluster.log.index == 2


@pytest.mark.parametrize("node", NODES)
async def test_mget_with_only_values_omits_the_missing_keys(cluster, node):
    await cluster.post("/cache/mput", {"items": [{"key": "a", "val": None}, {"key": "é", "val": [2]}]})
    metrics = cluster.hosts[node].metrics

    for _ in range(2):
        read = await cluster.post("/cache/mget", {"keys": ["é", "none", "a", "é"], "only_values": True}, node)
        assert read == {"ok": True, "values": {"é": [2], "a": None}} and [*read["values"]] == ["é", "a"]

    assert (metrics.cache_hit_total.labels().value, metrics.cache_miss_total.labels().value) == (4, 2)


async def test_mget_of_local_hits_counts_each_key_once_and_sees_a_later_write(cluster):
    writer, reader = NODES[:2]
    asked, hits = (
        {"keys": ["b", "a", "b"], "only_values": True},
        cluster.hosts[reader].metrics.cache_hit_total.labels(),
    )
    await cluster.post("/cache/mput", {"items": [{"key": "a", "val": 1}, {"key": "b", "val": 2}]}, writer)
    await cluster.post("/cache/mget", asked, reader)
    index = cluster.log.index

    assert (await cluster.post("/cache/mget", asked, reader))["values"] == {"b": 2, "a": 1}
    assert (cluster.log.index, hits.value) == (index, 4)

    await cluster.post("/cache/put", {"key": "a", "val": 3}, writer)
    assert (await cluster.post("/cache/mget", asked, reader))["values"] == {"b": 2, "a": 3}


@pytest.mark.parametrize("key", ["", "a\nb", "x" * 70_000, "é" * 40_000], ids=["empty", "control", "long", "utf8"])
async def test_mget_checks_each_key(cluster, key):
    refused = await cluster.post("/cache/mget", {"keys": ["a", key, "other"]}, status=400)

    assert "`keys" in refused["detail"]


async def test_a_read_ignores_the_idempotency_key(cluster):
    """A client that sends the same key with every request must not get old values."""
    headers = {"Idempotency-Key": "once"}
    await cluster.post("/cache/put", {"key": "k", "val": 1})
    await cluster.post("/cache/get", {"key": "k"}, "node2", headers=headers)
    await cluster.post("/cache/put", {"key": "k", "val": 2})

    assert (await cluster.post("/cache/get", {"key": "k"}, "node2", headers=headers))["val"] == 2


#: Invalid fields, each of which is added to an otherwise valid put.
WRONG = (
    ("value", 1), ("tll", 5), ("ttl", 0), ("ttl", 4e7), ("if_version", -1), ("key", 7), ("key", "x" * 20_000),
    ("lease", 0), ("tags", ["t"] * (TAGS_PER_LINE_MAX + 1)), ("tags", [""]), ("tags", ["\0k"]), ("tags", "t"),
)  # fmt: skip
KEYS = [f"k{number}" for number in range(KEYS_MAX + 1)]
#: The path, the body and a part of the error message.
BAD_REQUESTS = [
    ("put", {"val": 1}, "key"),
    ("put", {"key": "k"}, "val"),
    *(("put", {"key": "k", "val": 1, field: value}, field) for field, value in WRONG),
    ("get", {"key": ""}, "key"),
    ("get", {"key": "a\nb"}, "key"),
    ("get", {"key": "k", "wait": -1}, "wait"),
    ("get", {"key": "k", "wait": 301}, "wait"),
    ("get", {"key": "k", "lease_ttl": 0}, "lease_ttl"),
    ("get", {"key": "k", "lease_ttl": 301}, "lease_ttl"),
    ("get", {"key": "k", "wait": 1, "stale_ok": True}, "stale_ok"),
    ("incr", {"key": "n", "by": 1.5}, "by"),
    ("incr", {"key": "n", "by": 2**63}, "by"),
    ("mget", {"keys": []}, "keys"),
    ("mget", {"keys": ["k"] * 1001}, "keys"),
    ("mput", {"items": [{"key": "a", "val": 1}, {"key": "a", "val": 2}]}, "items"),
    ("mput", {"items": [{"key": "a"}]}, "val"),
    ("mput", {"items": [{"key": "k", "val": 1, "lease": 1}]}, "lease"),
    ("invalidate", {"tag": "a\nb"}, "tag"),
    ("invalidate", {"tag": "t", "key": "k"}, "key"),
    ("commit", {}, "`if_versions`"),
    ("commit", {"items": [], "delete": [], "if_versions": {}}, "`if_versions`"),
    ("commit", {"items": items("a", "a")}, "a key twice"),
    ("commit", {"items": items("a"), "delete": ["a"]}, "a key twice"),
    ("commit", {"delete": ["a", "a"]}, "a key twice"),
    ("commit", {"items": items("a", if_version=1), "if_versions": {"a": 2}}, "different versions"),
    ("commit", {"items": items("a", lease=1)}, "lease"),
    ("commit", {"if_versions": {"a": -1}}, "if_versions"),
    ("commit", {"if_versions": {"a\nb": 1}}, "if_versions"),
    ("commit", {"if_versions": ["a"]}, "if_versions"),
    ("commit", {"delete": [""]}, "delete"),
    ("commit", {"delete": KEYS}, "delete"),
    ("commit", {"delete": KEYS[:600], "if_versions": dict.fromkeys(KEYS[600:], 1)}, "1001 keys"),
]


async def test_bad_request_is_rejected_and_names_the_field(cluster):
    for path, body, named in BAD_REQUESTS:
        refused = await cluster.post(f"/cache/{path}", body, status=400)

        assert refused["reason"] == "bad_request" and named in refused["detail"], (body, refused)
    assert cluster.log.index == 0


async def test_values_and_mget_responses_are_limited_in_size(cluster, monkeypatch):
    monkeypatch.setattr(reading, "MGET_BYTES_MIN", (1 << 20) - 1)
    context = cluster.hosts["node1"]
    context.services.cache_limits = replace(limits_of(context), value_bytes=1 << 20, command_bytes=3 << 19)

    refused = await cluster.post("/cache/put", {"key": "k", "val": "x" * (1 << 20)}, status=413)

    assert refused["reason"] == "too_large"
    assert (await cluster.post("/cache/put", {"key": "k", "val": "x" * ((1 << 20) - 2)}))["ok"]
    assert (await cluster.post("/cache/mget", {"keys": ["k", "k"]}, status=413))["reason"] == "too_large"


async def test_line_shows_the_state_at_every_node(cluster):
    await cluster.post("/cache/put", {"key": "k", "val": 12, "ttl": 5, "tags": ["t", "s", "t"]})
    await cluster.post("/cache/get", {"key": "k"}, "node3")

    assert await cluster.get("/cache/line?key=k", "node2") == {
        "ok": True,
        "key": "k",
        "type": "string",
        "version": 1,
        "bytes": 2,
        "states": {"node1": "S", "node2": "I", "node3": "S"},
        "tags": ["t", "s"],
        "pending": [],
        "expires_in_s": 5.0,
        "evictable": False,
    }
    assert await cluster.get("/cache/line?key=other") == {"ok": False, "reason": "not_found"}


async def test_search_for_a_part_of_a_key_reads_a_limited_number_of_keys_per_page(cluster, monkeypatch):
    monkeypatch.setattr(search, "SLICE_SIZE", 2)
    monkeypatch.setattr(search, "LOOKED_AT_MAX", 4)
    for key in ("a1", "a2", "b1", "b2", "c1", "c2"):
        await cluster.post("/cache/put", {"key": key, "val": 1})

    first = await cluster.get("/cache/lines?contains=1")
    rest = await cluster.get(f"/cache/lines?contains=1&after={first['next']}")

    assert ([row["key"] for row in first["lines"]], first["next"]) == (["a1", "b1"], "b2")
    assert ([row["key"] for row in rest["lines"]], rest["next"]) == (["c1"], None)
    assert (await cluster.get("/cache/lines?limit=0", status=400))["reason"] == "bad_request"


async def test_search_matches_the_redis_key_of_an_escaped_name(cluster):
    await cluster.post("/cache/put", {"key": "\x102:caf%C3%A9", "val": 1})

    found = [len((await cluster.get(f"/cache/lines?contains={text}"))["lines"]) for text in ("caf%C3%A9", "2:", "C3")]

    assert found == [1, 0, 0]


async def test_metrics_count_reads_and_writes(cluster):
    """Any read that finds its key is a hit. This covers local hits, fills, stale reads and `mget`."""
    for key in "abc":
        await cluster.post("/cache/put", {"key": key, "val": 1})

    def counted() -> tuple[float | None, ...]:
        names = ("cache_hit_total", "cache_miss_total", "cache_filled_total")
        return tuple(cluster.metric(name, "node2") for name in names)

    await cluster.get("/cache/read?key=a", "node2")
    assert counted() == (1, 0, 1)
    await cluster.get("/cache/read?key=a", "node2")
    assert counted() == (2, 0, 1)
    await cluster.post("/cache/mget", {"keys": ["a", "b", "none"]}, "node2")
    assert counted() == (4, 1, 2)
    await cluster.post("/cache/get", {"key": "c", "stale_ok": True}, "node2")
    assert counted() == (5, 1, 2)
    await cluster.post("/cache/get", {"key": "none", "wait": 0}, "node2")
    assert counted() == (5, 2, 2)
    assert cluster.hosts["node2"].metrics.served.cache_reads == 7
    assert cluster.hosts["node1"].metrics.served.cache_writes == 3
    assert (cluster.metric("cache_lines", state="S"), cluster.metric("cache_lines", state="M")) == (2, 1)
    assert cluster.metric("cache_transitions_total", **{"from": "I", "to": "M"}) == 3
    assert cluster.metric("cache_transitions_total", **{"from": "M", "to": "S"}) == 2


# Commits


async def test_many_changes_are_one_entry_and_every_node_shows_them(cluster):
    """The writer's node may then serve the written keys from memory, but not the keys that it only compared."""
    await cluster.post("/cache/mput", {"items": items("a", "b", "c")})
    for node in NODES:
        await cluster.post("/cache/mget", {"keys": ["b", "c"]}, node)
    index = cluster.log.index
    changes = {"items": [{"key": "d", "val": [1], "ttl": 5}], "delete": ["b", "gone"]}

    answer = await cluster.post("/cache/commit", changes | {"if_versions": {"a": 1, "gone": 0}}, "node2")

    assert answer == {"ok": True, "version": cluster.log.index, "state": "M", "deleted": 1}
    assert cluster.log.index == index + 1
    read = (await cluster.post("/cache/mget", {"keys": ["a", "d"]}, "node2"))["items"]
    assert [(item["source"], item["state"]) for item in read] == [("fill", "S"), ("local", "M")]
    for node in NODES:
        read = (await cluster.post("/cache/mget", {"keys": ["a", "b", "c", "d"]}, node))["items"]
        assert [item["val"] for item in read] == ["a", None, "c", [1]]


@pytest.mark.parametrize("versions", [{"if_versions": {"a": 9}}, {"items": items("a", if_version=9)}])
async def test_version_mismatch_changes_nothing(cluster, versions):
    await cluster.post("/cache/put", {"key": "a", "val": 1})

    refused = await cluster.post("/cache/commit", {"delete": ["b"], "items": items("c")} | versions, status=409)

    assert (refused["reason"], refused["key"], refused["version"]) == ("version_mismatch", "a", 1)
    assert [line["version"] for line in (await cluster.get("/cache/lines"))["lines"]] == [1]


async def test_compare_only_commit_succeeds_and_is_replayed(cluster):
    headers = {"Idempotency-Key": "k"}

    answer = await cluster.post("/cache/commit", {"if_versions": {"a": 0}}, headers=headers)
    again = await cluster.post("/cache/commit", {"if_versions": {"a": 0}}, "node2", headers=headers)

    assert answer == {"ok": True, "version": 1, "state": "I", "deleted": 0}
    assert again == {**answer, "replayed": True}


async def test_maximum_number_of_keys_can_all_be_compared(cluster):
    body = {"items": [{"key": key, "val": 1, "if_version": 0} for key in KEYS[1:]]}

    assert (await cluster.post("/cache/commit", body))["ok"]
