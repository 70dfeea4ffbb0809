"""Tests the keys of `cached`: different calls never share a key, and plain keys stay as the program wrote them."""

import ast
import asyncio
import builtins
import os
import re
import subprocess
import sys
import threading
import tracemalloc
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import StrEnum
from functools import cache, partial, update_wrapper, wraps
from io import StringIO
from pathlib import PurePosixPath
from types import MappingProxyType, SimpleNamespace
from typing import Annotated, Any, NamedTuple, NewType
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

import mufakat.sync
from mufakat._caching import claims, identities, uncached
from mufakat._caching.call_keys import CallKeys

GENERATED = "generated"


class Colour(StrEnum):
    RED = "red"


@dataclass
class Secret:
    text: str = field(repr=False)

    def __getstate__(self):
        return {}

    def reveal(self, a):
        return self.text


@dataclass(slots=True)
class Slotted:
    text: str


class Extended(Slotted):
    __slots__ = ("more",)

    def __init__(self, more):
        self.text, self.more = "", more


@dataclass
class Table(dict):
    """Its items are no attributes."""


class Point(msgspec.Struct, kw_only=True):
    x: Any = 0


class Pair(NamedTuple):
    a: Any
    b: Any


class Model(pydantic.BaseModel, extra="allow"):
    at: Any = None
    _tenant: str = ""

    def of(self, tenant):
        self._tenant = tenant
        return self


@dataclass
class Shop:
    tenant: int

    def __call__(self, a):
        return self.tenant

    def total(self, a):
        return self.tenant


class Timed:
    """A decorator that is a class."""

    def __init__(self, function):
        update_wrapper(self, function)
        self.function, self.tenant = function, "of the decorator"

    def __call__(self, *args):
        return self.function(*args)


def price(a: Any, b: Any = 2) -> None:
    """A function whose name appears in the expected keys."""


def keys_of(function: Any, template: str | None = None, *, ignore=(), prefix: str = "") -> CallKeys:
    return CallKeys(function, template, ignore, (), prefix=prefix)


def name_of(keys: CallKeys, *args: Any, **options: Any) -> str | None:
    key = keys.key_of(args, options)
    return None if key is None else key.name


def shown(keys: CallKeys, *args: Any) -> str | None:
    name = name_of(keys, *args)
    return GENERATED if re.fullmatch(r"[\w.<>]+:[0-9a-f]{64}:[0-9a-f]{16}", name or "") else name


@pytest.fixture
def threads(node, long_breaker_timeouts):
    with mufakat.sync.connect(node) as client:
        yield client


# Generated keys


def different_values() -> list[Any]:
    noon = datetime(2026, 1, 2, 12)
    zones = UTC, ZoneInfo("UTC"), timezone(timedelta(), "Z"), pydantic.TypeAdapter(datetime).validate_python(0).tzinfo
    return [
        *(None, "None", 1, "1", 1.0, "1.0", True, "True", b"1", bytearray(b"1"), 1j, Decimal(1), Decimal("1.0")),
        *(0.0, -0.0, "\ud800", "a','b", ("a", "b"), [1], ["1"], "[1]", (1,), {1}, frozenset({1}), [[1]]),
        *({"a": 1, "b": 2}, {"b": 2, "a": 1}, {"a": "b"}, ["a", "b"], Pair("a", "b"), Pair("a", "c")),
        *([builtins.frozendict(a="b")] if sys.version_info >= (3, 15) else []),
        *(Colour.RED, "red", Colour, int, len, price, os, Secret("a"), Secret("b"), Slotted("a"), Slotted("b")),
        *(Extended(1), Extended(2), Point(), Point(x=1), Point(x=1.0)),
        *(Model(), Model(at=None), Model(at=1), Model(extra=1), Model().of("a"), Model().of("b")),
        *(noon, noon.date(), noon.time(), noon.replace(fold=1), *(noon.replace(tzinfo=each) for each in zones)),
        *(timedelta(1), UUID(int=1), PurePosixPath("a"), PurePosixPath("b")),
        *(["a" * 2_000], ["a" * 2_000 + "b"], b"a" * 2_000, [b"a" * 2_000]),
    ]


@pytest.mark.parametrize("template", [None, "{a}{b}", "price:{a}:{b}"])
def test_different_values_have_different_keys_and_equal_values_have_one(template):
    keys = keys_of(price, template)

    names = [name_of(keys, each) for each in different_values()]

    assert len(names) == len({*names} - {None})
    assert names == [name_of(keys, b=2, a=each) for each in different_values()]


def unlisted_values() -> list[Any]:
    @dataclass
    class Local: ...

    class Proxy:
        def __getattribute__(self, name):
            raise AssertionError("A proxy runs code for each attribute.")

    loop, deep = [], []
    loop.append(loop)
    for _ in range(sys.getrecursionlimit()):
        deep = [deep]
    return [
        *(object(), threading.Lock(), [StringIO()], iter([1]), SimpleNamespace(), Proxy(), Point(x=object())),
        *(
            OrderedDict(),
            deque(),
            MappingProxyType({}),
            Table(),
            type("Text", (str,), {})(),
            Model(at=re.compile("")),
        ),
        *(lambda: 1, cache(price), partial(price), Secret("").reveal, {}.get, Local, Local(), StrEnum("E", "A").A),
        *(loop, deep, [[each] for each in range(identities.OBJECTS_MAX)]),
    ]


@pytest.mark.parametrize("template", [None, "price:{a}"])
def test_any_other_value_runs_uncached_with_one_warning(caplog, monkeypatch, template):
    monkeypatch.setattr(identities, "OBJECTS_MAX", 5_000)
    keys = keys_of(price, template, ignore=["b"])

    for value in unlisted_values():
        uncached.warn.cache_clear()
        caplog.clear()
        assert [None, None] == [name_of(keys, value), name_of(keys, value)]
        assert [True] == ["but `a` has " in each and "price:{a.id}" in each for each in caplog.messages]


@pytest.mark.parametrize("template", [None, "report:{user}:{year:04}"])
def test_each_advice_of_the_warning_caches_the_call(caplog, template):
    shop, user = SimpleNamespace(id=1), SimpleNamespace(id=2)

    def report(user, year):
        return shop

    assert name_of(keys_of(report, template), user, 2026) is None

    key, ignore = (
        ast.literal_eval(re.search(f"{name}=(.*?)\\.( |$)", caplog.text, re.M)[1]) for name in ("key", "ignore")
    )
    assert key.endswith(":{user.id}:{year:04}:{shop.id}" if template else ":{user.id}:{year}:{shop.id}")
    assert name_of(keys_of(report, key), user, 2026).endswith(":2:2026:1")
    assert (["shop"] if template else ["user", "shop"]) == ignore


def test_shared_parts_are_visited_once():
    value = []
    for _ in range(100):
        value = [value, value]

    assert GENERATED == shown(keys_of(price), value)


@pytest.mark.parametrize("count", [10, 1_000])
def test_shared_text_is_not_copied_for_each_use(count):
    value, keys = ["a" * 100_000] * count, keys_of(price)

    tracemalloc.start()
    try:
        name, (_, peak) = shown(keys, value), tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert GENERATED == name and peak < 1_000_000


def test_omitted_argument_with_a_marker_as_its_default_is_cached():
    keys = keys_of(lambda a, b=object(): a)  # noqa: B008  # the default is the subject

    assert [GENERATED, None] == [shown(keys, 1), shown(keys, 1, object())]
    assert name_of(keys, 1) != name_of(keys, 1, "omitted")


def test_wrong_order_of_decorators_is_explained(caplog):
    with pytest.raises(TypeError, match=r"not a classmethod\. Put it below"):
        keys_of(classmethod(price))
    assert name_of(keys_of(wraps(price)(lambda: price(1)))) is None
    assert "put `cached` below it" in caplog.text


def wrapped(function):
    return wraps(function)(lambda *args, **options: function(*args, **options))


def invoices(db, customer=None, year=2026): ...


@pytest.mark.parametrize("template", [None, "invoices:{customer}:{year}"])
@pytest.mark.parametrize(
    "function",
    [
        wraps(invoices)(lambda *args: invoices("db", *args)),
        cache(wraps(invoices)(partial(invoices, "db"))),
        wrapped(wraps(invoices)(partial(invoices, "db"))),
    ],
)
def test_argument_that_a_wrapper_moves_is_not_ignored(function, template):
    assert name_of(keys_of(function, template, ignore=["db"]), "ann") is None


def test_decorated_function_may_ignore_a_keyword_and_self():
    class Shop:
        @wrapped
        def load(self, customer, year=2026): ...

    for keys, call in (
        (keys_of(wrapped(lambda a, year=2026, *, db: None), ignore=["db"]), lambda db, a: ((a,), {"db": db})),
        (keys_of(Shop.load, ignore=["self"]), lambda db, a: ((db, a), {})),
    ):
        first, same, second = (keys.key_of(*call(object(), a)).name for a in (1, 1, 2))
        assert first == same != second


@pytest.mark.parametrize("decorate", [wrapped, cache, Timed, lambda function: guarded(function, threading.Lock())])
def test_decorators_that_are_ignored_leave_the_written_key(decorate, caplog):
    function, template = decorate(invoices), "invoices:{customer}:{year}"

    assert name_of(keys_of(function, template, ignore=["db"]), object(), "ann") is None
    assert "ignore=['db', '@decorators']" in caplog.text
    assert "invoices:ann:2026" == name_of(keys_of(function, template, ignore=["db", "@decorators"]), object(), "ann")


@pytest.mark.parametrize("template", [None, "price:{item}:{currency}"])
def test_default_that_another_decorator_replaces_is_not_assumed(threads, key, template):
    runs = []

    def in_euros(function):
        return wraps(function)(lambda item, currency="EUR": function(item, currency))

    @threads.cache(prefix=key).cached(key=template, ignore=["runs"], required=True)
    @in_euros
    def cost(item: int, currency: str = "USD"):
        runs.append(currency)
        return currency

    assert ["EUR", "USD"] * 2 == [cost(1), cost(1, "USD"), cost(1), cost(1, "USD")]
    assert cost.invalidate(item=1)
    assert ["EUR", ["EUR", "USD", "EUR"]] == [cost(1), runs]


def test_attribute_that_a_wrapper_reads_counts():
    def scaled(rate):
        @wraps(price)
        def wrapper(a):
            return wrapper.rate * price(a)

        wrapper.rate = rate
        return wrapper

    first, same, second = (name_of(keys_of(scaled(each)), 7) for each in (1, 1, 2))

    assert first == same != second


def test_wrapper_without_wraps_is_explained(caplog, monkeypatch):
    function = price
    monkeypatch.setitem(globals(), "price", wrapper := lambda a: function(a))

    assert name_of(keys_of(wrapper), 7) is None
    assert "whose decorator may lack `functools.wraps`" in caplog.text


def test_only_the_first_annotation_of_a_factory_has_the_written_key():
    def define(kind):
        def load(a: kind): ...

        return keys_of(load, "user:{a}")

    assert ["user:7", GENERATED] == [shown(define(int), 7), shown(define(str), "7")]


def test_callable_with_hidden_state_runs_uncached():
    named = Timed(price)
    del named.__wrapped__

    assert [None] * 3 == [name_of(keys_of(each), 7) for each in ({7: 1}.get, named, Timed(price))]


def test_object_of_a_decorated_method_is_not_ignored_with_the_decorators():
    for decorate in cache, Timed, wrapped:
        assert name_of(keys_of(decorate(Secret("ann").reveal), ignore=["@decorators"]), 1) is None


async def test_cached_needs_no_parentheses(other, threads, key):
    @other.cache(prefix=key).cached
    async def awaited(a):
        return os.urandom(8).hex()

    blocking = threads.cache(prefix=key).cached(lambda a: os.urandom(8).hex())

    assert await awaited(1) == await awaited(1) != await awaited(2)
    assert await asyncio.to_thread(lambda: blocking(1) == blocking(1) != blocking(2))
    with pytest.raises(TypeError, match=r"Write key='user:\{id\}'"):
        other.cache().cached("user:{id}")


async def test_result_is_not_stored_if_the_function_changes_its_argument(other, threads, key, caplog):
    @other.cache(prefix=key).cached(required=True)
    async def awaited(jobs):
        return jobs.pop()

    blocking = threads.cache(prefix=key).cached(required=True)(lambda jobs: jobs.pop())

    for call in [awaited, partial(asyncio.to_thread, blocking)] * 2:
        jobs = [1, 2]
        assert [2, [1]] == [await call(jobs), jobs]
    assert [True, True] == [
        "`jobs` changed during the call" in each and "ignore=['jobs']" in each for each in caplog.messages
    ]


async def test_result_is_not_stored_if_another_task_changes_an_argument(other, key):
    @other.cache(prefix=key).cached(required=True)
    async def currency(shop):
        return shop.text

    shop = Slotted("EUR")
    asyncio.get_running_loop().call_soon(setattr, shop, "text", "IDR")

    assert ["IDR", "EUR"] == [await currency(shop), await currency(Slotted("EUR"))]


def test_all_that_a_function_carries_counts_as_an_argument():
    def closure(factor):
        return lambda a: factor * a

    def scaled(factor):
        return wraps(price)(lambda a: factor * price(a))

    def branch(is_first):
        if is_first:

            def load(a):
                return a + 1
        else:

            def load(a):
                return a - 1

        return load

    makers = [closure, scaled, branch, Shop, lambda n: Shop(n + 2).total]
    makers += [lambda n: partial(price, b=n + 3), lambda n: partial(price, n + 5), lambda n: lambda a, factor=n: a]
    makers += [lambda n: wraps(price)(lambda *args, by=n: by * price(*args))]
    names, again = ([name_of(keys_of(make(n)), 7) for make in makers for n in (0, 1)] for _ in range(2))

    assert [len(names), names] == [len({*names} - {None}), again]


async def test_recursive_closure_is_cached(other, key):
    runs = []

    @other.cache(prefix=key).cached(ignore=["runs"], required=True)
    async def fibonacci(n: int) -> int:
        runs.append(n)
        return n if n < 2 else await fibonacci(n - 1) + await fibonacci(n - 2)

    assert [8, [6, 5, 4, 3, 2, 1, 0]] == [await fibonacci(6), runs]


@pytest.mark.long
def test_key_is_the_same_in_each_process_and_names_a_script_after_its_file(tmp_path):
    (tmp_path / "shop.py").write_text(
        "import dataclasses, pathlib\n"
        "from mufakat._caching.call_keys import CallKeys\n"
        "@dataclasses.dataclass\nclass Box: a: set\n"
        "def load(a): return a in {'x', 'y', 'z'}\n"
        "value = [set('abcdef'), Box({*map(pathlib.Path, 'abcdef')}), load]\n"
        "print(CallKeys(load, None, (), (), prefix='').key_of((value,), {}).name)\n"
    )
    run = partial(subprocess.check_output, [sys.executable, tmp_path / "shop.py"], text=True)

    first, second = (run(env=os.environ | {"PYTHONHASHSEED": seed}) for seed in "12")

    assert first == second and first.startswith("shop.load:")


@pytest.mark.long
def test_module_has_the_same_keys_if_it_runs_as_a_script(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "web.py").write_text(
        "from mufakat._caching.call_keys import CallKeys\n"
        "def load(a): return a\n"
        "print(CallKeys(load, None, (), (), prefix='').key_of((7,), {}).name)\n"
    )
    run = partial(subprocess.check_output, cwd=tmp_path, text=True)

    assert run([sys.executable, "-c", "import shop.web"]) == run([sys.executable, "-m", "shop.web"])


# Templates


@pytest.mark.parametrize(
    ("template", "args", "expected"),
    [
        ("user:{a}", (7,), "user:7"),
        ("user:{a}", ("ann",), "user:ann"),
        ("user:{a}", ("007",), "user:007"),
        ("user:{a}", (None,), "user:None"),
        ("user:{a:03}", (7,), "user:007"),
        ("user:{a!r}", ("ann",), "user:'ann'"),
        ("user:{a.id}", (SimpleNamespace(id=7, connection=object()),), "user:7"),
        ("{a}-{b}", ("x",), "x-2"),
        ("user:{a}", ("7",), GENERATED),
        ("user:{a}", ("7:posts",), GENERATED),
        ("user:{a[id]}", ({"id": "None"},), GENERATED),
        ("user:{a}", (Secret("a"),), GENERATED),
        ("user:{a:.2}", ("ann",), GENERATED),
        ("user:{a:0{b}}", (7, 3), GENERATED),
        ("user:{a}{b}", (1, 23), GENERATED),
        ("{a}/{b}", ("x/y", "z"), GENERATED),
        ("{a}/{b}", ("x", "y/z"), GENERATED),
        ("{a}", (7,), GENERATED),
        ("user:{a.id}", (None,), None),
        ("user:{a}", (), None),
    ],
)
def test_key_of_a_call(template, args, expected):
    assert expected == shown(keys_of(price, template, ignore=["b"]), *args)


@pytest.mark.parametrize(
    ("annotation", "plain", "other"),
    [
        (str, "7", 7),
        ("int | None", 7, "7"),
        (int | str, 7, "7"),
        (Annotated[NewType("Name", str), 1], "7", 7),
        (float, 1.5, Decimal("1.5")),
        (UUID, UUID(int=1), str(UUID(int=1))),
        (date, date(2026, 1, 2), "2026-01-02"),
        (Colour, Colour.RED, "red"),
    ],
)
def test_annotation_decides_which_type_has_the_written_key(annotation, plain, other):
    def load(a: annotation): ...

    keys = keys_of(load, "user:{a}")

    assert [f"user:{plain}", GENERATED] == [shown(keys, plain), shown(keys, other)]


@pytest.mark.parametrize(("prefix", "template"), [("", "{0}:{{id}}"), ("{0}:", "{{id}}")], ids=["text", "prefix"])
async def test_chosen_key_can_be_read_written_and_deleted(other, key, prefix, template):
    names = ["Arya", "Budi"]

    @other.cache(prefix=prefix.format(key)).cached(key=template.format(key), ignore=["names"], required=True)
    async def load(id: int) -> str:
        return names.pop(0)

    assert ["Arya"] * 2 == [await load(7), await other.cache().get(f"{key}:7")]
    assert await other.cache().delete(f"{key}:7")
    assert "Budi" == await load(7)
    await other.cache().put(f"{key}:7", "Citra")
    assert "Citra" == await load(7)


@pytest.mark.parametrize("arguments", [(None, "None"), ("None", None)])
async def test_string_none_does_not_share_a_chosen_key_with_none(other, threads, key, arguments):
    @other.cache(prefix=key).cached(key="awaited:{query}", required=True)
    async def awaited(query: str | None):
        return [query]

    blocking = threads.cache(prefix=key).cached(key="blocking:{query}", required=True)(lambda query: [query])

    for query in arguments * 2:
        assert [[query], [query]] == [await awaited(query), await asyncio.to_thread(blocking, query)]
    stored = await other.cache(prefix=key).get_many(["awaited:None", "blocking:None"])
    assert {"awaited:None": [None], "blocking:None": [None]} == stored


def test_template_that_omits_a_parameter_is_refused_with_both_corrections():
    class Shop:
        def order(self, number): ...

    with pytest.raises(ValueError, match=r"key='price:\{b\}:\{a\}', or ignore=\['a'\]"):
        keys_of(price, "price:{b}")
    for method in Shop.order, Shop().order:
        with pytest.raises(ValueError, match=r"key='\{number\}:\{self.id\}', or ignore=\['self'\]"):
            keys_of(method, "{number}")
    with pytest.raises(ValueError, match=r"`ignore` lists `c`, .* available: a, b"):
        keys_of(price, ignore=["c"])
    with pytest.raises(TypeError, match=r'ignore=\["a"\]'):
        mufakat.connect("localhost:1").cache().cached(ignore="a")


@pytest.mark.parametrize(("prefix", "template"), [("user:", "{a}"), ("", "user:{a}"), ("us", "er:{b!r}")])
def test_second_function_with_a_template_is_refused(prefix, template):
    keys_of(lambda a: 1, "{a}", prefix="user:")

    with pytest.raises(ValueError, match="Give it a `key` with other text, or omit `key`"):
        keys_of(lambda a, b: 2, template, ignore=["a", "b"], prefix=prefix)


def test_function_may_be_defined_again():
    def define(body, template="user:{a}"):
        exec(f"def load(a): return {body}", scope := {"__name__": "shop"})
        return keys_of(scope["load"], template)

    assert ["user:7", "user:7", GENERATED] == [shown(define(body), 7) for body in ("1", "1", "2")]


def closure(tenant):
    return lambda a: (tenant, a)


def decorated(tenant):
    def load(a): ...

    return wraps(load)(lambda a: (tenant, load(a)))


def guarded(function, tenant):
    return wraps(function)(lambda *args: (tenant, function(*args)))


def test_closure_has_the_written_key_only_if_its_variables_are_named_or_ignored():
    for name in ("ann", "ben"):
        tenant = {"name": name}
        assert f"of:{name}:7" == shown(keys_of(closure(tenant), "of:{tenant[name]}:{a}"), 7)
        assert "any:7" == shown(keys_of(closure(tenant), "any:{a}", ignore=["tenant"]), 7)
        assert GENERATED == shown(keys_of(closure(tenant), "report:{a}"), 7)


@pytest.mark.parametrize("template", [None, "report:{a}"])
@pytest.mark.parametrize("define", [closure, decorated])
def test_captured_variable_follows_the_rule_of_an_argument(define, template):
    first, second = ([name_of(keys_of(define(each), template), 7) for each in different_values()] for _ in range(2))

    assert first == second and len({*first} - {None}) == len(first)
    assert {None} == {name_of(keys_of(define(each), template), 7) for each in unlisted_values()[:-1]}


@pytest.mark.parametrize("template", [None, "report:{a}"])
@pytest.mark.parametrize("define", [closure, decorated])
def test_change_inside_a_captured_value_counts(define, template):
    context, names = {}, []
    keys = keys_of(define(context), template)

    for context["tenant"] in ("ann", "ben") * 2:
        names.append(name_of(keys, 7))

    assert names[:2] == names[2:] and 2 == len({*names} - {None})


@pytest.mark.parametrize("is_assigned_first", [True, False])
def test_variable_that_is_assigned_after_the_definition_counts(is_assigned_first):
    if is_assigned_first:
        tenant = "ann"
    keys, names = keys_of(lambda a: tenant, "report:{a}"), []

    for tenant in ("ann", "ben") * 2:  # noqa: B007 - the closure reads it
        names.append(name_of(keys, 7))

    assert names[:2] == names[2:] and 2 == len({*names} - {None})


def test_template_names_the_variable_of_the_function_and_not_of_a_decorator():
    keys = [keys_of(guarded(closure(name), "other"), "of:{tenant}:{a}").key_of((7,), {}) for name in ("ann", "ben")]

    assert ["of:ann:7", "of:ben:7"] == [each.source.key for each in keys]
    assert keys[0].name != keys[1].name


@pytest.mark.parametrize(
    ("template", "ignore"), [("of:{tenant}:{a}", []), ("any:{a}", ["tenant"]), (None, ["tenant"])]
)
def test_variable_of_a_decorator_counts_although_another_with_its_name_is_named_or_ignored(template, ignore):
    names = {name_of(keys_of(guarded(closure("ann"), each), template, ignore=ignore), 7) for each in ("x", "y")}

    assert 2 == len(names - {None})


def test_key_that_two_templates_can_have_is_not_written():
    by_name, count = keys_of(lambda a: 1, "user:{a}"), keys_of(lambda: 2, "user:count")

    def order(a: int): ...

    by_number, orders = keys_of(order, "order:{a}"), keys_of(lambda: 3, "order:count")

    assert ["user:ann", GENERATED, GENERATED] == [shown(by_name, "ann"), shown(by_name, "count"), shown(count)]
    assert ["order:7", "order:count"] == [shown(by_number, 7), shown(orders)]


def test_templates_that_a_program_builds_use_limited_memory(monkeypatch):
    monkeypatch.setattr(claims, "_kept", deque(maxlen=10))
    alive = keys_of(price, "user:{a}", ignore=["b"])

    for number in range(50):
        keys_of(lambda: 1, f"user:{number}")

    assert [11, 10] == [len(claims._claims), len(alive._claim.rivals)]
