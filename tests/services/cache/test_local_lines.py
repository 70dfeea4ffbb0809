"""Tests that a node's locally cached lines are bounded in number and in bytes under every eviction policy."""

import sys
from collections import OrderedDict
from functools import lru_cache
from random import Random

import pytest

from mufakat_server.common.settings.config import Settings, SettingsError
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache import operations as routes
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.local.lines import LocalLine, LocalLines, make_local_lines
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replicated.commands import Fill, Put
from tests.services.cluster import Replica, SharedLog
from tests.tiers import needs_theine


def held_lines(policy: str, *, lines_max: int = 100, bytes_max: int = 1 << 30) -> LocalLines:
    settings = Settings(cache_policy=policy, cache_lines_max=lines_max, cache_lines_bytes_max=bytes_max)
    return make_local_lines(settings)


def test_lru_matches_the_reference_model():
    chance, held, twin = Random(3), held_lines("lru", lines_max=20, bytes_max=600), OrderedDict()

    for _ in range(2_000):
        key, size = f"k{chance.randrange(60)}", chance.randrange(1, 90)
        what = chance.random()
        if what < 0.2:
            held.drop(key)
            twin.pop(key, None)
        elif what < 0.6 and key in twin:
            held.touch(key)
            twin.move_to_end(key)
        else:
            held.put(key, LocalLine(1, size))
            twin.pop(key, None)
            twin[key] = size
            while len(twin) > 20 or sum(twin.values()) > 600:
                twin.popitem(last=False)

        assert {f"k{number}" for number in range(60) if held.find(f"k{number}")} == set(twin)
        assert held.bytes == sum(twin.values())


@needs_theine
def test_line_and_byte_limits_are_never_exceeded():
    """The byte count also matches the stored lines, and a dropped line is not found."""
    chance, held = Random(4), held_lines("w-tinylfu", lines_max=30, bytes_max=1_500)
    keys = [f"k{number}" for number in range(200)]

    for _ in range(20_000):
        key = keys[int(chance.random() ** 3 * len(keys))]
        granted = held.find(key)
        if chance.random() < 0.05:
            held.drop(key)
            assert held.find(key) is None
        elif granted is not None and chance.random() < 0.9:
            held.touch(key)
        else:
            held.put(key, LocalLine(1, chance.randrange(1, 120)))

        assert len(held) <= 30
        assert held.bytes <= 1_500
    assert len(held) > 10
    assert held.bytes == sum(granted.size for granted in map(held.find, keys) if granted)


@pytest.mark.parametrize("policy", ["lru", pytest.param("w-tinylfu", marks=needs_theine)])
def test_oversized_line_is_not_cached_and_evicts_nothing(policy):
    held = held_lines(policy, bytes_max=2_000)
    held.put("small", LocalLine(1, 100))

    held.put("large", LocalLine(2, 2_001))

    assert held.find("large") is None
    assert held.find("small") is not None


@needs_theine
def test_tinylfu_keeps_hot_keys_during_a_scan():
    held, hot = held_lines("w-tinylfu", lines_max=100), [f"hot{number}" for number in range(50)]
    for key in hot * 20:
        if held.find(key):
            held.touch(key)
        else:
            held.put(key, LocalLine(1, 10))

    for number in range(5_000):
        held.put(f"scan{number}", LocalLine(1, 10))

    assert sum(held.find(key) is not None for key in hot) >= 45


def test_missing_policy_package_raises_an_error_that_names_the_setting(monkeypatch):
    """The error must not be a bare `ImportError`, and LRU must still work."""
    monkeypatch.setitem(sys.modules, "theine_core", None)

    with pytest.raises(SettingsError, match=r"MUFAKAT_CACHE_POLICY.*theine-core"):
        held_lines("w-tinylfu")
    held_lines("lru").put("a", LocalLine(1, 10))


def holder(**settings) -> tuple[SharedLog, Coherence]:
    """Returns the log of a cache group, and the `Coherence` of its node `node1`."""
    log = SharedLog("cache")
    node = Replica("node1", log)
    context = NodeContext(Settings(**settings), Metrics(), "boot", {"cache": node})
    routes.attach(context, node)
    return log, local_cache(context).coherence


@pytest.mark.long
@pytest.mark.parametrize(("policy", "ratio_min"), [("lru", 1), pytest.param("w-tinylfu", 1.03, marks=needs_theine)])
async def test_cache_for_a_tenth_of_the_keys_hits_as_often_as_an_ideal_lru(policy, ratio_min):
    """The keys follow Zipf(1.0). The first 30,000 reads fill the cache and are not counted."""
    log, coherence = holder(cache_policy=policy, cache_lines_max=1_000)
    keys = [f"key-{rank}" for rank in range(1, 10_001)]
    versions = {key: log.apply(Put(key, b"1", "node1"))["node1"]["version"] for key in keys}
    ideal, is_hit = lru_cache(1_000)(str), []

    for key in Random(2).choices(keys, [1 / rank for rank in range(1, len(keys) + 1)], k=80_000):
        if len(is_hit) == 30_000:
            ideal_before = ideal.cache_info().hits
        ideal(key)
        is_hit.append(coherence.may_serve(key) is not None)
        if not is_hit[-1]:
            coherence.grant(key, versions[key])

    assert sum(is_hit[30_000:]) >= ratio_min * (ideal.cache_info().hits - ideal_before) > 30_000


async def test_node_respects_cache_lines_max():
    """An evicted line can be read again with an ordinary fill."""
    log, coherence = holder(cache_lines_max=1)

    for key in ("a", "b"):
        written = log.apply(Put(key, b"1", "node1"))["node1"]
        coherence.grant(key, written["version"])

    assert coherence.may_serve("a") is None
    assert coherence.may_serve("b") is not None
    filled = log.apply(Fill("a", "node1"))["node1"]
    coherence.grant("a", filled["version"])
    assert filled["state"] == "M"
    assert coherence.may_serve("a") is not None
