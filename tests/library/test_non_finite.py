"""Tests that NaN and infinity, which JSON cannot represent, are never silently replaced by None."""

from dataclasses import dataclass
from enum import Enum
from math import inf, isnan, nan

import msgspec
import pytest
from taskiq import TaskiqResult

import mufakat.sync
from mufakat._values.encoding import encode
from mufakat.taskiq import MufakatResultBackend


@dataclass
class Report:
    mean: float
    note: str | None = None


class Point(msgspec.Struct):
    x: float


class Limit(Enum):
    NONE = inf


@pytest.mark.parametrize(
    "value",
    [nan, -nan, inf, -inf, {"a": [(1, {nan})]}, Report(nan), Point(inf), Limit.NONE, [2**70, nan],
     [msgspec.Raw(b"1"), nan]],
    ids=lambda value: type(value).__name__,
)  # fmt: skip
def test_a_non_finite_number_is_found_at_any_depth(value):
    with pytest.raises(ValueError, match="which JSON cannot represent"):
        encode(value)


@pytest.mark.parametrize("value", [Report(1.7e308), "null", 2**70, b"\xcb\x7f\xf8", 0xCB7FF8, msgspec.Raw(b"1e999")])
def test_other_values_are_encoded_unchanged(value):
    """Some of these values look like NaN to the fast MessagePack search, or cannot be encoded for it."""
    assert msgspec.json.encode([value, None]) == encode([value, None])


async def test_no_call_stores_a_non_finite_number(mk, key):
    queue, cache, value = mk.queue(key), mk.cache(prefix=key), {"tea": [Report(nan)]}
    await queue.send("first")
    message = await queue.take(wait=5)

    for call in (
        lambda: queue.send(value),
        lambda: queue.send(1, headers={"price": inf}),
        lambda: queue.send_many([1, value]),
        lambda: queue.schedule(key, cron="0 8 * * *", payload=value),
        lambda: message.ack(then=[queue.draft(value)]),
        lambda: cache.put("a", value),
        lambda: cache.put_many({"a": value}),
        lambda: cache.commit({"a": value}),
        lambda: mk.ask("cache.put", {"key": f"{key}a", "val": value}),
    ):
        with pytest.raises(ValueError, match="which JSON cannot represent"):
            await call()

    assert await message.ack()
    assert await queue.take() is None
    assert {} == await cache.get_many(["a"])


async def test_a_cached_function_returns_its_non_finite_result_each_time(mk, key, caplog):
    cache = mk.cache(prefix=key)

    @cache.cached(key="mean")
    async def mean() -> float:
        return nan

    @cache.cached(key="report", type=Report)
    async def report():
        return Report(-inf)

    for _ in range(2):
        assert isnan(await mean())
        assert Report(-inf) == await report()
    assert {} == await cache.get_many(["mean", "report"])
    assert 2 == sum("is not cached" in line for line in caplog.messages)
    with pytest.raises(ValueError, match="which JSON cannot represent"):
        await cache.get_or_set("required", lambda _: mean(), required=True)


def test_sync_cached_function_returns_non_finite_results_even_after_close(node, key):
    with mufakat.sync.connect(node) as client:

        @client.cache(prefix=key).cached(key="report")
        def report() -> Report:
            return Report(inf)

        assert Report(inf) == report()
    assert Report(inf) == report()


async def test_a_taskiq_result_with_a_non_finite_number_is_an_error(node, key):
    backend = MufakatResultBackend(node)
    await backend.set_result(key, TaskiqResult(is_err=False, return_value=[Report(nan)], execution_time=1))

    with pytest.raises(ValueError, match="which JSON cannot represent"):
        (await backend.get_result(key)).raise_for_error()
    await backend.shutdown()
