"""Tests that Redis clients can continue to work with the keys that a release stored (`redis_data`)."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.simulation.world import World, open_world
from tests.released import since
from tests.released.data.opening import ROOT, asked, opened, redis_replies, unpacked, versions
from tests.released.data.store import VARIANTS

pytestmark = pytest.mark.long


def archives_of(*releases: str) -> pytest.MarkDecorator:
    names = [f"{release}-{variant}" for release in releases for variant in VARIANTS]
    return pytest.mark.parametrize("world", names, indirect=True)


@pytest.fixture
def world(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[World]:
    state = unpacked(ROOT / f"{request.param}.tar.xz", tmp_path)
    world = opened(tmp_path, state["wall_us"])
    with open_world(world):
        world.until(lambda: versions(world) == {KNOWN}, 10, "all groups use the newest log version")
        yield world
        assert world.failures == []


@archives_of(*since("b5d9ecf4"))
@pytest.mark.nightly_except("*-snapshot")
def test_writes_find_the_stored_elements(world: World) -> None:
    expected = {
        "HINCRBY large:hash f599 1": 600,
        "SADD large:set 299 300 301": 1,
        "ZINCRBY large:zset -1000 m300": "-699.5",
        "ZPOPMIN large:zset": ["m300", "-699.5"],
        "LMOVE large:list list LEFT LEFT": "10",
        "SETBIT bitmap 70000 0": 1,
        "XREADGROUP GROUP workers ben STREAMS stream 0": [["stream", [["3-0", ["d", "4"]]]]],
        "XREADGROUP GROUP workers ben STREAMS stream >": [["stream", [["4-0", ["e", "5"]]]]],
        "XACK stream workers 1-1 2-0 3-0": 2,
        "XADD stream 5-* g 7": "5-1",
        "SET lock other NX EX 60": None,
    }

    assert expected == dict(zip(expected, redis_replies(world, expected), strict=True))


@archives_of(*since("8ce8e026"))
@pytest.mark.nightly_except("*-snapshot")
def test_stored_key_tags_and_field_expiries_still_work(world: World) -> None:
    expected = {
        "SET source:extended 1": "OK",
        "GET extended": None,
        "HPERSIST timed FIELDS 2 a c": [1, -1],
        "PFADD visitors ann": 0,
    }

    assert expected == dict(zip(expected, redis_replies(world, expected), strict=True))


@archives_of("b5d9ecf4")
def test_pinned_keys_are_still_not_evicted(world: World) -> None:
    assert asked(world, "/admin/limits", {"group": "cache", "limits": {"lines_max": 60}})["ok"]

    for each in range(60):
        assert asked(world, "/cache/put", {"key": f"copy{each}", "val": 1, "evictable": True})["ok"]
    assert redis_replies(world, ["EXISTS string code lock jobs:id hash", "EXISTS copy0"]) == [5, 0]

    assert asked(world, "/cache/set_eviction", {"policy": "volatile-first"})["ok"]
    for each in range(60):
        assert asked(world, "/cache/put", {"key": f"new{each}", "val": 1})["ok"]

    assert [[None, None, "owner", "1"], 3] == redis_replies(world, ["MGET string code lock jobs:id", "HLEN hash"])


@archives_of(*since("b5d9ecf4"))
@pytest.mark.nightly_except("*-snapshot")
def test_subscribers_of_the_killed_nodes_are_removed(world: World) -> None:
    def tables() -> list[object]:
        return [node.context.nodes["cache"].machine.inner.store.subscriptions.tables for node in world.nodes.values()]

    world.until(lambda: not any(tables()), 30, "the stored subscriptions are removed")

    assert [0, 0] == redis_replies(world, ["PUBLISH news halo", "PUBSUB NUMPAT"])
