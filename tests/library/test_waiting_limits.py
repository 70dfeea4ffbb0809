"""Tests that a client's waiting requests never block its acknowledgements, renewals and releases.

The cluster is simulated, so a sleep only advances the virtual time.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest

import mufakat
from mufakat._caching.renewing import LEASE_SECONDS
from mufakat._connection import http, nodes, sessions, subscription
from mufakat._connection.sessions import open_session
from mufakat._connection.websocket import NoWebSocket
from mufakat.testing import simulated_cluster
from mufakat_server.raft.requests import flow_control
from mufakat_server.services.protocols.http.stream import stream, waiting
from mufakat_server.services.protocols.http.stream.waiting import RENEWALS

LIMIT = 4
WAIT_SECONDS = 200


def waits(operation: str, **body: Any) -> Callable[[mufakat.Client], Awaitable[Any]]:
    return lambda client: client.ask(operation, {**body, "wait": WAIT_SECONDS}, wait=WAIT_SECONDS)


async def read_all(events: Any) -> None:
    async for _ in events:
        pass


KINDS: dict[str, Callable[[mufakat.Client], Any]] = {
    "queue.consume": lambda client: read_all(client.queue("idle").consume()),
    "lock.watch": lambda client: read_all(client.lock("taken").watch()),
    "cache.watch": lambda client: read_all(client.cache().watch("idle")),
    "queue.deq": waits("queue.deq", queue="idle"),
    "queue.pop": waits("queue.pop", queue="idle"),
    "lock.acquire": lambda client: client.lock("taken", wait=None).acquire(),
    "lock.acquire_many": lambda client: client.locks("taken", "free", wait=None).acquire(),
    "cache.get": waits("cache.get", key="filling"),
    "cache.read": waits("cache.read", key="filling"),
}


@pytest.fixture(params=["stream"])
def run(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., None]]:
    """Runs a story with two clients, at a node with small limits."""
    monkeypatch.setattr(stream, "REQUESTS_MAX", LIMIT)
    monkeypatch.setattr(waiting, "WAITING_MAX", LIMIT)
    if request.param == "http":

        async def reject(*arguments: Any, **options: Any) -> None:
            raise NoWebSocket

        monkeypatch.setattr(nodes, "open_websocket", reject)
        monkeypatch.setattr(sessions, "open_polling_session", lambda trust: open_session(trust, LIMIT))

    async def with_clients(story: Callable[..., Awaitable[None]]) -> None:
        async with mufakat.connect(cluster.addresses) as client, mufakat.connect(cluster.addresses) as other:
            await other.ask("lock.acquire", {"key": "taken", "client_id": "other", "ttl": WAIT_SECONDS})
            await other.ask("cache.get", {"key": "filling", "lease_ttl": WAIT_SECONDS})
            await story(client, other)

    with simulated_cluster(1) as cluster:
        yield lambda story: cluster.run(with_clients(story))


@asynccontextmanager
async def in_background(calls: Iterable[Coroutine[Any, Any, Any]]) -> AsyncIterator[list[asyncio.Task[Any]]]:
    tasks = [*map(asyncio.create_task, calls)]
    try:
        yield tasks
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@pytest.mark.parametrize("run", ["stream", "http"], indirect=True)
@pytest.mark.parametrize("seed", range(len(KINDS)))
def test_a_slow_job_keeps_its_message_lock_and_fill_lease(run, seed):
    """One kind of request exceeds the limit alone, and the seed adds others."""
    random = Random(seed)
    kinds = [[*KINDS][seed]] * (LIMIT + 1) + random.choices([*KINDS], k=random.randrange(2 * LIMIT))
    random.shuffle(kinds)

    async def story(client, other):
        await other.queue("jobs").send("invoice")
        message = await client.queue("jobs").take()
        held = await client.lock("billing", ttl=15).acquire()
        computed = []

        async def compute(key):
            computed.append(await asyncio.sleep(2 * LEASE_SECONDS))
            return "sum"

        async with in_background(KINDS[kind](client) for kind in kinds) as tasks:
            await client.cache().get_or_set("report", compute, ttl=600)
            assert not held.lost and not message.lost
            await message.ack()
            await held.release()

            assert all(isinstance(task.exception(), mufakat.Overloaded) for task in tasks if task.done())
            stats = await other.queue("jobs").stats()
            assert (stats["ready"], stats["in_flight"]) == (0, 0)
            assert (len(computed), await other.cache().get("report")) == (1, "sum")
            await other.lock("billing", wait=0).acquire()

    run(story)


@pytest.mark.parametrize("run", ["stream", "http"], indirect=True)
@pytest.mark.parametrize("count", [20, 200])
@pytest.mark.parametrize("renewal", ["lock.renew", "lock.renew_many", "queue.extend", "cache.renew"])
def test_a_renewal_overtakes_the_other_commands_of_its_client(run, renewal, count, monkeypatch):
    """The burst uses up the stream's requests and its quota of commands, or a pool of connections."""
    monkeypatch.setattr(open_session, "__defaults__", (1,))
    monkeypatch.setattr(stream, "REQUESTS_MAX", count)
    monkeypatch.setattr(flow_control.ClientQuota, "_limit", lambda _: 1)

    async def story(client, other):
        hold = {"key": "billing", "client_id": "me"}
        token = (await client.ask("lock.acquire", hold))["token"]
        await client.queue("jobs").send("invoice")
        delivery = await client.ask("queue.deq", {"queue": "jobs"})
        named = {"msg_id": delivery["msg_id"], "receipt": delivery["receipt"]}
        fill = await client.ask("cache.get", {"key": "report", "lease_ttl": 60})
        body, *command = {
            "lock.renew": ({**hold, "ttl": 60}, "lock.acquire", hold),
            "lock.renew_many": ({"locks": [{**hold, "token": token}], "ttl": 60}, "lock.acquire", hold),
            "queue.extend": (named, "queue.push", {"queue": "jobs", "payload": 1}),
            "cache.renew": ({"key": "report", "lease": fill["lease"], "lease_ttl": 60}, "cache.incr", {"key": "n"}),
        }[renewal]

        async with in_background([*(client.ask(*command) for _ in range(count)), client.ask(renewal, body)]) as tasks:
            assert (await tasks[-1])["ok"]
            assert sum(task.done() for task in tasks[:-1]) <= 2

    run(story)


@pytest.mark.parametrize("run", ["stream"], indirect=True)
def test_waiting_renewals_leave_room_for_one_without_a_wait(run):
    async def story(client, other):
        fills = []
        for key in map(str, range(LIMIT + 1)):
            lease = (await client.ask("cache.get", {"key": key, "lease_ttl": 60}))["lease"]
            fills.append({"key": key, "lease": lease, "lease_ttl": 60})

        async with in_background(waits("cache.renew", **each)(client) for each in fills[1:]) as tasks:
            await asyncio.sleep(1)

            assert (await client.ask("cache.renew", fills[0]))["ok"]
            assert not any(task.done() for task in tasks)

    run(story)


@pytest.mark.parametrize("begun_seconds", [subscription.BEGUN_SECONDS, 0], ids=["prompt", "late"])
@pytest.mark.parametrize("kind", ["queue.consume", "lock.watch", "cache.watch"])
def test_a_rejected_subscription_raises_an_error_that_names_the_limit(run, kind, begun_seconds, monkeypatch):
    monkeypatch.setattr(subscription, "BEGUN_SECONDS", begun_seconds)

    async def story(client, other):
        async with in_background(KINDS[kind](client) for _ in range(LIMIT + 1)) as tasks:
            with pytest.raises(mufakat.Overloaded, match="stream_waiting_max"):
                await next(asyncio.as_completed(tasks, timeout=60))

    run(story)


def test_a_burst_beyond_the_limit_is_only_slowed(run):
    async def story(client, other):
        async def work():
            async with client.lock("busy", wait=60):
                await client.queue("done").send(1)

        await asyncio.gather(*(work() for _ in range(5 * LIMIT)))

        assert (await other.queue("done").stats())["ready"] == 5 * LIMIT

    run(story)


@pytest.mark.parametrize("run", ["http"], indirect=True)
def test_a_full_pool_of_connections_is_reported_once(run, caplog):
    async def story(client, other):
        await asyncio.gather(*(client.queue("idle").take(wait=0.5) for _ in range(2 * LIMIT)))

    run(story)

    assert caplog.text.count("http_waiting_max") == 1


def test_the_library_and_the_server_prefer_the_same_renewals():
    assert http.RENEWALS == RENEWALS
