"""Tests the time buckets that schedule the removal of expired cache lines."""

from hypothesis import given
from hypothesis import strategies as st

from mufakat_server.services.cache.replicated.tables.deadlines import Deadlines, sweep_time_ms

YEAR_MS = 365 * 24 * 3600 * 1000


@given(st.integers(0, 2**50), st.integers(1, YEAR_MS))
def test_bucket_is_due_shortly_after_the_expiry(now_ms, ttl_ms):
    """The bucket is never early, and it is late by at most 16 ms or 1/32 of the TTL."""
    late_ms = sweep_time_ms(now_ms, now_ms + ttl_ms) - (now_ms + ttl_ms)

    assert 0 <= late_ms < max(16, ttl_ms // 32 + 1)


def test_rewriting_a_key_does_not_accumulate_buckets():
    """A heap with lazy deletion would keep one stale item per write."""
    deadlines = Deadlines()

    for step in range(20_000):
        sweep_at = sweep_time_ms(step, step + 1 + step * step % YEAR_MS)
        deadlines.add("key", sweep_at, step)
        deadlines.remove("key", sweep_at, step)

    assert len(deadlines._buckets) == len(deadlines.times) < 2500
