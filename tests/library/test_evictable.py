"""Tests which values of the library and of its adapters are copies, which a full cache may evict."""

import asyncio

import pytest
from dogpile.cache import make_region
from taskiq import TaskiqResult
from taskiq.depends.progress_tracker import TaskProgress

import mufakat
import mufakat.sync
from mufakat._celery.transient import publish
from mufakat.taskiq import MufakatResultBackend
from tests.library.scripted import scripted
from tests.released.checkout import released_node

pytestmark = pytest.mark.long


def marks(node, prefix):
    """Returns `evictable` for each key with this prefix."""
    with mufakat.sync.connect(node) as mk:
        lines = mk.ask("cache.lines", {"prefix": prefix}, changes=False)["lines"]
    return [line.get("evictable") for line in lines]


def write_all(node, prefix, **options):
    with mufakat.sync.connect(node) as mk:
        cache = mk.cache(prefix=prefix)
        cache.put("a", 1, **options)
        cache.put_many({"b": 1}, **options)
        cache.commit({"c": 1}, **options)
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
    ("options", "expected"),
    [
        ({}, [False, False, False]),
        ({"ttl": 60}, [True, True, False]),
        ({"ttl": 60, "evictable": False}, [False, False, False]),
        ({"evictable": True}, [True, True, True]),
    ],
)
def test_evictable_overrides_the_default(node, tmp_path, options, expected):
    assert write_all(node, tmp_path.name, **options) == expected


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


@pytest.mark.parametrize(("method", "operation"), [("put", "put"), ("put_many", "mput"), ("commit", "commit")])
async def test_older_node_gets_the_write_without_the_field_and_with_the_same_key(method, operation):
    arguments, field = (("k", 1), "evictable") if method == "put" else (({"k": 1},), "items[0].evictable")

    def respond(asked):
        if "evictable" in str(asked.body):
            return 400, {"reason": "bad_request", "detail": f"There is no field `{field}`; valid names are `key`."}
        return {"version": 7}

    async with scripted(**{f"cache_{operation}": respond}) as (mk, old):
        await getattr(mk.cache(), method)(*arguments, ttl=5, evictable=False)

    first, second = old.of(f"cache.{operation}")
    assert second.body.get("items", [second.body]) == [{"key": "k", "val": 1, "ttl": 5}]
    assert second.options["idempotency_key"] == first.options["idempotency_key"]


@pytest.mark.nightly
@pytest.mark.cluster
async def test_adapters_work_with_a_node_of_0_4_0(tmp_path):
    with released_node("eca1a505", tmp_path, start_seconds_max=60) as old:
        node = f"http://127.0.0.1:{old.port}"

        assert await asyncio.to_thread(write_all, node, "all:", evictable=True) == [None] * 3
        async with mufakat.connect(node) as mk:
            assert await mk.cache(prefix="all:").get_many(["a", "none", "c"]) == {"a": 1, "c": 1}
        assert await asyncio.to_thread(write_by_dogpile, node) == [None] * 3
        assert await write_results(node) == [None] * 4
