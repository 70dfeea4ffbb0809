"""Tests that a cached function computes its result directly while the cache is unavailable."""

import asyncio
import socket
from contextlib import closing
from itertools import count
from time import monotonic
from typing import Any

import pytest

import mufakat
import mufakat.sync
from mufakat._client.base import PROBE_KEY
from mufakat._connection import breaker, calls
from tests.helpers import eventually
from tests.library.scripted import LATE, NO_LEADER, ReceivedRequest, ScriptedNode, ScriptedResponse, scripted

#: The documented limit is one second. The rest is a margin for busy hosts.
SOON_SECONDS = 3.0

#: The response of a node to every request, for each kind of outage.
TROUBLES: dict[str, ScriptedResponse] = {
    "frozen": None,
    "no leader": NO_LEADER,
    "no quorum": (504, {"reason": "outcome_unknown", "detail": "Who knows?"}),
    "overloaded": (429, {"reason": "overloaded", "detail": "Later.", "retry_after_s": 1}),
    "not allowed": (403, {"reason": "forbidden", "detail": "Not you."}),
}


def of_key(node: ScriptedNode, key: str) -> list[ReceivedRequest]:
    return [asked for asked in node.of("cache.get") if asked.body["key"] == key]


def logged(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.name == "mufakat"]


async def seven(_: object) -> int:
    return 7


@pytest.mark.long
@pytest.mark.parametrize("trouble", TROUBLES)
@pytest.mark.nightly_except("async-*", "blocking-frozen", "blocking-not allowed")
async def test_cached_function_runs_directly_while_the_cache_is_unavailable(path, trouble, caplog):
    """Regression: the call raised after 20 s without running the function, although its data source was healthy."""
    serves = False

    def get(_: ReceivedRequest) -> ScriptedResponse:
        return {"hit": True, "val": "kept", "version": 1} if serves else TROUBLES[trouble]

    async with path.scripted(timeout=10, cache_get=get) as (client, node):

        @client.cache().cached(key="number:{number}")
        async def load(number: int) -> Any:
            return number

        begun_s = monotonic()
        assert 0 == await load(0)
        assert monotonic() - begun_s < SOON_SECONDS
        assert [*range(1, 100)] == [await load(number) for number in range(1, 100)]
        assert {"number:0", PROBE_KEY} >= {*node.values_of("cache.get", "key")}, "later calls skip the cache"

        serves = True
        await eventually(lambda: len(logged(caplog)) == 2)
        assert "kept" == await load(0)
        begin, end = logged(caplog)
        assert begin.startswith("The cache is unavailable; continuing without it until it recovers: ")
        assert "The cache is available again" == end


@pytest.mark.long
async def test_one_frozen_node_causes_a_failover_and_not_a_cache_bypass(path, monkeypatch, caplog):
    # The failover normally takes 0.3 s, but longer on a busy host.
    monkeypatch.setattr(breaker, "ANSWER_SECONDS", 20.0)
    async with path.scripted(count=2, timeout=20) as (client, _, other):
        other.script["cache_get"] = {"hit": True, "val": 5, "version": 1}

        assert 5 == await client.cache().get_or_set("b", seven)

        assert [] == logged(caplog)


@pytest.mark.long
@pytest.mark.parametrize("is_silent", [True, False])
async def test_cached_function_runs_directly_if_no_node_is_reachable(is_silent):
    with closing(socket.socket()) as taken:
        taken.bind(("127.0.0.1", 0))
        if is_silent:
            taken.listen()
        begun_s = monotonic()
        async with mufakat.connect(f"http://127.0.0.1:{taken.getsockname()[1]}") as client:
            assert 7 == await client.cache().get_or_set("a", seven)

            assert monotonic() - begun_s < SOON_SECONDS


@pytest.mark.long
async def test_required_cache_raises_within_the_call_timeout(path):
    """Regression: the call took 10 s longer, although it was not waiting for another caller."""
    async with path.scripted(timeout=0.5, cache_get=NO_LEADER) as (client, _):
        begun_s = monotonic()
        with pytest.raises(mufakat.Unavailable):
            await client.cache().get_or_set("a", seven, required=True)

        assert monotonic() - begun_s < SOON_SECONDS


@pytest.mark.long
@pytest.mark.parametrize("get", [{"hit": False, "lease": 1}, NO_LEADER])
async def test_error_of_the_function_is_not_mistaken_for_a_cache_outage(path, get, caplog):
    """The function may use the cluster itself. Its error reaches the caller, and it is called only once."""
    called = []

    async def load(_: str) -> int:
        called.append(1)
        raise mufakat.Unavailable("My own.")

    async with path.scripted(cache_get=get, cache_delete={"deleted": False}) as (client, _):
        with pytest.raises(mufakat.Unavailable, match=r"My own\."):
            await client.cache().get_or_set("a", load)

    assert [1] == called
    assert "My own" not in caplog.text


@pytest.mark.long
@pytest.mark.nightly_except("async")
async def test_caller_waits_for_another_caller_only_while_the_cache_is_available(path):
    serves = True

    def get(asked: ReceivedRequest) -> ScriptedResponse:
        if asked.body["key"] == PROBE_KEY and serves:
            return {"hit": False, "lease": 1}
        return None if asked.body.get("wait") or not serves else {"hit": False, "filling": True}

    async with path.scripted(cache_get=get) as (client, node):
        waiting = asyncio.create_task(client.cache().get_or_set("a", seven))
        await eventually(lambda: of_key(node, PROBE_KEY)[1:], 10)
        assert not waiting.done(), "the probes succeed"

        serves = False

        async with asyncio.timeout(SOON_SECONDS):
            assert 7 == await waiting


@pytest.mark.long
@pytest.mark.parametrize(
    ("path", "gives_up"), [("async", False), ("async", True), ("blocking", False)], indirect=["path"]
)
async def test_lease_is_released_if_its_response_was_lost(path, gives_up):
    """Otherwise other callers would wait for a lease that its holder does not know about."""
    serves = False
    async with path.scripted(
        cache_get=lambda _: {"hit": False, "lease": 5} if serves else None, cache_delete={"deleted": False}, **LATE
    ) as (client, node):
        waiting = asyncio.create_task(client.cache().get_or_set("a", seven))
        await node.wait_asked("cache.get")
        if gives_up:
            waiting.cancel()
        (found,) = await asyncio.gather(waiting, return_exceptions=True)
        assert gives_up == isinstance(found, asyncio.CancelledError)

        serves = True

        assert {"key": "a", "lease": 5} == (await node.wait_asked("cache.delete")).body
        assert 1 == len({asked.options["idempotency_key"] for asked in of_key(node, "a")})


@pytest.mark.long
@pytest.mark.nightly_except("async")
async def test_failed_put_releases_the_lease(path, monkeypatch):
    """Regression: leases do not expire without a leader, so callers waited for an abandoned lease after an outage."""
    monkeypatch.setattr(calls, "RETRY_PAUSE_SECONDS", 0.05)
    async with path.scripted(
        timeout=0.2, cache_get={"hit": False, "lease": 5}, cache_put=NO_LEADER, cache_delete=NO_LEADER
    ) as (client, node):
        begun_s = monotonic()
        assert 7 == await client.cache().get_or_set("a", seven)
        assert monotonic() - begun_s < SOON_SECONDS

        # The release is retried until the cluster responds.
        assert {"key": "a", "lease": 5} == (await node.wait_asked("cache.delete", 3)).body


def too_long(_: str) -> Any:
    return asyncio.sleep(0, "x" * (49 << 20))


def no_json(_: str) -> Any:
    return asyncio.sleep(0, {(1, 2): "\ud800"})


@pytest.mark.long
@pytest.mark.parametrize("load", [too_long, no_json])
@pytest.mark.nightly_except("stream-too_long", "http-no_json")
async def test_value_that_the_cache_rejects_is_still_returned(load, mk, key, caplog):
    """Regression: the caller got an error although the value had been computed."""
    expected = await load(key)

    assert [expected] * 3 == [await mk.cache().get_or_set(key, load) for _ in range(3)]

    assert 1 == len([text for text in logged(caplog) if text.startswith(f"{key!r} is not cached, ")])
    assert 7 == await mk.cache().get_or_set(f"{key}-other", seven)
    assert 7 == await mk.cache().get(f"{key}-other"), "other keys are still cached"
    with pytest.raises((mufakat.Refused, TypeError)):
        await mk.cache().get_or_set(key, load, required=True)


async def test_large_value_is_stored_only_if_the_cache_is_required(mk, key, monkeypatch):
    monkeypatch.setattr("mufakat._caching.filling.OPTIONAL_BYTES_MAX", 0)

    assert 7 == await mk.cache().get_or_set(key, seven)
    assert await mk.cache().get(key) is None
    assert 7 == await mk.cache().get_or_set(key, seven, required=True) == await mk.cache().get(key)


@pytest.mark.parametrize("name", [pytest.param("x" * 20_000, id="long"), "a\nb", "\ud800"])
async def test_invalid_cache_key_still_returns_the_computed_value(name, mk):
    assert 7 == await mk.cache().get_or_set(name, seven)


async def test_callers_do_not_wait_for_a_value_that_the_cache_rejects(mk, key):
    """Regression: the callers computed the value one after the other."""
    begun = count()
    together = asyncio.Barrier(9)

    async def load(_: str) -> Any:
        if next(begun):
            await together.wait()
        return {(1, 2): 3}

    async with asyncio.timeout(SOON_SECONDS):
        await asyncio.gather(*(mk.cache().get_or_set(key, load) for _ in range(10)))


async def test_value_is_cached_again_once_the_cache_accepts_it(monkeypatch, mk, key, caplog):
    values = iter([object(), 7, 8])
    monkeypatch.setattr(breaker, "REFUSED_SECONDS", 0.0)

    made = [await mk.cache().get_or_set(key, lambda _: asyncio.sleep(0, next(values))) for _ in range(3)]

    assert [7, 7] == made[1:]
    assert [f"{key!r} is cached again"] == logged(caplog)[1:]


@pytest.mark.long
async def test_closed_client_computes_values_directly():
    """This also applies to the sync client, and closing is not delayed."""

    def read() -> list[int]:
        with mufakat.sync.connect(node.address) as threads:
            load = threads.cache().cached(key="{number}")(lambda number: number)
            began = [load(1), load(2)]
        return [*began, load(3)]

    async with scripted() as (client, node), asyncio.timeout(3 * SOON_SECONDS):
        assert 7 == await client.cache().get_or_set("a", seven)
        begun_s = monotonic()
        await client.close()
        assert monotonic() - begun_s < SOON_SECONDS
        assert 7 == await client.cache().get_or_set("a", seven)

        assert [1, 2, 3] == await asyncio.to_thread(read)


async def test_value_repeatedly_stored_with_an_old_type_causes_no_error(path):
    """Regression: during a deployment both versions of a program run, and the new version occasionally raised."""
    kept = {"hit": True, "val": "text", "version": 1}
    async with path.scripted(cache_get=kept, cache_delete={"deleted": True}) as (client, _):
        assert 7 == await client.cache().get_or_set("a", seven, type=int)
