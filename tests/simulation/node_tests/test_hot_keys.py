"""Tests on simulated nodes that reads without a log entry protect a key from eviction, at a bounded cost."""

import pytest

from mufakat_server.services.cache.local import uses
from tests.simulation.fixtures.cache_world import cache_group
from tests.simulation.fixtures.redis_world import NODES

pytestmark = pytest.mark.long

LINES_MAX = 200

READS = {
    "get at the leader": lambda group: group.post("n1", "/cache/get", key="hot"),
    "mget at a follower": lambda group: group.post("n2", "/cache/mget", keys=["hot", "missing"]),
    "stale read": lambda group: group.post("n2", "/cache/get", key="hot", stale_ok=True),
    "GET": lambda group: group.redis("n2", ("GET", "hot")),
    "reading script": lambda group: group.redis("n2", ("EVAL_RO", "return redis.call('get', 'hot')", 0)),
    "writing command": lambda group: group.redis("n2", ("COPY", "hot", "copy", "REPLACE")),
}


@pytest.fixture
def group():
    with cache_group(sharing_reads_min=4) as group:
        group.post("n1", "/admin/limits", group="cache", limits={"lines_max": LINES_MAX})
        yield group


def keys(first, count):
    return [f"{number:04}" for number in range(first, first + count)]


@pytest.mark.parametrize("read", READS.values(), ids=READS)
def test_key_that_is_read_outlives_newer_keys(group, read):
    group.put_all(["hot"])

    for first in range(0, 3 * LINES_MAX, 20):
        read(group)
        group.put_all(keys(first, 20))
        group.world.sleep(0.06)

    for node in NODES:
        kept = {*group.replica(node).machine.inner.store.keys}
        assert len(kept) == LINES_MAX
        assert kept >= {"hot", *keys(2 * LINES_MAX + 2, LINES_MAX - 2)}


def test_read_is_reported_only_when_the_cache_is_nearly_full(group):
    group.put_all(keys(0, 170))
    index = group.replica().applied_index()
    group.redis("n1", ("GET", "0000"))
    group.world.sleep(1)
    assert group.replica().applied_index() == index

    group.put_all(keys(170, 30))
    group.world.sleep(0.3)
    group.put_all(["new"])

    assert group.redis("n1", ("MGET", "0000", "0001")) == [[b"1", None]]


def test_reads_of_all_keys_report_no_more_than_the_credit(group, monkeypatch):
    monkeypatch.setattr(uses, "CREDIT_PER_PULSE", 5)
    group.put_all(keys(0, LINES_MAX))
    reported = []

    for _ in range(6):
        index = group.replica().applied_index()
        group.redis("n1", ("MGET", *keys(0, LINES_MAX)))
        group.world.sleep(0.25)
        reported.append(sum(line.touched > index for line in group.store.lines.unpinned()))

    assert reported[0] == LINES_MAX
    assert 0 < sum(reported[1:]) <= 6 * 5


@pytest.mark.parametrize(("evicted_first", "is_reported"), [(20, False), (2, True)])
def test_permanent_key_is_reported_only_if_few_other_keys_are_left(group, evicted_first, is_reported):
    group.post("n1", "/cache/set_eviction", policy="volatile-first")
    group.redis("n1", ("MSET", *[word for key in keys(0, 180) for word in (key, 1)]))
    group.put_all(keys(180, evicted_first))
    group.world.sleep(0.3)

    group.redis("n1", ("GET", "0000"))
    group.world.sleep(0.3)

    line = group.store.line("0000")
    assert (line.touched > line.version) == is_reported
