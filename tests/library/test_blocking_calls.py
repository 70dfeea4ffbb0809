"""Tests the calls that a sync client sends from the caller's own thread."""

import asyncio
import errno
import os
import signal
import socket
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, contextmanager
from copy import copy
from unittest.mock import patch

import pytest

import mufakat.sync
from mufakat._connection import blocking_pool, blocking_socket, breaker
from mufakat._connection.blocking_socket import REQUEST_ID, BlockingSocket
from mufakat.errors import OutcomeUnknown, Refused, Unavailable, VersionMismatch
from tests.cluster.tools import frozen, single_node, wait_until
from tests.helpers import eventually
from tests.library.blocking import pool_of, warm_up, without_the_loop
from tests.library.paths import HIT
from tests.library.scripted import NO_LEADER, ScriptedNode

pytestmark = pytest.mark.usefixtures("long_breaker_timeouts")


@pytest.fixture
def client(node):
    with mufakat.sync.connect(node) as client:
        warm_up(client)
        yield client


@asynccontextmanager
async def scripted(timeout=10, *, is_balanced=False, **script):
    """With `is_balanced`, the blocking socket reaches another node than the link, as behind a load balancer."""
    node = ScriptedNode(cache_get=HIT)
    node.cluster, node.greeting = "ours", {"crowded": False}
    await node.start()
    client = mufakat.sync.connect(node.address, timeout=timeout)
    try:
        if is_balanced:
            await asyncio.to_thread(client.cache().get, "connect")
            node.greeting["node"] = "another"
        await asyncio.to_thread(warm_up, client)
        node.script, node.asked = node.script | script, []
        yield client, node
    finally:
        await asyncio.to_thread(client.close)
        await node.close()


def is_avoided(client, node):
    return client._client.unbound_calls.nodes._nodes[node.address].avoided_until_s > 0


def in_thread(function, *arguments):
    return asyncio.create_task(asyncio.to_thread(function, *arguments))


@contextmanager
def interrupted_after_sending(error):
    def interrupt(*_):
        raise error

    with patch.object(BlockingSocket, "_take_message", interrupt), pytest.raises(error):
        yield


def test_short_calls_do_not_use_the_event_loop(client, key):
    cache, queue = client.cache(prefix=key), client.queue(key)
    double = cache.cached(key="double:{n}")(lambda n: 2 * n)
    double(2), queue.send(0)

    with without_the_loop(client):
        version = cache.put("a", "é")
        found = cache.get_versioned("a"), cache.get("b"), cache.get_many(["a", "b"]), cache.incr("n")
        assert found == (("é", version), None, {"a": "é"}, 1)
        assert (double(2), cache.delete("a")) == (4, True)
        assert queue.send(1, key=key) == queue.send(1, key=key)


def test_values_of_every_frame_size_arrive_intact(client):
    cache = client.cache()
    for size in (*range(0, 130, 3), 16_000, 17_000, 65_400, 65_600, 3_000_000):
        cache.put("sizes", value := os.urandom(size).hex()[:size])
        with without_the_loop(client):
            assert cache.get("sizes") == value


def test_errors_are_those_of_the_async_client_and_keep_the_socket(client, key):
    cache, sockets = client.cache(), set(pool_of(client)._idle)

    for error, arguments in ((VersionMismatch, (key, 1)), (Refused, ("", 1)), (TypeError, (key, object()))):
        with pytest.raises(error):
            cache.put(*arguments, if_version=7)

    assert cache.get_or_set("\ud800", len) == 1
    assert sockets <= set(pool_of(client)._idle)


def test_many_threads_get_their_own_responses_from_few_sockets(client, key):
    def count(name):
        return [client.cache().incr(f"{key}{name}", name) for _ in range(30)]

    with ThreadPoolExecutor(16) as threads:
        counts = list(threads.map(count, range(1, 17)))

    assert counts == [[*range(name, 31 * name, name)] for name in range(1, 17)]
    assert 0 < len(pool_of(client)._idle) <= blocking_pool.SOCKETS_MAX


@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError])
def test_interrupted_miss_releases_its_fill_lease(client, key, error):
    cache, began_s = client.cache(), time.monotonic()

    with interrupted_after_sending(error):
        cache.get_or_set(key, len, lease=300)

    assert cache.get_or_set(key, len) == cache.get(key) == len(key)
    assert time.monotonic() - began_s < 20


def test_cached_value_of_another_type_is_replaced(client, key):
    client.cache().put(key, "text")

    assert client.cache().get_or_set(key, len, type=int) == client.cache().get(key) == len(key)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows cannot fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_leaves_the_socket_to_its_parent(client, key):
    cache, inherited = client.cache(), pool_of(client)._idle[0]._socket

    if not (child := os.fork()):
        try:
            cache.put(key, inherited.fileno())
            client.close()
        finally:
            os._exit(0)
    os.waitpid(child, 0)

    with without_the_loop(client):
        assert cache.get(key) == -1


@pytest.mark.long
async def test_slow_node_that_answers_pings_gets_the_write_once(monkeypatch):
    for name, seconds in (("CHECK_SECONDS", 0.02), ("PING_SECONDS", 0.02), ("SILENT_SECONDS", 0.5)):
        monkeypatch.setattr(blocking_socket, name, seconds)
    async with scripted() as (client, node):
        putting = in_thread(client.cache().put, "k", 1)
        asked = await node.wait_asked("cache.put")

        await asked.socket.ping(b"node")
        # The node takes longer than the limit for silence.
        await asyncio.sleep(0.6)
        await asked.answer(version=7)

        assert (await putting, len(node.asked)) == (7, 1)


async def test_socket_that_was_closed_while_idle_gets_no_request():
    async with scripted(cache_put={"version": 7}) as (client, node):
        await in_thread(client.cache().get, "k")
        node.asked[0].socket._req.transport.abort()
        await eventually(lambda: pool_of(client)._idle[-1]._wait_ms(0))

        with patch.object(BlockingSocket, "ask", side_effect=AssertionError):
            assert await in_thread(client.cache().put, "k", 1) == 7


async def test_read_on_a_closed_socket_does_not_blame_the_node():
    async with scripted() as (client, node):
        await in_thread(client.cache().get, "k")
        node.asked[0].socket._req.transport.abort()
        await eventually(lambda: pool_of(client)._idle[-1]._wait_ms(0))

        assert await in_thread(client.cache().get, "k") == 1
        assert not is_avoided(client, node)


async def test_socket_to_another_node_behind_a_load_balancer_is_used():
    async with scripted(is_balanced=True) as (client, _):
        with without_the_loop(client):
            assert await in_thread(client.cache().get, "k") == 1


@pytest.mark.parametrize("is_balanced", [False, True])
@pytest.mark.parametrize("response", [NO_LEADER, None], ids=["503", "silence"])
async def test_failure_counts_against_the_node_that_the_socket_has_reached(monkeypatch, is_balanced, response):
    def put(asked):
        return response if asked.number == REQUEST_ID else {"version": 7}

    async with scripted(is_balanced=is_balanced, cache_put=put) as (client, node):
        (used,) = pool_of(client)._idle
        if response is None:
            monkeypatch.setattr(blocking_socket, "CHECK_SECONDS", 0.02)
            monkeypatch.setattr(blocking_socket, "SILENT_SECONDS", 0.02)

        assert await in_thread(client.cache().put, "k", 1) == 7

        assert is_avoided(client, node) != is_balanced
        assert (used in pool_of(client)._idle) == (response is not None and not is_balanced)


@pytest.mark.parametrize("is_batched", [False, True])
async def test_socket_delivers_its_response_and_then_leaves_a_sick_node(is_batched):
    async with scripted(is_balanced=True) as (client, node):
        putting = in_thread(client.cache().put, "k", 1)
        asked = await node.wait_asked("cache.put")
        notice, response = [0, 100, {"sick": "slow_network"}], [asked.number, 200, {"version": 7}]

        for frame in [[response, notice]] if is_batched else [[notice], [response]]:
            await asked.socket.send_json(frame)

        assert (await putting, len(node.asked), asked.socket._req.query["notices"]) == (7, 1, "1")
        await eventually(lambda: asked.socket.closed)


@pytest.mark.parametrize(("status", "error"), [(503, Unavailable), (504, OutcomeUnknown)])
async def test_response_after_the_close_of_the_client_shows_the_outcome(monkeypatch, status, error):
    monkeypatch.setattr(blocking_socket, "CHECK_SECONDS", 5)
    async with scripted() as (client, node):
        putting = in_thread(client.cache().put, "k", 1)
        asked = await node.wait_asked("cache.put")

        await in_thread(client.close)
        await asked.answer(status, reason="", detail="")

        with pytest.raises(error):
            await putting


async def test_miss_uses_the_fill_lease_of_its_only_read():
    async with scripted(cache_get={"hit": False, "lease": 5}, cache_put={"version": 7}) as (client, node):
        assert await in_thread(client.cache().get_or_set, "key", len) == 3
        await (await node.wait_asked("cache.renew")).answer(ok=False)

        assert [each.operation for each in node.asked] == ["cache.get", "cache.renew", "cache.put"]
        assert node.values_of("cache.put", "lease") == [5]


async def test_cached_function_waits_for_a_slow_node_as_long_as_a_link_would(monkeypatch):
    monkeypatch.setattr(breaker, "NODE_TIMEOUT_SECONDS", 0.25)
    async with scripted() as (client, node):
        await in_thread(client.cache().get_or_set, "key", len)

        assert node.asked[0].options["timeout_ms"] == 500


async def test_cached_function_does_not_wait_for_a_hung_node(monkeypatch):
    monkeypatch.setattr(breaker, "NODE_TIMEOUT_SECONDS", 0.05)
    monkeypatch.setattr(breaker, "ANSWER_SECONDS", 0.1)
    async with scripted(timeout=600, cache_get=None) as (client, node):
        assert await in_thread(client.cache().get_or_set, "key", len) == 3
        node.script["cache_get"] = HIT


@pytest.mark.long
async def test_socket_expires(monkeypatch):
    monkeypatch.setattr(blocking_pool, "LIFE_SECONDS", 0.3)
    async with scripted() as (client, _):
        await eventually(lambda: not pool_of(client)._keepers)

        assert not pool_of(client)._idle


@pytest.mark.parametrize(
    "greeting",
    [
        {"crowded": True},
        {"sick": "slow_network"},
        {"cluster": "another"},
        {"groups": ["lock"]},
        {"limits": {"frame_bytes": 1000}},
    ],
    ids=lambda greeting: next(iter(greeting)),
)
async def test_unsuitable_node_gets_no_socket(greeting):
    async with scripted() as (client, node):
        pool = pool_of(client)
        node.greeting |= greeting
        pool.retire(*pool._idle)

        while not pool._failures:
            assert await in_thread(client.cache().get, "k") == 1
            assert not pool._idle


@pytest.mark.long
@pytest.mark.parametrize("limit", ["connections_max", "connections_per_address_max"])
def test_node_keeps_half_of_its_connections_for_others(tmp_path, limit):
    with single_node(tmp_path, **{limit: "20"}) as port, ExitStack() as stack:
        client = stack.enter_context(mufakat.sync.connect(f"127.0.0.1:{port}"))
        for _ in range(9):
            stack.enter_context(socket.create_connection(("127.0.0.1", port)))

        wait_until(lambda: client.cache().get("k") or pool_of(client)._failures)

        assert not pool_of(client)._idle


@pytest.mark.long
def test_write_leaves_a_frozen_node_and_runs_once(running, nodes, key):
    with mufakat.sync.connect(nodes, timeout=30) as client:
        warm_up(client)

        with frozen(running, pool_of(client)._link.node):
            assert client.cache().incr(key) == 1

        assert client.cache().incr(key) == 2


SOCKET_ERRORS = [
    TimeoutError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT)),
    OSError(errno.EHOSTUNREACH, os.strerror(errno.EHOSTUNREACH)),
    ConnectionResetError(errno.ECONNRESET, os.strerror(errno.ECONNRESET)),
    ssl.SSLError("bad record mac"),
    ssl.SSLEOFError(ssl.SSL_ERROR_EOF, "EOF occurred in violation of protocol"),
]


def fail_in(client, method, error):
    """Makes a method of the client's next blocking socket raise `error`."""

    class Failing(socket.socket):
        pass

    def fail(*_):
        raise copy(error)

    setattr(Failing, method, fail)
    blocking = pool_of(client)._idle[-1]
    blocking._socket = Failing(fileno=blocking._socket.detach())
    return blocking


@pytest.mark.parametrize("method", ["sendall", "recv"])
@pytest.mark.parametrize("error", SOCKET_ERRORS, ids=lambda error: type(error).__name__)
def test_error_of_the_socket_is_retried(client, key, method, error):
    blocking = fail_in(client, method, error)

    assert client.cache().incr(key) == client.cache().get(key) == 1
    assert blocking._socket.fileno() == -1


def test_error_of_an_idle_socket_does_not_reach_the_caller(client, key):
    blocking = fail_in(client, "recv", SOCKET_ERRORS[0])
    blocking._wait_ms = lambda _: True

    assert client.cache().incr(key) == 1
    assert blocking._socket.fileno() == -1


def test_exception_that_another_thread_injects_reaches_the_caller(client, key):
    """`PyThreadState_SetAsyncExc` takes only a class."""
    fail_in(client, "recv", TimeoutError)

    with pytest.raises(TimeoutError):
        client.cache().get(key)


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no SIGUSR1")
@pytest.mark.parametrize("error", [*SOCKET_ERRORS[:3], RuntimeError("late")], ids=lambda error: type(error).__name__)
def test_error_of_a_signal_handler_reaches_the_caller(client, key, error):
    error = copy(error)

    def on_signal(*_):
        raise error

    pool_of(client)._idle[-1]._wait_ms = lambda _: signal.raise_signal(signal.SIGUSR1)
    before = signal.signal(signal.SIGUSR1, on_signal)
    try:
        with pytest.raises(type(error)) as caught:
            client.cache().get(key)
    finally:
        signal.signal(signal.SIGUSR1, before)

    assert caught.value is error
