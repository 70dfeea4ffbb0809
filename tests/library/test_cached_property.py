"""Tests with generated functions and calls that `cached` never changes a result, and that `invalidate` reaches it.

Planted faults show that these tests find what they look for.
"""

import asyncio
import builtins
import logging
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from fractions import Fraction
from functools import lru_cache, partial, wraps
from itertools import product
from random import Random
from typing import Any, NamedTuple
from unittest.mock import patch
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

import mufakat.sync
from mufakat._caching import call_keys, call_tags, claims, identities, results, variables
from mufakat._caching.cached_call import SourceKey
from mufakat._caching.key_templates import KeyTemplate
from mufakat._caching.variables import Variables
from mufakat._connection.calls import Calls

pytestmark = pytest.mark.long

CASES, CALLS = 400, 9
NOON = datetime(2026, 3, 7, 12)
#: Python 3.15 has added this type.
FROZEN = getattr(builtins, "frozendict", dict)


class Size(IntEnum):
    ONE = 1


class Letter(StrEnum):
    X = "x"


class Text(str):
    pass


@dataclass
class Box:
    content: Any


class Shortened(Box):
    def __repr__(self):
        return "[0 1 ... 9]"


class Pair(NamedTuple):
    text: str
    number: int


@dataclass
class Price:
    text: str
    cents: int

    def __post_init__(self):
        self.cents *= 100


class Event(pydantic.BaseModel):
    text: str
    at: datetime


#: All these arguments differ. Those of one family have equal texts, hashes or parts.
FAMILIES = [
    [1, "1", 1.0, "1.0", True, "True", Size.ONE, Decimal("1"), Decimal("1.0"), b"1"],
    [None, "None", "", 0, False, 0.0, -0.0],
    [1, "1"],
    ["x", "x:x"],
    ["x", "x:x", "x-x"],
    ["", ":", "-"],
    ["x", "xx", "xxx", "xxy", Text("x"), Letter.X],
    [1, 11, -1, 1.001, 1.002],
    [[1], (1,), {1}, frozenset({1}), ["1"], "[1]", [[1]], {1: 1}, {"1": 1}, OrderedDict({1: 1}), Box(1), Box(1.0)],
    [pydantic.SecretStr("ann"), pydantic.SecretStr("ben"), Shortened(1), Shortened(2)],
    [UUID(int=1), str(UUID(int=1)), NOON.date(), str(NOON.date()), NOON, NOON.replace(fold=1)],
    [NOON.replace(tzinfo=UTC), NOON.replace(tzinfo=ZoneInfo("Europe/London"))],
    [object(), object(), iter([1]), int, float, len, lambda: 1, lambda: 2],
    [partial(max, 1), partial(max, 2), defaultdict(int), defaultdict(list), Fraction(1, 2), range(1), range(0, 1, 2)],
    [{1: 2}, FROZEN({1: 2}), FROZEN({1: 3}), FROZEN({"1": 2})] if FROZEN is not dict else [{1: 2}, {1: 3}],
]
#: The annotation of a result, and a function that builds such a result around a text.
RESULTS: dict[str, tuple[str, Callable[[str], Any]]] = {
    "text": ("str", str),
    "json": ("", lambda text: {"a": [text, 1, 1.0, True, None]}),
    "bytes": ("", str.encode),
    "unannotated": ("", lambda text: {7: (Decimal("1.50"), date(2026, 1, 2), text)}),
    "annotated": ("dict[int, tuple[Decimal, date, str]]", lambda text: {7: (Decimal("1.50"), NOON.date(), text)}),
    "zone": ("tuple[str, datetime]", lambda text: (text, NOON.replace(tzinfo=ZoneInfo("America/New_York")))),
    "fold": ("tuple[str, datetime]", lambda text: (text, NOON.replace(fold=1))),
    "utc": ("tuple[str, datetime]", lambda text: (text, NOON.replace(tzinfo=UTC))),
    "post_init": ("Price", lambda text: Price(text, 2)),
    "record": ("Box | Pair", lambda text: Pair(text, 1)),
    "any_field": ("Box", lambda text: Box((text,))),
    "model": ("list[Event]", lambda text: [Event(text=text, at=NOON)]),
    "subclass": ("str", Text),
    "defaultdict": ("dict[str, int]", lambda text: defaultdict(int, {text: 1})),
    "integer": ("dict[str, float]", lambda text: {text: 1}),
    "mismatch": ("Box", lambda text: {"content": text}),
}
ANNOTATIONS = [
    "",
    "",
    ": int",
    ": str",
    ": 'str | None'",
    ": int | str",
    ": float",
    ": UUID",
    ": Size",
    ": 'Unknown'",
    # These raise an error only when they are read.
    ": Unknown",
    ": 'int' | None",
]
FORMATS = [""] * 8 + ["!r", "!s:.2", ":03", ":.2f"]
SIGNATURES = ["a{}", "a{}, b{}", "a{}, b{} = DEFAULT", "a{}, /, *, b{}", "a{}, *b", "a{}, **b"]
#: Each passes a value as the first argument, so that the caller's arguments move. Some show the whole signature.
BINDERS = [
    partial,
    lambda function, value: wraps(function)(partial(function, value)),
    lambda function, value: lru_cache(0)(wraps(function)(partial(function, value))),
    lambda function, value: wraps(function)(lambda *args, **options: function(value, *args, **options)),
]
#: The part of a variable that a function uses.
PARTS = {"self": ".content", "context": "[0]"}
SOURCE = """
def define(captured, context):
    {prefix}def {name}({parameters}){returns}:
        return compute({name!r}, {used})
    return {name}
"""


class Case:
    """Two functions with one signature and one template, each with two closures, and some calls."""

    def __init__(self, seed: int, kinds: list[str]) -> None:
        self.random = random = Random(seed)
        family = random.choice(FAMILIES)
        # With few values, the calls of a case repeat and collide.
        self.family = random.sample(family, min(3, len(family)))
        self.signature, self.is_method = random.choice(SIGNATURES), random.random() < 0.25
        self.parameters = "self, " * self.is_method + self.signature.format(*random.choices(ANNOTATIONS, k=2))
        self.names = ["self"] * self.is_method + ["a"] + ["b"] * ("b" in self.signature)
        self.ignore = [name for name in self.names if random.random() < 0.15]
        self.variables = self.names + [each for each in ("captured", "context") if random.random() < 0.25]
        #: All functions capture this list, whose item changes between the calls.
        self.context = [self.family[0]]
        self.binder = None if self.is_method or random.random() < 0.7 else random.choice(BINDERS)
        self.kind = random.choice(kinds)
        self.annotation, self.build = RESULTS[self.kind]
        self.module = f"case{uuid4().hex}"
        self.prefix, self.key = random.choice(["", self.module]), self._template()
        self.runs = 0

    def _template(self) -> str | None:
        random = self.random
        named = [name for name in self.variables if name not in self.ignore and random.random() < 0.85]
        fields = [f"{{{name}{PARTS.get(name, '')}{random.choice(FORMATS)}}}" for name in named]
        bare = "".join(fields) or None
        return random.choice([None, bare, *(self.module + ":" + each.join(fields) for each in ":::-")])

    def define(self, name: str, captured: Any, prefix: str = "") -> Callable[..., Any]:
        used = [each + PARTS.get(each, "") for each in self.variables if each not in self.ignore]
        returns = self.annotation and f" -> {self.annotation}"
        source = SOURCE.format(
            prefix=prefix, name=name, parameters=self.parameters, returns=returns, used=", ".join(used)
        )
        scope = globals() | {"__name__": self.module, "compute": self._compute, "DEFAULT": self.family[0]}
        exec(source, scope)
        function = scope["define"](captured, self.context)
        return function if self.binder is None else self.binder(function, captured)

    def definitions(self) -> Iterator[tuple[str, Any]]:
        """Yields each function's name with a value to capture. Sometimes a second process defines them too."""
        for _ in range(self.random.choice([1, 1, 2])):
            claims._claims.clear()
            for name in ("first", "second"):
                yield from ((name, captured) for captured in self.random.sample(self.family, 2))

    def _compute(self, name: str, *values: Any) -> Any:
        self.runs += 1
        return self.build(f"{name}{[*map(self._describe, values)]}")

    def _describe(self, value: Any) -> Any:
        """Returns the position in the family, so that the result shows every difference."""
        for position, each in enumerate(self.family):
            if each is value:
                return position
        return [*map(self._describe, value.values() if isinstance(value, dict) else value)]

    def calls(self) -> list[tuple[list[Any], dict[str, Any]]]:
        triples = [*product(self.family if self.is_method else [None], self.family, self.family)]
        return [self._arguments(*each) for each in self.random.sample(triples, min(CALLS, len(triples)))]

    def _arguments(self, owner: Any, a: Any, b: Any) -> tuple[list[Any], dict[str, Any]]:
        args = [Box(owner)] * self.is_method + [a] * (self.binder is None)
        if "b" not in self.names or (self.signature.endswith(("DEFAULT", "*b")) and self.random.random() < 0.3):
            return args, {}
        if ", *b" in self.signature or ("*" not in self.signature and self.random.random() < 0.5):
            return [*args, b], {}
        return args, {"b": b}


class Differs(AssertionError):
    """A cached function has returned a wrong result. The first argument is the seed."""


async def check(client: Any, seeds: range, kinds: list[str]) -> set[str]:
    """Raises `Differs` at the first wrong result. Otherwise returns the kinds of results that had a hit."""
    hits = set()
    is_async = isinstance(client, mufakat.Client)
    for seed in seeds:
        case, functions = Case(seed, kinds), []
        decorate = client.cache(prefix=case.prefix).cached(key=case.key, ignore=case.ignore, ttl=60)
        for name, captured in case.definitions():
            with suppress(TypeError if "'int' | None" in case.parameters else ValueError):
                cached = decorate(case.define(name, captured, "async " * is_async))
                functions.append((case.define(name, captured), cached))
        for args, options in case.calls():
            for plain, cached in functions * 2:
                case.context[0] = case.random.choice(case.family[:2])
                expected, runs = plain(*args, **options), case.runs
                actual = await cached(*args, **options) if is_async else cached(*args, **options)
                if case.runs == runs:
                    hits.add(case.kind)
                if (type(expected), repr(expected)) != (type(actual), repr(actual)):
                    raise Differs(seed, case.key, case.parameters, args, options, expected, actual)
    return hits


@pytest.fixture
async def in_memory(monkeypatch, nowhere, caplog):
    """A client whose cache is a dict. A real node would limit the number of cases."""
    values, tagged = {}, defaultdict(set)

    def invalidate(tag):
        return sum(values.pop(each, None) is not None for each in tagged.pop(tag, ()))

    async def ask(_, operation, body, **options):
        match operation:
            case "cache.renew":
                # A busy host makes a call slow enough to renew its fill lease. The put does not need that lease.
                return {"ok": False}
            case "cache.invalidate":
                return {"invalidated": invalidate(body["tag"])}
            case "cache.delete":
                return {"deleted": invalidate(SourceKey(body["key"]).tag) + bool(values.pop(body["key"], None))}
            case "cache.put":
                values[body["key"]] = body["val"]
                for tag in body["tags"]:
                    tagged[tag].add(body["key"])
        if body["key"] in values:
            return {"hit": True, "val": msgspec.json.decode(values[body["key"]]), "version": 1}
        return {"hit": False, "lease": 1}

    monkeypatch.setattr(Calls, "ask", ask)
    monkeypatch.setattr(Calls, "ask_until_answered", ask)
    caplog.set_level(logging.ERROR, "mufakat")
    async with mufakat.connect(nowhere) as client:
        yield client


@pytest.mark.nightly_except("0")
@pytest.mark.parametrize("batch", range(10))
async def test_cached_function_equals_the_plain_one(in_memory, batch):
    hits = await check(in_memory, range(batch * CASES, (batch + 1) * CASES), [*RESULTS])

    assert {"text", "json", "bytes", "annotated", "utc", "record", "model"} == hits


async def test_both_clients_pass_with_a_real_node(other, node):
    with mufakat.sync.connect(node) as client:
        blocking = await asyncio.to_thread(asyncio.run, check(client, range(15), [*RESULTS]))

    assert blocking and await check(other, range(15, 30), [*RESULTS]), "some calls were hits"


def claim_alone(*arguments):
    claims._claims.clear()
    return claims.claim(*arguments)


def ignore_types(template, values, has_plain_types=KeyTemplate.has_plain_types):
    return has_plain_types(template, ["x" if type(each) is str else each for each in values])


def by_text(value):
    """Carries on with a type outside the list."""
    try:
        return identities.identity_of(value)
    except identities.Unidentified:
        return repr(value)


def by_address(value):
    """Misses a change inside a captured list."""
    is_captured_list = type(value) is tuple and [list] == [*map(type, value)]
    return str(id(value[0])) if is_captured_list else identities.identity_of(value)


def trust_wrappers(self, given, key, ignore, create=Variables.__init__):
    """Believes the signature of a wrapper, which may move an argument to an ignored position."""
    create(self, given, key, [*ignore, variables.DECORATORS])


#: The object, its attribute, the faulty replacement, and the kind of result.
FAULTS = {
    "omitted parameter": (Variables, "_check_names", lambda *_, **__: None, "text"),
    "two functions": (call_keys, "claim", claim_alone, "text"),
    "separator": (KeyTemplate, "is_separated", lambda template, _: template._has_text, "text"),
    "string like a number": (KeyTemplate, "has_plain_types", ignore_types, "text"),
    "type outside the list": (call_keys, "identity_of", by_text, "text"),
    "captured variable": (variables, "captured_by", lambda _: [], "text"),
    "change inside a captured variable": (call_keys, "identity_of", by_address, "text"),
    "moved argument": (Variables, "__init__", trust_wrappers, "text"),
    **{kind: (results, "_difference", lambda *_: None, kind) for kind in ("unannotated", "zone", "post_init")},
}


@pytest.mark.parametrize("fault", FAULTS)
async def test_planted_fault_is_found(in_memory, fault):
    *replacement, kind = FAULTS[fault]

    with patch.object(*replacement), pytest.raises(Differs) as found:
        await check(in_memory, range(CASES), [kind])

    seed = found.value.args[0]
    # The same case passes without the fault.
    await check(in_memory, range(seed, seed + 1), [kind])


# Invalidation


class Named(str, Enum):  # noqa: UP042 - its text is "Named.X", but it equals "x"
    X = "x"


@dataclass
class Noted:
    id: Any
    note: str = field(compare=False)


@dataclass
class Account:
    name: str

    def __eq__(self, other):
        return self.name.lower() == other.name.lower()


class Point(msgspec.Struct):
    x: Any


JAKARTA, LONDON = ZoneInfo("Asia/Jakarta"), ZoneInfo("Europe/London")
#: The values of each list are equal.
EQUALS = [
    [1, 1.0, True, Size.ONE, Decimal("1"), Decimal("1.00"), 1 + 0j, Fraction(1)],
    [0, 0.0, -0.0, False, Decimal("-0")],
    [1.5, Decimal("1.5"), Decimal("1.50"), Fraction(3, 2)],
    [2**70, float(2**70), Decimal(2**70)],
    [10**400, Decimal("1e400")],
    ["x", Text("x"), Letter.X, Named.X],
    ["7", Text("7")],
    ["x:y", Text("x:y")],
    [b"x", bytearray(b"x")],
    [None],
    [UUID(int=1), UUID(int=1)],
    [NOON.replace(tzinfo=UTC), NOON.replace(hour=19, tzinfo=JAKARTA), NOON.replace(tzinfo=LONDON)],
    [datetime(2026, 10, 25, 1, 30, tzinfo=LONDON, fold=fold) for fold in (0, 1)],
    [time(12, tzinfo=UTC), time(19, tzinfo=timezone(timedelta(hours=7)))],
    [UTC, timezone(timedelta(), "Z")],
    [Event(text="x", at=NOON.replace(tzinfo=UTC)), Event(text="x", at="2026-03-07T19:00+07:00")],
    [Account("ann"), Account("ANN")],
]


def equal_values(random: Random, depth: int = 2) -> list[Any]:
    """Returns two equal values, which usually differ in their types, digits or order."""
    if not depth or random.random() < 0.6:
        return random.choices(random.choice(EQUALS), k=2)
    (a, b), (c, d) = equal_values(random, depth - 1), equal_values(random, depth - 1)
    forms = [
        lambda: [[a, c], [b, d]],
        lambda: [(a, c), Pair(b, d)],
        lambda: [{"a": a, "c": c}, random.choice([dict, FROZEN, OrderedDict])({"c": d, "a": b})],
        lambda: [{a: c}, {b: d}],
        lambda: [{a, "z"}, frozenset({"z", b})],
        lambda: [Noted(a, "one"), Noted(b, "other")],
        lambda: [Point(a), Point(b)],
    ]
    with suppress(TypeError):
        return random.sample(random.choice(forms)(), 2)
    # The value has no hash.
    return [a, b]


class Stale(AssertionError):
    """A call after `invalidate` has not computed its result."""


async def check_invalidation(client: mufakat.Client, seeds: range) -> int:
    """Raises `Stale` at the first result that survives. Otherwise returns the number of deleted results."""
    deleted = 0
    for seed in seeds:
        random, runs, name = Random(seed), [], uuid4().hex
        pairs = [equal_values(random), equal_values(random)]
        assert all(one == other for one, other in pairs)
        called, invalidated = zip(*pairs, strict=True)
        if annotated := [type(each) for each in called if type(each) is int and random.random() < 0.3]:
            # An id from a URL is text. That must be refused, unless it reaches the result.
            invalidated = [str(each) if type(one) is int else each for one, each in pairs]
        context = [1]

        async def load(a, b):
            runs.append(context[0])  # noqa: B023 - the function is called in this iteration

        load.__annotations__ = {
            parameter: type(value)
            for parameter, value in zip("ab", called, strict=True)
            if annotated or random.random() < 0.4
        }
        key = random.choice(
            [None, "{a}{b}", *(name + ":{a" + each + "}:{b}" for each in ("", "", "", "!r", "!s:.2"))]
        )
        ignore = ["runs"] + ["context"] * (random.random() < 0.7)
        cached = client.cache(prefix=random.choice(["", name])).cached(key=key, ignore=ignore, required=True)(load)
        await cached(*called)
        context[0] = 2
        try:
            deleted += await cached.invalidate(*invalidated)
        except TypeError:
            assert load.__annotations__
            continue
        context[0], before = 1, len(runs)
        await cached(*called)
        if len(runs) == before:
            raise Stale(seed, key, load.__annotations__, called, invalidated)
    return deleted


@pytest.mark.nightly_except("0")
@pytest.mark.parametrize("batch", range(10))
async def test_call_after_invalidate_with_equal_arguments_computes(in_memory, batch):
    assert await check_invalidation(in_memory, range(batch * 2 * CASES, (batch + 1) * 2 * CASES)) > CASES / 2


async def test_invalidation_passes_with_a_real_node(other):
    assert await check_invalidation(other, range(60))


INVALIDATION_FAULTS = {
    "exact arguments": (call_tags, "equality_of", identities.identity_of),
    "exact text": (KeyTemplate, "fill_simplest", lambda template, variables: template.fill(variables)),
    "no tag beside the text": (call_tags, "is_simplest", lambda _: True),
    "unchecked annotation": (Variables, "_allows", lambda *_: True),
}


@pytest.mark.parametrize("fault", INVALIDATION_FAULTS)
async def test_planted_fault_of_invalidate_is_found(in_memory, fault):
    with patch.object(*INVALIDATION_FAULTS[fault]), pytest.raises(Stale):
        await check_invalidation(in_memory, range(5 * CASES))
