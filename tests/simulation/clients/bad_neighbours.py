"""A well-behaved queue, and the neighbours that could harm it. Each neighbour prepares a simulated cluster, and may
replace the way in which the good jobs are sent. The limits are small, so that a few thousand messages reach them."""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count
from random import Random

import mufakat
from mufakat_server.services.base.node import response_budget
from mufakat_server.services.base.node.space.memory import MemoryGauge
from mufakat_server.services.queue.local import keeping
from mufakat_server.services.queue.replica import store_of
from mufakat_server.services.queue.replicated import machine
from mufakat_server.services.queue.replicated.admission import capacity
from mufakat_server.services.queue.replicated.life_cycle import delays
from mufakat_server.services.queue.replicated.sweeps import scanning
from mufakat_server.services.simulation.disk import Volume
from mufakat_server.services.simulation.world import CLIENT_PORT
from tests.simulation.clients.non_readers import FILLER, QUEUE_WAYS, held_bytes, request

MIB = 1 << 20
GOOD, BAD = "good", "bad"
#: The time in which each good job must start, and each other good request must end.
SECONDS_MAX = 1.0


class Site:
    """The clients of one test. `harms` has what the good queue has suffered."""

    def __init__(self, world, seed, patch):
        self.world, self.random, self.patch = world, Random(seed), patch
        self.harms, self._due_s, self._numbers = [], {}, count()
        #: Sends the payloads of a burst of good jobs.
        self.send = self._send_plainly
        #: The number of good jobs in a burst, the size of each, and the time that the worker takes for any job.
        self.burst, self.job_bytes, self.job_s = 4, 100, 0.0

    @property
    def now_s(self):
        return asyncio.get_running_loop().time()

    async def run(self, neighbour):
        urls = [*map(self.world.url, self.random.sample([*self.world.nodes], len(self.world.nodes)))]
        # The neighbour gives up at its first rejection.
        async with mufakat.connect(urls) as self.mk, mufakat.connect(urls[::-1], timeout=0.5) as self.other:
            self.good, self._tasks = self.mk.queue(GOOD), []
            self.start(self._work())
            await self._send_burst()
            await neighbour(self)
            for _ in range(self.random.randint(2, 4)):
                await self._send_burst()
            for task in self._tasks:
                assert not task.done() or task.result() is None
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    def start(self, work):
        self._tasks.append(asyncio.create_task(work))

    def expect(self, holds, harm):
        if not holds:
            self.harms.append(harm)

    async def timed(self, what, request):
        began_s = self.now_s
        await request
        self.expect(self.now_s - began_s < SECONDS_MAX, f"{what} took {self.now_s - began_s:.1f} s")

    async def set_limits(self, **limits):
        await self.mk.ask("admin.set_limits", {"group": "queue", "limits": limits})

    async def fill(self, payload, batch, after=None):
        """Sends to the bad queue until it is rejected. Runs `after` after each batch."""
        with suppress(mufakat.Overloaded):
            for _ in range(200):
                await self.other.queue(BAD).send_many([payload] * batch)
                await (after() if after else asyncio.sleep(0.1))
            raise AssertionError("no limit stops the neighbour")

    async def fail_all(self, reason=""):
        while messages := await self.mk.queue(BAD).take_many(500):
            await asyncio.gather(*(each.reject(reason=reason) for each in messages))

    async def _work(self):
        async for message in self.good.consume(concurrency=1):
            if isinstance(message.payload, list):
                waited_s = self.now_s - self._due_s.pop(message.payload[0])
                self.expect(waited_s < SECONDS_MAX, f"a job waited {waited_s:.1f} s")
            await asyncio.sleep(self.job_s)
            await message.ack()

    async def _send_burst(self):
        payloads = [[next(self._numbers), FILLER * self.job_bytes] for _ in range(self.burst)]
        self._due_s |= {number: self.now_s for number, _ in payloads}
        try:
            await self.send(payloads)
        except mufakat.Overloaded as error:
            self.harms.append(f"a send failed: {error}")
        await asyncio.sleep(SECONDS_MAX + self.random.random() / 4)
        self.expect(not self._due_s, f"{len(self._due_s)} jobs have not started")

    async def _send_plainly(self, payloads):
        """The delay lets the jobs accumulate, so that the queue is not nearly empty."""
        for payload in payloads:
            await self.good.send(payload, delay=0.2)


async def no_consumer(site):
    await site.set_limits(disk_bytes_max=8 * MIB)
    await site.fill("x" * site.random.randint(20_000, 60_000), 3)
    site.burst, site.job_bytes = 8, 50_000


async def failures_on_a_small_disk(site):
    for node in site.world.nodes.values():
        Volume(24 * MIB, [node.disk])
    await asyncio.sleep(6)

    async def fail():
        await site.fail_all()
        await asyncio.sleep(0.1)

    await site.fill("x" * site.random.randint(80_000, 120_000), 3, fail)


async def failures_in_little_memory(site):
    """A message takes the sizes that `test_memory.py` measures for a ready one, and for a dead letter."""
    limit, empty = 100 * MIB, 60 * MIB

    async def measure():
        while True:
            for node in site.world.nodes.values():
                queue = store_of(node.context.nodes["queue"]).queues.get(BAD)
                node.memory_limit_bytes = limit
                node.resident_bytes = empty + (0 if queue is None else 270 * len(queue) + 550 * len(queue.dead))
            await asyncio.sleep(0.05)

    site.start(measure())
    await asyncio.sleep(6)
    await site.fill(1, site.random.randint(100, 200))
    await site.fail_all()
    await asyncio.sleep(0.1)
    excess = site.world.nodes["n1"].resident_bytes - MemoryGauge(limit).full_bytes
    site.expect(excess <= 0, f"the nodes use {excess} bytes of their margin")


async def long_reasons(site):
    await site.set_limits(memory_bytes_max=MIB)
    await site.fill(1, site.random.randint(20, 50))
    await site.fail_all("é" * site.random.randint(900, 1_000))
    site.burst, site.job_bytes = 32, 400


async def due_burst(site):
    """A log entry takes no processor time here. So each runs few deadlines, and waits for its commit."""
    for module, name in (machine, "DUE_ALONE_MAX"), (machine, "DUE_BEFORE_COMMAND_MAX"), (delays, "DUE_ALONE_MAX"):
        site.patch(module, name, 1)

    def date(seconds):
        return datetime.fromtimestamp(
            site.world.nodes["n1"].context.host_state.wall_clock.now_ms() / 1000 + seconds, UTC
        )

    async def send(payloads):
        await site.good.send_many(payloads[::2], delay=0.1)
        await site.good.send_many(payloads[1::2], at=date(0.1))
        await site.timed("an empty take", site.mk.queue("empty").take())

    size = site.random.randint(2_500, 3_000)
    await site.mk.queue(BAD).send_many(range(2 * size), delay=0.5)
    await site.mk.queue(BAD).send_many(range(size), at=date(0.4))
    await asyncio.sleep(0.5)
    site.send = send


async def consumers_that_do_not_read(site):
    size, crowd, budget, clients = 600_000, 16, 3_600_000, []
    site.patch(response_budget, "BYTES_MAX", budget)
    for _ in range(crowd):
        await site.mk.queue(BAD).send(FILLER * size)

    async def stall(node):
        try:
            for number in range(crowd):
                way = site.random.choice([each for each in QUEUE_WAYS if "pop" not in each])
                clients.append(await request(node.host.address, CLIENT_PORT, way, BAD, key=f"key-{number}"))
            while True:
                site.expect(held_bytes(node) <= budget + 1.1 * size, "the responses exceed their budget")
                await asyncio.sleep(0.05)
        finally:
            for each in clients:
                each.close()

    site.start(stall(site.random.choice([*site.world.nodes.values()])))
    await asyncio.sleep(0.3)
    site.burst, site.job_bytes = 2, 100_000


async def endless_names(site):
    for module in (capacity, keeping):
        site.patch(module, "ROOM_IDLE_MS", 24_000)
    await site.set_limits(queues_max=site.random.randint(20, 50))
    await asyncio.sleep(25)
    with suppress(mufakat.Overloaded):
        for number in count():
            await site.other.queue(f"{BAD}-{number}").send(1)


async def backlog_without_groups(site):
    """This neighbour and the next share the queue, in which the good jobs have a message group."""
    site.job_s, site.send = 0.02, lambda payloads: site.good.send_many(payloads, group="acme")
    await site.good.send_many(range(site.random.randint(300, 400)))


async def urgent_jobs_of_the_same_group(site):
    """A round of all groups takes about half a second."""
    site.job_s, site.burst = 0.02, 1
    site.send = lambda payloads: site.good.send_many(payloads, group="acme")
    await site.good.configure(group_concurrency=3)
    await asyncio.gather(*(site.good.send_many(range(20), group=f"g{number}") for number in range(18)))

    async def hurry():
        while True:
            await site.good.send("urgent", group="acme", priority=site.random.randint(1, 9))
            await asyncio.sleep(0.2)

    site.start(hurry())


async def busy_group_in_a_move(site):
    """The good jobs arrive by a selective move, from a queue in which a group of the neighbour waits for a retry."""
    inbox = site.mk.queue("inbox")
    await inbox.send_many(range(2), group=BAD)
    await (await inbox.take()).nack(3_600)

    async def send(payloads):
        await inbox.send("returns to the front after the mark")
        returning = await inbox.take()
        await inbox.send_many(payloads)
        mark = (await site.mk.ask("queue.stats", {"queue": "inbox"}))["mark"]
        await returning.nack(0)
        move = await site.mk.ask("queue.move", {"queue": "inbox", "to": GOOD, "as_of": mark})
        await asyncio.sleep(0.7)
        await site.mk.ask("queue.cancel_move", {"move_id": move["move_id"]})
        await (await inbox.take()).ack()

    site.send = send


async def backlog_beside_a_purge(site):
    site.patch(scanning, "SCANNED_PER_ENTRY_MAX", 2)
    await site.mk.queue(BAD).send_many(range(site.random.randint(3_000, 4_000)))

    async def send(payloads):
        await site.good.send("obsolete", delay=60)
        await site.timed("a purge", site.good.purge())
        await site.good.send_many(payloads)

    site.send = send


NEIGHBOURS = (
    no_consumer,
    failures_on_a_small_disk,
    failures_in_little_memory,
    long_reasons,
    due_burst,
    consumers_that_do_not_read,
    endless_names,
    backlog_without_groups,
    urgent_jobs_of_the_same_group,
    busy_group_in_a_move,
    backlog_beside_a_purge,
)
