"""Tests the hit ratio of a node's bounded local cache."""

import pytest

from bench.costs.hit_ratio import RATIO_MIN, ideal, ours, trace
from mufakat_server.common.parsers import CACHE_POLICIES


@pytest.mark.parametrize("policy", CACHE_POLICIES)
def test_cache_for_a_tenth_of_the_keys_hits_as_often_as_an_ideal_lru(policy):
    """The keys follow Zipf(1.0). TinyLFU must beat the ideal LRU. `make bench-hit-ratio` runs a longer trace."""
    keys = trace(seed=2, requests=80_000)

    found, wanted = ours(keys, policy), ideal(keys)

    assert found >= (RATIO_MIN if policy == "lru" else 1.03) * wanted
