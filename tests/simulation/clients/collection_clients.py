"""Redis clients that use collections, blocking commands and a channel.

    list       a reliable queue: RPUSH, BLMOVE to a second list, LREM there
    stream     a queue with a consumer group: XADD, XREADGROUP with BLOCK, XACK
    channel    PUBLISH; each client also subscribes, at one node after another
    counters   HINCRBY and ZINCRBY, which `tests.simulation.checkers.cache_checker` checks like other counters

`tests.simulation.checkers.collection_checker` has the other rules. Many seeds lower `Plan.slice_steps`, so that these
small commands need long runs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import chain
from typing import TYPE_CHECKING, Any

from mufakat_server.services.simulation.node import Node
from tests.services.protocols.redis.tools import RedisClient as RedisWire
from tests.services.protocols.redis.tools import Refused, said
from tests.simulation.checkers.cache_history import CacheOperation
from tests.simulation.checkers.collection_checker import History, check_channel, check_order, check_queue
from tests.simulation.clients.client import RETRY_S, Client, NotDone, Unknown
from tests.simulation.clients.disconnecting_clients import leadership
from tests.simulation.clients.redis_clients import RecordedCommand, RedisCacheClient

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Relative frequency of each action.
ACTS = {"send": 3, "take_from_list": 2, "take_from_stream": 2, "count_in_collection": 2}
#: The command that sends a value, without the value.
SEND = {"list": ("RPUSH", "list"), "stream": ("XADD", "stream", "*", "job"), "channel": ("PUBLISH", "channel")}
#: The commands that increment and read each counter.
COUNTERS = {
    "count in a hash": (("HINCRBY", "hash", "field", 1), ("HGET", "hash", "field")),
    "count in a sorted set": (("ZINCRBY", "sorted set", 1, "member"), ("ZSCORE", "sorted set", "member")),
}
#: Choices for the number of values in one request, the timeout of a blocking command and the life of a subscription.
VALUES, BLOCKS_MS, SUBSCRIBED_S = (1, 1, 3, 8), (1, 100, 600), (0.5, 3.0, 15.0)
#: After healing, a blocked client must be served within `WOKEN_S`, long before its timeout.
WOKEN_S, TIMEOUT_S = 2.5, 5
#: More log entries than lie between two snapshots in a plan that `compacts_soon`.
MISSED = 25


@dataclass(slots=True)
class CollectionRecord:
    histories: dict[str, History] = field(default_factory=lambda: {name: History(name) for name in SEND})
    #: All values of the stream at the end, in their order.
    entries: list[str] = field(default_factory=list)


def check_collections(run: Run) -> None:
    listed, stream, channel = run.collections.histories.values()
    ordered = check_order(stream, run.collections.entries)
    if text := next(chain(check_queue(listed), check_queue(stream), ordered, check_channel(channel)), ""):
        run.fail(text)


class CollectionClient(RedisCacheClient):
    def __init__(self, run: Run, name: str) -> None:
        super().__init__(run, name)
        self._histories = run.collections.histories
        self._has_group = False

    def start(self) -> None:
        Client.start(self)
        self._listening = self.process.start(self._listen(), f"{self.name} listens")
        self._listening.add_done_callback(self._on_end)

    def leave(self) -> None:
        super().leave()
        self._listening.cancel()

    async def act(self) -> None:
        (what,) = self.random.choices(tuple(ACTS), tuple(ACTS.values()))
        await getattr(self, "_" + what)()

    async def _send(self) -> None:
        """Sends values in a pipeline or a transaction."""
        names = self.random.choices(tuple(SEND), k=self.random.choice(VALUES))
        if self.random.random() < 0.6:
            await self._ask(lambda: [self._new(name) for name in names])
            return
        node = self.any_node()
        wire = await self._wire_to(node)
        asked = [self._new(name) for name in names]
        *_, told = await self._hear_all(node, wire, [("MULTI",), *(words for words, _ in asked), ("EXEC",)])
        for position, (_, deed) in enumerate(asked):
            self._settle(deed, told if isinstance(told, Refused) else told[position])
        self._check(told)

    def _new(self, name: str) -> RecordedCommand:
        value = self.new_value()
        deed = self._histories[name].sent[value] = CacheOperation(self.name, "write", name, self.now_us, value)
        return (*SEND[name], value), deed

    async def _take_from_list(self) -> None:
        """Takes several values with one pipeline, so that they can share a log entry."""
        asked_us, timeout_s = self.now_us, self.random.choice(BLOCKS_MS) / 1000
        move = ("LMOVE", "list", "taken", "LEFT", "RIGHT")
        told = await self._call(("BLMOVE", *move[1:], timeout_s), *[move] * self.random.choice((0, 0, 2)))
        await self._finish("list", asked_us, {value: ("LREM", "taken", 0, value) for value in told if value})

    async def _take_from_stream(self) -> None:
        await self._create_group()
        asked_us, options = self.now_us, ("COUNT", 3, "BLOCK", self.random.choice(BLOCKS_MS))
        (told,) = await self._call(("XREADGROUP", "GROUP", "group", self.name, *options, "STREAMS", "stream", ">"))
        entries = told[0][1] if told else []
        await self._finish("stream", asked_us, {job: ("XACK", "stream", "group", at) for at, (_, job) in entries})

    async def _create_group(self) -> None:
        if not self._has_group:
            node = self.any_node()
            create = ("XGROUP", "CREATE", "stream", "group", 0, "MKSTREAM")
            (told,) = await self._hear_all(node, await self._wire_to(node), [create])
            if not told.startswith("BUSYGROUP"):
                self._check(told)
            self._has_group = True

    async def _finish(self, name: str, asked_us: int, removals: dict[bytes, tuple[Any, ...]]) -> None:
        """Records the delivery of the values in `removals`, and usually removes them with its commands."""
        history, values = self._histories[name], [value.decode() for value in removals]
        for value in values or [None]:
            history.taken.append(CacheOperation(self.name, "read", name, asked_us, value, told_us=self.now_us))
        for text in check_order(history, values):
            self.run.fail(text)
        self.world.count(f"redis: the {name} {'delivered' if values else 'was empty'}")

        def remove() -> list[RecordedCommand]:
            for value in values:
                history.removed[value] = CacheOperation(self.name, "remove", name, self.now_us, value)
            return [(words, history.removed[value.decode()]) for value, words in removals.items()]

        if values and not self.has("forgets") and max(await self._ask(remove)) > 1:
            self.run.fail(f"the {name} had one of {values} twice")

    async def _count_in_collection(self) -> None:
        key = self.random.choice(tuple(COUNTERS))
        increment, read = COUNTERS[key]
        kinds = self.random.choice((["incr"], ["read"], ["incr", "incr", "read"]))
        await self._ask(lambda: [(increment if kind == "incr" else read, self._deed(kind, key)) for kind in kinds])

    async def _call(self, *commands: tuple[Any, ...]) -> list[Any]:
        """Sends a pipeline that is not recorded, and returns its replies. Raises `NotDone` or `Unknown`."""
        node = self.any_node()
        told = await self._hear_all(node, await self._wire_to(node), list(commands))
        for reply in told:
            self._check(reply)
        return told

    async def _listen(self) -> None:
        while True:
            with suppress(NotDone, OSError):
                async with asyncio.timeout(self.random.choice(SUBSCRIBED_S)):
                    await self._subscribe(await self._connect(self.any_node()))
            await asyncio.sleep(self.random.uniform(*RETRY_S))

    async def _subscribe(self, wire: RedisWire) -> None:
        """Records the messages of one subscription until its connection ends."""
        try:
            self._check(await wire(*self.random.choice((("SUBSCRIBE", "channel"), ("PSUBSCRIBE", "chan*")))))
            values: list[str] = []
            self._histories["channel"].heard.append((self.now_us, values))
            while True:
                values.append((await wire.heard())[-1].decode())
        except OSError, EOFError:
            self.world.count("redis: a subscriber was disconnected")
        finally:
            wire.writer.transport.abort()


class CollectionProbe(CollectionClient):
    """Runs after all faults are healed. A method returns False if it was disturbed and must be repeated."""

    async def all_are_woken(self) -> bool:
        """Blocks one client and subscribes another at each node. All must be served soon after a push."""
        key, before, wires = f"awaited {self.new_key()}", leadership(self.run, "cache"), list[RedisWire]()
        try:
            for node in self.world.nodes:
                wires += (await self._connect(node), await self._connect(node))
                wires[-2].writer.write(said("BLPOP", key, TIMEOUT_S))
                self._check(await wires[-1]("SUBSCRIBE", key))
            await self._call(("RPUSH", key, *["now"] * len(self.world.nodes)), ("PUBLISH", key, "now"))
            pushed_us = self.now_us
            told = [await wire.heard() for wire in wires]
        except NotDone, Unknown, OSError, EOFError:
            return False
        finally:
            for wire in wires:
                wire.writer.close()
        if leadership(self.run, "cache") != before or any(isinstance(reply, Refused) for reply in told):
            return False
        late_s = (self.now_us - pushed_us) / 1_000_000
        if late_s > WOKEN_S or not all(reply and reply[-1] == b"now" for reply in told):
            self.run.fail(f"blocked clients and subscribers got {told} after {late_s} s")
        self.world.count("redis: woken at every node")
        return True

    async def subscriber_has_no_gap(self) -> bool:
        """Makes a follower miss so many messages that it may need a snapshot. Its subscriber must get all of them,
        or be disconnected."""
        leader, key = self.world.leader("cache"), f"missed {self.new_key()}"
        if leader is None or len(self.world.nodes) < 3:
            return leader is not None
        late = self.random.choice([node for node in self.world.nodes.values() if node is not leader])
        heard, wires = list[int](), list[RedisWire]()
        try:
            wires += (await self._connect(late.name), await self._connect(leader.name))
            subscriber, publisher = wires
            self._check(await subscriber("SUBSCRIBE", key))
            with self._apart(late):
                # The leader keeps the entries of a follower that has replied within the longest election timeout.
                await asyncio.sleep(2.2 * self.run.plan.timeout_ms / 1000)
                for number in range(MISSED):
                    self._check(await publisher("PUBLISH", key, number))
            await asyncio.sleep(WOKEN_S)
            self._check(await publisher("PUBLISH", key, MISSED))
            with suppress(OSError, EOFError):
                while MISSED not in heard:
                    heard.append(int((await subscriber.heard())[-1]))
        except NotDone, Unknown, OSError, EOFError:
            return False
        finally:
            for wire in wires:
                wire.writer.close()
        if heard != list(range(len(heard))):
            self.run.fail(f"a subscriber at a node that was cut off got only the messages {heard}")
        return True

    @contextmanager
    def _apart(self, node: Node) -> Iterator[None]:
        """Cuts the node off from its peers. Their connections end, so that no entry arrives late."""
        peers = self.world.hosts("nodes")
        self.world.isolate(node.name)
        try:
            yield
        finally:
            self.world.mend()
            for each in tuple(node.host.sockets):
                if each.peer is not None and each.peer.host in peers:
                    each.reset_by_network()

    async def read_the_rest(self) -> bool:
        """Records what is left in the list and the stream, and reads the counters."""
        try:
            await self._create_group()
            await self._ask(lambda: [(read, self._deed("read", key)) for key, (_, read) in COUNTERS.items()])
            *_, (taken, waiting, _, pending, entries) = await self._call(
                ("MULTI",),
                ("LRANGE", "taken", 0, -1),
                ("LRANGE", "list", 0, -1),
                ("XREADGROUP", "GROUP", "group", self.name, "STREAMS", "stream", ">"),
                ("XPENDING", "stream", "group", "-", "+", 100_000),
                ("XRANGE", "stream", "-", "+"),
                ("EXEC",),
            )
        except NotDone, Unknown:
            return False
        jobs = {at: job.decode() for at, (_, job) in entries}
        self._histories["list"].left = [value.decode() for value in taken + waiting]
        self._histories["stream"].left = [jobs[at] for at, *_ in pending]
        self.run.collections.entries = [*jobs.values()]
        return True
