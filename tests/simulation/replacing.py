"""A line that is replaced while a node that holds it is apart. What all are told of it is judged in the end.

    Replacing    a node is cut off in one way or another, or stands still, and the line is changed
    Outliving    a node is cut off and serves by its lease. Meanwhile a write is asked for twice, or another node
                 leads, which gives leases of another length or does not know the holder any more
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING

from tests.simulation.caches import CacheClient, tags_of
from tests.simulation.client import NotDone, Unknown
from tests.simulation.leavers import REQUEST_S

if TYPE_CHECKING:
    from tests.simulation.run import Run

#: How a node is apart: for so many lengths of a lease, and as long as an election may take where it leads.
APART = ("cut", "cut", "unheard", "deaf", "deaf", "late", "late and unheard", "late and unheard", "still")
APART_LEASES, LATE_US = (0.4, 1.2), (50_000, 80_000)
#: How long a reader waits for one answer; and before the next, at most.
LOOK_S, LOOK_PAUSE_S = 0.1, 0.02
#: How long a value lives where it is to go by itself, in lengths of a lease.
LIVES = (0.3, 0.6)
#: Kinds of keys, and what is done to their lines. Nothing: they go by themselves.
CHANGES: dict[str, tuple[str, ...]] = {
    "key": ("write", "write", "remove", "swap"), "tagged": ("write", "invalidate"), "ttl": (),
}  # fmt: skip
#: How often a writer leaves, and asks once more.
LEAVES = 0.4
#: What happens while a node serves by its lease.
MEANWHILE = ("asked twice", "another leads", "another leads", "removed, and another leads")
#: The leader is looked at so often while it hands over.
LOOK_AGAIN_S = 0.005


class Writer(CacheClient):
    """One that leaves now and then, and asks once more."""

    def has(self, manner: str) -> bool:
        return manner == "impatient" and self.random.random() < LEAVES

    async def write_twice(self, key: str, nodes: list[str], leaves_s: float) -> None:
        """Ask one of the nodes for a write, leave, and ask one for the same.

        Raises:
            NotDone, Unknown.
        """
        value, claim = self.new_value(), self.new_key()
        body, deed = {"key": key, "val": value, "tags": tags_of(key)}, self._begin("write", key, value)
        self.node = self.random.choice(nodes)
        with suppress(NotDone, Unknown, TimeoutError):
            await self.post_within(leaves_s, "/cache/put", body, claim)
        self.node = self.random.choice(nodes)
        await self.change("/cache/put", body, deed, claim=claim)


class Replacing:
    """One line that is replaced while a node is apart."""

    NODES_MIN = 2
    _kinds = tuple(CHANGES)

    def __init__(self, run: Run, name: str, leader: str) -> None:
        self._run = run
        self._writer = Writer(run, f"writer {name}")
        self._reader, self._other = (CacheClient(run, f"reader {number} {name}") for number in (1, 2))
        self._random = self._writer.random
        self._lease_s = int(run.world.nodes[leader].variables["MUFAKAT_CACHE_LEASE_MS"]) / 1000
        self._election_s = int(run.plan.settings["MUFAKAT_ELECTION_TIMEOUT_MAX_MS"]) / 1000
        self._leader = leader
        kind = self._random.choice(self._kinds)
        self._key, self._changes = run.caches.key(f"{kind}0"), CHANGES[kind]
        self._ttl_s = None if self._changes else self._lease_s * self._random.uniform(*LIVES)
        self._apart = self._choose_apart()
        self._others = [name for name in run.world.nodes if name != self._apart]
        self._is_over = False
        self._works: list[asyncio.Task[None]] = []

    def _choose_apart(self) -> str:
        return self._leader if self._random.random() < 0.4 else self._random.choice(list(self._run.world.nodes))

    async def run(self) -> None:
        self._writer.node = self._random.choice(self._others)
        with suppress(NotDone, Unknown):
            await self._writer.change_line("write", self._key, ttl_s=self._ttl_s)
        for name in [*self._others, self._apart] * 2:
            await self._look(self._reader, name)
        looks = (self._look_on(self._reader, [self._apart]), self._look_on(self._other, self._others))
        self._works = [asyncio.create_task(each, name="a trial of the cache") for each in looks]
        await self._be_apart()
        self._is_over = True
        await asyncio.gather(*self._works)

    async def _be_apart(self) -> None:
        """One node is cut off, in one way or another, or stands still, and the line is changed."""
        world, random = self._run.world, self._random
        node, others = world.nodes[self._apart], [world.nodes[each] for each in self._others]
        how = random.choice(APART)
        world.count(f"cache: a node is apart: {how}")
        links = [world.network.link(each.host, node.host) for each in others]
        before = [each.delay_us for each in links]
        if how.startswith("late"):
            # What it hears is old, and then nothing, or it is not heard any more.
            for each in links:
                each.delay_us = LATE_US
            self._begin_change()
            await asyncio.sleep(self._lease_s / 2)
        if how == "still":
            node.freeze()
        for each in others:
            if how in ("cut", "late", "deaf"):
                world.network.cut(each.host, node.host)
            if how in ("cut", "late", "unheard", "late and unheard"):
                world.network.cut(node.host, each.host)
        if not how.startswith("late"):
            # Who hears nobody can still ask for a write, and is the last to know of it.
            self._begin_change(self._apart if how == "deaf" else "")
        is_leader = world.leader("cache") in (None, node)
        await asyncio.sleep(self._lease_s * random.uniform(*APART_LEASES) + (self._election_s if is_leader else 0.0))
        if how == "still":
            node.thaw()
        world.network.mend_all()
        for each, delay_us in zip(links, before, strict=True):
            each.delay_us = delay_us

    def _begin_change(self, node: str = "") -> None:
        self._works.append(asyncio.create_task(self._change_on(node), name="a trial of the cache"))

    async def _look_on(self, client: CacheClient, nodes: list[str]) -> None:
        while not self._is_over:
            await self._look(client, self._random.choice(nodes))
            await asyncio.sleep(self._random.random() * LOOK_PAUSE_S)

    async def _look(self, client: CacheClient, node: str) -> None:
        client.node = node
        async with _soon():
            await client.read_key(self._key)

    async def _change_on(self, node: str) -> None:
        """Change it again and again, at a node that is not apart; or wait until it goes by itself. Where a `node` is
        given, that is asked for a write first."""
        while self._changes and not self._is_over:
            change = "write" if node else self._random.choice(self._changes)
            self._writer.node, node = node or self._random.choice(self._others), ""
            try:
                await self._writer.change_line(change, self._key)
            except (NotDone, Unknown):
                await asyncio.sleep(LOOK_S)


class Outliving(Replacing):
    """One line that is replaced while a node that is cut off serves it by its lease, and something else happens."""

    NODES_MIN = 3
    _kinds = ("key", "tagged")

    def _choose_apart(self) -> str:
        return self._random.choice([name for name in self._run.world.nodes if name != self._leader])

    async def _be_apart(self) -> None:
        world, node = self._run.world, self._run.world.nodes[self._apart]
        meanwhile = self._random.choice(MEANWHILE)
        world.count(f"cache: a lease goes on: {meanwhile}")
        is_removed = meanwhile.startswith("removed")
        world.isolate(self._apart)
        until_us = self._writer.now_us + round(self._lease_s * 1_000_000)
        if is_removed:
            await self._run.operator.remove(node)
        if meanwhile == "asked twice":
            await self._writer.write_twice(self._key, self._others, self._random.random() * 2 * REQUEST_S)
        else:
            # What the former leader has not answered yet, the next one may know nothing of.
            is_before = self._random.random() < 0.5
            if is_before:
                self._begin_change()
                await asyncio.sleep(REQUEST_S)
            await self._hand_over()
            if not is_before:
                self._begin_change()
        await asyncio.sleep(max(0, until_us - self._writer.now_us) / 1_000_000)
        world.mend()
        if is_removed:
            await self._run.operator.add(node)

    async def _hand_over(self) -> None:
        """The leader is told to stop. Once another leads, it is killed by somebody who does not like to wait, and
        started again."""
        world = self._run.world
        leader = world.nodes[self._leader]
        leader.stop()
        while True:
            await asyncio.sleep(LOOK_AGAIN_S)
            if not leader.runs or world.leader("cache") not in (None, leader):
                break
        leader.kill()
        leader.start()


@asynccontextmanager
async def _soon() -> AsyncIterator[None]:
    """Whatever comes of it, it is over soon."""
    try:
        async with asyncio.timeout(LOOK_S):
            yield
    except (NotDone, Unknown, TimeoutError):
        pass
