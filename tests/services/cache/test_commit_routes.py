"""Tests `cache.commit`, which applies several changes atomically if the given versions still match."""

import pytest

from mufakat_server.services.cache.replicated.commands import KEYS_MAX, Commit
from mufakat_server.services.replicated.versions import RaiseVersion
from tests.services.cache.tools import NODES


@pytest.fixture
def upgraded(cluster):
    """A cluster that is upgraded to support `Commit`."""
    cluster.log.apply(RaiseVersion(Commit.SINCE))
    return cluster


def items(*keys: str, **more: int) -> list[dict[str, object]]:
    return [{"key": key, "val": key, **more} for key in keys]


async def test_many_changes_are_one_entry_and_every_node_shows_them(upgraded):
    await upgraded.post("/cache/mput", {"items": items("a", "b", "c")})
    for node in NODES:
        await upgraded.post("/cache/mget", {"keys": ["a", "b", "c"]}, node)
    index = upgraded.log.index
    changes = {"items": [{"key": "d", "val": [1], "ttl": 5}], "delete": ["b", "gone"]}

    answer = await upgraded.post("/cache/commit", changes | {"if_versions": {"a": 2, "gone": 0}}, "node2")

    assert answer == {"ok": True, "version": upgraded.log.index, "state": "M", "deleted": 1}
    assert upgraded.log.index == index + 1
    for node in ("node2", *NODES):
        read = (await upgraded.post("/cache/mget", {"keys": ["a", "b", "c", "d"]}, node))["items"]
        assert [item["val"] for item in read] == ["a", None, "c", [1]]


async def test_writer_serves_only_the_written_keys_from_memory(upgraded):
    """The commit does not allow the node to serve keys that it only compared."""
    await upgraded.post("/cache/put", {"key": "a", "val": 1}, "node2")

    await upgraded.post("/cache/commit", {"if_versions": {"a": 2}, "items": items("b")})

    read = (await upgraded.post("/cache/mget", {"keys": ["a", "b"]}))["items"]
    assert [(item["source"], item["state"]) for item in read] == [("fill", "S"), ("local", "M")]


@pytest.mark.parametrize("versions", [{"if_versions": {"a": 9}}, {"items": items("a", if_version=9)}])
async def test_version_mismatch_changes_nothing(upgraded, versions):
    await upgraded.post("/cache/put", {"key": "a", "val": 1})

    refused = await upgraded.post("/cache/commit", {"delete": ["b"], "items": items("c")} | versions, status=409)

    assert (refused["reason"], refused["key"], refused["version"]) == ("version_mismatch", "a", 2)
    assert [line["version"] for line in (await upgraded.get("/cache/lines"))["lines"]] == [2]


async def test_commit_is_rejected_until_all_nodes_are_upgraded(cluster):
    refused = await cluster.post("/cache/commit", {"items": items("a")}, status=503)

    assert refused["reason"] == "not_ready"


async def test_compare_only_commit_succeeds_and_is_replayed(upgraded):
    headers = {"Idempotency-Key": "k"}

    answer = await upgraded.post("/cache/commit", {"if_versions": {"a": 0}}, headers=headers)
    again = await upgraded.post("/cache/commit", {"if_versions": {"a": 0}}, "node2", headers=headers)

    assert answer == {"ok": True, "version": 2, "state": "I", "deleted": 0}
    assert again == {**answer, "replayed": True}


KEYS = [f"k{number}" for number in range(KEYS_MAX + 1)]


@pytest.mark.parametrize(
    ("body", "named"),
    [
        ({}, "`if_versions`"),
        ({"items": [], "delete": [], "if_versions": {}}, "`if_versions`"),
        ({"items": items("a", "a")}, "a key twice"),
        ({"items": items("a"), "delete": ["a"]}, "a key twice"),
        ({"delete": ["a", "a"]}, "a key twice"),
        ({"items": items("a", if_version=1), "if_versions": {"a": 2}}, "two versions"),
        ({"items": items("a", lease=1)}, "lease"),
        ({"if_versions": {"a": -1}}, "if_versions"),
        ({"if_versions": {"a\nb": 1}}, "if_versions"),
        ({"if_versions": ["a"]}, "if_versions"),
        ({"delete": [""]}, "delete"),
        ({"delete": KEYS}, "delete"),
        ({"delete": KEYS[:600], "if_versions": dict.fromkeys(KEYS[600:], 1)}, "1001 keys"),
    ],
)
async def test_invalid_commit_is_rejected_with_a_reason(upgraded, body, named):
    refused = await upgraded.post("/cache/commit", body, status=400)

    assert refused["reason"] == "bad_request"
    assert named in refused["detail"]


async def test_maximum_number_of_keys_can_all_be_compared(upgraded):
    body = {"items": [{"key": key, "val": 1, "if_version": 0} for key in KEYS[1:]]}

    assert (await upgraded.post("/cache/commit", body))["ok"]
