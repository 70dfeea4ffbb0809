"""Tests that retries, deadlines and errors are the same on each path that a call can take."""

import asyncio
import ctypes
import signal
import socket
import struct
import sys
import time

import pytest

from mufakat._connection import calls
from mufakat._connection.calls import AUTOMATIC_PREFIX
from mufakat.errors import OutcomeUnknown, Overloaded, Refused, Unavailable, VersionMismatch
from tests.helpers import eventually
from tests.library.blocking import pool_of
from tests.library.paths import HIT
from tests.library.scripted import NO_LEADER, ScriptedNode, scripted

UNKNOWN = (504, {"reason": "outcome_unknown", "detail": "The leader was lost."})
OVERLOADED = (429, {"reason": "overloaded", "detail": "Later.", "retry_after_s": 0.01})
STORED = {"version": 7}

pytestmark = pytest.mark.usefixtures("long_breaker_timeouts")


@pytest.fixture
def suspend(monkeypatch):
    """Returns a function that advances the clocks as a suspension of the host does. asyncio's timers ignore that."""
    if sys.platform == "win32":
        pytest.skip("Windows has one clock for both purposes")
    read, suspensions = time.clock_gettime, []
    monkeypatch.setattr(time, "clock_gettime", lambda clock: read(clock) + sum(suspensions))
    return suspensions.append


@pytest.fixture
def pause(monkeypatch, suspend):
    """Returns a function that advances all clocks, as if the process had been stopped."""
    read, pauses = time.monotonic, []
    monkeypatch.setattr(time, "monotonic", lambda: read() + sum(pauses))
    return lambda seconds: (pauses.append(seconds), suspend(seconds))


def in_turn(*responses):
    """Returns a script that gives these responses, one for each request."""
    left = iter(responses)
    return lambda _: next(left)


def keys_of(*nodes):
    return [asked.options["idempotency_key"] for node in nodes for asked in node.asked]


# Responses


@pytest.mark.parametrize("response", [NO_LEADER, UNKNOWN, OVERLOADED], ids=["503", "504", "429"])
async def test_temporary_error_is_retried_with_the_same_key(path, response):
    async with path.scripted(cache_put=in_turn(response, STORED)) as (client, node):
        assert await client.cache().put("k", 1) == 7

        first, second = keys_of(node)
        assert first == second


@pytest.mark.parametrize(
    ("status", "reason", "error"), [(400, "bad_request", Refused), (409, "version_mismatch", VersionMismatch)]
)
async def test_final_error_is_not_retried(path, status, reason, error):
    async with path.scripted(cache_put=(status, {"reason": reason, "detail": "No."})) as (client, node):
        with pytest.raises(error, match="No"):
            await client.cache().put("k", 1)

        assert len(node.asked) == 1


@pytest.mark.parametrize(
    ("response", "of_write", "of_read"),
    [
        (NO_LEADER, Unavailable, Unavailable),
        (UNKNOWN, OutcomeUnknown, Unavailable),
        (OVERLOADED, Overloaded, Overloaded),
    ],
    ids=["503", "504", "429"],
)
async def test_last_error_shows_whether_the_call_may_have_run(path, monkeypatch, response, of_write, of_read):
    # The time ends between two attempts. A response that the deadline cuts off would make the outcome unknown.
    monkeypatch.setattr(calls, "_pause_s", lambda *_: None)
    async with path.scripted(cache_put=response) as (client, _):
        with pytest.raises(of_write):
            await client.cache().put("k", 1)
    async with path.scripted(cache_get=response) as (client, _):
        with pytest.raises(of_read):
            await client.cache().get("k")


@pytest.mark.long
@pytest.mark.parametrize(("call", "error"), [("incr", OutcomeUnknown), ("get", Unavailable)])
async def test_unanswered_attempt_uses_up_the_whole_timeout(path, call, error):
    async with path.scripted(timeout=0.1) as (client, node):
        with pytest.raises(error):
            await getattr(client.cache(), call)("k")

        await node.wait_asked(f"cache.{call}")
        assert len(node.of(f"cache.{call}")) == 1


async def test_failed_node_is_left_for_another_one(path):
    async with path.scripted(count=2, cache_put=STORED) as (client, failed, other):
        failed.script["cache_put"] = UNKNOWN

        assert await client.cache().put("k", 1) == 7

        assert keys_of(failed) == keys_of(other) != []


async def test_lost_write_is_retried_with_the_same_key(path):
    async with path.scripted(cache_put=in_turn(None, STORED)) as (client, node):
        putting = asyncio.create_task(client.cache().put("k", 1))

        await (await node.wait_asked("cache.put")).socket.close()

        assert await putting == 7
        first, second = keys_of(node)
        assert first == second


@pytest.mark.parametrize("text", ["<h1>", "[[1]]", "[[1, 200, " + '{"a":' * 100_000], ids=["html", "short", "deep"])
async def test_unreadable_response_counts_as_a_lost_connection(path, text):
    async with path.scripted(cache_put=in_turn(None, STORED)) as (client, node):
        putting = asyncio.create_task(client.cache().put("k", 1))

        await (await node.wait_asked("cache.put")).socket.send_str(text + "1" + "}" * text.count("{") + "]]")

        assert (await putting, len(node.asked)) == (7, 2)


def drop_incoming_packets(connection):
    """Makes the kernel fail the socket with ETIMEDOUT after its next request, which still arrives."""
    so_attach_filter, return_0 = 26, ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 1)
    connection.setsockopt(socket.SOL_SOCKET, so_attach_filter, struct.pack("HP", 1, ctypes.addressof(return_0)))


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="needs a socket filter")
async def test_timeout_of_the_kernel_counts_as_a_lost_connection(path):
    async with path.scripted(timeout=10, cache_put=STORED) as (client, node):
        if path.name == "blocking":
            drop_incoming_packets(pool_of(client.wrapped)._idle[-1]._socket)
        else:
            drop_incoming_packets(client.calls.nodes.chosen("cache")._socket.get_extra_info("socket"))

        assert await client.cache().put("k", 1) == 7

        first, second = keys_of(node)
        assert first == second


@pytest.mark.long
@pytest.mark.parametrize("path", ["async", "sync", "blocking"], indirect=True)
@pytest.mark.parametrize(
    ("response", "error"),
    [(NO_LEADER, Unavailable), (UNKNOWN, OutcomeUnknown), (None, OutcomeUnknown)],
    ids=["503", "504", "none"],
)
async def test_closing_the_client_ends_a_write_with_its_outcome(path, monkeypatch, response, error):
    pauses = []
    monkeypatch.setattr(calls, "_pause_s", lambda *_: pauses.append(60) or 60)
    async with path.scripted(timeout=600, cache_put=response) as (client, node):
        putting = asyncio.create_task(client.cache().put("k", 1))
        asked = await node.wait_asked("cache.put")
        await eventually(lambda: pauses or response is None)

        await client.close()

        with pytest.raises(error):
            await asyncio.wait_for(putting, 20)
        await eventually(lambda: asked.socket.get_extra_info("socket").fileno() == -1)


# Deadlines and the lifetime of keys


@pytest.mark.parametrize(
    ("timeout", "key", "seconds", "is_repeated"),
    [
        (10, None, 60, True),
        (10, None, 120, False),
        (3600, None, 500, True),
        (3600, None, 600, False),
        (3600, "mine", 600, False),
        (3600, AUTOMATIC_PREFIX + "mine", 120, False),
    ],
)
async def test_lost_write_is_repeated_only_while_its_key_is_stored(path, suspend, timeout, key, seconds, is_repeated):
    async with path.scripted(timeout=timeout, queue_push=in_turn(None, {"msg_id": "1"})) as (client, node):
        sending = asyncio.gather(client.queue("q").send(1, key=key), return_exceptions=True)
        first = await node.wait_asked("queue.push")

        suspend(seconds)
        await first.socket.close()

        (outcome,) = await sending
        assert (type(outcome), len(node.asked)) == ((str, 2) if is_repeated else (OutcomeUnknown, 1))


@pytest.mark.parametrize(("call", "error"), [("incr", OutcomeUnknown), ("get", Unavailable)])
async def test_pause_of_the_process_counts_against_the_timeout(path, pause, call, error):
    async with path.scripted(timeout=10) as (client, node):
        calling = asyncio.create_task(getattr(client.cache(), call)("k"))
        first = await node.wait_asked(f"cache.{call}")

        pause(11)
        first.socket._req.transport.abort()

        with pytest.raises(error):
            await calling
        assert len(node.of(f"cache.{call}")) == 1


async def test_read_is_repeated_after_a_suspension(path, suspend):
    async with path.scripted(cache_get=lambda _: suspend(3600) or next(responses)) as (client, _):
        responses = iter([UNKNOWN, HIT])

        assert await client.cache().get("k") == 1


async def test_lifetime_of_a_key_starts_with_the_first_attempt_that_may_have_run(path, suspend):
    responses = iter([(NO_LEADER, 1000), (UNKNOWN, 300), (UNKNOWN, 300), (STORED, 0)])

    def put(_):
        response, seconds = next(responses)
        suspend(seconds)
        return response

    async with path.scripted(timeout=3600, cache_put=put) as (client, node):
        with pytest.raises(OutcomeUnknown):
            await client.cache().put("k", 1)

        assert len(node.asked) == 3


async def test_write_is_not_repeated_after_a_suspension_between_two_attempts(path, suspend, monkeypatch):
    def pause_s(*_):
        suspend(600)
        return 0.0

    monkeypatch.setattr(calls, "_pause_s", pause_s)
    async with path.scripted(cache_put=in_turn(UNKNOWN, STORED)) as (client, node):
        with pytest.raises(OutcomeUnknown):
            await client.cache().put("k", 1)

        assert len(node.asked) == 1


async def test_blocking_request_is_repeated_after_a_long_wait(suspend):
    """The cluster stores its key only at the end of the wait."""
    responses = in_turn(UNKNOWN, {"token": 1})
    async with scripted(lock_acquire=lambda asked: suspend(1000) or responses(asked)) as (client, _):
        assert (await client.ask("lock.acquire", {"key": "k", "wait": 3600}, wait=3600))["token"] == 1


async def test_blocking_pop_is_not_repeated_after_its_key_may_have_expired(suspend):
    """The wait may have ended at once."""
    async with scripted(queue_pop=lambda _: suspend(1000) or UNKNOWN) as (client, node):
        with pytest.raises(OutcomeUnknown):
            await client.ask("queue.pop", {"queue": "q", "wait": 3600}, wait=3600)

        assert len(node.asked) == 1


@pytest.mark.parametrize("path", ["blocking"], indirect=True)
@pytest.mark.parametrize("required", [False, True])
async def test_pause_during_a_cached_call_is_not_taken_for_an_outage(path, pause, required, caplog):
    async with path.scripted() as (client, node):
        reading = asyncio.create_task(client.cache().get_or_set("k", asyncio.sleep, required=required))
        first = await node.wait_asked("cache.get")

        node.script["cache_get"] = HIT
        pause(20)
        first.socket._req.transport.abort()

        assert (await reading, caplog.messages) == (1, [])


PAUSED_PROGRAM = """
import sys, time
import mufakat.sync

with mufakat.sync.connect(sys.argv[1], timeout=1) as client:
    client.cache().get("k")
    while sys.argv[2] == "blocking" and not client._client.unbound_calls.nodes.pool_of("cache")._idle:
        client.cache().get("k")
    try:
        print(client.cache().incr("n"))
    except mufakat.MufakatError as error:
        print(type(error).__name__)
"""


@pytest.mark.long
@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no SIGSTOP")
@pytest.mark.parametrize("name", ["sync", "blocking"])
@pytest.mark.nightly_except("blocking")
async def test_process_that_was_stopped_beyond_its_timeout_does_not_repeat_a_write(name):
    node = ScriptedNode(cache_get=HIT, cache_incr=in_turn(None, {"value": 2}))
    node.greeting = {"crowded": False}
    await node.start()
    command = sys.executable, "-c", PAUSED_PROGRAM, node.address, name
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    try:
        first = await node.wait_asked("cache.incr")

        process.send_signal(signal.SIGSTOP)
        first.socket._req.transport.abort()
        await asyncio.sleep(1.1)
    finally:
        process.send_signal(signal.SIGCONT)
        output, _ = await process.communicate()
        await node.close()

    assert (output, len(node.of("cache.incr"))) == (b"OutcomeUnknown\n", 1)
    assert (first.socket is not node.asked[0].socket) == (name == "blocking")
