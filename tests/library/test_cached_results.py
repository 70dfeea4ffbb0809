"""Tests that a cached function returns its own result, with its own type, or else bypasses the cache."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, TypedDict
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest

import mufakat
import mufakat.sync

if TYPE_CHECKING:
    from sqlite3 import Connection  # noqa: F401  # named in the annotations below, which are strings

DAY = date(2026, 1, 2)


@dataclass
class User:
    name: str


@dataclass
class Admin(User):
    level: int


@dataclass
class Team:
    lead: User


@dataclass
class Missing:
    why: str


@dataclass
class Pet:
    name: str


class Colour(StrEnum):
    RED = "red"


class Item(pydantic.BaseModel, strict=True):
    number: int = pydantic.Field(alias="n")
    made: date = DAY
    weight: float = 1.0


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Numbers(pydantic.RootModel[list[int]]):
    def __iter__(self):
        return iter(self.root)


class Renamed(pydantic.BaseModel):
    user_id: int = pydantic.Field(0, serialization_alias="userId")
    token: UUID = pydantic.Field(default_factory=uuid4)


class Cat(pydantic.BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(pydantic.BaseModel):
    kind: Literal["dog"] = "dog"


class Row(TypedDict):
    id: int


class Event(pydantic.BaseModel):
    at: datetime


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


class Page(str):
    """Like Django's `SafeString`."""


def with_note(user: User) -> User:
    user.note = "not a field"
    return user


#: The return annotation, the result, and whether it is cached.
RESULTS = [
    ("User", User("a"), True),
    ("User", Admin("a", 9), False),
    ("list[User]", [User("a"), Admin("b", 9)], False),
    ("Team", Team(Admin("a", 9)), False),
    ("User | Missing", User("a"), True),
    ("User | Missing", Missing("gone"), True),
    ("User | Admin", Admin("a", 9), True),
    ("User | Pet", Pet("a"), False),
    ("str | date", DAY, False),
    ("str | Colour", Colour.RED, False),
    ("list[User | Missing]", [User("a")], False),
    ("Connection", User("a"), False),
    ("Connection", {"plain": [1, None]}, True),
    ("Connection", {1: 2}, False),
    ("Anything", User("a"), False),
    ("Item", Item(n=1), True),
    ("list[Item] | None", [Item(n=1)], True),
    ("Item", {"n": 1}, False),
    ("Item", Item(n=1, weight=float("inf")), False),
    ("Login", Login(password="secret"), False),
    ("Cat | Dog", Dog(), True),
    ("Numbers", Numbers([1, 2]), True),
    ("Renamed", Renamed(user_id=7), True),
    ("list[Anything]", [User("a")], False),
    ("Any", Item(n=1), False),
    ("Any", (1, 2), False),
    ("User", {"name": "a"}, False),
    ("User", None, False),
    ("float", 1, False),
    ("float", -0.0, True),
    ("dict[str, Any]", {"day": DAY}, False),
    ("dict[str, int]", defaultdict(int, a=1), False),
    ("list[int]", (1, 2), False),
    ("tuple[Decimal, set[date], Colour, UUID]", (Decimal("1.50"), {DAY}, Colour.RED, UUID(int=1)), True),
    ("list[bytes]", [b"a"], True),
    ("bytes | User | Missing", b"a", True),
    ("datetime", datetime(2026, 1, 2, tzinfo=timezone(timedelta(hours=2))), True),
    ("datetime", datetime(2026, 1, 2, tzinfo=timezone(timedelta(hours=2), "EET")), False),
    ("datetime", datetime(2026, 1, 2, tzinfo=ZoneInfo("Europe/London")), False),
    ("Event", Event(at=datetime(2026, 1, 2, tzinfo=UTC)), True),
    ("Page", Page("a"), True),
    ("Page | None", Page("a"), True),
    ("Page", "a", False),
    ("str", Page("a"), False),
    ("Price", Price(2), False),
    ("Price", Price(0), True),
    ("User", with_note(User("a")), False),
]


def returning(annotation: str, result: Any, runs: list, *, is_resolvable: bool = True):
    async def function(number):
        runs.append(number)
        return result

    function.__annotations__ = {"number": "int" if is_resolvable else "Connection", "return": annotation}
    return function


@pytest.mark.parametrize("is_resolvable", [True, False])
async def test_result_keeps_its_type(other, key, caplog, is_resolvable):
    for position, (annotation, result, is_cached) in enumerate(RESULTS):
        caplog.clear()
        runs = []
        function = returning(annotation, result, runs, is_resolvable=is_resolvable)
        function.__qualname__ += str(position)
        cached = other.cache(prefix=f"{key}{position}:").cached(key="{number}", ignore=["result", "runs"])(function)

        found = [await cached(number) for number in (1, 1, 2)]

        assert [(type(each), each) for each in found] == [(type(result), result)] * 3, annotation
        assert runs == ([1, 2] if is_cached else [1, 1, 2]), annotation
        # A value without a JSON form causes one warning per key.
        has_no_json = "=inf" in repr(result) or annotation == "Login"
        assert len(caplog.records) == (0 if is_cached else 2 if has_no_json else 1), annotation


async def test_miss_returns_the_functions_own_object_and_the_key_has_its_json(other, key):
    for number, (annotation, result, stored) in enumerate([("User", User("a"), {"name": "a"}), ("Any", b"a", b"a")]):
        cached = other.cache(prefix=f"{key}{number}").cached(key=":{number}", ignore=["result", "runs"])(
            returning(annotation, result, [])
        )

        assert await cached(1) is result
        assert [result, stored] == [await cached(1), await other.cache().get(f"{key}{number}:1")]


async def test_hit_does_not_compute_a_default_again(other, key):
    days = [DAY]

    class Rates(pydantic.BaseModel):
        fetched: date = pydantic.Field(default_factory=lambda: days[-1])

    @other.cache().cached(key=key, ignore=["Rates"], required=True)
    async def load() -> Rates:
        return Rates()

    first = await load()
    days.append(date.max)

    assert [DAY, DAY] == [first.fetched, (await load()).fetched]


async def test_result_with_a_renamed_field_is_computed_again(other, key):
    @dataclass
    class Order:
        id: int
        total: int = 0

    @other.cache().cached(key=key, ignore=["Order"], required=True)
    async def load() -> Order:
        return Order(1, 5)

    await other.cache().put(key, {"id": 1, "sum": 5})

    assert [Order(1, 5), {"id": 1, "total": 5}] == [await load(), await other.cache().get(key)]


async def test_warning_names_the_part_that_would_change(other, key, caplog):
    function = returning("dict", {"rows": [{"day": DAY}]}, [])
    await other.cache().cached(key=key + "{number}", ignore=["runs"])(function)(1)

    assert "`date` would become `str`" in caplog.text


async def test_mismatch_raises_no_error(other, key):
    for annotation, result in ("User", None), ("Row", {"id": 1, "extra": 2}):
        function = returning(annotation, result, [])
        decorate = other.cache().cached(key=key + annotation + "{number}", ignore=["runs"], required=True)

        assert await decorate(function)(1) == result


async def test_model_keeps_its_unset_fields_also_through_a_partial_function(other, key):
    runs = []
    cached = other.cache().cached(key=key, ignore=["number", "runs"])(partial(returning("Item", Item(n=1), runs), 1))

    assert [(await cached()).model_fields_set, (await cached()).model_fields_set, runs] == [{"number"}] * 2 + [[1]]


async def test_object_is_identified_by_the_attribute_in_the_template(other, key):
    runs = []

    class Account:
        def __init__(self, number):
            self.number = number

        @other.cache(prefix=key).cached(key="balance:{self.number}", ignore=["runs"], required=True)
        async def balance(self):
            runs.append(self.number)
            return self.number

    accounts = [Account(number) for number in (1, 2, 1, 2, 1)]

    assert [[1, 2, 1, 2], [1, 2]] == [[await each.balance() for each in accounts[:4]], runs]
    assert await Account.balance.invalidate(accounts[4])
    assert [1, [1, 2, 1]] == [await accounts[0].balance(), runs]


async def test_tag_is_filled_and_also_kept_as_written(other, key):
    runs = []
    cache, tags = other.cache(prefix=key), ["tagged:{number}", "{shard}:x", "{", "{}"]
    cached = cache.cached(key="{number}", ignore=["runs"], tags=tags)(returning("int", 1, runs))

    for tag, count in ("tagged:7", 1), *((each, 2) for each in tags):
        await cached(7), await cached(8)
        assert await cache.invalidate(tag) == count


@pytest.mark.parametrize("tags", [["{number.missing}"], ["{number:0300}"], [f"{n}:{{number}}" for n in range(9)]])
async def test_tags_that_cannot_be_stored_bypass_the_cache(other, key, caplog, tags):
    runs = []
    cached = other.cache().cached(key="untagged:{number}", ignore=["runs"], tags=tags, required=True)(
        returning("int", 1, runs)
    )

    assert [await cached(7), await cached(7), runs, len(caplog.records)] == [1, 1, [7, 7], 1]


@pytest.mark.parametrize("template", ["invalidated:{number}", "{number}", None])
async def test_invalidate_deletes_one_result(other, template):
    runs = []

    @other.cache().cached(key=template, ignore=["database", "runs"])
    async def load(database, number):
        runs.append(number)

    await load(None, 771), await load(None, 772)

    assert [await load.invalidate(None, 771), await load.invalidate(number=771)] == [True, False]
    await load(None, 771), await load(None, 772)
    assert runs == [771, 772, 771]
    with pytest.raises(TypeError, match="needs the argument `number`"):
        await load.invalidate(771)


def test_invalidate_of_a_sync_method(node, key):
    with mufakat.sync.connect(node) as client:

        class Shop:
            @client.cache(prefix=key).cached(key="{number}", ignore=["self"], required=True)
            def price(self, number=1):
                return number

        shop = Shop()
        shop.price(5), shop.price(6)

        assert shop.price.invalidate(number=5) and shop.price.invalidate(shop, 6)
        with pytest.raises(TypeError, match="pass the object first"):
            shop.price.invalidate(uuid4())


async def test_models_are_values_and_messages(mk, key):
    await mk.cache().put(key, [Item(n=1)])
    await mk.queue(key).send(Item(n=2))
    await mk.queue(key).send({"n": "text"})

    assert await mk.cache().get(key) == [{"n": 1, "made": "2026-01-02", "weight": 1.0}]
    assert await mk.cache().get(key, type=list[Item]) == [Item(n=1)]
    assert [each.payload for each in await mk.queue(key).take_many(2, type=Item)] == [Item(n=2)]
    with pytest.raises(ValueError, match="cannot be restored"):
        await mk.queue(key).send(Login(password="secret"))
    with pytest.raises(ValueError, match="inf"):
        await mk.cache().put(key, Item(n=1, weight=float("inf")))


async def test_get_versioned_returns_the_version_for_a_conditional_write(mk, key):
    cache = mk.cache()
    assert await cache.get_versioned(key) == (None, 0)
    version = await cache.put(key, User("a"), if_version=0)

    assert await cache.get_versioned(key, type=User) == mufakat.Versioned(User("a"), version)


async def test_initial_ttl_applies_only_to_a_new_counter(mk, key):
    assert [await mk.cache().incr(key, initial_ttl=ttl) for ttl in (100, 5000)] == [1, 2]

    assert 50 < (await mk.ask("cache.line", {"key": key}, changes=False))["expires_in_s"] <= 100
    with pytest.raises(mufakat.Refused, match="cannot be combined"):
        await mk.cache().incr(key, ttl=1, initial_ttl=1)
