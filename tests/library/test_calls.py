"""Tests node selection, retries and the mapping of responses to exceptions."""

import asyncio
import gc
from collections.abc import Awaitable, Callable
from itertools import count
from socket import create_server, socket
from time import monotonic
from typing import Any

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer

import mufakat
from mufakat._connection import calls, http
from mufakat._connection.http import GET_OPERATIONS
from mufakat._connection.link import NodeLost
from mufakat.backoff import Backoff
from mufakat.errors import error_of
from mufakat.testing import simulated_cluster
from mufakat_server.services.base.api.errors import REFUSALS
from mufakat_server.services.base.api.operation import GET
from mufakat_server.services.operations.catalogue import OPERATIONS
from tests.helpers import eventually, patch_dns
from tests.library.scripted import NO_LEADER, ScriptedResponse, concurrently, scripted

#: The exception for each error reason. All other reasons raise `Refused`; see docs/clients/http-clients.md.
ERRORS = {
    "deadlock": mufakat.Deadlock,
    "fenced": mufakat.Fenced,
    "version_mismatch": mufakat.VersionMismatch,
    "lease_lost": mufakat.VersionMismatch,
    "overloaded": mufakat.Overloaded,
    "quota": mufakat.Overloaded,
    "too_slow": mufakat.Overloaded,
}

#: The error response of a node that does not host the group.
NOT_HOSTED = {"reason": "no_such_route", "detail": "Ask a node of `queue`.", "group": "queue"}


@pytest.fixture
async def loop_errors() -> list[dict[str, Any]]:
    """Collects the errors that the event loop would log."""
    found: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: found.append(context))
    return found


# Responses


@pytest.mark.parametrize("reason", [reason for reason, row in REFUSALS.items() if row.status < 499])
def test_each_error_reason_maps_to_its_exception(reason):
    row = REFUSALS[reason]
    answer = {"ok": False, "reason": reason, "detail": row.detail, "more": 1}

    error = error_of(answer)

    assert type(error) is ERRORS.get(reason, mufakat.Refused)
    assert (error.reason, str(error), error.facts) == (reason, row.detail, {"more": 1})


def test_client_and_server_agree_on_the_get_operations():
    named = {each.name for each in OPERATIONS if each.group or each.name.startswith("admin.")}

    assert {each.name for each in OPERATIONS if each.at.method == GET and each.name in named} == GET_OPERATIONS


async def test_unencodable_body_leaves_no_pending_request(path, loop_errors):
    async with path.scripted() as (client, _):
        await client.queue("q").send(1)

        with pytest.raises(TypeError):
            await client.queue("q").send(object())

    assert not loop_errors


# Node selection


async def test_client_discovers_the_nodes_of_another_group():
    """The address of any node is enough to reach every group."""
    async with (
        scripted() as (_, queue),
        scripted(queue_push=lambda _: (404, {**NOT_HOSTED, "addresses": [place]})) as (client, lock),
    ):
        place = queue.address.removeprefix("http://")
        lock.groups = ["lock"]

        for number in range(2):
            await client.queue("q").send(number)

        assert (len(lock.asked), len(queue.asked)) == (1, 2)


async def test_consumer_that_discovers_its_nodes_logs_no_failure(caplog):
    caplog.set_level("INFO", "mufakat")
    async with (
        scripted(queue_consume=lambda _: None) as (_, queue),
        scripted(queue_consume=lambda _: (404, {**NOT_HOSTED, "addresses": [place]})) as (client, lock),
    ):
        place = queue.address.removeprefix("http://")
        lock.groups = ["lock"]

        async with concurrently(anext(client.queue("q").consume())):
            await queue.wait_asked("queue.consume")

    assert [text for text in caplog.messages if place in text] == []


@pytest.mark.long
async def test_group_with_unreachable_or_unknown_nodes_raises_a_clear_error(nowhere):
    """At first, the node of the other group knows no address. Then it keeps naming the same unreachable node."""
    async with scripted(timeout=0.3, queue_push=(404, NOT_HOSTED)) as (client, lock):
        lock.groups = ["lock"]
        with pytest.raises(mufakat.Refused, match="Ask a node of `queue`"):
            await client.queue("q").send(1)

        place = nowhere.removeprefix("http://")
        lock.script["queue_push"] = (404, {**NOT_HOSTED, "addresses": [place]})
        with pytest.raises(mufakat.Unavailable, match=rf"No node of `queue` can be reached \({place}"):
            await client.queue("q").send(1)


@pytest.mark.long
async def test_node_search_without_callers_fails_silently(loop_errors):
    """Regression: asyncio logged "exception was never retrieved"."""

    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        came.set()
        await may_go.wait()
        writer.close()

    came, may_go = asyncio.Event(), asyncio.Event()
    async with await asyncio.start_server(hang_up, "127.0.0.1") as server:
        port = server.sockets[0].getsockname()[1]
        async with mufakat.connect(f"http://127.0.0.1:{port}") as client:
            reading = asyncio.create_task(client.cache().get("a"))
            await came.wait()

            reading.cancel()
            await asyncio.wait({reading})
            may_go.set()

            await eventually(lambda: not any("finds" in task.get_name() for task in asyncio.all_tasks()))
            del reading
            gc.collect()
            assert not loop_errors


async def test_concurrent_calls_to_different_groups_share_one_connection():
    """Regression: a duplicate connection was never closed."""
    async with scripted(lock_status={}, queue_stats={}, cache_get={"hit": False}) as (client, node):
        await asyncio.gather(
            client.ask("lock.status", {"key": "a"}, changes=False), client.queue("q").stats(), client.cache().get("a")
        )

        assert 1 == node.streams


@pytest.mark.long
def test_waiting_calls_leave_a_partitioned_node():
    """Regression: a consumer, a watch and a lock waiter got no response until the partition ended."""
    told: dict[str, float] = {}

    async def note(name: str, waiting: Any) -> None:
        await waiting
        told[name] = asyncio.get_running_loop().time()

    async def changed(client: mufakat.Client) -> None:
        async for change in client.cache().watch("key"):
            if change.cause == "write":
                return

    async def story() -> None:
        cut_off = mufakat.connect(cluster.addresses[0])
        other = mufakat.connect(cluster.addresses[1])
        async with cut_off, other, other.lock("lock") as held:
            waiting = {
                "consume": anext(cut_off.queue("jobs").consume()),
                "take": cut_off.queue("taken").take(wait=3_600),
                "watch": changed(cut_off),
                "lock": cut_off.lock("lock", wait=3_600).acquire(),
            }
            tasks = [asyncio.create_task(note(name, each)) for name, each in waiting.items()]
            await asyncio.sleep(5)

            await cluster.cut(cluster.nodes[0])
            await asyncio.sleep(10)
            begun_s = asyncio.get_running_loop().time()
            await other.queue("jobs").send(1)
            await other.queue("taken").send(1)
            await other.cache().put("key", 1)
            await held.release()

            async with asyncio.timeout(10):
                await asyncio.gather(*tasks)
            assert all(at_s - begun_s < 1 for at_s in told.values()), told
            await cluster.mend()

    with simulated_cluster() as cluster:
        cluster.run(story())


# Retries and timeouts


@pytest.mark.long
@pytest.mark.nightly_except("async")
async def test_first_attempt_counts_against_the_call_timeout(path):
    async with path.scripted() as (client, _):
        began_s = monotonic()

        with pytest.raises(mufakat.OutcomeUnknown):
            async with asyncio.timeout(10):
                await client.cache().incr("a")

        assert monotonic() - began_s < 3.5, "the client's timeout is 3 s"


async def test_a_timeout_over_http_is_named_in_the_error():
    """`TimeoutError` has no text of its own."""
    with create_server(("127.0.0.1", 0)) as silent:
        async with ClientSession() as session:
            address = f"http://127.0.0.1:{silent.getsockname()[1]}"
            health = http.Health(None, frozenset(), None)
            link = http.HttpLink(http.Sessions(session, session, session), address, {}, health, None)

            with pytest.raises(NodeLost, match=r": timed out$"):
                await link.ask("lock.status", {"key": "a"}, None, 0.05)


@pytest.mark.long
async def test_backoff_leaves_time_for_another_attempt(path, monkeypatch):
    """Regression: a call gave up long before its timeout, so a cached function bypassed the cache."""
    monkeypatch.setattr(calls, "BETWEEN_CALLS", Backoff(first=0.05, factor=1_000, jitter=0))
    asked = count(1)

    def get(_: object) -> ScriptedResponse:
        return NO_LEADER if next(asked) == 1 else {"hit": True, "val": 5}

    async with path.scripted(timeout=1.5, cache_get=get) as (client, _):
        assert await client.cache().get("a") == 5


async def test_moved_node_is_found_at_its_new_address():
    """The host name resolves to a new address, as after the restart of a pod."""
    async with scripted() as (_, node), mufakat.connect("http://node:1", timeout=3) as client:
        with socket() as left:
            left.bind(("127.0.0.1", 0))
            patch_dns(left.getsockname()[1], node.port)

            assert "1" == await client.queue("q").send(1)


# Plain HTTP


Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def closing_response(body: dict[str, Any], **options: Any) -> web.Response:
    """Returns a response that closes the connection, so that each request opens a new connection."""
    response = web.json_response(body, **options)
    response.force_close()
    return response


def responds_with(status: int = 200, **body: Any) -> Handler:
    async def handle(_: web.Request) -> web.Response:
        return closing_response(body, status=status)

    return handle


def http_node(**handlers: Handler) -> TestServer:
    """Returns a fake HTTP node. Each keyword is a path, with `_` for the slash."""
    app = web.Application()
    for path, handler in {"health": responds_with(groups={"queue": {}, "cache": {}, "lock": {}}), **handlers}.items():
        app.router.add_route("*", "/" + path.replace("_", "/"), handler)
    return TestServer(app)


async def test_client_tries_other_nodes_if_one_denies_access():
    async with http_node(stream=responds_with(403)) as foreign, scripted(cache_get={"hit": False}) as (_, node):
        for _ in range(5):
            async with mufakat.connect([str(foreign.make_url("/")), node.address]) as client:
                assert await client.cache().get("a") is None
        async with mufakat.connect(str(foreign.make_url("/"))) as client:
            with pytest.raises(mufakat.Refused):
                await client.cache().get("a")


@pytest.mark.long
@pytest.mark.parametrize(
    ("handlers", "told"),
    [
        # An overloaded node must not make the client fall back to plain HTTP permanently.
        ({"stream": responds_with(429, ok=False, reason="overloaded")}, "429"),
        # The peer port of a node also speaks HTTP.
        ({"health": responds_with(ok=True)}, "is not the client port of a node"),
    ],
)
async def test_server_that_cannot_serve_clients_is_reported_as_unavailable(handlers, told):
    async with http_node(**handlers) as server, mufakat.connect(str(server.make_url("/")), timeout=0.2) as client:
        with pytest.raises(mufakat.Unavailable, match=told):
            await client.cache().get("a")


async def test_long_polls_end_on_cancellation_and_on_close(monkeypatch, loop_errors):
    """Regressions: a consumer waited forever, and a cancelled request logged an exception in a callback."""
    monkeypatch.setattr(http, "UNDO_WAIT_SECONDS", 0.01)
    asked = asyncio.Semaphore(0)

    async def wait(_: web.Request) -> web.Response:
        asked.release()
        await asyncio.Event().wait()
        raise AssertionError

    async with http_node(queue_deq=wait) as server:
        client = mufakat.connect(str(server.make_url("/")))
        async with concurrently(client.queue("q").take(wait=10)):
            await asked.acquire()
        await asyncio.sleep(0.05)
        coming = asyncio.create_task(anext(client.queue("q").consume()))
        await asked.acquire()

        await client.close()

        async with asyncio.timeout(5):
            with pytest.raises(mufakat.Unavailable):
                await coming
    assert not loop_errors


async def test_client_retries_after_a_response_that_is_no_json():
    responses = iter([web.Response(status=502, text="<h1>Bad Gateway</h1>"), closing_response({"msg_id": "1"})])

    async def push(_: web.Request) -> web.Response:
        return next(responses)

    async with http_node(queue_push=push) as server, mufakat.connect(str(server.make_url("/"))) as client:
        assert await client.queue("q").send(1) == "1"


async def test_greeting_of_an_old_release_is_reported_with_advice():
    async def greet(request):
        await (stream := web.WebSocketResponse()).prepare(request)
        await stream.send_json([(0, 100, {"node": "n", "groups": ["cache"]})])
        await stream.receive()
        return stream

    (app := web.Application()).router.add_get("/stream", greet)
    async with TestServer(app) as server, mufakat.connect(f"127.0.0.1:{server.port}", timeout=1) as client:
        with pytest.raises(mufakat.Unavailable, match="the greeting lacks 'site'; if the node's release is old"):
            await client.cache().get("k")


@pytest.mark.long
async def test_refused_connection_raises_unavailable():
    server = http_node(queue_push=responds_with(ok=True, msg_id="1"))
    await server.start_server()
    async with mufakat.connect(str(server.make_url("/")), timeout=0.5) as client:
        await client.queue("q").send(1)
        await server.close()

        with pytest.raises(mufakat.Unavailable):
            await client.queue("q").send(2)


@pytest.mark.long
async def test_client_respects_the_retry_delay_of_an_overloaded_node():
    """The delay is longer than the default of one second. The WebSocket and plain HTTP report it differently."""
    busy, sent = {"ok": False, "reason": "overloaded", "detail": "Later."}, {"ok": True, "msg_id": "1"}
    by_stream = iter([(429, {**busy, "retry_after_s": 2}), sent])
    by_http = iter([closing_response(busy, status=429, headers={"Retry-After": "2"}), closing_response(sent)])

    async def push_by_http(_: web.Request) -> web.Response:
        return next(by_http)

    async def seconds_to_send(address: str) -> float:
        async with mufakat.connect(address) as client:
            began_s = monotonic()
            await client.queue("q").send(1)
            return monotonic() - began_s

    async with (
        http_node(queue_push=push_by_http) as server,
        scripted(queue_push=lambda _: next(by_stream)) as (_, node),
    ):
        assert min(await asyncio.gather(*map(seconds_to_send, (node.address, str(server.make_url("/")))))) >= 2
