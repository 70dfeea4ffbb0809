"""Tests the keys of `cached`: different calls never share a key, and ordinary keys stay as the program wrote them."""

import asyncio
import multiprocessing
import os
import re
import subprocess
import sys
import threading
import tracemalloc
from collections import OrderedDict, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import StrEnum
from functools import cache, partial, update_wrapper, wraps
from io import StringIO
from pathlib import PurePosixPath
from types import MappingProxyType, SimpleNamespace
from typing import Annotated, Any, NewType
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

import mufakat.sync
from mufakat._caching import call_keys, claims, identities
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


class Row:
    """The text of each instance has its address."""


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


def made_with(decorator: Any, tenant: str) -> type:
    @dataclass(frozen=True)
    class Repository:
        table = decorator(lambda self: tenant)

    Repository.kind = decorator.__name__
    return Repository


def different_values() -> list[Any]:
    noon = datetime(2026, 1, 2, 12)
    return [
        *(None, "None", 1, "1", 1.0, "1.0", True, "True", b"1", bytearray(b"1"), 1j, Decimal(1), Decimal("1.0")),
        *(0.0, -0.0, "\ud800", "a','b", ("a", "b"), [1], ["1"], "[1]", (1,), {1}, frozenset({1}), deque([1]), [[1]]),
        *({"a": 1, "b": 2}, {"b": 2, "a": 1}, OrderedDict(a=1, b=2), {"a": "b"}, ["a", "b"], range(1), ...),
        *(Colour.RED, "red", Colour, int, len, price, os, lambda: 1, lambda: 2, Secret("a"), Secret("b")),
        *(noon, noon.date(), noon.replace(fold=1), noon.replace(tzinfo=UTC), noon.replace(tzinfo=ZoneInfo("UTC"))),
        *(UUID(int=1), PurePosixPath("a"), PurePosixPath("b"), re.compile("a"), re.compile("a", re.IGNORECASE)),
        *(type("Made", (), {"tenant": tenant})() for tenant in "ab"),
        *(type("Made", (), {"_tenant": tenant})() for tenant in "ab"),
        *(made_with(each, tenant)() for each in (lambda f: f, property, classmethod) for tenant in ("a", "b")),
        *(
            MappingProxyType({"a": "b"}),
            {"a": "b"}.keys(),
            {"a": "b"}.items(),
            {"b": "a"}.values(),
            list[int],
            list[str],
        ),
        *(["a" * 2_000], ["a" * 2_000 + "b"], b"a" * 2_000, [b"a" * 2_000]),
    ]


@pytest.mark.parametrize("template", [None, "{a}{b}", "price:{a}:{b}"])
def test_different_values_have_different_keys_and_equal_values_have_one(template):
    keys = keys_of(price, template)

    names = [name_of(keys, each) for each in different_values()]

    assert len(names) == len({*names} - {None})
    assert names == [name_of(keys, b=2, a=each) for each in different_values()]


@pytest.mark.long
def test_large_arrays_are_identified_by_all_their_numbers():
    numpy = pytest.importorskip("numpy")
    zeros, keys = numpy.zeros(10_000), keys_of(price)
    changed = zeros.copy()
    changed[5_000] = 1

    names = [name_of(keys, each) for each in (zeros, changed, zeros.reshape(2, -1), zeros.view("int64"))]

    assert [4, names[0]] == [len({*names} - {None}), name_of(keys, zeros.copy())]


def test_call_is_uncached_if_an_argument_has_no_value(caplog, monkeypatch):
    monkeypatch.setattr(identities, "OBJECTS_MAX", 100)
    keys, loop, numbers = keys_of(price), [], iter([1])
    loop.append(loop)
    many = [[each] for each in range(101)]

    for value in object(), threading.Lock(), [StringIO()], numbers, loop, many, cache(lambda: 1):
        caplog.clear()
        assert [None, None] == [name_of(keys, value), name_of(keys, value)]
        assert ["`a` cannot be identified" in each and "`ignore`" in each for each in caplog.messages] == [True]
    assert [[1], GENERATED] == [[*numbers], shown(keys_of(price, ignore=["a"]), object())]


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


def test_query_of_django_is_not_run_to_identify_it(caplog):
    queries = pytest.importorskip("django.db.models.query")

    assert shown(keys_of(price), queries.QuerySet()) is None
    assert "would have to run its query" in caplog.text


def test_wrong_order_of_decorators_is_explained(caplog):
    with pytest.raises(TypeError, match=r"not a classmethod\. Put it below"):
        keys_of(classmethod(price))
    assert name_of(keys_of(wraps(price)(lambda: price(1)))) is None
    assert "put `cached` below it" in caplog.text


def wrapped(function):
    return wraps(function)(lambda *args, **options: function(*args, **options))


@pytest.mark.parametrize(
    "function",
    [
        wrapped(lambda db, customer, year=2026: None),
        wrapped(lambda db, *customers: None),
        wrapped(lambda customer, db=None: None),
        wraps(lambda db, customer: None)(lambda customer, year: None),
    ],
)
def test_ignored_position_that_another_decorator_may_shift_is_refused(function):
    with pytest.raises(ValueError, match=r"Put `cached` below that decorator, or make `db` keyword-only"):
        keys_of(function, ignore=["db"])


def test_ignored_parameter_that_cannot_shift_is_accepted():
    class Shop:
        @wrapped
        def load(self, customer, year=2026): ...

    for keys, call in (
        (keys_of(wrapped(lambda db, a, *, year=2026: None), ignore=["db"]), lambda db, a: ((db, a), {})),
        (keys_of(wrapped(lambda a, year=2026, *, db: None), ignore=["db"]), lambda db, a: ((a,), {"db": db})),
        (keys_of(cache(lambda db, a, year=2026: None), ignore=["db"]), lambda db, a: ((db, a), {})),
        (keys_of(Shop.load, ignore=["self"]), lambda db, a: ((db, a), {})),
    ):
        first, same, second = (keys.key_of(*call(object(), a)).name for a in (1, 1, 2))
        assert first == same != second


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


def test_what_a_wrapper_hides_counts_as_an_argument():
    def scaled(factor):
        return wraps(price)(lambda *args, by=factor: by * price(*args))

    def method(number):
        return cache(Secret(number).__eq__)

    def timed_method(number):
        return Timed(Secret(number).reveal)

    def timed_partial(number):
        return Timed(update_wrapper(partial(price, b=number), price))

    for make in (scaled, method, timed_method, timed_partial):
        first, same, second = (name_of(keys_of(make(each)), 1) for each in (1, 1, 2))
        assert first == same != second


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
    assert [True, True] == ["changed during the call" in each for each in caplog.messages]


async def test_result_is_not_stored_if_another_task_changes_an_argument(other, key):
    @other.cache(prefix=key).cached(required=True)
    async def currency(shop):
        return shop.currency

    shop = SimpleNamespace(currency="EUR")
    asyncio.get_running_loop().call_soon(setattr, shop, "currency", "IDR")

    assert ["IDR", "EUR"] == [await currency(shop), await currency(SimpleNamespace(currency="EUR"))]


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

    @dataclass
    class Shop:
        tenant: int

        def __call__(self, a):
            return self.tenant

    class Scaled:
        def __init__(self, factor):
            self.function, self.factor = price, factor
            update_wrapper(self, price)

        def __call__(self, a):
            return self.factor * self.function(a)

    makers = [
        closure,
        scaled,
        Scaled,
        branch,
        Shop,
        lambda n: Shop(n + 2).__call__,
        lambda n: partial(price, b=n + 3),
    ]
    makers += [lambda n: partial(price, n + 5), lambda n: lambda a, factor=n: a, lambda n: closure(closure(n))]
    makers += [lambda n: {7: n}.get]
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
        "import enum, pathlib, types\n"
        "from mufakat._caching.call_keys import CallKeys\n"
        "class Words(frozenset): ...\n"
        "def load(a): return a in {'x', 'y', 'z'}\n"
        "value = [set('abcdef'), Words('abcdef'), types.SimpleNamespace(a={pathlib.Path('a')}), lambda: 1]\n"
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
    ("annotation", "ordinary", "ambiguous"),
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
def test_annotation_decides_which_type_has_the_written_key(annotation, ordinary, ambiguous):
    def load(a: annotation): ...

    keys = keys_of(load, "user:{a}")

    assert [f"user:{ordinary}", GENERATED] == [shown(keys, ordinary), shown(keys, ambiguous)]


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


def name_in_new_process(function, **options):
    claims._claims.clear()
    return name_of(keys_of(function, "report:{a}", **options), 7)


@pytest.mark.parametrize("define", [closure, decorated])
def test_closure_has_the_written_key_only_if_its_variables_are_named_or_ignored(define):
    for name in ("ann", "ben"):
        tenant = {"name": name}
        assert f"of:{name}:7" == shown(keys_of(define(tenant), "of:{tenant[name]}:{a}"), 7)
        assert "any:7" == shown(keys_of(define(tenant), "any:{a}", ignore=["tenant"]), 7)
        assert GENERATED == shown(keys_of(define(tenant), "report:{a}"), 7)


@pytest.mark.parametrize("define", [closure, decorated])
def test_processes_share_results_if_they_capture_equal_values(define, caplog):
    values = ["ann", "ben", None, Secret("ann"), Secret("ben"), price, Secret, os]

    first, second = ([name_in_new_process(define(each)) for each in values] for _ in range(2))

    assert first == second and len({*first} - {None}) == len(values)
    assert not caplog.records


@pytest.mark.parametrize("define", [closure, decorated])
@pytest.mark.parametrize("create", [dict, list, threading.Lock, lambda: closure("ann"), lambda: Secret("").__eq__])
def test_results_are_private_to_a_process_that_captures_an_object(define, create, caplog):
    call_keys._warn_private.cache_clear()
    tenant = create()

    first, second = (name_in_new_process(define(tenant)) for _ in range(2))

    assert None is not first != second
    assert second == name_of(keys_of(define(tenant), "report:{a}"), 7), "a new definition with the same object"
    assert ["tenant"] == re.findall(r"captures `(\w+)`.*list it in `ignore`", caplog.text)
    assert second != name_of(keys_of(define(create()), "report:{a}"), 7)


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_forked_child_has_its_own_private_results():
    keys = keys_of(closure({}), "report:{a}")
    context = multiprocessing.get_context("fork")
    names = context.SimpleQueue()

    for _ in range(2):
        child = context.Process(target=lambda: names.put(name_of(keys, 7)))
        child.start()
        child.join()

    assert 3 == len({names.get(), names.get(), name_of(keys, 7)} - {None})


@pytest.mark.parametrize("tenants", [("ann", "ben"), ({"name": "ann"}, {"name": "ben"})], ids=["text", "dict"])
@pytest.mark.parametrize("is_assigned_first", [True, False])
def test_variable_that_is_assigned_after_the_definition_counts(tenants, is_assigned_first):
    if is_assigned_first:
        tenant = tenants[0]
    keys, names = keys_of(lambda a: tenant, "report:{a}"), []

    for tenant in tenants * 2:  # noqa: B007 - the closure reads it
        names.append(name_of(keys, 7))

    assert names[:2] == names[2:] and 2 == len({*names} - {None})


def test_counter_that_the_function_assigns_does_not_change_its_key():
    calls = 0

    def load(a):
        nonlocal calls
        calls += 1

    keys = keys_of(load, "report:{a}")
    before = name_of(keys, 7)
    load(7)

    assert None is not before == name_of(keys, 7)


def test_variable_that_the_function_sets_to_a_default_counts():
    tenant = "ann"

    def load(a):
        nonlocal tenant
        tenant = tenant or "default"

    keys = keys_of(load, "report:{a}")
    before = name_of(keys, 7)
    tenant = "ben"

    assert 2 == len({before, name_of(keys, 7)} - {None})


def guarded(function, tenant):
    return wraps(function)(lambda a: (tenant, function(a)))


@pytest.mark.parametrize("decorate", [Timed, partial(guarded, tenant="of the decorator")])
def test_template_names_the_variable_of_the_function_and_not_of_a_decorator(decorate):
    keys = [keys_of(decorate(closure(name)), "of:{tenant}:{a}").key_of((7,), {}) for name in ("ann", "ben")]

    assert ["of:ann:7", "of:ben:7"] == [each.source.key for each in keys]
    assert keys[0].name != keys[1].name


@pytest.mark.parametrize(
    ("template", "ignore"), [("of:{tenant}:{a}", []), ("any:{a}", ["tenant"]), (None, ["tenant"])]
)
def test_variable_of_a_decorator_counts_although_another_with_its_name_is_named_or_ignored(template, ignore):
    names = {name_of(keys_of(guarded(closure("ann"), each), template, ignore=ignore), 7) for each in ("x", "y")}

    assert 2 == len(names - {None})


def test_ignored_object_is_also_ignored_in_a_decorator():
    tenant = threading.Lock()

    assert "any:7" == shown(keys_of(guarded(closure(tenant), tenant), "any:{a}", ignore=["tenant"]), 7)


def test_captured_proxy_is_not_asked_for_attributes():
    class Proxy:
        def __call__(self): ...

        def __getattribute__(self, name):
            raise RuntimeError("There is no request.")

    assert GENERATED == shown(keys_of(closure(Proxy()), "report:{a}"), 7)


@pytest.mark.parametrize("template", [None, "report:{a}"])
def test_warning_does_not_advise_to_ignore_a_name_that_two_variables_have(template, caplog):
    call_keys._warn_private.cache_clear()
    name_of(keys_of(guarded(closure("ann"), threading.Lock()), template), 7)

    assert "put `cached` below that decorator" in caplog.text and "`ignore`" not in caplog.text


def test_template_accepts_a_method_behind_lru_cache():
    first, second = (name_in_new_process(cache(Secret(each).reveal)) for each in ("ann", "ben"))

    assert None is not first != second


@pytest.mark.parametrize("new_id", [lambda: 7, Row], ids=["same-text", "other-text"])
async def test_invalidation_reaches_the_private_results_of_another_process(other, key, new_id):
    def start_process(rows):
        claims._claims.clear()

        @other.cache(prefix=key).cached(key=":{id}", required=True)
        async def load(id) -> str:
            return rows[7]

        return load

    rows = {7: "ann"}
    first, second = start_process(rows), start_process({7: "ben"})
    id, equal_id = new_id(), new_id()
    assert ["ann", "ben"] == [await first(id), await second(equal_id)]
    rows[7] = "anna"
    assert "ann" == await first(id)

    await second.invalidate(equal_id)

    assert "anna" == await first(id)


def test_key_that_two_templates_can_have_is_ambiguous():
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
