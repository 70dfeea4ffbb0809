"""Tests that a key, a tag and a function's `invalidate` reach each result that they must, and no other data."""

import asyncio
from collections import Counter
from datetime import UTC, datetime
from decimal import Decimal
from typing import Literal, Protocol, TypedDict

import pydantic
import pytest

import mufakat.sync

#: Shorter than a fill lease, so a call that waits for a forgotten lease fails.
PATIENCE_SECONDS = 15


class Shop:
    """Two cached functions of one price. Each awaits its entry in `during` once, after it has read the price."""

    def __init__(self, cache, **options):
        self.price, self.calls, self.during = 100, Counter(), {}

        @cache.cached(key="{id}", ignore=["self"], required=True, **options)
        async def net(id) -> int:
            return await self._read("net")

        @cache.cached(key="{id}", ignore=["self"], required=True, **options)
        async def gross(id) -> int:
            return await self._read("gross") + 1

        self.net, self.gross = net, gross

    async def _read(self, name):
        price = self.price
        self.calls[name] += 1
        if name in self.during:
            await self.during.pop(name)()
        return price

    async def both(self, id):
        async with asyncio.timeout(PATIENCE_SECONDS):
            return await self.net(id), await self.gross(id)


@pytest.fixture
def shop(other):
    return Shop(other.cache())


@pytest.mark.parametrize(
    "change",
    [
        lambda cache, key: cache.delete(key),
        lambda cache, key: cache.delete_many([key]),
        lambda cache, key: cache.commit(delete=[key]),
        lambda cache, key: cache.put(key, 200),
    ],
    ids=["delete", "delete_many", "commit", "put"],
)
async def test_another_client_invalidates_all_functions_through_the_plain_key(mk, shop, key, change):
    assert [(100, 101)] * 2 == [await shop.both(key), await shop.both(key)]
    assert await mk.cache().get(key) is None

    shop.price = 200
    await change(mk.cache(), key)

    assert [(200, 201)] * 2 == [await shop.both(key), await shop.both(key)]
    assert {"net": 2, "gross": 2} == shop.calls


def test_delete_invalidates_a_blocking_function(node, key, long_breaker_timeouts):
    prices = [100, 200]
    with mufakat.sync.connect(node) as client:
        load = client.cache().cached(key="{id}", ignore=["prices"], ttl=3600)(lambda id: prices.pop(0))

        assert [100, 100, True, 200, 200] == [load(key), load(key), client.cache().delete(key), load(key), load(key)]


async def test_unrelated_value_of_the_plain_key_is_neither_returned_nor_replaced(other, shop, key):
    await other.cache().put(key, 5)

    assert [(100, 101), 5] == [await shop.both(key), await other.cache().get(key)]


@pytest.mark.parametrize("count", [1, 15])
async def test_tag_invalidates_and_counts_each_value_once(other, key, count):
    shop = Shop(other.cache(), tags=[f"{key}{number}" for number in range(count)])
    await shop.both(key)
    shop.price = 200

    assert [2, (200, 201)] == [await other.cache().invalidate(f"{key}0"), await shop.both(key)]


@pytest.mark.parametrize("template", [None, ":price:{id}", ":price:{tenant}:{id}"], ids=["no", "id", "all"])
async def test_tag_is_filled_with_a_captured_variable(other, key, template):
    cache, prices = other.cache(prefix=key), {"ann": 1, "ben": 2}

    def price_of(tenant):
        @cache.cached(key=template, tags=[key + "{tenant}:{id}"], ignore=["prices"], required=True)
        async def price(id: int) -> int:
            return prices[tenant]

        return price

    ann, ben = price_of("ann"), price_of("ben")
    assert [1, 2] == [await ann(7), await ben(7)]
    prices.update(ann=10, ben=20)

    assert 1 == await cache.invalidate(f"{key}ann:7")

    assert [10, 2] == [await ann(7), await ben(7)]


async def test_tag_that_names_no_variable_of_the_function_is_reported(other, key, caplog):
    other.cache().cached(tags=[key + "{tenant}", "{a b}", "{"])(lambda id: id)

    assert [f"The tag '{key}{{tenant}}' is not filled"] == [each.partition(",")[0] for each in caplog.messages]


async def test_value_that_cannot_get_its_key_tag_is_not_cached(other, key, caplog):
    shop = Shop(other.cache(), tags=[f"{key}{number}" for number in range(16)])
    await shop.both(key)
    shop.price = 200

    assert (200, 201) == await shop.both(key)
    assert "more than 16 tags" in caplog.text


@pytest.mark.parametrize("how", ["delete", "put", "invalidate"])
async def test_written_key_invalidates_the_ambiguous_calls(other, key, how):
    cache, runs = other.cache(prefix=key), []

    @cache.cached(key="file:{owner}:{path}", ignore=["runs"], required=True)
    async def read(owner: str, path: str) -> str:
        runs.append(owner)
        return owner

    for _ in range(2):
        assert ["a:x", "a"] * 2 == [await read(*each) for each in [("a:x", "y"), ("a", "x:y")] * 2]
        if how == "invalidate":
            assert await read.invalidate("a", "x:y")
        else:
            await (cache.delete("file:a:x:y") if how == "delete" else cache.put("file:a:x:y", "other"))
    assert ["a:x", "a"] * 2 == runs


async def test_invalidate_reaches_the_value_of_other_code_and_rejects_its_running_fill(other, key):
    """The two definitions stand for two processes during a deploy."""
    prices, during = [100], []

    def define(body):
        scope = {"__name__": "shop", "prices": prices, "during": during}
        exec(f"async def load(id):\n    price = {body}\n    if during: await during.pop()()\n    return price", scope)
        return other.cache(prefix=key).cached(required=True)(scope["load"])

    async def change():
        prices.append(prices[-1] + 100)
        return await new.invalidate(7)

    old, new = define("prices[-1]"), define("prices[-1] + 1")

    assert [100, 101, True, 201] == [await old(7), await new(7), await change(), await new(7)]
    during.append(change)
    assert [300, 300, False] == [await old(7), await old(7), await new.invalidate(8)]


@pytest.mark.parametrize("steps", ["delete", "fill delete", "delete fill", "fill delete fill"])
@pytest.mark.parametrize("exists", [False, True])
async def test_value_that_was_computed_before_a_delete_is_not_served_later(other, shop, key, steps, exists):
    async def meanwhile():
        for step in steps.split():
            if step == "fill":
                await shop.gross(key)
            else:
                shop.price = 200
                await other.cache().delete(key)

    if exists:
        await shop.gross(key)
    shop.during["net"] = meanwhile
    await shop.both(key)

    assert (200, 201) == await shop.both(key)


async def test_concurrent_callers_compute_each_function_once(shop, key):
    shop.during = dict.fromkeys(("net", "gross"), asyncio.Barrier(2).wait)

    async with asyncio.timeout(PATIENCE_SECONDS):
        assert [100, 101] * 10 == await asyncio.gather(*(each(key) for each in [shop.net, shop.gross] * 10))
    assert {"net": 1, "gross": 1} == shop.calls


async def test_function_may_call_another_one_with_the_same_key(shop, key):
    shop.during["net"] = lambda: shop.gross(key)

    assert [(100, 101)] * 2 == [await shop.both(key), await shop.both(key)]
    assert {"net": 1, "gross": 1} == shop.calls


@pytest.mark.long
async def test_argument_does_not_occupy_the_key_of_other_data(other, shop, key):
    @other.cache().cached(key="role:{id}", required=True)
    async def role(id):
        return "reader"

    await shop.both(f"role:{key}")
    await shop.both(key)

    assert ["reader", 1] == [await role(key), await other.cache().incr(key)]


async def test_function_that_fills_the_plain_key_is_cached(other, shop, key):
    shop.during["net"] = lambda: other.cache().get_or_set(key, shop.gross)

    assert [(100, 101)] * 2 == [await shop.both(key), await shop.both(key)]
    assert [101, {"net": 1, "gross": 1}] == [await other.cache().get(key), shop.calls]


WRITES = {
    "put": lambda cache, key: cache.put(key, 200),
    "put_many": lambda cache, key: cache.put_many({key: 200}),
    "commit": lambda cache, key: cache.commit({key: 200}),
    "incr": lambda cache, key: cache.incr(key),
}


@pytest.mark.parametrize("write", WRITES)
async def test_values_that_were_computed_before_the_writes_of_another_task_are_not_cached(other, key, write):
    prices, has_read = [100], asyncio.Queue()

    @other.cache().cached(key="{id}", ignore=["prices", "has_read"], required=True)
    async def load(id):
        price = prices[-1]
        if len(prices) < 3:
            has_read.put_nowait(None)
            await has_read.join()
        return price

    async def change_twice():
        for price in (200, 300):
            await has_read.get()
            prices.append(price)
            await WRITES[write](other.cache(), key)
            has_read.task_done()

    async with asyncio.timeout(PATIENCE_SECONDS):
        await asyncio.gather(load(key), change_twice())
    assert 300 == await load(key)


@pytest.mark.parametrize("write", WRITES)
async def test_function_that_always_writes_the_plain_key_is_cached_by_its_second_run(other, key, write):
    runs = []

    @other.cache().cached(key="{id}", ignore=["runs", "other"], required=True)
    async def load(id):
        runs.append(await WRITES[write](other.cache(), id))
        return len(runs)

    assert [2, 2] == [await load(key), await load(key)]


def test_blocking_function_that_always_writes_the_plain_key_is_cached(node, key, long_breaker_timeouts):
    with mufakat.sync.connect(node) as client:
        load = client.cache().cached(key="{id}", ignore=["client"], required=True)(lambda id: client.cache().incr(id))

        assert [2, 2] == [load(key), load(key)]


async def test_ttl_and_tags_of_one_function_do_not_affect_another(other, shop, key):
    short = Shop(other.cache(), ttl=0.05, tags=[key])
    async with asyncio.timeout(PATIENCE_SECONDS):
        while short.calls["net"] < 3:
            await short.net(key)
            await shop.gross(key)
    await other.cache().invalidate(key)

    assert [101, {"gross": 1}] == [await shop.gross(key), shop.calls]


@pytest.mark.parametrize("id", ["y" * 256, "é /", None], ids=["long", "odd", "None"])
async def test_any_valid_key_invalidates(other, shop, id):
    await shop.both(id)
    shop.price = 200

    assert [True, (200, 201)] == [await other.cache().delete(str(id)), await shop.both(id)]


@pytest.mark.parametrize("id", ["", "x" * 300, "a\nb", "\ufeffa", "\ud800"], ids=lambda id: ascii(id[:3]))
async def test_argument_that_is_not_a_valid_key_is_cached(shop, id):
    assert [(100, 101)] * 2 == [await shop.both(id), await shop.both(id)]
    assert {"net": 1, "gross": 1} == shop.calls
    assert [True, False] == [await shop.net.invalidate(id), await shop.net.invalidate(id)]


@pytest.mark.parametrize(("kind", "value", "other_key"), [(str, "7:session", "7:session"), (bool, True, "1")])
async def test_invalidate_deletes_no_key_that_the_function_cannot_read(other, key, kind, value, other_key):
    async def load(id: kind): ...

    cache = other.cache(prefix=key)
    await cache.put(f"user:{other_key}", "kept")

    assert not await cache.cached(key="user:{id}")(load).invalidate(value)
    assert "kept" == await cache.get(f"user:{other_key}")


async def test_longest_written_key_can_be_invalidated(other, key):
    @other.cache(prefix=key.ljust(240, "x")).cached(key="é{weight}", required=True)
    async def postage(weight: Decimal): ...

    await postage(Decimal("1.50"))

    assert await postage.invalidate(Decimal("1.5"))


async def test_invalidate_accepts_an_object_that_runs_uncached(other, key):
    class Lazy:
        @property
        def __class__(self):
            raise LookupError("There is no request.")

    assert not await other.cache(prefix=key).cached(lambda user: None).invalidate(Lazy())


@pytest.mark.parametrize("template", [None, "postage:{weight}", "{weight}"])
async def test_equal_argument_rejects_a_running_fill(other, key, template):
    prices = [1]

    @other.cache(prefix=key * (template != "{weight}")).cached(
        key=template, ignore=["prices", "postage"], required=True
    )
    async def postage(weight) -> int:
        price = prices[-1]
        if price == 1:
            prices.append(2)
            await postage.invalidate(int(weight))
        return price

    weight = Decimal(f"{abs(hash(key))}.0")

    assert [2, 2] == [await postage(weight), await postage(weight)]


class Filters(TypedDict):
    size: str


class Sized(Protocol):
    size: str


type Id = int


@pytest.mark.parametrize("template", [None, ":{a}"])
@pytest.mark.parametrize(
    ("annotation", "allowed", "refused"),
    [
        (int, [1, True], ["1", 1.0, None]),
        ("Id | None", [1, None], ["1"]),
        (float, [1, 1.5], [Decimal(1)]),
        (list[int], [[1]], [(1,)]),
        (Literal["a"], ["a"], [1]),
        (Filters | Sized, [{}, 1], []),
        (pydantic.AwareDatetime, [datetime.now(UTC)], []),
        ("Unknown", [1, "1"], []),
    ],
)
async def test_invalidate_refuses_a_type_that_contradicts_the_annotation(
    other, key, template, annotation, allowed, refused
):
    async def function(a): ...

    function.__annotations__ = {"a": annotation}
    load = other.cache(prefix=key).cached(key=template)(function)

    assert not any([await load.invalidate(each) for each in allowed])
    for each in refused:
        with pytest.raises(TypeError, match=f"got a `{type(each).__name__}` for `a`, which is annotated as"):
            await load.invalidate(each)
