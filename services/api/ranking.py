"""Pages of a list in which those come first that have the most of something.

The rule: such a page looks at all that there is, in slices, and others have their turn between them. So each row
stands where it belonged when it was looked at. A page begins behind the place at which the one before ended, whatever
has become of that: only what passes this place meanwhile may be missed or seen twice.
"""

import re
from collections.abc import Iterable

from mufakat_server.common.api_error import bad_request
from mufakat_server.raft.yielding import in_slices

#: Where something stands: a number, the least first, then its name. Where the most comes first, numbers are negative.
Place = tuple[int, str]

#: Before all places.
BEGINNING: Place = (-(1 << 63), "")

_WRITTEN = re.compile(r"([0-9]{1,18})\.(.+)", re.DOTALL)


async def first_behind(after: Place, slices: Iterable[list[Place]], count: int) -> list[Place]:
    """The first `count` of all places behind `after`. Making a slice is to take less than a millisecond."""
    first: list[Place] = []
    async for places in in_slices(slices):
        first += [place for place in places if place > after]
        first.sort()
        del first[count:]
    return first


def written(place: Place) -> str:
    """As `place_of` reads it."""
    return f"{abs(place[0])}.{place[1]}"


def place_of(text: str, *, is_most_first: bool = True) -> Place:
    """Where the page begins whose `after` this is. Raises: ApiError 400 for what is no `next` of such a page."""
    if not text:
        return BEGINNING
    found = _WRITTEN.fullmatch(text)
    if found is None:
        raise bad_request("The parameter `after` must be the `next` of a page with the same `sort`.")
    number = int(found[1])
    return (-number if is_most_first else number), found[2]
