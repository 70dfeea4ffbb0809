"""Tests the keys of `cached`: generated keys never collide, and chosen keys stay as the program wrote them."""

import asyncio
import subprocess
import sys
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

import mufakat.sync
from mufakat._caching.key_templates import KeyTemplate

#: Values with equal text or equal hashes.
ALIKE = [None, "None", 1, "1", 1.0, "1.0", True, "True", [1], ["1"], "[1]"]


def price(a: Any, b: Any = 2) -> None:
    """A function whose name appears in the expected keys."""


def key_of(template: str, *args: Any, function: Any = price, prefix: str = "") -> str | None:
    key = KeyTemplate(function, template, (), prefix=prefix).key_of(args, {})
    return None if key is None else key.name


@pytest.fixture
def threads(node, long_breaker_timeouts):
    with mufakat.sync.connect(node) as client:
        yield client


def test_two_blocking_functions_with_the_same_bare_template_have_their_own_values(threads):
    cached = threads.cache().cached(key="{a}", required=True)
    double, square = cached(lambda a: 2 * a), cached(lambda a: a * a)

    assert [10, 25, 10, 25] == [double(5), square(5), double(5), square(5)]
    assert [15, 20] == [cached(lambda a, factor=factor: factor * a)(5) for factor in (3, 4)]


@pytest.mark.long
async def test_functions_and_argument_types_with_the_same_bare_template_have_their_own_values(other, threads):
    computed = []

    @threads.cache().cached(key="{a}", required=True)
    def blocking(a: Any) -> str:
        computed.append(a)
        return repr(a)

    @other.cache().cached(key="{a}", required=True)
    async def awaited(a: Any) -> str:
        computed.append(a)
        return repr(a)

    assert [*map(repr, ALIKE * 2)] == [await awaited(each) for each in ALIKE] + [await awaited(a=a) for a in ALIKE]
    assert [*map(repr, ALIKE * 2)] == await asyncio.to_thread(lambda: [*map(blocking, ALIKE * 2)])
    assert repr(ALIKE * 2) == repr(computed), "each function computed each value once"


@pytest.mark.parametrize(("prefix", "template"), [("", "{0}:{{id}}"), ("{0}:", "{{id}}")], ids=["text", "prefix"])
async def test_chosen_key_can_be_read_written_deleted_and_shared(other, threads, key, prefix, template):
    prefix, template, names = prefix.format(key), template.format(key), ["Arya", "Budi"]

    @other.cache(prefix=prefix).cached(key=template, required=True)
    async def load(id: int) -> str:
        return names.pop(0)

    shares = threads.cache(prefix=prefix).cached(key=template, required=True)(lambda id: "not shared")

    assert ["Arya"] * 3 == [await load(7), await other.cache().get(f"{key}:7"), await asyncio.to_thread(shares, "7")]
    assert await other.cache().delete(f"{key}:7")
    assert "Budi" == await load(7)
    await other.cache().put(f"{key}:7", "Citra")
    assert "Citra" == await load(7)


@pytest.mark.parametrize("arguments", [(None, "None"), ("None", None)])
async def test_string_none_does_not_share_a_chosen_key_with_none(other, threads, key, arguments):
    @other.cache(prefix=key).cached(key="awaited:{query}", required=True)
    async def awaited(query: str | None):
        return (query,)

    blocking = threads.cache(prefix=key).cached(key="blocking:{query}", required=True)(lambda query: (query,))

    for query in arguments * 2:
        assert [[query], [query]] == [await awaited(query), await asyncio.to_thread(blocking, query)]
    stored = await other.cache(prefix=key).get_many(["awaited:None", "blocking:None"])
    assert {"awaited:None": [None], "blocking:None": [None]} == stored


@pytest.mark.parametrize(
    ("template", "args", "expected"),
    [
        ("{a}", (7,), f"{__name__}.price(int:'7')"),
        ("{a}{b}", ("x",), f"{__name__}.price(str:'x',int:'2')"),
        ("{a:0{b}}", (7, 3), f"{__name__}.price(int:'007')"),
        ("{a.id}", (SimpleNamespace(id=None),), f"{__name__}.price(NoneType:'None')"),
        ("user:{a}", (7,), "user:7"),
        ("{a}-{b}", ("x",), "x-2"),
        ("all", (7,), "all"),
        ("user:{a!r}", ("None",), "user:'None'"),
        ("user:{a[id]}", ({"id": "None"},), None),
    ],
)
def test_key_of_a_call(template, args, expected):
    assert expected == key_of(template, *args)


def test_adjacent_arguments_do_not_run_together():
    pairs = [(1, 23), (12, 3), ("a',str:'b", "c"), ("a", "b',str:'c")]

    assert 4 == len({key_of("{a}{b}", *pair) for pair in pairs})


def test_long_generated_keys_fit_the_limit_and_stay_distinct():
    keys = {key_of("{a}", "x" * 250 + end) or "" for end in "ab"}

    assert [71, 71] == [*map(len, keys)]


def test_partial_functions_have_their_own_keys():
    assert key_of("{a}", 1, function=partial(price, b=1)) != key_of("{a}", 1, function=partial(price, b=2))


@pytest.mark.long
def test_function_of_a_script_is_named_after_the_file(tmp_path):
    """Otherwise all scripts would share the name `__main__`."""
    (tmp_path / "shop.py").write_text(
        "from mufakat._caching.key_templates import KeyTemplate\n"
        "def load(a): ...\n"
        "print(KeyTemplate(load, '{a}', (), prefix='').key_of((7,), {}).name)\n"
    )

    assert "shop.load(int:'7')\n" == subprocess.check_output([sys.executable, tmp_path / "shop.py"], text=True)


@pytest.mark.parametrize(
    ("prefix", "template", "warnings"), [("shop:", "{a}", 1), ("", "{a}/{b}", 1), ("", "a:{a}", 0), ("", "{a}", 0)]
)
def test_two_functions_that_share_a_chosen_template_without_a_word_cause_a_warning(
    caplog, prefix, template, warnings
):
    def weight(a: int, b: int) -> None: ...

    _alive = [KeyTemplate(function, template, (), prefix=prefix) for function in (price, price, weight)]

    assert warnings == caplog.text.count("weight share their cached values")
