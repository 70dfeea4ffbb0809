"""Tests bytes, subclasses of JSON's types, pydantic's dataclasses, and single values in place of a list."""

import json
import sys
from array import array
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime, timedelta, timezone
from math import nan
from pathlib import Path
from typing import Annotated, Any, Generic, NamedTuple, TypedDict, TypeVar

import attrs
import msgspec
import pydantic
import pytest

import mufakat.sync
from mufakat._values.conversion import as_type
from mufakat._values.encoding import encode
from mufakat._values.forms import BATCH_MAX, as_stored, from_stored
from tests.library.generated_values import DICTS
from tests.library.scripted import given, scripted

Item = TypeVar("Item")


class Mail(pydantic.BaseModel):
    to: str


class Point(NamedTuple):
    x: int
    y: int


class Loud(str):
    def __str__(self) -> str:
        return self.upper()


class Measured(float): ...


class Count(int): ...


def test_subclasses_are_encoded_as_by_the_standard_library():
    value = {Loud("a"): [Loud("b"), Loud(""), Measured(1.5), Measured(0), Count(0)], Count(7): None}

    assert json.loads(json.dumps(value)) == json.loads(encode(as_stored(value)))


@pytest.mark.parametrize("value", [[Measured(nan)], {True: 1}, {None: 1}, {1: "a", "1": "b"}, {"$bytes": "YQ=="}])
def test_value_that_would_change_is_refused(value):
    with pytest.raises((TypeError, ValueError)):
        encode(as_stored(value))


@pytest.mark.parametrize("value", [{"$bytes": "?"}, {"$bytes": 1}, {"$bytes": "YQ==", "a": 1}, [{"$bytes": "YQ=="}]])
def test_dict_that_only_resembles_bytes_stays_a_dict(value):
    assert value == from_stored(json.loads(encode(as_stored(value))))


@dataclass
class Box(Generic[Item]):  # noqa: UP046  # users' classes may have this older form
    item: Item


@attrs.define
class Private:
    _tries: int = 0


def reordered() -> OrderedDict[str, int]:
    value = OrderedDict(a=1, b=2)
    value.move_to_end("a")
    return value


def record_of(annotation, value):
    return make_dataclass("Record", [("item", annotation)])(value)


EARLY = datetime(1900, 1, 2, tzinfo=timezone(timedelta(hours=7, minutes=7, seconds=12)))


@pytest.mark.parametrize(
    "around", [lambda each: [1, each], lambda each: {"a": [Box(each)]}, lambda each: Point(1, each)]
)
@pytest.mark.parametrize(
    ("part", "error"),
    [
        (Private(1), r"Private\._tries would not be sent"),
        ({1: "a", "1": "b"}, "same JSON form"),
        (reordered(), "order of its keys"),
        (EARLY, "offset with seconds"),
        ({EARLY.timetz(): 1}, "offset with seconds"),
        *(
            (record_of(each, {"a": b"a"}), r"Bytes in Record\.item")
            for each in (Any, dict, dict[str, str], dict[str, str | bytes], dict[bytes, Any])
        ),
    ],
)
def test_part_that_would_change_is_refused_at_any_depth(part, error, around):
    with pytest.raises((TypeError, ValueError), match=error):
        as_stored(around(part))


class Anything(pydantic.BaseModel):
    item: Any


@pytest.mark.parametrize("item", [b"a", [{"a": (b"a",)}], {b"a": 1}, {1: "a", "1": "b"}, EARLY])
def test_model_that_would_lose_a_part_is_refused(item):
    with pytest.raises(ValueError, match="cannot be restored"):
        encode(Anything(item=item))


def test_untyped_field_of_a_model_has_its_json_form():
    assert b'{"item":{"1":["2026-01-02"]}}' == encode(Anything(item={1: (date(2026, 1, 2),)}))


def test_similar_values_arrive_unchanged():
    @attrs.define
    class Upload:
        files: dict[str, list[bytes | None]]
        box: Box[bytes]
        _tries: int = attrs.field(default=0, eq=False)

    sent = Upload({"a": [b"a", None]}, Box(b"b"), 5)

    assert sent == from_stored(json.loads(encode(as_stored(sent))), Upload)
    assert b'{"b":2,"a":1}' == encode(as_stored(reordered()))
    assert b'[{"a":1,"b":2}]' == encode(as_stored([OrderedDict(a=1, b=2)]))


@pytest.mark.parametrize(
    "item",
    [1.5, {"a": 1, "b": None}, date(2026, 1, 2), Mail(to="a"), Box(datetime(2026, 1, 2)), Point(1, 2)],
    ids=type,
)
def test_search_for_bytes_makes_no_call_per_item_of_a_table(item):
    def calls_for(count: int) -> int:
        value, events = {"rows": [item] * count}, []
        as_stored(value)
        sys.setprofile(lambda frame, event, _: events.append(event))
        try:
            as_stored(value)
        finally:
            sys.setprofile(None)
        return len(events)

    assert calls_for(10) == calls_for(1_000)


def test_unreadable_annotation_affects_only_its_own_field():
    @dataclass
    class Scan:
        image: bytes
        other: Missing = None  # noqa: F821  # as if it were imported under `TYPE_CHECKING`

    assert b'{"image":"YQ==","other":1}' == encode(as_stored(Scan(b"a", 1)))
    with pytest.raises(TypeError, match=r"Bytes in Scan\.other"):
        as_stored(Scan(b"a", b"a"))


@pytest.mark.parametrize("value", [Path("a"), msgspec.msgpack.Ext(1, b""), iter([1]), Box, array("b")], ids=type)
def test_type_outside_the_list_is_refused_by_name_before_msgspec_sees_it(value):
    with pytest.raises(TypeError, match=rf"\.{type(value).__name__} is unsupported"):
        as_stored({"a": [Box(value)]})


def test_subclass_that_shows_what_it_stores_is_sent():
    class Settings(dict):
        def __getitem__(self, key):
            return super().__getitem__(key.lower())

    value = [Settings(a=1), defaultdict(list, a=1), Counter("a")]

    assert [{"a": 1}] * 3 == json.loads(encode(as_stored(value)))


@pytest.mark.parametrize("kind", DICTS)
def test_no_kind_of_dict_passes_for_bytes(kind):
    with pytest.raises(TypeError, match="would arrive as bytes"):
        as_stored(kind({"$bytes": "YQ=="}))


def test_bytes_under_a_key_that_a_typed_dict_does_not_name_are_refused():
    class Scan(TypedDict):
        image: bytes

    as_stored(record_of(Scan, {"image": b"a", "day": date(2026, 1, 2)}))
    with pytest.raises(ValueError, match=r"Record\.item cannot be restored"):
        as_stored(record_of(Scan, {"image": b"a", "other": b"a"}))


def test_field_that_its_class_computes_again_or_leaves_unset_is_sent():
    @dataclass
    class Square:
        side: int
        area: int = field(init=False)
        note: str | msgspec.UnsetType = msgspec.UNSET

        def __post_init__(self) -> None:
            self.area = self.side**2

    assert b'{"side":2,"area":4}' == encode(as_stored(Square(2)))


class Hidden(pydantic.BaseModel):
    note: str = pydantic.Field("", exclude=True)
    size: int = pydantic.Field(0, exclude_if=lambda size: size < 0)


@pydantic.dataclasses.dataclass
class HiddenPart:
    note: str = pydantic.Field("", exclude=True)


class Holder(pydantic.BaseModel):
    models: dict[str, list[Hidden]] = {}
    part: HiddenPart | None = None


@pytest.mark.parametrize(
    "model",
    [Hidden(note="a"), Hidden(size=-1), Holder(models={"a": [Hidden(note="a")]}), Holder(part=HiddenPart("a"))],
)
def test_excluded_field_must_have_its_default(model):
    with pytest.raises(ValueError, match="cannot be restored"):
        encode(model)
    assert encode(Holder(models={"a": [Hidden()]}, part=HiddenPart()))


def test_value_that_contains_itself_is_refused():
    value = {}
    value |= {"a": value, "b": [value], "c": value}

    with pytest.raises(RecursionError):
        as_stored(value)


async def test_no_queue_call_sends_bytes_that_would_arrive_as_text():
    async with scripted(queue_deq=given()) as (client, node):
        queue, value = client.queue("q"), {"files": [("a", b"abc")]}
        message = await queue.take()

        for call in (
            lambda: queue.send(value),
            lambda: queue.send([{"a": 1}, {b"name": 1}]),
            lambda: queue.send({b"name": 1}),
            lambda: queue.send(1, headers={"trace": b"abc"}),
            lambda: queue.send_many([*range(2 * BATCH_MAX), value]),
            lambda: queue.schedule("s", every=60, payload=value),
            lambda: message.ack(then=[queue.draft(value)]),
        ):
            with pytest.raises(TypeError, match="would arrive as text"):
                await call()

        assert ["queue.deq"] == [each.operation for each in node.asked if each.operation.startswith("queue.")]


@pytest.mark.parametrize(
    "single", ["hi", b"hi", bytearray(b"hi"), memoryview(b"hi"), {"to": "a"}, Mail(to="a"), Point(1, 2)], ids=type
)
async def test_send_many_refuses_a_single_payload(single, nowhere):
    async with mufakat.connect(nowhere) as client:
        with pytest.raises(TypeError, match="must be a list"):
            await client.queue("q").send_many(single)
    with mufakat.sync.connect(nowhere) as blocking, pytest.raises(TypeError, match="must be a list"):
        blocking.queue("q").send_many(single)


async def test_other_lists_are_not_confused_with_one_value():
    async with scripted(queue_deq=given()) as (client, _):
        queue = client.queue("q")
        message = await queue.take()

        for call in (
            lambda: queue.dead.redrive(b"12"),
            lambda: client.cache().delete_many(b""),
            lambda: message.ack(then={"to": "a"}),
            lambda: message.ack(then=[{"to": "a"}]),
        ):
            with pytest.raises(TypeError, match="must be a list"):
                await call()


# pydantic's dataclasses


@pydantic.dataclasses.dataclass
class Refund:
    cents: int = pydantic.Field(default=1, gt=0)


@pydantic.dataclasses.dataclass
class Positive(Generic[Item]):  # noqa: UP046  # users' classes may have this older form
    cents: pydantic.PositiveInt


@dataclass
class Tree:
    children: "list[Tree]"  # noqa: UP037  # a quoted annotation must work too
    refund: Refund | None = None


@pydantic.dataclasses.dataclass
class Outer:
    refund: Refund


class Typed(TypedDict):
    refund: Refund


class Pair(NamedTuple):
    number: int
    refund: Refund


class Renamed(msgspec.Struct, tag=True, rename="upper"):
    refund: Refund


class Other(msgspec.Struct, tag=True, rename="upper"):
    refund: dict[str, int]


class Row(msgspec.Struct, tag=True, array_like=True):
    refund: Refund


@pytest.mark.parametrize(
    ("kind", "around"),
    [
        (Refund, lambda each: each),
        (Refund | None, lambda each: each),
        (Annotated[Refund, msgspec.Meta(title="a")], lambda each: each),
        (Positive[int], lambda each: each),
        (list[Refund], lambda each: [each]),
        (tuple[int, Refund], lambda each: [1, each]),
        (dict[int, Refund], lambda each: {"1": each}),
        (Tree, lambda each: {"children": [{"children": [], "refund": each}], "refund": None}),
        (Outer, lambda each: {"refund": each}),
        (Typed, lambda each: {"refund": each}),
        (Pair, lambda each: [1, each]),
        (Renamed | Other, lambda each: {"type": "Renamed", "REFUND": each}),
        (Row, lambda each: ["Row", each]),
    ],
)
def test_pydantic_dataclass_is_validated_at_any_depth(kind, around):
    valid = around({"cents": 5})

    assert valid == json.loads(encode(as_type(valid, kind)))
    with pytest.raises(msgspec.ValidationError, match="greater than 0"):
        as_type(around({"cents": -1}), kind)


def test_other_member_of_a_union_is_not_validated():
    assert Other({"cents": -1}) == as_type({"type": "Other", "REFUND": {"cents": -1}}, Renamed | Other)


def test_pydantic_dataclass_keeps_its_defaults_aliases_and_bytes():
    @pydantic.dataclasses.dataclass(config={"strict": True, "extra": "forbid"})
    class Upload:
        data: bytes
        day: date
        refund: Refund
        file_name: str = pydantic.Field(alias="fileName")

    sent = Upload(b"\xff", date(2026, 1, 2), Refund(), fileName="a")

    assert sent == as_type(json.loads(encode(as_stored(sent))), Upload)
    assert Refund(1) == as_type({}, Refund)


def test_pydantic_dataclass_may_have_fields_that_only_pydantic_converts():
    @pydantic.dataclasses.dataclass
    class Report:
        either: Outer | Refund
        path: Path

    assert Report(Refund(5), Path("a")) == as_type({"either": {"cents": 5}, "path": "a"}, Report)


def test_pydantic_dataclass_that_a_second_validation_changes_is_refused():
    @pydantic.dataclasses.dataclass
    class Price:
        cents: Annotated[int, pydantic.AfterValidator(lambda euros: euros * 100)]

    with pytest.raises(ValueError, match="cannot be restored"):
        as_stored([Price(1)])
