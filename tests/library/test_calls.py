"""How a call becomes an answer or an error: which node is asked, how often, and what each answer means."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Awaitable, Callable
from itertools import count
from socket import socket
from time import monotonic
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

import mufakat
from mufakat import _calls, _http
from mufakat._http import ASKED_BY_GET
from mufakat.backoff import Backoff
from mufakat.errors import error_of
from mufakat.testing import simulated_cluster
from mufakat_server.services.api.errors import REFUSALS
from mufakat_server.services.api.operation import GET
from mufakat_server.services.operations.catalogue import OPERATIONS
from tests.helpers import eventually, lead_names_to
from tests.library.scripted import NO_LEADER, Said, beside, scripted

#: What a program is told for each reason that ends a call at once; docs/clients.md has what to do about them.
ERRORS = {
    "deadlock": mufakat.Deadlock,
    "fenced": mufakat.Fenced,
    "version_mismatch": mufakat.VersionMismatch,
    "lease_lost": mufakat.VersionMismatch,
    "overloaded": mufakat.Overloaded,
    "quota": mufakat.Overloaded,
    "too_slow": mufakat.Overloaded,
}

#: What a node says that does not have the group.
NOWHERE = {"reason": "no_such_route", "detail": "Ask a node of `queue`.", "group": "queue"}


# What an answer means


@pytest.mark.parametrize("reason", [reason for reason, row in REFUSALS.items() if row.status < 499])
def test_each_reason_has_its_error(reason):
    row = REFUSALS[reason]
    answer = {"ok": False, "reason": reason, "detail": row.detail, "more": 1}

    error = error_of(answer)

    assert type(error) is ERRORS.get(reason, mufakat.Refused)
    assert (error.reason, str(error), error.facts) == (reason, row.detail, {"more": 1})


def test_what_http_asks_by_get_is_what_the_cluster_says():
    named = {each.name for each in OPERATIONS if each.group or each.name.startswith("admin.")}

    assert {each.name for each in OPERATIONS if each.at.method == GET and each.name in named} == ASKED_BY_GET


async def test_what_is_no_json_leaves_nothing_unanswered_behind():
    told: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))
    async with scripted() as (client, _):
        await client.queue("q").send(1)

        with pytest.raises(TypeError):
            await client.queue("q").send(object())

    assert not told


# Which node is asked


async def test_a_client_learns_where_a_group_is():
    """Goal: the address of any node is enough."""
    async with (
        scripted() as (_, queue),
        scripted(queue_push=lambda _: (404, {**NOWHERE, "addresses": [place]})) as (client, lock),
    ):
        place = queue.address.removeprefix("http://")
        lock.groups = ["lock"]

        for number in range(2):
            await client.queue("q").send(number)

        assert (len(lock.asked), len(queue.asked)) == (1, 2)


@pytest.mark.parametrize(
    ("more", "error", "told"),
    [
        # A node of another group would name them again and again.
        ({"addresses": ["127.0.0.1:9"]}, mufakat.Unavailable, r"No node of `queue` can be reached \(127\.0\.0\.1:9"),
        ({}, mufakat.Refused, "Ask a node of `queue`"),
    ],
)
async def test_a_group_whose_nodes_are_away_or_unknown_is_said_to_be(more, error, told):
    async with scripted(timeout=0.3, queue_push=(404, NOWHERE | more)) as (client, lock):
        lock.groups = ["lock"]
        with pytest.raises(error, match=told):
            await client.queue("q").send(1)


async def test_a_search_whose_callers_have_gone_fails_in_silence():
    """It was logged as an exception that nobody retrieved."""
    told: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))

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
            assert not told


async def test_groups_that_are_asked_at_the_same_time_share_a_connection():
    """One that was not shared was closed by nobody."""
    async with scripted(lock_status={}, queue_stats={}, cache_get={"hit": False}) as (client, node):
        await asyncio.gather(
            client.ask("lock.status", {"key": "a"}, changes=False), client.queue("q").stats(), client.cache().get("a")
        )

        assert 1 == node.streams


def test_who_waits_at_a_node_that_is_cut_off_goes_to_another_one():
    """A consumer, a watch and a waiting lock were told nothing for as long as the cut lasted."""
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


# How often, and for how long


@pytest.mark.long
async def test_the_first_try_counts_against_the_time_of_a_call():
    async with scripted(cache_incr={"value": 1}) as (client, node):
        await client.cache().incr("a")
        del node.script["cache_incr"]
        began_s = monotonic()

        with pytest.raises(mufakat.OutcomeUnknown):
            async with asyncio.timeout(10):
                await client.cache().incr("a")

        assert monotonic() - began_s < 3.5, "the client was told 3 s"


async def test_a_pause_leaves_time_for_another_try(monkeypatch):
    """A call gave up long before its time was over, and a cached function went without the cache."""
    monkeypatch.setattr(_calls, "BETWEEN_CALLS", Backoff(first=0.05, factor=1_000, jitter=0))
    asked = count(1)

    def status(_: object) -> Said:
        return NO_LEADER if next(asked) == 1 else {"held": False}

    async with scripted(timeout=1.5, lock_status=status) as (client, _):
        assert not (await client.ask("lock.status", {"key": "a"}, changes=False))["held"]


async def test_a_node_that_has_moved_is_found_at_its_new_address():
    """Its name leads there, as that of a pod that was started anew."""
    async with scripted() as (_, node), mufakat.connect("http://node:1", timeout=3) as client:
        with socket() as left:
            left.bind(("127.0.0.1", 0))
            lead_names_to(left.getsockname()[1], node.port)

            assert "1" == await client.queue("q").send(1)


# Without a WebSocket


Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def told(body: dict[str, Any], **options: Any) -> web.Response:
    """An answer after which the connection is closed, so that each request makes its own."""
    response = web.json_response(body, **options)
    response.force_close()
    return response


def says(status: int = 200, **body: Any) -> Handler:
    async def handle(_: web.Request) -> web.Response:
        return told(body, status=status)

    return handle


def http_node(**handlers: Handler) -> TestServer:
    """By path, with `_` for the slash."""
    app = web.Application()
    for path, handler in {"health": says(groups={"queue": {}, "cache": {}, "lock": {}}), **handlers}.items():
        app.router.add_route("*", "/" + path.replace("_", "/"), handler)
    return TestServer(app)


async def test_a_node_that_lets_nobody_in_does_not_keep_a_client_from_the_others():
    async with http_node(stream=says(403)) as foreign, scripted(cache_get={"hit": False}) as (_, node):
        for _ in range(5):
            async with mufakat.connect([str(foreign.make_url("/")), node.address]) as client:
                assert await client.cache().get("a") is None
        async with mufakat.connect(str(foreign.make_url("/"))) as client:
            with pytest.raises(mufakat.Refused):
                await client.cache().get("a")


@pytest.mark.parametrize(
    ("handlers", "told"),
    [
        # It has no room now, and is not asked by plain HTTP for ever.
        ({"stream": says(429, ok=False, reason="overloaded")}, "429"),
        # Nodes speak HTTP among themselves, too.
        ({"health": says(ok=True)}, "is no port on which a node serves clients"),
    ],
)
async def test_what_serves_no_clients_is_said_to(handlers, told):
    async with http_node(**handlers) as server, mufakat.connect(str(server.make_url("/")), timeout=0.2) as client:
        with pytest.raises(mufakat.Unavailable, match=told):
            await client.cache().get("a")


async def test_what_waits_for_messages_ends_when_nobody_wants_them_any_more(monkeypatch):
    """A consumer waited for ever. And a request that was withdrawn was logged as an exception in a callback."""
    monkeypatch.setattr(_http, "CROSSING_SECONDS", 0.01)
    logged: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: logged.append(context))
    asked = asyncio.Semaphore(0)

    async def wait(_: web.Request) -> web.Response:
        asked.release()
        await asyncio.Event().wait()
        raise AssertionError

    async with http_node(queue_deq=wait) as server:
        client = mufakat.connect(str(server.make_url("/")))
        async with beside(client.queue("q").take(wait=10)):
            await asked.acquire()
        await asyncio.sleep(0.05)
        coming = asyncio.create_task(anext(client.queue("q").consume()))
        await asked.acquire()

        await client.close()

        async with asyncio.timeout(5):
            with pytest.raises(mufakat.Unavailable):
                await coming
    assert not logged


async def test_what_no_node_took_was_not_done():
    server = http_node(queue_push=says(ok=True, msg_id="1"))
    await server.start_server()
    async with mufakat.connect(str(server.make_url("/")), timeout=0.5) as client:
        await client.queue("q").send(1)
        await server.close()

        with pytest.raises(mufakat.Unavailable):
            await client.queue("q").send(2)


@pytest.mark.parametrize("way", ["stream", "http"])
async def test_a_node_that_has_too_much_to_do_is_given_the_time_that_it_asks_for(way):
    times: list[float] = []
    busy = {"ok": False, "reason": "overloaded", "detail": "Later."}

    def push(_: object) -> Said:
        times.append(monotonic())
        return (429, {**busy, "retry_after_s": 2}) if len(times) == 1 else {"msg_id": "1"}

    async def push_by_http(_: web.Request) -> web.Response:
        times.append(monotonic())
        if len(times) == 1:
            return told(busy, status=429, headers={"Retry-After": "2"})
        return told({"ok": True, "msg_id": "1"})

    async with http_node(queue_push=push_by_http) as server, scripted(queue_push=push) as (_, node):
        address = node.address if way == "stream" else str(server.make_url("/"))
        async with mufakat.connect(address) as client:
            await client.queue("q").send(1)

    assert times[1] - times[0] >= 2
