"""Pages that begin with the most of something, while the numbers change."""

import random

import pytest

from mufakat_server.common.api_error import ApiError
from mufakat_server.services.api.ranking import BEGINNING, first_behind, place_of, written


async def all_pages(numbers: dict[str, int], limit: int, change=lambda: None) -> list[str]:
    """The names of all pages, each begun where the one before said."""
    shown: list[str] = []
    after = BEGINNING
    while True:
        places = [(-number, name) for name, number in numbers.items()]
        slices = (places[begin : begin + 3] for begin in range(0, len(places), 3))
        first = await first_behind(after, slices, limit + 1)
        shown += [name for _, name in first[:limit]]
        if len(first) <= limit:
            return shown
        after = place_of(written(first[limit - 1]))
        change()


@pytest.mark.parametrize("seed", range(5))
async def test_pages_show_everything_once_the_most_first(seed):
    """Where several have the same number, in the order of their names."""
    rng = random.Random(seed)
    numbers = {f"{rng.randrange(10)}.{each}": rng.randrange(4) for each in range(40)}

    for limit in (1, 7, 40):
        shown = await all_pages(numbers, limit)
        assert shown == sorted(numbers, key=lambda name: (-numbers[name], name))


@pytest.mark.parametrize("seed", range(5))
async def test_what_keeps_its_number_is_shown_once_whatever_others_do(seed):
    """A page goes on although the last row of the one before has moved, or is gone."""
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
def test_an_address_that_no_page_gave_is_refused(text):
    with pytest.raises(ApiError, match="`after`"):
        place_of(text)
