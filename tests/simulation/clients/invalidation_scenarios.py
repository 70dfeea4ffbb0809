"""Scenarios that change a cache line while a node that caches it is isolated. `cache_checker` checks the responses.

In `InvalidationScenario`, a node is partitioned in one of several ways, or frozen, and the line is changed.

In `OldLeaseScenario`, a partitioned node keeps serving under its read lease. In that time a write is retried, or
another node becomes leader. The new leader may use another lease duration, or the holder may have been removed.

In `SharerScenario`, the partitioned node holds the line, or its absence, only because it has become a sharer.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from mufakat_server.services.cache.replicated.commands import SetSharing
from tests.simulation.clients.cache_clients import CacheClient, tags_of
from tests.simulation.clients.client import NotDone, Unknown
from tests.simulation.clients.disconnecting_clients import REQUEST_S
from tests.simulation.harness.sharing import try_propose

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Kinds of isolation: "unheard" blocks outgoing messages, "deaf" blocks incoming messages, "late" delays them
#: first, and "still" freezes the node. Isolation lasts `APART_LEASES` lease durations, plus an election timeout for
#: a leader.
APART = ("cut", "cut", "unheard", "deaf", "deaf", "late", "late and unheard", "late and unheard", "still")
APART_LEASES, LATE_US = (0.4, 1.2), (50_000, 80_000)
#: Timeout of a read, and the longest pause between reads.
LOOK_S, LOOK_PAUSE_S = 0.1, 0.02
#: Range of the TTL of an expiring value, in lease durations.
LIVES = (0.3, 0.6)
#: The possible changes for each kind of key. Keys of the kind "ttl" only expire.
CHANGES: dict[str, tuple[str, ...]] = {
    "key": ("write", "write", "remove", "swap"),
    "tagged": ("write", "invalidate"),
    "ttl": (),
}
#: Probability that the writer disconnects and retries.
LEAVES = 0.4
#: Events that happen while the partitioned node serves under its read lease.
MEANWHILE = ("asked twice", "another leads", "another leads", "removed, and another leads")
#: When a sharer is withdrawn, relative to its partition.
SHARER_LEAVES = ("never", "before", "meanwhile")
#: Polling interval during a leadership transfer.
LOOK_AGAIN_S = 0.005


class Writer(CacheClient):
    def has(self, manner: str) -> bool:
        return manner == "impatient" and self.random.random() < LEAVES

    async def write_twice(self, key: str, nodes: list[str], leaves_s: float) -> None:
        """Sends a write, disconnects, and repeats it with the same idempotency key. Raises `NotDone` or `Unknown`."""
        value, claim = self.new_value(), self.new_key()
        body, deed = {"key": key, "val": value, "tags": tags_of(key)}, self._begin("write", key, value)
        self.node = self.random.choice(nodes)
        with suppress(NotDone, Unknown, TimeoutError):
            await self.post_within(leaves_s, "/cache/put", body, claim)
        self.node = self.random.choice(nodes)
        await self.change("/cache/put", body, deed, claim=claim)


class InvalidationScenario:
    NODES_MIN = 2
    _kinds = tuple(CHANGES)

    def __init__(self, run: Run, name: str, leader: str) -> None:
        self._run = run
        self._writer = Writer(run, f"writer {name}")
        self._reader, self._other = (CacheClient(run, f"reader {number} {name}") for number in (1, 2))
        self._random = self._writer.random
        self._lease_s = int(run.world.nodes[leader].variables["MUFAKAT_CACHE_LEASE_MS"] or 600) / 1000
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
        """Partitions or freezes the node, changes the line, and then ends the isolation."""
        world, random = self._run.world, self._random
        node, others = world.nodes[self._apart], [world.nodes[each] for each in self._others]
        how = random.choice(APART)
        world.count(f"cache: a node is apart: {how}")
        links = [world.network.link(each.host, node.host) for each in others]
        before = [each.delay_us for each in links]
        if how.startswith("late"):
            # Delay the messages to the node first, then cut both directions or only the outgoing one.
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
            # A node that receives nothing can still forward a write, and is the last to learn of its result.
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
        with suppress(NotDone, Unknown, TimeoutError):
            async with asyncio.timeout(LOOK_S):
                await client.read_key(self._key)

    async def _change_on(self, node: str) -> None:
        """Changes the line repeatedly through the connected nodes, unless the line is meant to expire. If `node` is
        given, the first change is a write through that node."""
        while self._changes and not self._is_over:
            change = "write" if node else self._random.choice(self._changes)
            self._writer.node, node = node or self._random.choice(self._others), ""
            try:
                await self._writer.change_line(change, self._key)
            except NotDone, Unknown:
                await asyncio.sleep(LOOK_S)


class OldLeaseScenario(InvalidationScenario):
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
            # The next leader may not know about a write that the old leader has not acknowledged yet.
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
        """Sends the stop signal to the leader, then kills and restarts it as soon as another node leads."""
        world = self._run.world
        leader = world.nodes[self._leader]
        leader.stop()
        while True:
            await asyncio.sleep(LOOK_AGAIN_S)
            if not leader.is_running or world.leader("cache") not in (None, leader):
                break
        leader.kill()
        leader.start()


class SharerScenario(OldLeaseScenario):
    async def run(self) -> None:
        self._run.sharing.is_policy_paused = True
        world, random, writer = self._run.world, self._random, self._writer
        exists, leaves = random.random() < 0.5, random.choice(SHARER_LEAVES)
        world.count(f"sharing: a partitioned sharer leaves {leaves}")
        await self._set_sharing(self._apart, False)
        writer.node = random.choice(self._others)
        with suppress(NotDone, Unknown):
            await writer.change_line("write" if exists else "remove", self._key)
        for name in world.nodes:
            await self._set_sharing(name, name == self._apart or random.random() < 0.7)
        if leaves == "before":
            await self._set_sharing(self._apart, False)
        # The node must learn that all of this is released.
        await asyncio.sleep(LOOK_S)
        world.isolate(self._apart)
        works = [self._look_on(self._reader, [self._apart]), self._look_on(self._other, self._others)]
        self._works = [asyncio.create_task(each, name="a trial of the cache") for each in works]
        if leaves == "meanwhile":
            await self._set_sharing(self._apart, False)
        with suppress(NotDone, Unknown):
            await writer.change_line(random.choice(("remove", *self._changes)) if exists else "write", self._key)
        await asyncio.sleep(LOOK_S)
        world.mend()
        self._is_over, self._run.sharing.is_policy_paused = True, False
        await asyncio.gather(*self._works)

    async def _set_sharing(self, name: str, is_sharing: bool) -> None:
        """Does not wait for the release of the command."""
        if leader := self._run.world.leader("cache"):
            proposal = try_propose(leader.context.nodes["cache"], SetSharing(name, is_sharing))
            leader.process.start(proposal, "a trial of the cache")
        await asyncio.sleep(LOOK_AGAIN_S)
