"""Tests that writes from the same iteration of the event loop share a log entry without visible side effects."""

import asyncio
from functools import partial
from random import Random
from types import SimpleNamespace

import pytest

from mufakat_server.raft.errors import NoLeader
from mufakat_server.raft.requests import flow_control
from mufakat_server.raft.requests.flow_control import QUOTA
from mufakat_server.services.cache.local import write_batcher as batching
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.local.write_batcher import BATCH_BYTES_MAX
from tests.services.cache.tools import NODES
from tests.services.over_stream import OverStream
from tests.tiers import seeds


@pytest.fixture
def over():
    return OverStream


@pytest.fixture
def write_batcher(cluster):
    return local_cache(cluster.hosts["node1"]).write_batcher


def item(key: str, value: bytes = b"1", ttl_ms: int | None = None) -> tuple[str, bytes, int | None, None]:
    return key, value, ttl_ms, None


async def test_writes_share_an_entry_unless_they_have_the_same_key(cluster, write_batcher):
    """With one version for both values, the first writer could overwrite the second value in a compare-and-set."""
    items = [item("a", b"1"), item("b", b"2", 5000), item("a", b"3")]

    answers = await asyncio.gather(*(write_batcher.write(each) for each in items))

    assert answers == [{"ok": True, "version": version, "state": "M"} for version in (1, 1, 2)]
    assert cluster.log.index == 2
    for node in NODES:
        read = (await cluster.post("/cache/mget", {"keys": ["a", "b"]}, node))["items"]
        assert [each["val"] for each in read] == [3, 2]


async def test_a_large_value_has_an_entry_of_its_own(cluster, write_batcher):
    large = b"1" * BATCH_BYTES_MAX

    await asyncio.gather(*(write_batcher.write(item(key, value)) for key, value in (("a", b"1"), ("b", large))))

    assert cluster.log.index == 2


@pytest.mark.long
async def test_error_reaches_every_writer_in_the_batch(cluster, write_batcher):
    cluster.replica().troubles = [NoLeader("nobody leads")]

    written = [write_batcher.write(item(key)) for key in "ab"]

    for each in written:
        with pytest.raises(NoLeader):
            await each


async def test_cancelled_writer_does_not_affect_the_rest_of_the_batch(cluster):
    cluster.log.way, is_proposed = asyncio.Event(), asyncio.Event()
    cluster.replica().before_append = is_proposed.set
    leaving, staying = [
        asyncio.ensure_future(cluster.post("/cache/put", {"key": key, "val": 1})) for key in ("a", "b")
    ]
    await is_proposed.wait()
    leaving.cancel()
    cluster.log.way.set()

    assert (await staying)["ok"]
    assert cluster.log.index == 1, "they shared an entry"


@pytest.mark.parametrize("under_way_max", [QUOTA, 2])
@seeds(3, nightly=17)
async def test_requests_on_one_stream_are_applied_in_order(cluster, seed, under_way_max, monkeypatch):
    """The order also holds if the stream sends more requests than flow control admits at once."""
    monkeypatch.setattr(flow_control, "QUOTA", under_way_max)
    cluster.log.way = SimpleNamespace(wait=partial(asyncio.sleep, 0))
    # The first request opens the stream.
    await cluster.post("/cache/delete", {"key": "a"})
    random, asked, values = Random(seed), [], {}
    for number in range(random.choice((12, 100))):
        key, way = random.choice("abc"), random.choice(("put", "put", "mput", "incr", "delete", "invalidate"))
        if way == "put":
            asked.append((way, {"key": key, "val": number, "tags": [key]}))
            values[key] = number
        elif way == "invalidate":
            asked += [("put", {"key": key, "val": number, "tags": [key]}), (way, {"tag": key})]
            values.pop(key, None)
        elif way == "mput":
            asked.append((way, {"items": [{"key": each, "val": number} for each in "ab"]}))
            values |= dict.fromkeys("ab", number)
        elif way == "incr":
            asked.append((way, {"key": key}))
            values[key] = values.get(key, 0) + 1
        else:
            asked.append((way, {"key": key}))
            values.pop(key, None)

    await asyncio.gather(*(cluster.post(f"/cache/{way}", body) for way, body in asked))

    cluster.log.way = None
    items = (await cluster.post("/cache/mget", {"keys": list("abc")}))["items"]
    assert {each["key"]: each["val"] for each in items if each["hit"]} == values


@pytest.mark.parametrize(("is_sharing", "entries"), [(False, 3), (True, 2)])
async def test_writes_at_a_sharer_collect_behind_an_unanswered_batch(
    cluster, write_batcher, monkeypatch, is_sharing, entries
):
    answered, propose = asyncio.Event(), batching.propose

    async def slow_propose(*arguments, **options):
        await answered.wait()
        return await propose(*arguments, **options)

    monkeypatch.setattr(batching, "propose", slow_propose)
    monkeypatch.setattr(batching, "BATCH_WAIT_S_MAX", 60)
    local_cache(cluster.hosts["node1"]).coherence.is_sharing = is_sharing
    written = []
    for key in "abc":
        written.append(write_batcher.write(item(key)))
        await asyncio.sleep(0)
    answered.set()

    assert len({each["version"] for each in await asyncio.gather(*written)}) == entries
