"""Tests in virtual time that unread responses stay within the node's budget, and do not delay clients that read."""

import asyncio
from itertools import count
from math import inf
from random import Random

import aiohttp
import pytest

import mufakat
from mufakat.testing import simulated_cluster
from mufakat_server.services.base.node import response_budget
from mufakat_server.services.queue.local.loading import PayloadLoader
from mufakat_server.services.simulation.world import CLIENT_PORT, mufakat_world
from tests.library.scripted import concurrently
from tests.simulation.clients.non_readers import CACHE_WAYS, FILLER, WAYS, held_bytes, request, without_budget
from tests.simulation.fixtures.scraping import scrape, told
from tests.simulation.harness.plan import REDIS_PORT
from tests.tiers import seeds

pytestmark = pytest.mark.long

SIZE, BUDGET = 600_000, 6_000_000
#: The largest response does not count.
BOUND = BUDGET + SIZE * 1.1
CROWD = 24


class Site:
    """One node, with the clients that a test has opened, and the most bytes that the node has held."""

    def __init__(self, world):
        self.world, self.node, self.clients, self.peak = world, world.nodes["n1"], [], 0
        self.budget, self._keys = self.node.context.responses, count()

    def run(self, story):
        async def watch():
            while True:
                self.peak = max(self.peak, held_bytes(self.node))
                await asyncio.sleep(0.01)

        async def run():
            watching = asyncio.create_task(watch())
            async with mufakat.connect(self.world.url("n1")) as self.mk:
                await story()
            watching.cancel()
            await self.leave()
            assert (held_bytes(self.node), self.budget.waiting) == (0, 0)

        self.world.run(run(), within_s=600)

    async def fill(self, name, messages, size=SIZE):
        await self.mk.cache().put(name, FILLER * size)
        await self.mk.queue(name).configure(max_deliveries=1, visibility=600)
        for _ in range(messages):
            await self.mk.queue(name).send(FILLER * size)

    async def ask(self, way, name, *, count=1, key=""):
        port, key = REDIS_PORT if way.startswith("redis") else CLIENT_PORT, key or f"key-{next(self._keys)}"
        self.clients.append(client := await request(self.node.host.address, port, way, name, count=count, key=key))
        return client

    async def crowd(self, way, name, **options):
        await asyncio.gather(*(self.ask(way, name, **options) for _ in range(CROWD)))

    async def seconds_to_read(self, way, name, size=SIZE):
        began = asyncio.get_running_loop().time()
        assert await (await self.ask(way, name)).read(size), way
        return asyncio.get_running_loop().time() - began

    async def leave(self):
        while self.clients:
            self.clients.pop().close()
        await asyncio.sleep(3)

    async def counts(self, name):
        stats = await self.mk.queue(name).stats()
        return stats["ready"], stats["in_flight"], stats["dead"]


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(response_budget, "BYTES_MAX", BUDGET)
    settings = {"MUFAKAT_REDIS_PORT": str(REDIS_PORT)}
    with mufakat_world(seed=3, nodes=1, groups=("queue", "cache"), settings=settings) as world:
        world.until_all_serve()
        yield Site(world)
        assert world.failures == []


@pytest.mark.parametrize("way", WAYS)
def test_clients_that_do_not_read_stay_within_the_budget_and_delay_no_reader(site, way):
    async def story():
        messages = 0 if way in CACHE_WAYS else CROWD
        await site.fill("bad", messages)
        await site.fill("good", 2)
        await site.fill("small", 1, 1_000)
        await site.crowd(way, "bad")
        await asyncio.sleep(0.1)

        assert await site.seconds_to_read(way, "small", 1_000) < 0.05
        assert await site.seconds_to_read(way, "good") < 1
        await asyncio.sleep(5)
        await site.leave()
        # Only a pop removes a message, and only a key keeps it in flight for a retry. No attempt was used.
        ready, in_flight, dead = await site.counts("bad")
        assert (dead, in_flight if "keyed" not in way else 0) == (0, 0)
        assert messages - (BUDGET // 2 // SIZE if "pop" in way else 0) <= ready + in_flight

    site.run(story)

    assert SIZE < site.peak <= BOUND


def test_the_crowd_exceeds_the_bound_without_the_budget(site):
    async def story():
        await site.fill("bad", CROWD)
        await site.crowd("http deq", "bad")
        await asyncio.sleep(1)

    with without_budget():
        site.run(story)

    assert site.peak > CROWD * SIZE > 2 * BOUND


def test_small_reads_pass_a_huge_one_that_waits_for_a_slow_client(site):
    async def story():
        await site.fill("huge", 0, 5_000_000)
        await site.fill("page", 0, 100_000)
        slow = asyncio.create_task((await site.ask("redis get", "huge")).read(5_000_000, 100_000))
        await asyncio.sleep(0.2)
        await site.ask("redis get", "huge")
        await asyncio.sleep(0.2)

        assert site.budget.waiting == 1
        assert await site.seconds_to_read("http get", "page", 100_000) < 0.05
        slow.cancel()

    site.run(story)


def test_dequeue_with_a_key_expects_several_messages_of_a_group(site):
    async def story():
        for name in map(str, range(CROWD)):
            await site.mk.queue(name).send_many([FILLER * (SIZE // 10)] * 10, group="g")
        await asyncio.gather(*(site.ask("http keyed-several", str(name), count=10) for name in range(CROWD)))
        await asyncio.sleep(1)

    site.run(story)

    assert SIZE < site.peak <= BOUND


def test_a_worker_starts_large_jobs_beside_stalled_consumers(monkeypatch):
    async def story():
        now, delays = asyncio.get_running_loop().time, []
        async with mufakat.connect(cluster.addresses[0]) as mk:
            for _ in range(CROWD):
                await mk.queue("bad").send(FILLER * SIZE)
            host, port = cluster.addresses[0].removeprefix("http://").split(":")
            stalled = [await request(host, int(port), "stream consume", "bad") for _ in range(CROWD)]

            @mk.queue("good").worker(concurrency=4)
            async def job(payload):
                delays.append(now() - payload[0])

            async with concurrently(mk.run()):
                for _ in range(8):
                    await mk.queue("good").send([now(), FILLER * SIZE])
                await asyncio.sleep(1)
            for each in stalled:
                each.close()
        assert len(delays) == 8 and max(delays) < 1

    monkeypatch.setattr(response_budget, "BYTES_MAX", BUDGET)
    with simulated_cluster(3) as cluster:
        cluster.run(story())


def test_a_reader_of_the_same_queue_passes_the_stalled_crowd(site):
    async def story():
        await site.fill("jobs", CROWD + 1)
        await site.crowd("stream consume", "jobs")
        await asyncio.sleep(0.1)

        assert await site.seconds_to_read("http deq", "jobs") < 1

    site.run(story)


def test_a_waiting_request_takes_no_message_and_fails_before_its_deadline(site):
    async def story():
        await site.fill("jobs", CROWD)
        await site.crowd("http pop", "jobs")
        await asyncio.sleep(3)
        before = await site.counts("jobs")

        began, headers = asyncio.get_running_loop().time(), {"Mufakat-Timeout-Ms": "400"}
        async with aiohttp.ClientSession(site.world.url("n1"), headers=headers) as session:
            response = await session.post("/queue/pop", json={"queue": "jobs", "wait": 5})
            assert (response.status, (await response.json())["limit"]) == (429, "node_response_bytes_max")

        assert asyncio.get_running_loop().time() - began < 0.45
        assert before == await site.counts("jobs")
        # No client was disconnected, so each popped message still arrives.
        assert CROWD - before[0] == sum([await each.read(SIZE) for each in site.clients])

    site.run(story)


@pytest.mark.parametrize("way", ["http deq", "stream get", "redis mget"])
def test_a_response_above_the_budget_fits_beside_others(site, way, monkeypatch):
    async def story():
        await site.fill("huge", 5)
        await site.fill("bad", 1)
        monkeypatch.setattr(response_budget, "BYTES_MAX", 2 * SIZE)
        await site.ask("http deq", "bad")
        await asyncio.sleep(0.1)

        assert await (await site.ask(way, "huge", count=5)).read(5 * SIZE)

    site.run(story)


@pytest.mark.parametrize("way", ["http deq", "stream consume", "http keyed-deq"])
def test_unexpected_messages_and_repeated_responses_wait_too(site, way, monkeypatch):
    async def story():
        await site.fill("bad", CROWD)
        await site.crowd(way, "bad", key="same")
        await asyncio.sleep(5)
        await site.leave()
        assert (CROWD - 1, 1, 0) == await site.counts("bad") or "keyed" not in way
        assert (CROWD, 0, 0) == await site.counts("bad") or "keyed" in way

    monkeypatch.setattr(PayloadLoader, "expect", lambda *_: ("bad", 0, 0))
    site.run(story)

    assert SIZE < site.peak <= BOUND


def test_small_responses_that_pile_up_on_streams_count_too(site):
    async def flood(session):
        socket = await session.ws_connect("/stream")
        socket._response.connection.transport.pause_reading()
        await socket.send_json([[id + 1, "cache.get", {"key": "small"}] for id in range(200)])
        return socket

    async def story():
        await site.fill("small", 0, 30_000)
        await site.fill("good", 1)
        async with aiohttp.ClientSession(site.world.url("n1")) as session:
            sockets = [await flood(session) for _ in range(8)]
            assert await site.seconds_to_read("http deq", "good") < 1
            for each in sockets:
                each._response.connection.transport.abort()

    site.run(story)

    assert SIZE < site.peak <= BOUND


def test_the_budget_follows_the_memory_limit_and_shows_in_the_metrics(site):
    async def story():
        await site.fill("bad", CROWD)
        await site.crowd("stream consume", "bad")
        await asyncio.sleep(0.8)
        samples = told(await scrape(site.world, "n1"))

        assert samples["mufakat_response_limit_bytes",] == BUDGET
        assert BUDGET / 2 < samples["mufakat_response_bytes",] <= BOUND
        assert samples["mufakat_responses_waiting",] > 0 < samples["mufakat_response_disconnects_total",]
        site.node.context.space.memory_limit_bytes = 8_000_000
        assert site.budget.bytes_max == 1_000_000

    site.run(story)


@seeds(3, nightly=40)
def test_generated_mixes_keep_the_bound_and_serve_all_who_read(site, seed):
    random = Random(seed)
    # A crowd of stalled pops may delay the large pops of other queues, because the node cannot disconnect it.
    repeatable_ways = [way for way in WAYS if "pop" not in way]
    names = [f"bad{number}" for number in range(random.choice([1, 3]))]

    async def stall():
        await asyncio.sleep(random.uniform(0, 4))
        await site.ask(random.choice(WAYS), random.choice(names))

    async def read_with_retries(way, rate):
        await asyncio.sleep(random.uniform(0, 4))
        for _ in range(10):
            if await (await site.ask(way, "slow", key=f"slow-{rate}")).read(SIZE, rate):
                return
        pytest.fail(f"{way} at {rate} bytes/s got no response")

    async def read():
        for _ in range(8):
            await asyncio.sleep(random.uniform(0, 1))
            way = random.choice([way for way in repeatable_ways if way not in CACHE_WAYS])
            assert await site.seconds_to_read(way, "good") < 1, way

    async def story():
        for name in names:
            await site.fill(name, 40 // len(names))
        await site.fill("slow", 4)
        await site.fill("good", 8)
        slow = [read_with_retries(random.choice(repeatable_ways), rate) for rate in (20_000, 100_000, 500_000)]
        # The whole cache is one source. Its readers wait in one line with its stalled clients, so they may be late.
        of_cache = [read_with_retries(way, inf) for way in random.sample(CACHE_WAYS, 2)]
        await asyncio.gather(read(), *slow, *of_cache, *(stall() for _ in range(40)))

    site.run(story)

    assert BUDGET / 2 < site.peak <= BOUND
