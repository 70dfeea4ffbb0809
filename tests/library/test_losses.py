"""Tests that a conversion keeps each key of a dict, and does not hide a renamed field behind its default."""

import copy
from collections import OrderedDict
from dataclasses import dataclass, make_dataclass
from datetime import date, datetime
from decimal import Decimal
from operator import attrgetter, itemgetter
from typing import Annotated, Any, NamedTuple, NotRequired

import attrs
import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from mufakat._values import conversion
from mufakat._values.conversion import as_type, check_type
from tests.library.generated_values import DICTS


class Order(TypedDict):
    id: int
    day: NotRequired[date]


class Page[Item](msgspec.Struct):
    item: Item


def holder(make, base=(), **options):
    return lambda kind: make(type("Holder", base, {"__annotations__": {"item": kind}, **options}))


def model_of(annotation):
    return pydantic.create_model("Model", item=(annotation, ...))


def in_field(value):
    return {"item": value}


item = attrgetter("item")
#: Functions that put a type into another, put JSON into that type's form, and get the converted part back.
PLACES = {
    "whole": (lambda kind: kind, lambda value: value, lambda made: made),
    "union": (lambda kind: kind | list[int] | None, lambda value: value, lambda made: made),
    "annotated": (lambda kind: Annotated[kind, msgspec.Meta(title="a")], lambda value: value, lambda made: made),
    "list": (lambda kind: list[kind], lambda value: [value, value], itemgetter(1)),
    "list of unions": (lambda kind: list[kind | int], lambda value: [1, value], itemgetter(1)),
    "tuple": (lambda kind: tuple[int, kind], lambda value: [1, value], itemgetter(1)),
    "dict": (lambda kind: DICTS[-1][int, kind], lambda value: {"1": value}, itemgetter(1)),
    "typed dict": (lambda kind: TypedDict("Outer", {"item": kind}), in_field, itemgetter("item")),
    "named tuple": (lambda kind: NamedTuple("Pair", [("item", kind)]), lambda value: [value], item),
    "dataclass": (holder(dataclass), in_field, item),
    "attrs": (holder(attrs.define), in_field, item),
    "generic": (lambda kind: Page[kind], in_field, item),
    "tagged": (
        lambda kind: (
            msgspec.defstruct("A", [("item", kind)], tag=True, rename="upper")
            | msgspec.defstruct("B", [("item", Order)], tag=True, rename="upper")
        ),
        lambda value: {"type": "A", "ITEM": value},
        item,
    ),
    "array": (
        lambda kind: msgspec.defstruct("Row", [("item", kind)], tag=True, array_like=True),
        lambda value: ["Row", value],
        item,
    ),
    "model": (model_of, in_field, item),
    "model's union": (
        lambda kind: model_of(list[kind] | dict[str, int]),
        lambda value: in_field([value]),
        lambda made: made.item[0],
    ),
    "model's named tuple": (
        lambda kind: model_of(NamedTuple("Pair", [("item", kind)])),
        lambda value: in_field([value]),
        lambda made: made.item.item,
    ),
    "root model": (lambda kind: pydantic.RootModel[kind], lambda value: value, attrgetter("root")),
    "pydantic dataclass": (holder(pydantic.dataclasses.dataclass), in_field, item),
}
# pydantic 2.12 creates this type with a validator, below which an unknown key is refused.
if pydantic.TypeAdapter(OrderedDict[str, int]).core_schema["type"] == "ordered-dict":
    PLACES["model's ordered dict"] = (
        lambda kind: model_of(OrderedDict[str, kind]),
        lambda value: in_field({"a": value}),
        lambda made: made.item["a"],
    )


@pytest.mark.parametrize("place", PLACES)
def test_typed_dict_keeps_the_keys_that_it_does_not_name(place):
    around, form, part = PLACES[place]
    sent = form({"id": 1, "day": "2026-01-02", "address": {"city": "Bandung"}})
    unchanged = copy.deepcopy(sent)

    made = as_type(sent, around(Order))

    assert {"id": 1, "day": date(2026, 1, 2), "address": {"city": "Bandung"}} == part(made)
    assert unchanged == sent


class Folder(TypedDict):
    folders: list[Folder]


class Branch(pydantic.BaseModel):
    order: Order
    branches: list[Branch] = []


def test_type_that_contains_itself_keeps_its_keys_at_each_depth():
    folder = {"folders": [{"folders": [{"folders": [], "a": 1}], "b": 2}]}
    order = {"id": 1, "a": 1}

    assert folder == as_type(folder, Folder)
    assert order == as_type({"order": {"id": 1}, "branches": [{"order": order}]}, Branch).branches[0].order


def reversing_init(self, **fields):
    pydantic.BaseModel.__init__(self, **fields)
    reverse(self)


def reverse(holder):
    holder.item = holder.item[::-1]


@pytest.mark.parametrize(
    "kind",
    [
        holder(dataclass, __post_init__=reverse)(list[Order]),
        holder(pydantic.dataclasses.dataclass, __post_init__=reverse)(list[Order]),
        holder(lambda kind: kind, (pydantic.BaseModel,), model_post_init=lambda self, _: reverse(self))(list[Order]),
        holder(lambda kind: kind, (pydantic.BaseModel,), __init__=reversing_init)(list[Order]),
        holder(attrs.define, item=attrs.field(validator=lambda _, __, orders: orders.reverse()))(list[Order]),
        model_of(Annotated[list[Order], pydantic.AfterValidator(lambda orders: orders[::-1])]),
        model_of(Annotated[list[Order], pydantic.BeforeValidator(lambda orders: orders[::-1])]),
    ],
)
def test_key_is_refused_if_the_program_may_have_moved_its_dict(kind):
    assert [{"id": 2}, {"id": 1}] == as_type(in_field([{"id": 1}, {"id": 2}]), kind).item
    with pytest.raises(msgspec.ValidationError, match="Order would lose the key `owner`"):
        as_type(in_field([{"id": 1, "owner": "ann"}, {"id": 1, "owner": "ben"}]), kind)


def test_key_is_refused_if_a_class_around_its_model_may_have_moved_it():
    kind = holder(dataclass, __post_init__=lambda self: reverse(self.item))(model_of(list[Order]))

    with pytest.raises(msgspec.ValidationError, match="Order would lose the key `owner`"):
        as_type(in_field(in_field([{"id": 1, "owner": "ann"}, {"id": 1, "owner": "ben"}])), kind)


def test_key_is_refused_if_other_code_has_moved_its_dict():
    @dataclass
    class Holder:
        item: list[Order]

        def __getattribute__(self, name):
            found = object.__getattribute__(self, name)
            return found[::-1] if name == "item" else found

    with pytest.raises(msgspec.ValidationError, match="Order would lose the key `owner`"):
        as_type(in_field([{"id": 1, "owner": "ann"}, {"id": 2, "owner": "ben"}]), Holder)


def test_model_keeps_a_key_beside_a_time_in_another_notation():
    class Event(TypedDict):
        at: datetime

    assert 1 == as_type(in_field({"at": "2026-01-02T10:00:00.000+00:00", "x": 1}), model_of(Event)).item["x"]


def test_leading_underscore_is_no_other_spelling():
    kind = make_dataclass("Document", [("id", int, 0)])

    assert 0 == as_type({"_id": "abc"}, kind).id


def test_typed_dict_may_state_its_other_keys():
    class Closed(TypedDict, closed=True):
        id: int

    class Prices(TypedDict, extra_items=Decimal):
        id: int

    assert {"id": 1, "tea": Decimal("1.50")} == as_type({"id": 1, "tea": "1.50"}, Prices)
    with pytest.raises(msgspec.ValidationError, match="Closed would lose the key `tea`"):
        as_type({"id": 1, "tea": "1.50"}, Closed)


@pytest.mark.parametrize(
    ("kind", "value"),
    [(dict[Decimal, int], {"1": 1, "1.0": 2}), (model_of(dict[int, int]), in_field({"1": 1, "01": 2}))],
)
def test_keys_that_a_conversion_would_merge_are_refused(kind, value):
    with pytest.raises(msgspec.ValidationError, match="Two keys"):
        as_type(value, kind)


def test_validator_may_remove_keys():
    kind = model_of(Annotated[dict[int, int], pydantic.AfterValidator(lambda counts: {1: counts[1]})])

    assert {1: 1} == as_type(in_field({"1": 1, "2": 0}), kind).item


# Defaults

FIELDS = [("id", int), ("reply_to", str, "")]
#: Each function makes a new class, because a class is logged only once.
MAILS = {
    "dataclass": lambda: make_dataclass("Mail", FIELDS, frozen=True),
    "attrs": lambda: attrs.make_class(
        "Mail", {"id": attrs.field(type=int), "reply_to": attrs.field(type=str, default="")}
    ),
    "struct": lambda: msgspec.defstruct("Mail", FIELDS),
    "model": lambda: pydantic.create_model("Mail", id=(int, ...), reply_to=(str, "")),
    "pydantic dataclass": lambda: pydantic.dataclasses.dataclass(make_dataclass("Mail", FIELDS)),
}


@pytest.mark.parametrize("mail", MAILS)
def test_only_a_field_with_another_spelling_is_refused(mail, caplog):
    for place, (around, form, part) in PLACES.items():
        # pydantic knows neither of these classes, and msgspec allows no model in such a union.
        is_inside_pydantic = "model" in place or "pydantic" in place
        if (mail in ("attrs", "struct") and is_inside_pydantic) or (
            mail == "model" and "union" in place and not is_inside_pydantic
        ):
            continue
        kind = around(MAILS[mail]())

        assert "" == part(as_type(form({"id": 1}), kind)).reply_to
        assert "a" == part(as_type(form({"id": 1, "reply_to": "a", "added": 1}), kind)).reply_to
        with pytest.raises(msgspec.ValidationError, match=r"Mail\.reply_to would become its default.*`replyTo`"):
            as_type(form({"id": 1, "replyTo": "a"}), kind)
    assert not caplog.records


@pytest.mark.parametrize("mail", MAILS)
def test_default_beside_an_unknown_key_is_logged_once(mail, caplog):
    kind = MAILS[mail]()

    assert ["", ""] == [as_type({"id": 1, "sender": "a"}, kind).reply_to for _ in range(2)]
    assert ["Mail.reply_to takes its default in a value with the unknown keys ['sender']"] == [
        text.partition(". ")[0] for text in caplog.messages
    ]


class Aliased(pydantic.BaseModel):
    sender: str = pydantic.Field("", alias="from")


class Renamed(msgspec.Struct):
    sender: str = msgspec.field(default="", name="from")


@attrs.define
class Initialized:
    origin: str = attrs.field(default="", alias="sender")


@pytest.mark.parametrize("kind", [Aliased, Renamed, Initialized])
def test_name_that_is_not_read_is_refused_unless_it_has_the_default(kind):
    for each, around in ((kind, lambda value: value), (list[kind], lambda value: [value])):
        assert around(kind()) == as_type(around({"sender": ""}), each)
        with pytest.raises(msgspec.ValidationError, match="would become its default"):
            as_type(around({"sender": "a"}), each)


def test_model_may_read_a_field_under_several_names(caplog):
    class Mail(pydantic.BaseModel, populate_by_name=True):
        sender: str = pydantic.Field("", validation_alias=pydantic.AliasChoices("from", pydantic.AliasPath("a", 0)))
        reply_to: str = ""

        @pydantic.model_validator(mode="before")
        @classmethod
        def renamed(cls, fields: Any) -> Any:
            return fields | {"reply_to": fields["replyTo"].upper()} if "replyTo" in fields else fields

    for sender in ({"sender": "a"}, {"from": "a"}, {"a": ["a"]}):
        assert {"sender": "a", "reply_to": "B"} == vars(as_type(sender | {"replyTo": "b"}, Mail))
    assert not caplog.records


def test_renamed_field_is_found_in_a_set():
    with pytest.raises(msgspec.ValidationError, match="would become its default"):
        as_type([{"id": 1, "replyTo": "a"}], frozenset[MAILS["dataclass"]()])


# Types that cannot be checked


def test_type_that_a_later_msgspec_adds_is_refused_by_name(monkeypatch):
    class DequeType(msgspec.inspect.ListType): ...

    monkeypatch.setattr(conversion, "node_of", lambda kind: DequeType(msgspec.inspect.AnyType()))

    with pytest.raises(TypeError, match="DequeType"):
        check_type(make_dataclass("New", []))


def test_model_with_an_unresolved_annotation_is_refused_at_once():
    class Mail(pydantic.BaseModel):
        to: Missing  # noqa: F821  # as if it were imported under `TYPE_CHECKING`

    with pytest.raises(TypeError, match="Missing"):
        check_type(Mail)
