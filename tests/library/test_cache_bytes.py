"""Tests that bytes in the cache come back as bytes, or are refused before anything is sent."""

import pytest

import mufakat.sync
from mufakat._values.forms import BATCH_MAX
from tests.library.paths import InThreads

WRITES = {
    "put": lambda cache, key, value: cache.put(key, value),
    "if_version": lambda cache, key, value: cache.put(key, value, if_version=0),
    "put_many": lambda cache, key, value: cache.put_many({key: value}),
    "commit": lambda cache, key, value: cache.commit({key: value}),
}


@pytest.fixture(params=["async", "sync"])
def cache(request, other, node):
    with mufakat.sync.connect(node) as client:
        yield other.cache() if request.param == "async" else InThreads(client).cache()


@pytest.mark.parametrize("write", WRITES)
async def test_each_read_returns_the_bytes_of_each_write(cache, key, write):
    for number, value in enumerate([b"abc", b"", b"\xff\x00"]):
        await WRITES[write](cache, name := f"{key}{number}", value)

        assert [value] * 4 == [
            await cache.get(name),
            await cache.get(name, type=bytes),
            (await cache.get_versioned(name)).value,
            (await cache.get_many([name]))[name],
        ]


@pytest.mark.parametrize("write", WRITES)
async def test_value_that_would_come_back_changed_is_refused(cache, key, write):
    for value in [b"abc"], {"file": b"abc"}, {"$bytes": "YWJj"}:
        with pytest.raises(TypeError, match="would arrive as"):
            await WRITES[write](cache, key, value)

    assert await cache.get(key) is None


@pytest.mark.long
async def test_put_many_sends_no_batch_if_a_later_value_is_refused(cache, key):
    values = {f"{key}{number}": number for number in range(2 * BATCH_MAX + 1)}

    with pytest.raises(TypeError, match="would arrive as"):
        await cache.put_many(values | {key: [b"abc"]})
    assert {} == await cache.get_many(values)
    await cache.put_many(values)
    assert values == await cache.get_many(values)
