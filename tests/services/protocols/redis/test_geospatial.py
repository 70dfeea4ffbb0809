"""Tests the geospatial commands with replies recorded from Redis 7.4, and a search against a full scan."""

from random import Random

import pytest

from mufakat_server.services.protocols.redis.datatypes.geohash import Area, position_of, score_at
from tests.services.protocols.redis.random_commands import PLACES
from tests.services.protocols.redis.script_tools import set_limits

SICILY = "GEOADD", "g", 13.361389, 38.115556, "Palermo", 15.087269, 37.502669, "Catania"
PALERMO = [b"13.36138933897018433", b"38.11555639549629859"]


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("ZSCORE g Palermo", b"3479099956230698"),
        ("GEOPOS g Palermo missing", [PALERMO, None]),
        ("GEOHASH g Palermo missing", [b"sqc8b49rny0", None]),
        ("GEODIST g Palermo Catania km", b"166.2742"),
        (
            "GEOSEARCH g FROMLONLAT 15 37 BYBOX 400 400 km ASC WITHHASH WITHDIST",
            [[b"Catania", b"56.4413", 3479447370796909], [b"Palermo", b"190.4424", 3479099956230698]],
        ),
        ("GEORADIUSBYMEMBER g Palermo 0 m WITHCOORD", [[b"Palermo", PALERMO]]),
        ("GEORADIUS_RO g 15 37 inf km DESC COUNT 1", [b"Palermo"]),
        ("GEOADD g 0 86 pole", "ERR invalid longitude,latitude pair 0.000000,86.000000"),
    ],
)
async def test_a_command_replies_like_redis(client, other, command, expected):
    await client(*SICILY)

    assert await other(*command.split()) == expected


async def test_a_coordinate_is_a_double_in_resp3_and_a_string_in_a_script(client):
    await client.together(SICILY, ("HELLO", 3))

    assert await client("GEOPOS", "g", "Palermo") == [[*map(float, PALERMO)]]
    assert await client("EVAL", "return redis.call('geopos', 'g', 'Palermo')", 0) == [PALERMO]


async def test_the_edges_of_the_grid_and_any_other_score_have_a_position(client):
    await client.together(("GEOADD", "g", 180, 0, "east"), ("ZADD", "g", -5, "negative", "inf", "infinite"))

    assert await client("GEOPOS", "g", "east", "negative", "infinite") == [
        [b"180", b"0.00000126736058093"],
        [b"180", b"85.0511287799999991"],
        [b"-179.99999731779098511", b"-85.05112751263942528"],
    ]
    assert await client("GEORADIUSBYMEMBER", "g", "east", 1, "km") == [b"east"]


@pytest.mark.parametrize("center", sorted({*PLACES} - {(180, -17)} | {(179.99, -17)}))
@pytest.mark.parametrize("is_box", [False, True])
def test_the_cells_of_a_search_hold_all_matches_and_few_other_points(center, is_box):
    random, area = Random(0), Area(center, 9000, 9000, is_box)
    points = (((center[0] + random.gauss(180, 1)) % 360 - 180, center[1] + random.gauss(0, 0.7)) for _ in range(3000))
    scores, ranges = {*map(score_at, points)}, area.score_ranges()

    read = {score for score in scores if any(start <= score < stop for start, stop in ranges)}

    assert set() < {score for score in scores if area.meters_to(position_of(score)) is not None} <= read
    assert len(read) < len(scores) * 0.6


async def test_only_the_returned_members_count_against_the_limit_of_items(redis, client):
    await client("GEOADD", "g", *(word for number in range(50) for word in (number / 100, 0, number)))
    set_limits(redis, items=10)
    search = "GEOSEARCH", "g", "FROMLONLAT", 0, 0, "BYRADIUS", 100, "km"

    assert "MUFAKAT_CACHE_ITEMS_MAX" in await client(*search)
    assert await client(*search, "COUNT", 2) == [b"0", b"1"]
