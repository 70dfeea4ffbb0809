"""Cache clients that also use the Redis protocol. Both protocols use the same keys and share one checked history.

    pipeline       one or several of GET, SET, INCR, DEL and conditional SET
    transaction    WATCH, GET, MULTI, changes, EXEC
    lock           SET key token NX PX ttl, released with the script of redis-py

Taking a lock is recorded as a swap from None to the token, so two simultaneous holders make the history
non-linearizable (`tests.simulation.checkers.cache_checker`).

Every reply must make clear if the command was executed. Only a closed connection may leave the outcome unknown. An
ambiguous error reply fails the run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from tests.services.protocols.redis.tools import RedisClient as RedisWire
from tests.services.protocols.redis.tools import Refused, said
from tests.simulation.checkers.cache_history import CacheOperation
from tests.simulation.clients.cache_clients import PAUSE_S, TTLS_S, CacheClient
from tests.simulation.clients.client import PATIENCE_S, NotDone, Unknown
from tests.simulation.harness.plan import REDIS_PORT

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Prefixes of the error replies which guarantee that the command was not executed.
NOT_DONE = ("LOADING ", "READONLY ", "OOM ", "ERR max number of clients reached")
#: Deletes a lock if it contains the given token.
RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0"
#: Relative frequency of each action, and choices for the length of a pipeline.
ACTS = {"pipeline": 14, "transaction": 10, "lock": 6}
PIPELINE = (1, 1, 2, 5)
#: Choices for the maximum time after which a client disconnects during a request.
LEAVES_S = (0.001, 0.01, 0.1, 0.5)

#: Simulated microseconds in which one second of cluster time can pass if a node's clock is fast.
EARLY_US = 900_000

#: A command and the record of its effect on its key.
RecordedCommand = tuple[tuple[Any, ...], CacheOperation]


class RedisCacheClient(CacheClient):
    """A cache client that also keeps a Redis connection to each node that it has used."""

    def __init__(self, run: Run, name: str) -> None:
        super().__init__(run, name)
        self._wires: dict[str, RedisWire] = {}
        #: The last value seen over the Redis protocol, by key.
        self._last: dict[str, str | int | None] = {}

    async def act(self) -> None:
        if not self.has("speaks_redis"):
            await super().act()
            return
        await asyncio.sleep(self.random.random() * PAUSE_S)
        (what,) = self.random.choices(tuple(ACTS), tuple(ACTS.values()))
        await getattr(self, "_" + what)()

    def leave(self) -> None:
        for wire in self._wires.values():
            wire.writer.close()

    async def serves(self, node: str) -> bool:
        """Returns True if a lock can be taken, read and released through the node."""
        self.node = node
        key, token = f"served {node} {self.new_key()}", self.new_value()
        try:
            await self._ask(lambda: [self._swap_for(key, None, token, ttl_s=max(TTLS_S))])
            told = await self._ask(lambda: [self._get(key), self._give_back(key, token)])
        except NotDone, Unknown:
            return False
        return [token.encode(), 1] == told

    # Actions

    async def _pipeline(self) -> None:
        count = self.random.choice(PIPELINE)
        await self._ask(lambda: [self._any_command() for _ in range(count)])

    async def _transaction(self) -> None:
        """Reads a watched key, then changes it and up to two other keys in a transaction."""
        key, node = self._key("key"), self.any_node()
        wire = await self._wire_to(node)
        for reply in await self._hear_all(node, wire, [("WATCH", key)]):
            self._check(reply)
        command, read = self._get(key)
        for reply in await self._hear_all(node, wire, [command], lambda position, reply: self._settle(read, reply)):
            self._check(reply)
        asked = [self._replace(key, read.value), *(self._any_change() for _ in range(self.random.randrange(3)))]
        words = [("MULTI",), *(words for words, _ in asked), ("EXEC",)]
        *queued, told = await self._hear_all(node, wire, words)
        # A stopping node rejects either all commands of a transaction or none.
        is_rejected = all(str(reply).startswith("READONLY ") for reply in (*queued, told))
        if not is_rejected and queued != ["OK", *["QUEUED"] * len(asked)]:
            self.run.fail(f"{self.name} was told in MULTI: {queued}")
        self.world.count(f"redis: transaction {'refused' if told is None else 'answered'}")
        for position, (_, deed) in enumerate(asked):
            if told is None:
                deed.fate = "not done"
            else:
                self._settle(deed, told if isinstance(told, Refused) else told[position])
        self._check(told)

    async def _lock(self) -> None:
        key, token, ttl_s = self._key("mutex"), self.new_value(), self.random.choice(TTLS_S)
        (told,) = await self._ask(lambda: [self._swap_for(key, None, token, ttl_s=ttl_s)])
        self.world.count(f"redis: lock {'refused' if told is None else 'taken'}")
        if told is None or self.has("forgets"):
            return
        await asyncio.sleep(self.random.random() * ttl_s * (2 if self.has("overstays") else 0.5))
        await self._ask(lambda: [self._give_back(key, token)])

    # Commands

    def _any_command(self) -> RecordedCommand:
        choices: tuple[Callable[[], RecordedCommand], ...] = (self._any_get, self._any_swap, self._any_change)
        (choose,) = self.random.choices(choices, (5, 2, 5))
        return choose()

    def _any_get(self) -> RecordedCommand:
        return self._get(self._key(self.random.choice(("key", "key", "tagged", "count", "ttl"))))

    def _any_swap(self) -> RecordedCommand:
        """Returns a command that requires the last seen value, or an absent key if no value was seen."""
        key = self._key("key")
        before = self._last.get(key)
        if isinstance(before, str) and self.random.random() < 0.3:
            return self._give_back(key, before)
        return self._swap_for(key, before, self.new_value())

    def _any_change(self) -> RecordedCommand:
        """Returns an unconditional change. Tagged keys are only removed, because `SET` would drop their tags."""
        what = self.random.choice(("write", "write", "remove", "count", "expiring"))
        if what == "count":
            key = self._key("count")
            return ("INCR", key), self._deed("incr", key)
        if what == "remove":
            key = self._plain_key()
            return ("DEL", key), self._deed("remove", key)
        value = self.new_value()
        if what == "write":
            key = self._key("key")
            return ("SET", key, value), self._deed("write", key, value)
        key, ttl_s = self._key("ttl"), self.random.choice(TTLS_S)
        return ("SET", key, value, "PX", round(ttl_s * 1000)), self._deed("write", key, value, ttl_s=ttl_s)

    def _get(self, key: str) -> RecordedCommand:
        return ("GET", key), self._deed("read", key)

    def _swap_for(self, key: str, before: Any, value: str, ttl_s: float | None = None) -> RecordedCommand:
        condition = ("NX",) if before is None else ("IFEQ", before)
        expiry = () if ttl_s is None else ("PX", round(ttl_s * 1000))
        deed = self._deed("swap", key, value, expects=before, ttl_s=ttl_s)
        return ("SET", key, value, *condition, *expiry), deed

    def _give_back(self, key: str, token: str) -> RecordedCommand:
        return ("EVAL", RELEASE, 1, key, token), self._deed("swap", key, None, expects=token)

    def _replace(self, key: str, before: str | int | None) -> RecordedCommand:
        """Returns a change for a transaction that watches the key. It is recorded as a swap."""
        if before is not None and self.random.random() < 0.3:
            return ("DEL", key), self._deed("swap", key, None, expects=before)
        value = self.new_value()
        return ("SET", key, value), self._deed("swap", key, value, expects=before)

    def _deed(self, kind: Any, key: str, value: str | None = None, **more: Any) -> CacheOperation:
        return self._begin(kind, key, value, version=None, **more)

    # Requests

    async def _ask(self, choose: Callable[[], list[RecordedCommand]]) -> list[Any]:
        """Sends the commands from `choose` as one pipeline and returns their replies.

        Raises:
            NotDone: a command received an error reply, or the connection could not be opened.
            Unknown: the connection closed.
        """
        node = self.any_node()
        wire = await self._wire_to(node)
        asked = choose()
        told = await self._hear_all(
            node, wire, [words for words, _ in asked], lambda position, reply: self._settle(asked[position][1], reply)
        )
        for reply in told:
            self._check(reply)
        return told

    async def _wire_to(self, node: str) -> RedisWire:
        """Returns the connection to the node, and opens it if necessary. Raises `NotDone` if that fails."""
        wire = self._wires.get(node)
        if wire is None or wire.reader.at_eof() or wire.writer.is_closing():
            wire = self._wires[node] = await self._connect(node)
        return wire

    async def _connect(self, node: str) -> RedisWire:
        asked_us = self.now_us
        try:
            async with asyncio.timeout(PATIENCE_S):
                return RedisWire(*await asyncio.open_connection(self.world.nodes[node].host.address, REDIS_PORT))
        except TimeoutError:
            self.run.on_slow(self, node, "a connection for Redis", asked_us)
            raise NotDone from None
        except OSError:
            raise NotDone from None

    async def _hear_all(
        self,
        node: str,
        wire: RedisWire,
        commands: list[tuple[Any, ...]],
        on_reply: Callable[[int, Any], None] = lambda position, reply: None,
    ) -> list[Any]:
        """Sends a pipeline and returns its replies. Raises `Unknown` if the connection closes too early."""
        told: list[Any] = []
        asked_us, loop = self.now_us, asyncio.get_running_loop()
        leaves_s = self.random.choice(LEAVES_S) * self.random.random() if self.has("vanishes") else None
        try:
            async with asyncio.timeout(PATIENCE_S if leaves_s is None else leaves_s) as patience:
                await self._say(wire, b"".join(said(*words) for words in commands))
                for position in range(len(commands)):
                    told.append(await wire.heard())
                    on_reply(position, told[-1])
                    if leaves_s is None:
                        patience.reschedule(loop.time() + PATIENCE_S)
        except OSError, EOFError:
            wire.writer.transport.abort()
            if patience.expired() and leaves_s is None:
                self.run.on_slow(self, node, f"{commands[len(told)]} of Redis", asked_us)
            raise Unknown from None
        return told

    async def _say(self, wire: RedisWire, data: bytes) -> None:
        transport = wire.writer.transport
        if self.has("dawdles_reading"):
            transport.pause_reading()
            asyncio.get_running_loop().call_later(self.random.random(), transport.resume_reading)
        cut = self.random.randrange(len(data)) if self.has("dawdles_writing") else 0
        if cut:
            wire.writer.write(data[:cut])
            await asyncio.sleep(self.random.random() * 0.3)
        wire.writer.write(data[cut:])

    def _settle(self, deed: CacheOperation, reply: Any) -> None:
        """Records the reply as the outcome of `deed`."""
        if isinstance(reply, Refused):
            deed.fate = "not done"
            return
        deed.told_us, deed.fate = self.now_us, "done"
        if deed.kind == "read":
            deed.value = None if reply is None else reply.decode()
        elif deed.kind == "incr":
            deed.value = int(reply)
        elif deed.kind == "remove":
            deed.found = bool(reply)
        elif deed.kind == "swap" and not reply and deed.ttl_s and self.now_us - deed.asked_us > deed.ttl_s * EARLY_US:
            # A lock that was taken and expired before the reply gets nil, too (`redis.writes.late_replies`).
            deed.told_us, deed.fate = None, "unknown"
            return
        elif deed.kind == "swap" and not reply:
            deed.fate = "refused"
        self.world.count(f"redis: {deed.kind} {deed.fate}")
        if deed.fate == "refused":
            self._last.pop(deed.key, None)
        else:
            self._last[deed.key] = deed.value

    def _check(self, reply: Any) -> None:
        """Raises `NotDone` for an error reply, and fails the run if the error is ambiguous."""
        if not isinstance(reply, Refused):
            return
        self.world.count(f"redis: told {reply.partition(' ')[0]}")
        if reply.startswith("TRYAGAIN "):
            self.run.fail(f"{self.name} was told to try again, which Redis clients do not do: {reply}")
        elif not reply.startswith(NOT_DONE):
            self.run.fail(f"{self.name} was told by Redis's protocol, and cannot know what that means: {reply}")
        raise NotDone


async def every_node_serves_redis(run: Run, probe: CacheClient) -> bool:
    """Returns True if every node serves the Redis protocol. Runs after all faults are healed."""
    client = RedisCacheClient(run, f"redis {probe.new_key()}")
    try:
        return all([await client.serves(node) for node in run.world.nodes])
    finally:
        client.leave()
