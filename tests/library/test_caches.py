"""Tests that only one caller computes a missing value, and that stale values are never stored."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from dataclasses import dataclass
from itertools import count
from typing import Any

import pytest

import mufakat


@dataclass
class User:
    name: str


async def test_only_one_of_many_callers_computes_a_missing_value(mk, other, key):
    computed = []

    async def load(name: str) -> User:
        computed.append(name)
        await asyncio.sleep(0.05)
        return User(name)

    # `required` prevents callers from bypassing a slow cache on a busy host.
    wanted = [client.cache().get_or_set(key, load, required=True) for client in (mk, other) for _ in range(20)]
    values = await asyncio.gather(*wanted)

    assert computed == [key]
    assert values == [User(key)] * 40


async def test_next_caller_computes_the_value_if_the_first_one_fails(mk, other, key):
    """The next caller starts immediately, without waiting for the lease to expire."""
    computing = asyncio.Event()

    async def fail(name: str) -> int:
        computing.set()
        await asyncio.sleep(0.02)
        raise ZeroDivisionError

    async def load(name: str) -> int:
        return 7

    failing = asyncio.create_task(mk.cache().get_or_set(key, fail))
    await computing.wait()
    async with asyncio.timeout(5):
        assert await other.cache().get_or_set(key, load) == 7
    with pytest.raises(ZeroDivisionError):
        await failing


async def test_value_invalidated_during_computation_is_computed_again(mk, other, key):
    numbers = count()

    async def load(name: str) -> int:
        number = next(numbers)
        if number == 0:
            await other.cache().invalidate(f"{key}-tag")
        return number

    assert await mk.cache().get_or_set(key, load, tags=[f"{key}-tag"], required=True) == 1
    assert await other.cache().get(key) == 1


@pytest.mark.long
async def test_cancelled_caller_never_leaks_the_fill_lease(mk, other, key):
    async def load(name: str) -> int:
        await asyncio.sleep(0)
        return 1

    for turns in range(40):
        name = f"{key}-{turns}"
        task = asyncio.create_task(mk.cache().get_or_set(name, load))
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        async with asyncio.timeout(5):
            assert await other.cache().get_or_set(name, load) == 1


async def test_commit_applies_all_changes_or_none(mk, key):
    cache = mk.cache(prefix=f"{key}:")
    version = await cache.put("stock", 3)

    sold = await cache.commit({"stock": 2, "sold": 1}, if_versions={"stock": version, "closed": 0})
    with pytest.raises(mufakat.VersionMismatch):
        await cache.commit({"sold": 2}, delete=["stock"], if_versions={"stock": version})

    assert await cache.get_many(["stock", "sold"]) == {"stock": 2, "sold": 1}
    assert await cache.commit(delete=["stock", "sold"], if_versions={"stock": sold, "sold": sold}) > sold
    assert await cache.get_many(["stock", "sold"]) == {}


async def test_watch_reports_a_gap_for_missed_changes(mk, key):
    """The watch resumes from a position that the cluster has not reached."""
    async for change in mk.cache().watch(key, since="999999999"):
        assert (change.cause, change.key) == ("gap", "")
        break


@pytest.mark.long
async def test_load_that_outlasts_its_lease_is_not_repeated(mk, key, caplog):
    """Regression: the value was computed repeatedly, although it could never be stored."""
    called = []

    @mk.cache().cached(key=key, ignore=["called"], lease=0.1, required=True)
    async def load() -> int:
        called.append(1)
        await asyncio.sleep(0.3)
        return 7

    assert await load() == 7
    assert called == [1]
    assert "Pass a longer `lease`" in caplog.text
    assert await mk.cache().get(key) is None


async def test_cache_hit_and_miss_return_the_same_type(mk, key):
    cache = mk.cache(prefix=f"{key}:")

    @cache.cached(key="annotated")
    async def annotated() -> dict[int, User]:
        return {1: User("Arya")}

    @cache.cached(key="bare")
    async def bare():
        return {1: User("Arya")}

    @cache.cached(key="unknown")
    async def unknown() -> Nowhere:  # type: ignore[name-defined]  # noqa: F821
        return User("Arya")

    @cache.cached(key="given", type=User)
    async def given() -> Any:
        return User("Arya")

    def awaited(_: str) -> Awaitable[User]:
        return asyncio.sleep(0, User("Arya"))

    assert [await annotated(), await annotated()] == [{1: User("Arya")}] * 2
    assert [await bare(), await bare()] == [{1: User("Arya")}] * 2
    assert [await unknown(), await unknown()] == [User("Arya")] * 2
    assert [await given(), await given()] == [User("Arya")] * 2
    assert [await cache.get_or_set("awaited", awaited) for _ in range(2)] == [User("Arya")] * 2
    assert await cache.get_or_set("typed", lambda _: asyncio.sleep(0, {"name": "A"}), type=User) == {"name": "A"}
    assert [*await cache.get_many(["annotated", "bare", "unknown", "given", "awaited", "typed"])] == [
        "annotated",
        "given",
        "awaited",
    ]


async def test_cached_value_of_an_old_type_is_computed_again(mk, key):
    """Otherwise every call would fail until the value expires, which may be never."""
    await mk.cache().put(key, {"first": "Arya"})

    async def load(_: str) -> User:
        return User("Arya")

    assert await mk.cache().get_or_set(key, load, required=True) == User("Arya")
    assert await mk.cache().get(key) == {"name": "Arya"}


async def test_result_of_the_wrong_type_is_not_cached(mk, key):
    async def load(_: str) -> Any:
        return 7

    assert await mk.cache().get_or_set(key, load, type=User) == 7
    assert await mk.cache().get(key) is None


@pytest.mark.long
async def test_oversized_value_is_rejected_immediately(mk, key):
    """Regression: the client did not recognize a proxy's own error page, and retried for 10 s."""
    with pytest.raises(mufakat.Refused) as refused:
        async with asyncio.timeout(5):
            await mk.cache().put(key, "x" * (49 << 20))

    assert "too_large" == refused.value.reason


async def test_escaped_name_from_a_listing_can_be_used_as_a_key(mk):
    await mk.cache(prefix="\x103:").put("%FF +&", 1)

    (row,) = (await mk.ask("cache.lines", {"prefix": "\x103:%FF +"}, changes=False))["lines"]

    assert (row["type"], await mk.cache().get(row["key"])) == ("string", 1)
    assert await mk.cache().delete(row["key"])
