"""Tests which values of the library and of its adapters are copies, which a full cache may evict."""

import asyncio

import pytest
from dogpile.cache import make_region
from taskiq import TaskiqResult
from taskiq.depends.progress_tracker import TaskProgress

import mufakat
import mufakat.sync
from mufakat._adapters.celery.transient import publish
from mufakat.taskiq import MufakatResultBackend

pytestmark = pytest.mark.long


def marks(node, prefix):
    """Returns `evictable` for each key with this prefix."""
    with mufakat.sync.connect(node) as mk:
        lines = mk.ask("cache.lines", {"prefix": prefix}, changes=False)["lines"]
    return [line["evictable"] for line in lines]


def write_all(node, prefix, of_cache, options):
    with mufakat.sync.connect(node) as mk:
        cache = mk.cache(prefix=prefix, **of_cache)
        cache.put("a", 1, **options)
        cache.put_many({"b": 1}, **options)
        cache.commit({"c": 1}, **options)
        cache.incr("d")
    return marks(node, prefix)


def write_by_dogpile(node):
    region = make_region().configure("mufakat", arguments={"addresses": node})
    region.set("evictable:set", 1)
    placeholder = region.get_or_create("evictable:computed", lambda: marks(node, "dogpile:evictable:computed"))
    assert region.get("evictable:computed") == placeholder
    return placeholder + marks(node, "dogpile:evictable:")


async def write_results(node):
    backend = MufakatResultBackend(node, prefix="evictable:")
    await backend.set_result("task", TaskiqResult(is_err=False, return_value=1, execution_time=0))
    await backend.set_progress("task", TaskProgress(state="STARTED", meta=None))
    await backend.shutdown()

    def publish_and_list():
        with mufakat.sync.connect(node) as mk:
            for name in ("amq.gen-results", "broadcasts"):
                publish(mk, "evictable:", name, {"body": ""})
        return marks(node, "evictable:")

    return await asyncio.to_thread(publish_and_list)


@pytest.mark.parametrize(
    ("of_cache", "options", "is_copy"),
    [
        ({}, {}, False),
        ({}, {"ttl": 60, "tags": ["t"]}, False),
        ({}, {"evictable": True}, True),
        ({"evictable": True}, {}, True),
        ({"evictable": True}, {"evictable": False}, False),
    ],
)
def test_write_or_its_cache_declares_a_copy_but_a_counter_is_none(node, tmp_path, of_cache, options, is_copy):
    assert write_all(node, tmp_path.name, of_cache, options) == [is_copy] * 3 + [False]


async def test_async_cache_declares_copies(node, tmp_path):
    async with mufakat.connect(node) as mk:
        await mk.cache(prefix=tmp_path.name, evictable=True).put("a", 1)
        await mk.cache(prefix=tmp_path.name).put("b", 1, ttl=60)

    assert await asyncio.to_thread(marks, node, tmp_path.name) == [True, False]


async def test_computed_values_are_copies_without_a_ttl(node, tmp_path):
    async def load(key: str) -> int:
        return 1

    async with mufakat.connect(node) as mk:
        cache = mk.cache(prefix=tmp_path.name)
        await cache.get_or_set("a", load, required=True)
        await cache.cached(key="{key}", required=True)(load)("b")

    assert await asyncio.to_thread(marks, node, tmp_path.name) == [True, True]


def test_values_of_dogpile_are_copies_without_a_ttl(node):
    assert write_by_dogpile(node) == [True] * 3


async def test_results_and_transient_messages_are_protected(node):
    assert await write_results(node) == [False] * 4


async def test_text_is_not_taken_for_true(nowhere):
    async with mufakat.connect(nowhere) as mk:
        with pytest.raises(TypeError, match="`evictable`"):
            await mk.cache().put("k", 1, evictable="false")
        with pytest.raises(TypeError, match="`evictable`"):
            mk.cache(evictable="false")
