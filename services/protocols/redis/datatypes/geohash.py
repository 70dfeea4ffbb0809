"""Converts between positions on the earth and the scores of a sorted set, and finds the cells near an area.

A grid of level n divides the longitudes and the latitudes into 2**n parts each. The number of a cell interleaves the
bits of its column and its row. A score is the number of a cell of level 26, so a larger cell is a range of scores.
The constants and the order of the floating-point operations are those of Redis, which gives equal results.
"""

from dataclasses import dataclass
from math import asin, cos, degrees, hypot, radians, sin, sqrt

#: Longitude and latitude, in degrees.
Position = tuple[float, float]

LONGITUDE_MAX, LATITUDE_MAX = 180.0, 85.05112878
_LEVEL_MAX = 26
_EARTH_RADIUS_METERS, _HALF_EQUATOR_METERS = 6372797.560856, 20037726.37
_ALPHABET = b"0123456789bcdefghjkmnpqrstuvwxyz"
#: A cell and its neighbours as (east, north). This is the order of an unsorted reply.
_NEIGHBOURS = ((0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1))


def _part(angle: float, limit: float, level: int) -> int:
    """Returns the column of a longitude or the row of a latitude."""
    return int((angle + limit) / (2 * limit) * (1 << level))


def _edge(part: int, limit: float, level: int) -> float:
    """Returns the lowest angle of a column or row."""
    return part / (1 << level) * (2 * limit) - limit


def _middle(part: int, limit: float) -> float:
    return min((_edge(part, limit, _LEVEL_MAX) + _edge(part + 1, limit, _LEVEL_MAX)) / 2, limit)


def _cell(column: int, row: int) -> int:
    # Reading binary digits in base 4 puts a zero bit between them.
    return int(f"{column:b}", 4) << 1 | int(f"{row:b}", 4)


def score_at(position: Position, latitude_max: float = LATITUDE_MAX) -> int:
    return _cell(_part(position[0], LONGITUDE_MAX, _LEVEL_MAX), _part(position[1], latitude_max, _LEVEL_MAX))


def position_of(score: float) -> Position:
    """Returns the middle of a score's cell. `ZADD` can store any score, so each one has some position."""
    bits = f"{int(score) % (1 << 64) if abs(score) < 1 << 64 else 0:064b}"
    return _middle(int(bits[::2], 2), LONGITUDE_MAX), _middle(int(bits[1::2], 2), LATITUDE_MAX)


def standard_text(position: Position) -> bytes:
    """Returns the standard geohash, whose grid reaches the poles. The 52 bits fill only 10 of the 11 characters."""
    cell = score_at(position, 90.0)
    return bytes(_ALPHABET[cell >> shift & 31] for shift in range(47, 0, -5)) + b"0"


def meters_between(first: Position, second: Position) -> float:
    """Returns the distance on a sphere, by the haversine formula."""
    latitude, other = radians(first[1]), radians(second[1])
    across = sin((radians(second[0]) - radians(first[0])) / 2)
    if not across:
        return _EARTH_RADIUS_METERS * abs(other - latitude)
    along = sin((other - latitude) / 2)
    haversine = along * along + cos(latitude) * cos(other) * across * across
    return 2 * _EARTH_RADIUS_METERS * asin(sqrt(min(haversine, 1)))


@dataclass(frozen=True, slots=True)
class Area:
    """A box or a circle. For a circle, both lengths are the radius."""

    center: Position
    half_width_meters: float
    half_height_meters: float
    is_box: bool

    def meters_to(self, position: Position) -> float | None:
        """Returns the distance from the center, or None if the position is outside the area."""
        if not self.is_box:
            meters = meters_between(self.center, position)
            return meters if meters <= self.half_width_meters else None
        corner = self.center[0], position[1]
        if meters_between(self.center, corner) > self.half_height_meters:
            return None
        is_inside = meters_between(position, corner) <= self.half_width_meters
        return meters_between(self.center, position) if is_inside else None

    def score_ranges(self) -> list[tuple[int, int]]:
        """Returns `(start, stop)` for the scores of at most nine cells that together cover the area."""
        level = self._level()
        if level > 1 and any(self._exceeds(level, 1)):
            level -= 1
        west, east, south, north = self._exceeds(level, 0) if level > 1 else (True,) * 4
        (column, row), parts, shift = self._center_cell(level), 1 << level, 2 * (_LEVEL_MAX - level)
        cells = (
            _cell((column + right) % parts if right else column, (row + up) % parts if up else row)
            for right, up in _NEIGHBOURS
            if (west, True, east)[right + 1] and (south, True, north)[up + 1]
        )
        return [(cell << shift, cell + 1 << shift) for cell in dict.fromkeys(cells)]

    def _level(self) -> int:
        """Returns a level whose cells are usually larger than the area."""
        reach = hypot(self.half_width_meters, self.half_height_meters) if self.is_box else self.half_width_meters
        # Cells are narrower near the poles.
        level = -1 - (abs(self.center[1]) > 66) - (abs(self.center[1]) > 80)
        while reach < _HALF_EQUATOR_METERS and level < _LEVEL_MAX:
            reach, level = 2 * reach, level + 1
        return max(level, 1)

    def _center_cell(self, level: int) -> tuple[int, int]:
        return _part(self.center[0], LONGITUDE_MAX, level), _part(self.center[1], LATITUDE_MAX, level)

    def _exceeds(self, level: int, margin: int) -> tuple[bool, ...]:
        """Returns whether the area reaches more than `margin` cells beyond the cell of its center, to the west, east,
        south and north."""
        (longitude, latitude), (column, row) = self.center, self._center_cell(level)
        height = degrees(self.half_height_meters / _EARTH_RADIUS_METERS)
        # The area spans the most longitudes at the edge that is nearer to a pole.
        width = degrees(self.half_width_meters / _EARTH_RADIUS_METERS / cos(radians(abs(latitude) + height)))
        # A margin that leaves the grid continues at its other end, and so counts as exceeded.
        parts = 1 << level
        return (
            longitude - width <= _edge((column - margin) % parts, LONGITUDE_MAX, level),
            longitude + width >= _edge((column + margin) % parts + 1, LONGITUDE_MAX, level),
            latitude - height <= _edge((row - margin) % parts, LATITUDE_MAX, level),
            latitude + height >= _edge((row + margin) % parts + 1, LATITUDE_MAX, level),
        )
