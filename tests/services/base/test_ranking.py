"""Tests pagination in descending order of a count, while the counts change between pages."""

import random

import pytest

from mufakat_server.common.api_error import ApiError
from mufakat_server.services.base.api.ranking import BEGINNING, first_after, format_cursor, parse_cursor


async def all_pages(numbers: dict[str, int], limit: int, change=lambda: None) -> list[str]:
    """Follows the cursors through all pages and returns the names. Calls `change` between pages."""
    shown: list[str] = []
    after = BEGINNING
    while True:
        places = [(-number, name) for name, number in numbers.items()]
        slices = (places[begin : begin + 3] for begin in range(0, len(places), 3))
        first = await first_after(after, slices, limit + 1)
        shown += [name for _, name in first[:limit]]
        if len(first) <= limit:
            return shown
        after = parse_cursor(format_cursor(first[limit - 1]))
        change()


@pytest.mark.parametrize("seed", range(5))
async def test_pages_list_each_item_once_in_descending_order(seed):
    """Ties are ordered by name."""
    rng = random.Random(seed)
    numbers = {f"{rng.randrange(10)}.{each}": rng.randrange(4) for each in range(40)}

    for limit in (1, 7, 40):
        shown = await all_pages(numbers, limit)
        assert shown == sorted(numbers, key=lambda name: (-numbers[name], name))


@pytest.mark.parametrize("seed", range(5))
async def test_an_unchanged_item_is_listed_once_while_others_change(seed):
    """A cursor stays valid if the last item of the previous page has moved or was removed."""
    rng = random.Random(seed)
    numbers = {f"{kind}{each}": rng.randrange(9) for each in range(20) for kind in ("quiet", "busy")}

    def change():
        for name in [name for name in numbers if name.startswith("busy")]:
            numbers[name] = rng.randrange(9)
            if rng.random() < 0.1:
                del numbers[name]

    quiet = [name for name in await all_pages(numbers, 3, change) if name.startswith("quiet")]

    assert quiet == sorted(quiet, key=lambda name: (-numbers[name], name))
    assert len(set(quiet)) == len(quiet) == 20


@pytest.mark.parametrize("text", ["mail", "3", "3.", ".mail", "-3.mail", "3,mail", "٣.mail", "9" * 19 + ".mail"])
def test_a_malformed_cursor_is_rejected(text):
    with pytest.raises(ApiError, match="`after`"):
        parse_cursor(text)
