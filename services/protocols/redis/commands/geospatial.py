"""Implements the Redis geospatial commands. They store positions as the scores of a sorted set."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from ..datatypes.containers import count_elements
from ..datatypes.geohash import (
    LATITUDE_MAX,
    LONGITUDE_MAX,
    Area,
    Position,
    meters_between,
    position_of,
    score_at,
    standard_text,
)
from ..resp.errors import syntax_error, text_of
from ..resp.numbers import check_option_count, double, integer
from ..resp.replies import NO_ARRAY, Coordinate, RedisError
from ..staging.changes import StagedChanges
from ..staging.pacing import ordered, paced
from ..table import TWO_KEYS, Arguments, data
from .sorted_sets import SortedSet, store_scored, zadd

#: The steps for converting one position and computing with it.
_POSITION_STEPS = 60
_UNIT_METERS = {b"M": 1.0, b"KM": 1000.0, b"FT": 0.3048, b"MI": 1609.34}
_DETAILS = frozenset({b"WITHDIST", b"WITHHASH", b"WITHCOORD"})
#: The options of all searches, of `GEOSEARCH`, and of `GEORADIUS`, with the number of their values.
_OPTIONS = dict.fromkeys((*_DETAILS, b"ANY", b"ASC", b"DESC"), 0) | {b"COUNT": 1}
_AREA_OPTIONS = {b"FROMMEMBER": 1, b"FROMLONLAT": 2, b"BYRADIUS": 2, b"BYBOX": 3}
_STORE_OPTIONS = {b"STORE": 1, b"STOREDIST": 1}
_CENTERS, _SHAPES = {b"FROMMEMBER", b"FROMLONLAT"}, {b"BYRADIUS", b"BYBOX"}

#: The distance in meters, the score and the member.
_Match = tuple[float, float, bytes]


def _position(words: Arguments) -> Position:
    longitude, latitude = double(words[0]), double(words[1])
    if abs(longitude) > LONGITUDE_MAX or abs(latitude) > LATITUDE_MAX:
        raise RedisError(f"ERR invalid longitude,latitude pair {longitude:f},{latitude:f}")
    return longitude, latitude


def _unit_meters(word: bytes) -> float:
    if word.upper() not in _UNIT_METERS:
        raise RedisError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return _UNIT_METERS[word.upper()]


def _positions(staged: StagedChanges, key: bytes, members: Arguments) -> Iterator[Position | None]:
    count_elements(staged, len(members))
    for score in SortedSet(staged, key).scores(members):
        staged.spend(_POSITION_STEPS)
        yield None if score is None else position_of(score)


@data("geoadd", -5, writes=True)
def geoadd(staged: StagedChanges, arguments: Arguments) -> Any:
    first = 2
    while first < len(arguments) and arguments[first].upper() in (b"NX", b"XX", b"CH"):
        check_option_count(first)
        first += 1
    words = arguments[:first]
    if (len(arguments) - first) % 3 or {b"NX", b"XX"} <= {word.upper() for word in words[2:]}:
        raise syntax_error()
    for at in range(first, len(arguments), 3):
        staged.spend(_POSITION_STEPS)
        words += b"%d" % score_at(_position(arguments[at : at + 2])), arguments[at + 2]
    return zadd(staged, words)


@data("geopos", -2)
def geopos(staged: StagedChanges, arguments: Arguments) -> Any:
    positions = _positions(staged, arguments[1], arguments[2:])
    return [[*map(Coordinate, each)] if each else NO_ARRAY for each in positions]


@data("geohash", -2)
def geohash(staged: StagedChanges, arguments: Arguments) -> Any:
    return [standard_text(each) if each else None for each in _positions(staged, arguments[1], arguments[2:])]


@data("geodist", -4)
def geodist(staged: StagedChanges, arguments: Arguments) -> Any:
    if len(arguments) > 5:
        raise syntax_error()
    unit_meters = _unit_meters(arguments[4]) if len(arguments) == 5 else 1
    first, second = _positions(staged, arguments[1], arguments[2:4])
    return b"%.4f" % (meters_between(first, second) / unit_meters) if first and second else None


@dataclass(slots=True)
class _Search:
    """The options of a search in one sorted set."""

    found: SortedSet
    destination: bytes | None = None
    #: The names of the options.
    given: set[bytes] = field(default_factory=set)
    center: Position = (0, 0)
    #: Half of the width and half of the height.
    reach_meters: tuple[float, float] = (0, 0)
    unit_meters: float = 1
    count: int | None = None

    def parse(self, words: Arguments, allowed: dict[bytes, int]) -> None:
        check_option_count(len(words))
        rest = iter(words)
        for name in map(bytes.upper, rest):
            values = [*islice(rest, allowed.get(name, 0))]
            if len(values) != allowed.get(name) or any(each <= {name, *self.given} for each in (_CENTERS, _SHAPES)):
                raise syntax_error()
            self.set_option(name, values)

    def set_option(self, name: bytes, values: Arguments) -> None:
        self.found.staged.spend(_POSITION_STEPS)
        self.given.add(name)
        match name:
            case b"ASC":
                self.given.discard(b"DESC")
            case b"COUNT":
                self.count = integer(values[0])
                if self.count <= 0:
                    raise RedisError("ERR COUNT must be > 0")
            case b"STORE":
                self.destination = values[0]
                self.given.discard(b"STOREDIST")
            case b"STOREDIST" if values:
                self.destination = values[0]
            case b"FROMLONLAT":
                self.center = _position(values)
            case b"FROMMEMBER" if self.found.size:
                if (score := self.found.score(values[0])) is None:
                    raise RedisError("ERR could not decode requested zset member")
                self.center = position_of(score)
            case b"BYRADIUS":
                if (radius := double(values[0], "need numeric radius")) < 0:
                    raise RedisError("ERR radius cannot be negative")
                self.unit_meters = _unit_meters(values[1])
                self.reach_meters = (radius * self.unit_meters,) * 2
            case b"BYBOX":
                width, height = double(values[0], "need numeric width"), double(values[1], "need numeric height")
                if width < 0 or height < 0:
                    raise RedisError("ERR height or width cannot be negative")
                self.unit_meters = _unit_meters(values[2])
                self.reach_meters = width * self.unit_meters / 2, height * self.unit_meters / 2

    def run(self) -> Any:
        staged, given = self.found.staged, self.given
        if b"ANY" in given and not self.count:
            raise RedisError("ERR the ANY argument requires COUNT argument")
        matches = [*islice(self._matches(), self.count if b"ANY" in given else None)]
        if given & {b"ASC", b"DESC"} or (self.count and b"ANY" not in given):
            matches = ordered(staged, matches)[:: -1 if b"DESC" in given else 1][: self.count]
        count_elements(staged, len(matches))
        staged.spend_bytes(sum(len(member) for _, _, member in paced(staged, matches)))
        if self.destination is None:
            return [*map(self._reply, paced(staged, matches))]
        has_distances = b"STOREDIST" in given
        rows = ((member, meters / self.unit_meters if has_distances else score) for meters, score, member in matches)
        return store_scored(staged, self.destination, rows)

    def _matches(self) -> Iterator[_Match]:
        found, area = self.found, Area(self.center, *self.reach_meters, is_box=b"BYBOX" in self.given)
        for start, stop in area.score_ranges():
            for member, score in found.each_scored(found.rank_of(start), found.rank_of(stop)):
                found.staged.spend(_POSITION_STEPS)
                if (meters := area.meters_to(position_of(score))) is not None:
                    yield meters, score, member

    def _reply(self, match: _Match) -> Any:
        meters, score, member = match
        if self.given.isdisjoint(_DETAILS):
            return member
        self.found.staged.spend(_POSITION_STEPS)
        details = {
            b"WITHDIST": b"%.4f" % (meters / self.unit_meters),
            b"WITHHASH": int(score),
            b"WITHCOORD": [*map(Coordinate, position_of(score))],
        }
        return [member, *(detail for name, detail in details.items() if name in self.given)]

    def check_destination(self, subject: str) -> None:
        if self.destination is not None and self.given & _DETAILS:
            raise RedisError(f"ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")


@data("geosearch", -7)
@data("geosearchstore", -8, TWO_KEYS, writes=True)
def geosearch(staged: StagedChanges, arguments: Arguments) -> Any:
    stores = arguments[0].upper() == b"GEOSEARCHSTORE"
    search = _Search(SortedSet(staged, arguments[1 + stores]), arguments[1] if stores else None)
    search.parse(arguments[2 + stores :], _OPTIONS | _AREA_OPTIONS | ({b"STOREDIST": 0} if stores else {}))
    search.check_destination("GEOSEARCHSTORE")
    for names, text in ((_CENTERS, "FROMMEMBER or FROMLONLAT"), (_SHAPES, "BYRADIUS and BYBOX")):
        if not names & search.given:
            raise RedisError(f"ERR exactly one of {text} can be specified for {text_of(arguments[0])}")
    return search.run()


@data("georadius", -6, writes=True)
@data("georadius_ro", -6)
@data("georadiusbymember", -5, writes=True)
@data("georadiusbymember_ro", -5)
def georadius(staged: StagedChanges, arguments: Arguments) -> Any:
    name, search = arguments[0].upper(), _Search(SortedSet(staged, arguments[1]))
    center, radius_at = (b"FROMMEMBER", 3) if b"MEMBER" in name else (b"FROMLONLAT", 4)
    # Redis checks neither the member nor the radius if the key is missing.
    if search.found.size or center == b"FROMLONLAT":
        search.set_option(center, arguments[2:radius_at])
        search.set_option(b"BYRADIUS", arguments[radius_at : radius_at + 2])
    search.parse(arguments[radius_at + 2 :], _OPTIONS if name.endswith(b"_RO") else _OPTIONS | _STORE_OPTIONS)
    search.check_destination("STORE option in GEORADIUS")
    return search.run()
