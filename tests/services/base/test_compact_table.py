"""Compares `CompactTable` with a list, and its counted size with its real memory."""

import random
import tracemalloc

import pytest

from mufakat_server.services.base.replicated import compact_table
from mufakat_server.services.base.replicated.compact_table import CompactTable


def restored(items) -> CompactTable:
    table = CompactTable()
    for item in items:
        table.restore(*item)
    return table


@pytest.mark.parametrize("collides", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_the_table_and_its_restored_copy_behave_like_a_list(monkeypatch, seed, collides):
    monkeypatch.setattr(compact_table, "CHUNK_BYTES", 200)
    monkeypatch.setattr(compact_table, "BUCKETS", 4)
    if collides:
        # All hashes start with zeros, which also occur in the middle of the index entries.
        monkeypatch.setattr(compact_table, "_hash", lambda key: int(key).to_bytes(16))
    rng, table, copy, model = random.Random(seed), CompactTable(), CompactTable(), []
    for now in range(1500):
        key, value = str(rng.randrange(30)), rng.randbytes(rng.choice((0, 8, 8, 300)))
        until = now - rng.choice((0, *[60] * 50))
        model = [each for each in [*model, (key, now, value)] if each[1] > until]
        for each in (table, copy):
            size = each.bytes + each.growth(1, len(value))
            each.append(key, now, value)
            assert each.bytes == size
            each.remove_until(until, 100)

        key = str(rng.randrange(30))
        assert table.get(key) == copy.get(key) == next((each[1:] for each in model[::-1] if each[0] == key), None)
        assert (table.snapshot(), table.bytes, table.count) == (copy.snapshot(), copy.bytes, len(model))
        if rng.random() < 0.05:
            copy = restored(table.snapshot())


def test_later_changes_do_not_affect_a_snapshot():
    table = CompactTable()
    table.append("a", 1, b"x")
    items = table.snapshot()
    table.append("b", 2, b"y")
    table.remove_oldest()

    assert (restored(items).get("a"), restored(items).get("b")) == ((1, b"x"), None)


@pytest.mark.long
@pytest.mark.parametrize("count", [1_000, 40_000])
def test_the_counted_size_covers_the_real_memory(count):
    tracemalloc.start()
    table = CompactTable()
    for number in range(count):
        table.append(str(number), number, bytes(8))
    real = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()

    assert 0.6 * table.bytes < real < table.bytes
