"""Tests with generated functions and calls that `cached` never changes a result, and that this test finds faults."""

import asyncio
import logging
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import IntEnum, StrEnum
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
from mufakat._caching import call_keys, claims, results
from mufakat._caching.call_keys import CallKeys
from mufakat._caching.key_templates import KeyTemplate
from mufakat._connection.calls import Calls

pytestmark = pytest.mark.long

CASES, CALLS = 400, 9
NOON = datetime(2026, 3, 7, 12)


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
]
FORMATS = [""] * 8 + ["!r", "!s:.2", ":03", ":.2f"]
SIGNATURES = ["a{}", "a{}, b{}", "a{}, b{} = DEFAULT", "a{}, /, *, b{}", "a{}, *b", "a{}, **b"]
SOURCE = """
def define(captured):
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
        self.ignore = [name for name in self.names if random.random() < 0.1]
        self.variables = self.names + ["captured"] * (random.random() < 0.3)
        self.kind = random.choice(kinds)
        self.annotation, self.build = RESULTS[self.kind]
        self.module = f"case{uuid4().hex}"
        self.prefix, self.key = random.choice(["", self.module]), self._template()
        self.runs = 0

    def _template(self) -> str | None:
        random = self.random
        named = [name for name in self.variables if name not in self.ignore and random.random() < 0.85]
        fields = [f"{{{name}{'.content' * (name == 'self')}{random.choice(FORMATS)}}}" for name in named]
        bare = "".join(fields) or None
        return random.choice([None, bare, *(self.module + ":" + each.join(fields) for each in ":::-")])

    def define(self, name: str, captured: Any, prefix: str = "") -> Callable[..., Any]:
        used = [each + ".content" * (each == "self") for each in self.variables if each not in self.ignore]
        returns = self.annotation and f" -> {self.annotation}"
        source = SOURCE.format(
            prefix=prefix, name=name, parameters=self.parameters, returns=returns, used=", ".join(used)
        )
        scope = globals() | {"__name__": self.module, "compute": self._compute, "DEFAULT": self.family[0]}
        exec(source, scope)
        return scope["define"](captured)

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
        args = [Box(owner)] * self.is_method + [a]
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
            with suppress(ValueError):
                cached = decorate(case.define(name, captured, "async " * is_async))
                functions.append((case.define(name, captured), cached))
        for args, options in case.calls():
            for plain, cached in functions * 2:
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
    values = {}

    async def ask(_, operation, body, **options):
        if operation == "cache.renew":
            # A busy host makes a call slow enough to renew its fill lease. The put does not need that lease.
            return {"ok": False}
        if operation == "cache.put":
            values[body["key"]] = body["val"]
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


def ignore_separators(template, variables, text, is_ordinary=KeyTemplate.is_ordinary):
    template._separator_counts = []
    return is_ordinary(template, variables, text)


def ignore_types(template, variables, text, is_ordinary=KeyTemplate.is_ordinary):
    return is_ordinary(template, {name: "x" if type(each) is str else each for name, each in variables.items()}, text)


#: The object, its attribute, the faulty replacement, and the kind of result.
FAULTS = {
    "omitted parameter": (CallKeys, "_check_names", lambda *_: None, "text"),
    "two functions": (call_keys, "claim", claim_alone, "text"),
    "separator": (KeyTemplate, "is_ordinary", ignore_separators, "text"),
    "string like a number": (KeyTemplate, "is_ordinary", ignore_types, "text"),
    "masked argument": (
        call_keys,
        "identity_of",
        lambda value, callers, identity_of=call_keys.identity_of: (
            repr(value) if isinstance(value, pydantic.SecretStr | Shortened) else identity_of(value, callers)
        ),
        "text",
    ),
    "captured variable": (call_keys, "captured_by", lambda _: [], "text"),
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
