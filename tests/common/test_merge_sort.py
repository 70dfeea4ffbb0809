"""Compares `sorted_in_parts` with `sorted`."""

from itertools import chain
from operator import neg
from random import Random

import pytest

from mufakat_server.common.structures import merge_sort
from mufakat_server.common.structures.merge_sort import sorted_in_parts

RUN_MAX, SAMPLE_STEP = 64, 4


@pytest.mark.parametrize("key", [None, neg])
@pytest.mark.parametrize("disorder", [0, 10, 10_000])
@pytest.mark.parametrize("count", [0, 1, RUN_MAX, RUN_MAX + 1, 2_000])
def test_parts_are_sorted_and_short(monkeypatch, count, disorder, key):
    monkeypatch.setattr(merge_sort, "RUN_MAX", RUN_MAX)
    monkeypatch.setattr(merge_sort, "SAMPLE_STEP", SAMPLE_STEP)
    chance = Random(count)
    items = sorted(range(count), key=lambda item: item + disorder * chance.random())

    parts = list(sorted_in_parts(items, key=key))

    assert list(chain.from_iterable(parts)) == sorted(items, key=key)
    assert all(0 < len(part) <= 2 * RUN_MAX for part in parts)
