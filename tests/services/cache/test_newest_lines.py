"""Tests which reads count as use if the values differ in size."""

import random
from itertools import accumulate

import pytest

from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.tables import chunked_dict
from mufakat_server.services.cache.replicated.tables.chunked_dict import ChunkedDict
from mufakat_server.services.cache.replicated.tables.newest_lines import NewestLines
from mufakat_server.services.simulation.world import mufakat_world
from tests.monitoring.actions import call


def line_of(key, value, index):
    return Line(key, value, index, index, None, None, None)


@pytest.mark.parametrize("seed", range(5))
def test_the_lines_after_the_horizon_are_within_both_limits(monkeypatch, seed):
    monkeypatch.setattr(chunked_dict, "CHUNK_MAX", 8)
    chance, order, touched = random.Random(seed), ChunkedDict(), {}
    newest = NewestLines(order)
    for index in range(1, 600):
        key = str(int(chance.random() ** 2 * 100))
        order.discard(touched.get(key, 0), key)
        order.add(index, key, line_of(key, bytes(chance.choice([1] * 9 + [1_000])), index))
        touched[key], limits = index, (chance.randrange(80), chance.randrange(8_000))

        lines = order.values()[::-1]
        within = sum(end <= limits[1] for end in accumulate(len(line.value) for line in lines[: limits[0]]))
        exact = lines[within].touched if within < len(lines) else 0
        assert NewestLines(order).horizon(*limits) == exact <= newest.horizon(*limits)


def test_a_repeated_search_reads_no_more_lines_in_a_larger_order(monkeypatch):
    class Counted(bytes):
        reads = 0

        def __len__(self):
            Counted.reads += 1
            return 1

    monkeypatch.setattr(chunked_dict, "CHUNK_MAX", 10)
    reads = []
    for length in (400, 4_000):
        newest = NewestLines(order := ChunkedDict())
        for index in range(1, length + 1):
            order.add(index, str(index), line_of(str(index), Counted(), index))
        newest.horizon(length // 4, length)
        Counted.reads = 0
        assert newest.horizon(length // 4, length) == length - length // 4
        reads.append(Counted.reads)

    assert reads[0] == reads[1]


@pytest.mark.long
@pytest.mark.parametrize(("size", "pause_s"), [(100_000, 0.3), (200_000, 0.01), (900_000, 0.3)])
def test_a_hot_key_outlasts_large_values_that_nobody_reads(size, pause_s):
    with mufakat_world(1, groups=("cache",)) as world:
        call(world, "/admin/limits", group="cache", limits={"bytes_max": 4 << 20})
        call(world, "/cache/mput", items=[{"key": f"small{number}", "val": 1, "ttl": 600} for number in range(200)])
        call(world, "/cache/put", key="hot", val=1, ttl=600)
        for number in range(10_000_000 // size):
            call(world, "/cache/put", key=f"large{number}", val="x" * size, evictable=True)
            world.sleep(pause_s)

            assert call(world, "/cache/get", key="hot")["hit"], number
