"""Generates values with their types, and with the JSON form that the manual states for them.

The expected form is built together with the value, so it does not depend on the library or on msgspec.
"""

from base64 import b64encode
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, make_dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from math import inf, nan
from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic

DEPTH_MAX = 3
PIECES = (
    "a",
    "YWJj",
    "null",
    "7",
    " ",
    '"',
    "\\",
    "\n",
    "\r\n",
    "\0",
    "é",
    "\u2028",
    "😀",
    "\x1b[31m",
    "$bytes",
    "@",
)


@dataclass(frozen=True)
class Case:
    value: Any
    #: The annotation that restores the value.
    type: Any
    #: What a reader without a type gets.
    form: Any
    #: True if the value has no JSON form, or contains one that has none.
    is_invalid: bool = False
    #: True if the value is or contains bytes outside the fields of a class.
    has_bytes: bool = False

    @property
    def is_refused(self) -> bool:
        return self.is_invalid or (self.has_bytes and not self.is_bytes)

    @property
    def is_bytes(self) -> bool:
        return self.type is bytes

    @property
    def untyped(self) -> Any:
        return bytes(self.value) if self.is_bytes else self.form


class Colour(Enum):
    RED = "red"


class Page(str): ...


class Measured(float): ...


class Count(int): ...


class Mail(pydantic.BaseModel):
    to: str
    price: Decimal


@attrs.define
class Private:
    _tries: int = 0


@dataclass
class Untyped:
    item: Any


def _reordered() -> OrderedDict[str, int]:
    value = OrderedDict(a=1, b=2)
    value.move_to_end("a")
    return value


def _text(random: Random) -> str:
    return "".join(random.choices(PIECES, k=random.randrange(4)))


def _bytes(random: Random) -> Case:
    data = random.choice((random.randbytes(random.randrange(7)), _text(random).encode()))
    return Case(random.choice((bytes, bytearray))(data), bytes, b64encode(data).decode(), has_bytes=True)


def _scalar(random: Random) -> Case:
    text, number = _text(random), random.choice((0, -1, 2**53 + 1, 2**63, -(2**70), random.randrange(1_000)))
    real, price = random.choice((0.1, 1.0, 5e-324, 1.7e308, random.random())), f"{random.randrange(99)}.50"
    moment = datetime(2026, 7, random.randint(1, 31), 8, tzinfo=random.choice((None, ZoneInfo("Europe/Berlin"))))
    uuid = UUID(int=random.getrandbits(128))
    return random.choice((
        Case(None, None, None), Case(True, bool, True), Case(number, int, number), Case(real, float, real),
        Case(text, str, text), Case(Page(text), str, text), Case(Measured(real), float, real),
        Case(Count(number), int, number), Case(Decimal(price), Decimal, price), Case(uuid, UUID, str(uuid)),
        Case(moment, datetime, moment.isoformat()), Case(moment.date(), date, moment.date().isoformat()),
        Case(time(8, 30), time, "08:30:00"), Case(timedelta(days=2, seconds=5), timedelta, "P2DT5S"),
        Case(Colour.RED, Colour, "red"), Case(Mail(to=text, price=price), Mail, {"to": text, "price": price}),
    ))  # fmt: skip


def _invalid(random: Random) -> Case:
    zone = timezone(timedelta(minutes=19, seconds=32))
    value = random.choice((
        nan, -inf, Measured(inf), "\ud83d", Path("a"), 1j, {None: 1}, {1: "a", "1": "b"}, Private(1),
        datetime(1930, 1, 2, tzinfo=zone), time(8, tzinfo=zone), [_reordered()], Untyped(b"a"), Untyped({"a": b"a"}),
    ))  # fmt: skip
    return Case(value, Any, None, is_invalid=True)


def _collection(random: Random, part: Case) -> Case:
    name, number = _text(random) + "k", random.randrange(9)
    choices = [
        ([part.value] * 2, list[part.type], [part.form] * 2),
        ((number, part.value), tuple[int, part.type], [number, part.form]),
        ({name: part.value}, dict[str, part.type], {name: part.form}),
        (OrderedDict({Page(name): part.value}), dict[str, part.type], {name: part.form}),
        ({number: part.value}, dict[int, part.type], {str(number): part.form}),
    ]
    if isinstance(part.value, str | int | bytes | Decimal):
        choices += [(kind({part.value}), kind[part.type], [part.form]) for kind in (set, frozenset)]
    return Case(*random.choice(choices), part.is_invalid, part.has_bytes)


def _record(random: Random, part: Case) -> Case:
    fields, form = [("item", part.type)], {"item": part.form}
    choices: list[tuple[Callable[[], Any], Any]] = [
        (lambda: make_dataclass("Record", fields), form),
        (lambda: msgspec.defstruct("Record", fields), form),
        (lambda: attrs.define(type("Record", (), {"__annotations__": dict(fields)})), form),
        (lambda: NamedTuple("Record", fields), [part.form]),
    ]
    if part.type in (int, str, Decimal, date, bytes, Mail):
        choices += 3 * [(lambda: pydantic.dataclasses.dataclass(make_dataclass("Record", fields)), form)]
    make, form = random.choice(choices)
    kind = make()
    return Case(kind(part.value), kind, form, part.is_invalid)


def _case(random: Random, depth: int) -> Case:
    if depth:
        return random.choice((_collection, _record))(random, _case(random, depth - 1))
    return random.choices((_scalar, _bytes, _invalid), (14, 4, 5))[0](random)


def cases_of(seed: int, count: int) -> list[Case]:
    random = Random(seed)
    # Only a whole string is printed as text, and few generated values are one.
    text = "".join(random.sample(PIECES, len(PIECES)))
    fixed = [Case(text, str, text), Case(_reordered(), dict[str, int], {"b": 2, "a": 1})]
    return fixed + [_case(random, random.randint(0, DEPTH_MAX)) for _ in range(count - len(fixed))]
