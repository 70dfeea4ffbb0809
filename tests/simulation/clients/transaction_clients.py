"""Clients that run multi-key transactions and reads at all nodes, for
`tests.simulation.checkers.transaction_checker`.

The checker sees each key as a list that only grows:

    text    a string of words, which `APPEND` or a conditional `/cache/mput` extends
    list    a Redis list
    tally   a Redis list; each append also creates a key in database 1, so `DBSIZE` there reads its length
    flag    an empty string that one transaction deletes; the deletion counts as the append of `DELETED`

A published message or a key event ends its transaction, as the response does. A client that is the first to see a
change reads at all nodes at once, because a late node serves an old value only for a short time.
"""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC
from tests.services.protocols.redis.tools import RedisClient as RedisWire
from tests.simulation.checkers.transaction_checker import Append, Length, Read, Step, Transaction, anomaly_in
from tests.simulation.clients.client import RETRY_S, Client, NotDone, Unknown
from tests.simulation.clients.redis_clients import RedisCacheClient

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

Command = tuple[Any, ...]

PREFIX, TEXT, LIST, TALLY, FLAG = "tx:", "tx:text-", "tx:list-", "tx:tally", "tx:flag-"
DELETED, CHANNEL, DELETIONS = "deleted", "commits", "__keyevent@0__:del"
#: Runs the commands in a JSON array and returns their replies.
SCRIPT = "local r = {} for i, c in ipairs(cjson.decode(ARGV[1])) do r[i] = redis.call(unpack(c)) end return r"
#: Relative frequency of each action, and of each way to read.
ACTS = {"read_any": 8, "transact": 6, "mput": 1, "replace_key": 2}
READS = {
    "GET": 8, "/cache/get": 2, "MGET": 2, "/cache/mget": 1, "MULTI": 2, "EVAL_RO": 2,
    "EXISTS": 1, "KEYS": 1, "SCAN": 1, "/cache/lines": 1, "DBSIZE": 1,
}  # fmt: skip
#: Longest pause before an action, and before each read that races with a write.
PAUSE_S, RACES_S = 0.2, (0.01, 0.03, 0.1, 0.3)
#: Task limit of a client. Actions may use only a third, which leaves room for the reads that follow a change.
TASKS_MAX = 24
#: Choices for the time after which a subscriber moves to another node.
SUBSCRIBED_S = (1.0, 5.0)


@dataclass(slots=True)
class TransactionRecord:
    history: list[Transaction] = field(default_factory=list)
    #: The keys in use. Clients replace all of them over time, except the first.
    keys: list[str] = field(default_factory=lambda: [TALLY, f"{TEXT}a", f"{TEXT}b", f"{TEXT}c", f"{LIST}a"])
    #: Text of a message or name of a deleted flag -> its transaction.
    senders: dict[str, Transaction] = field(default_factory=dict)
    #: The greatest length that was read, by key.
    lengths: dict[str, int] = field(default_factory=dict)
    #: Key -> all keys of the latest transaction that appended to it.
    related: dict[str, list[str]] = field(default_factory=dict)


def check_transactions(run: Run) -> None:
    if report := anomaly_in(run.transactions.history):
        run.fail(f"transactions are not strictly serializable: {report}")


def _is_string(key: str) -> bool:
    return key.startswith((TEXT, FLAG))


def _commands_of(step: Append | str) -> list[Command]:
    """Returns the commands of an append, or the command that reads a key."""
    if isinstance(step, str):
        return [("GET", step) if _is_string(step) else ("LRANGE", step, 0, -1)]
    if _is_string(step.key):
        return [("DEL", step.key) if step.element == DELETED else ("APPEND", step.key, f"{step.element} ")]
    counted = [("SELECT", 1), ("SET", step.element, ""), ("SELECT", 0)] if step.key == TALLY else []
    return [("RPUSH", step.key, step.element), *counted]


def _read_of(key: str, value: Any) -> Read:
    """Converts a value of either protocol."""
    if value is None:
        return Read(key, (DELETED,) if key.startswith(FLAG) else ())
    words = value["items"] if isinstance(value, dict) else value if isinstance(value, list) else value.split()
    return Read(key, tuple(word.decode() if isinstance(word, bytes) else word for word in words))


def _existence_of(key: str, exists: bool) -> Read | Length:
    if not exists:
        return _read_of(key, None)
    return Read(key, ()) if key.startswith(FLAG) else Length(key, 1, is_minimum=True)


class TransactionClient(RedisCacheClient):
    """Runs its requests concurrently, so that a withheld response does not stop the reads at other nodes."""

    def __init__(self, run: Run, name: str) -> None:
        super().__init__(run, name)
        self._record = run.transactions
        self._tasks: list[asyncio.Task[None]] = []
        #: The idle Redis connections, by node.
        self._pool: defaultdict[str, list[RedisWire]] = defaultdict(list)

    def start(self) -> None:
        Client.start(self)
        self._spawn(self._listen)

    def leave(self) -> None:
        for task in self._tasks:
            task.cancel()
        for wires in self._pool.values():
            while wires:
                wires.pop().writer.close()

    async def act(self) -> None:
        if sum(not task.done() for task in self._tasks) < TASKS_MAX // 3:
            self._spawn(getattr(self, "_" + self._draw(ACTS)))
        await asyncio.sleep(self.random.random() * PAUSE_S)

    async def read_all(self) -> bool:
        """Reads all written keys after the run, which shows the final order. Returns False if it must be repeated."""
        try:
            await self._observe(self.any_node(), "MULTI", list(self._record.related))
        except NotDone, Unknown:
            return False
        self.leave()
        return True

    def _draw(self, weights: dict[str, int]) -> str:
        return self.random.choices(tuple(weights), tuple(weights.values()))[0]

    def _spawn(self, action: Callable[..., Awaitable[None]], *arguments: Any) -> None:
        async def attempt() -> None:
            with suppress(NotDone, Unknown):
                await action(*arguments)

        self._tasks = [task for task in self._tasks if not task.done()]
        if len(self._tasks) < TASKS_MAX and not self.run.is_over:
            self._tasks.append(self.process.start(attempt(), f"{self.name} {action.__name__}"))
            self._tasks[-1].add_done_callback(self._on_end)

    # Writing

    async def _replace_key(self) -> None:
        key = self.random.choice((TEXT, TEXT, LIST, FLAG)) + self.new_key()
        if key.startswith(FLAG):
            await self._call(self.any_node(), ("SET", key, ""))
        self._record.keys[self.random.randrange(1, len(self._record.keys))] = key

    async def _transact(self) -> None:
        node, how, senders = self.any_node(), self.random.choice(("MULTI", "EVAL")), self._record.senders
        transaction, steps = Transaction(f"{how} at {node}", [], self.now_us), list[Append | str]()
        if self.random.random() < 0.6:
            # No node holds a new key, so only the transaction's other keys can delay a read of it.
            steps.append(Append(self.random.choice((TEXT, LIST)) + self.new_key(), self.new_value()))
        for key in self.random.choices(self._record.keys, k=self.random.randint(1, 4)):
            if key in senders or self.random.random() < 0.3:
                steps.append(key)
            elif key.startswith(FLAG):
                steps.append(Append(key, DELETED))
                senders[key] = transaction
            else:
                steps.append(Append(key, self.new_value()))
        if self.run.plan.sizes and self.random.random() < 0.2:
            # A large commit settles its last keys first.
            steps += [Append(TEXT + self.new_key(), self.new_value()) for _ in range(4)]
            self._spawn(self._read_once_stored, steps[-1].key)
        transaction.steps = [step for step in steps if isinstance(step, Append)]
        last = []
        if self.random.random() < 0.4:
            senders[message := self.new_value()] = transaction
            last.append(("PUBLISH", CHANNEL, message))
        transaction.steps = await self._submit(transaction, self._atomically(node, how, steps, *last))
        self._end(transaction, "response")

    async def _mput(self) -> None:
        """Appends over HTTP, on condition that the keys have not changed since they were read."""
        keys = [key for key in self._record.keys if key.startswith(TEXT)][:2]
        if not keys:
            return
        element, found = self.new_value(), (await self.ask("/cache/mget", {"keys": keys}))["items"]
        items = [
            {"key": each["key"], "val": f"{each.get('val') or ''}{element} ", "if_version": each.get("version", 0)}
            for each in found
        ]
        transaction = Transaction("/cache/mput", [Append(key, element) for key in keys], self.now_us)
        answer = await self._submit(transaction, self.settle("/cache/mput", {"items": items}, key=self.new_key()))
        transaction.is_aborted = not answer["ok"]
        if answer["ok"]:
            self._end(transaction, "response")

    async def _submit(self, transaction: Transaction, request: Awaitable[Any]) -> Any:
        """Records a write, starts reads that race with it, and returns the result of its request."""
        keys = [step.key for step in transaction.steps]
        self._record.history.append(transaction)
        self._record.related.update(dict.fromkeys(keys, keys))
        if keys:
            self._spawn(self._race, transaction, keys[0])
        try:
            return await request
        except NotDone:
            transaction.is_aborted = True
            raise

    def _end(self, transaction: Transaction, evidence: str) -> None:
        if transaction.ended_us is None:
            transaction.ended_us = self.now_us
            transaction.name += f" until its {evidence}"
            self.world.count(f"transactions: ended by a {evidence}")
            self._read_everywhere([step.key for step in transaction.steps if isinstance(step, Append)])

    # Reading

    async def _read_any(self) -> None:
        await self._observe(self.any_node(), self._draw(READS), self.random.sample(self._record.keys, 3))

    async def _race(self, transaction: Transaction, key: str) -> None:
        """Reads a key repeatedly while its transaction is in progress."""
        node, how = self.any_node(), self.random.choice(("GET", self._draw(READS)))
        for pause_s in RACES_S:
            await asyncio.sleep(self.random.random() * pause_s)
            if transaction.ended_us is None and not transaction.is_aborted:
                await self._observe(node, how, [key, self.random.choice(self._record.keys)])

    async def _read_once_stored(self, key: str) -> None:
        """Reads a new key as soon as the leader stores it, while the rest of its commit may be unsettled."""
        if leader := self.world.leader("cache"):
            node, stored = leader.context.nodes["cache"], asyncio.Event()
            unsubscribe = node.subscribe(
                TRANSITION_TOPIC, lambda _: node.machine.inner.store.line(key) and stored.set()
            )
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await stored.wait()
            unsubscribe()
            await self._observe(leader.name, "GET", [key])

    def _read_everywhere(self, keys: list[str]) -> None:
        """Reads one key at each node. Prefers those `keys` that are in use, because nodes hold them."""
        keys = [key for key in keys if key in self._record.keys]
        for node in self.world.nodes:
            choices = keys if keys and self.random.random() < 0.8 else self._record.keys
            self._spawn(self._observe, node, "GET", [self.random.choice(choices)])

    async def _observe(self, node: str, how: str, keys: list[str]) -> None:
        """Reads in one of the ways of `READS`, and records the result."""
        record, began_us, is_http = self._record, self.now_us, how.startswith("/")
        steps = await (self._read_http(how, keys) if is_http else self._read_redis(node, how, keys))
        name = how if is_http else f"{how} at {node}"
        # A paged listing is not atomic, so each of its keys counts as a separate read.
        parts = [[step] for step in steps] if how in ("SCAN", "/cache/lines") else [steps]
        record.history += (Transaction(name, part, began_us, self.now_us) for part in parts if part)
        self.world.count(f"transactions: read by {how}")
        changed = []
        for step in steps:
            length = step.length if isinstance(step, Length) else len(step.elements)
            if length > record.lengths.get(step.key, 0):
                record.lengths[step.key] = length
                changed += record.related.get(step.key, ())
        if changed:
            self._read_everywhere(changed)

    async def _read_http(self, path: str, keys: list[str]) -> list[Step]:
        if path == "/cache/get":
            return [_read_of(keys[0], (await self.ask(path, {"key": keys[0]})).get("val"))]
        if path == "/cache/mget" and len(keys) % 2:
            values = (await self.ask(path, {"keys": keys, "only_values": True}))["values"]
            return [_read_of(key, values.get(key)) for key in dict.fromkeys(keys)]
        if path == "/cache/mget":
            items = (await self.ask(path, {"keys": list(dict.fromkeys(keys))}))["items"]
            return [_read_of(item["key"], item.get("val")) for item in items]
        page = await self.ask_get(f"{path}?prefix={PREFIX}&limit=1000")
        assert page["next"] is None
        listed = {row["key"] for row in page["lines"]}
        # Line inspection may show a change early, but never late. So only the unchanged keys are evidence.
        return [Read(key, ()) for key in keys if (key in listed) == key.startswith(FLAG)]

    async def _read_redis(self, node: str, how: str, keys: list[str]) -> list[Step]:
        match how:
            case "GET":
                return [_read_of(keys[0], *await self._call(node, *_commands_of(keys[0])))]
            case "MGET":
                (values,) = await self._call(node, ("MGET", *keys))
                return [_read_of(key, value) for key, value in zip(keys, values, strict=True) if _is_string(key)]
            case "EXISTS":
                return [_existence_of(keys[0], await self._call(node, ("EXISTS", keys[0])) == [1])]
            case "DBSIZE":
                return [Length(TALLY, (await self._call(node, ("SELECT", 1), ("DBSIZE",), ("SELECT", 0)))[1])]
            case "KEYS":
                (listed,) = await self._call(node, ("KEYS", f"{PREFIX}*"))
            case "SCAN":
                cursor, listed = None, []
                while cursor != b"0":
                    ((cursor, page),) = await self._call(node, ("SCAN", cursor or 0, "COUNT", 30))
                    listed += page
            case _:
                return await self._atomically(node, how, keys)
        return [_existence_of(key, key.encode() in listed) for key in keys]

    async def _listen(self) -> None:
        while True:
            with suppress(NotDone, OSError, EOFError):
                async with asyncio.timeout(self.random.choice(SUBSCRIBED_S)):
                    await self._subscribe(await self._connect(self.any_node()))
            await asyncio.sleep(self.random.uniform(*RETRY_S))

    async def _subscribe(self, wire: RedisWire) -> None:
        try:
            self._check(await wire("SUBSCRIBE", CHANNEL, DELETIONS))
            while True:
                self._check(reply := await wire.heard())
                kind, channel, text = reply
                if kind == b"message" and (sender := self._record.senders.get(text.decode())):
                    self._end(sender, "message" if channel.decode() == CHANNEL else "key event")
        finally:
            wire.writer.transport.abort()

    # Requests

    async def _atomically(self, node: str, how: str, steps: Sequence[Append | str], *last: Command) -> list[Step]:
        """Runs appends, reads of keys and then `last` in `MULTI` or a script. Sometimes lists the keys first.
        Returns the steps with their results."""
        sought = list(self._record.keys) if self.random.random() < 0.15 else []
        commands: list[Command] = [("KEYS", f"{PREFIX}*")] if sought else []
        positions = []
        for step in steps:
            positions.append(len(commands))
            commands += _commands_of(step)
        commands += last
        if how == "MULTI":
            *_, replies = await self._call(node, ("MULTI",), *commands, ("EXEC",))
        else:
            keys = [step if isinstance(step, str) else step.key for step in steps]
            (replies,) = await self._call(node, (how, SCRIPT, len(keys), *keys, json.dumps(commands)))
        results: list[Step] = [_existence_of(key, key.encode() in replies[0]) for key in sought]
        for step, position in zip(steps, positions, strict=True):
            results.append(_read_of(step, replies[position]) if isinstance(step, str) else step)
        return results

    async def _call(self, node: str, *commands: Command) -> list[Any]:
        """Sends a pipeline on an idle connection, and returns its replies. Raises `NotDone` or `Unknown`."""
        idle = self._pool[node]
        wire = idle.pop() if idle else await self._connect(node)
        try:
            replies = await self._hear_all(node, wire, list(commands))
            for reply in replies:
                self._check(reply)
        except BaseException:
            # The connection may have unread replies, or may have selected another database.
            wire.writer.transport.abort()
            raise
        idle.append(wire)
        return replies
