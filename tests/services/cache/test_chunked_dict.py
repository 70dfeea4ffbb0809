"""Compares `ChunkedDict`, an insertion-ordered collection that is split into pieces, with a dict."""

import random
from itertools import pairwise

import pytest

from mufakat_server.services.cache.replicated.directory import Directories
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.tables import chunked_dict as long_order
from mufakat_server.services.cache.replicated.tables.chunked_dict import (
    ChunkedDict,
    add_key,
    add_keys,
    discard_key,
    pop_last_key,
)
from mufakat_server.services.cache.replicated.tables.lru_order import RecentLines


@pytest.fixture(autouse=True)
def short_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_order, "CHUNK_MAX", 4)


@pytest.mark.parametrize("seed", range(3))
def test_random_operations_match_a_dict(seed: int):
    """Keys are added singly or many at one index, and are removed from any position."""
    rng = random.Random(seed)
    order: ChunkedDict[int] = ChunkedDict()
    twin: dict[str, int] = {}
    for index in range(1, 600):
        for number in range(rng.choice((0, 1, 1, 9))):
            key = f"{index}-{number}"
            order.add(index, key, index)
            twin[key] = index
        for _ in range(rng.choice((0, 1, 3))):
            if twin:
                key = rng.choice((next(iter(twin)), rng.choice(list(twin))))
                order.discard(twin.pop(key), key)
                order.discard(index, key)
        if twin and rng.random() < 0.1:
            assert order.pop_last() == twin.popitem()[0]
        assert (list(order), order.values(), len(order)) == (list(twin), list(twin.values()), len(twin))
        assert not twin or order.first() == next(iter(twin.values()))


@pytest.mark.parametrize("seed", range(3))
def test_recent_lines_are_in_the_order_of_their_last_use(seed: int):
    rng = random.Random(seed)
    lines, twin = RecentLines(), {}
    nobody = Directories().empty
    for index in range(1, 600):
        key = f"{rng.randrange(40)}"
        before = twin.pop(key, None)
        assert before is None or lines[key] is before
        if before is None or rng.random() < 0.8:
            twin[key] = Line(key, b"1", index, index, None, None, nobody, category=rng.randrange(3))
            lines.put(twin[key], before)
        else:
            lines.remove(before)
        assert (list(lines.unpinned()), lines.length) == (list(twin.values()), len(twin))


def test_number_of_pieces_stays_small():
    """When most keys are removed, the few survivors must not keep one piece each."""
    order: ChunkedDict[None] = ChunkedDict()
    for index in range(1, 10_000):
        order.add(index, f"{index}", None)
        if index > 8 and (index - 8) % 100:
            order.discard(index - 8, f"{index - 8}")

    assert len(order) == 99 + 8
    assert len(order._chunks) < 2 * len(order) / long_order.CHUNK_MAX + 3


def test_small_set_grows_into_a_long_order():
    texts: long_order.KeySet = {}
    for index in range(1, 10):
        texts = add_key(texts, index, f"{index}")
    assert isinstance(texts, ChunkedDict)

    discard_key(texts, 2, "2")
    assert pop_last_key(texts) == "9"
    assert list(texts) == ["1", "3", "4", "5", "6", "7", "8"]


@pytest.mark.parametrize("seed", range(10))
def test_keys_that_were_added_in_bulk_can_be_removed_by_their_index(seed: int):
    """The batches and the pieces may both end among the keys of one index."""
    rng = random.Random(seed)
    indexes = sorted(rng.choices(range(30), k=60))
    keys = [f"{number}" for number in range(60)]
    texts: long_order.KeySet = {}
    for start, end in pairwise([0, *sorted(rng.sample(range(1, 60), 12)), 60]):
        texts = add_keys(texts, indexes[start:end], keys[start:end])
    assert len(texts._chunks) > 5

    for number in rng.sample(range(60), 60):
        assert (list(texts), len(texts)) == (keys, len(keys))
        discard_key(texts, indexes[number], f"{number}")
        keys.remove(f"{number}")
