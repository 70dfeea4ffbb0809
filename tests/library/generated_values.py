"""Generates values with their types, and with the JSON form that the manual states for them.

The expected form is built together with the value, so it does not depend on the library or on msgspec.
"""

import builtins
from base64 import b64encode
from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from functools import partial, wraps
from math import inf, nan
from pathlib import Path
from random import Random
from types import MappingProxyType
from typing import Any, ClassVar, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic

DEPTH_MAX = 3
#: Python 3.15 adds `frozendict`.
DICTS = (dict, getattr(builtins, "frozendict", dict))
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


@dataclass
class Deferred:
    log: ClassVar[Logger]  # noqa: F821  # as if it were imported under `TYPE_CHECKING`
    item: Any


@dataclass
class Counted:
    tries: int = field(init=False)

    def __post_init__(self) -> None:
        self.tries = 0


@attrs.define
class Stamped:
    tries: int = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.tries = 0


class Patch(msgspec.Struct):
    size: int | msgspec.UnsetType = 5


class Hidden(pydantic.BaseModel):
    note: str = pydantic.Field("", exclude=True)


class Magic(Enum):
    PNG = b"PNG"


class LastValues(dict):
    """Stores lists and shows their last items, like the form data of a web framework."""

    def __getitem__(self, key):
        return super().__getitem__(key)[-1]


class Lazy(list):
    def __iter__(self):
        yield 1


class Day(date): ...


@dataclass
class Output(dict):
    loss: float = 0.0


def _retried(kind: Any) -> Any:
    value = kind()
    value.tries = 3
    return value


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


def invalid_cases() -> list[Case]:
    zone = timezone(timedelta(minutes=19, seconds=32))
    changed = (
        nan, -inf, Measured(inf), "\ud83d", {None: 1}, Private(1), datetime(1930, 1, 2, tzinfo=zone),
        time(8, tzinfo=zone), [_reordered()], Untyped(b"a"), Untyped({"a": b"a"}), Deferred({"a": b"a"}), Magic.PNG,
        *(kind(items) for kind in DICTS for items in ({1: "a", "1": "b"}, {Colour.RED: 1, "red": 2})),
        *(Untyped(kind(a=b"a")) for kind in DICTS), LastValues(a=[1, 2]), Lazy(),
    )  # fmt: skip
    defaulted = (_retried(Counted), _retried(Stamped), Patch(msgspec.UNSET), Hidden(note="a"))
    unlisted = (Path("a"), 1j, range(2), deque([b"a"]), MappingProxyType({}), Day(2026, 1, 2), Output(0.5))
    return [Case(value, Any, None, is_invalid=True) for value in (*changed, *defaulted, *unlisted)]


def _invalid(random: Random) -> Case:
    return random.choice(invalid_cases())


def _collection(random: Random, part: Case) -> Case:
    name, number = _text(random) + "k", random.randrange(9)
    choices = [
        ([part.value] * 2, list[part.type], [part.form] * 2),
        ((number, part.value), tuple[int, part.type], [number, part.form]),
        ({name: part.value}, dict[str, part.type], {name: part.form}),
        (OrderedDict({Page(name): part.value}), dict[str, part.type], {name: part.form}),
        ({number: part.value}, dict[int, part.type], {str(number): part.form}),
        (DICTS[-1]({name: part.value}), DICTS[-1][str, part.type], {name: part.form}),
    ]
    # The annotation names only one of the keys.
    row = TypedDict("Row", {"item": part.type}, total=random.random() < 0.5)  # noqa: UP013  # a generated type
    for kind in (row, row | int | None):
        choices.append(({"item": part.value, name: [number]}, kind, {"item": part.form, name: [number]}))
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


def _decorated(function: Callable[..., Any]) -> Callable[..., Any]:
    return wraps(function)(lambda *args: function(*args))


def worker_of(random: Random, kind: Any, seen: Callable[[Any], Any], neighbour: str | None = None) -> Any:
    """Returns a function that passes its payload to `seen`. `neighbour` is the annotation of another parameter."""
    future = "" if neighbour else random.choice(("", "from __future__ import annotations"))
    neighbour = neighbour or random.choice(("int", "Missing", "'Missing'", "list[Missing] | None", "partial.missing"))
    own = f"payload: {'Kind' if future else random.choice(('Kind', repr('Kind')))}, other: {neighbour} = None"
    shape = random.choice((
        "work", "decorated(work)", "partial(work, other=1)", "partial(second, 1)", "partial(decorated(second), 1)",
        "Work()", "Work().__call__", "partial(Work())",
    ))  # fmt: skip
    source = f"""{future}
def work({own}): seen(payload)
def second(first: str, {own}): seen(payload)
class Work:
    def __call__(self, {own}): seen(payload)
made = {shape}
"""
    names = {"Kind": kind, "seen": seen, "partial": partial, "decorated": _decorated}
    exec(source, names)  # only the compiler creates deferred annotations
    return names["made"]
