"""Clients that cache, invalidate and read values over HTTP and Redis, for `value_checker`.

view     a value with tags, often with the key tag of a user; written directly or under a fill lease
user     a value without tags
moved    the destination when a view is renamed
bulk     new keys, which fill the cache
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar

from mufakat_server.common.json import encode
from mufakat_server.services.cache.replicated.tables.key_tags import WRITES, key_tag
from tests.services.protocols.redis.tools import Refused
from tests.simulation.clients.client import NotDone, Unknown
from tests.simulation.mixed.client import Command, MixedClient, is_expired_error, transaction
from tests.simulation.mixed.value_checker import DELETE, FLUSH, TAG, WRITE, Invalidation, Read, Value

if TYPE_CHECKING:
    from tests.simulation.mixed.workload import Workload

VIEWS, USERS, MOVED = ("view-0", "view-1", "view-2"), ("user-0", "user-1"), ("moved-0",)
KEYS, TAGS = (*VIEWS, *USERS, *MOVED), ("tag-0", "tag-1")
#: A view with this TTL is no copy, unless it is written under a fill lease.
KEPT_TTL_S = 60.0
TTLS_S = (None, None, 0.3, KEPT_TTL_S)
#: Longest computation of a value, and the duration of its fill lease.
COMPUTE_S, LEASE_S = 0.15, 2.0
NO_SOURCE = "ERR no such key"


@dataclass(frozen=True, slots=True)
class Step:
    """A Redis command, and what it does if it succeeds."""

    command: Command
    #: The kind and name of each invalidation.
    invalidates: tuple[tuple[str, str], ...] = ()
    #: The key and value of each write.
    stores: tuple[tuple[str, str], ...] = ()
    reads: tuple[str, ...] = ()


def _get(key: str) -> Step:
    return Step(("GET", key), reads=(key,))


class ValueUser(MixedClient):
    ACTS: ClassVar = {"put": 5, "fill": 4, "read": 4, "change": 5, "invalidate": 2, "rename": 2, "bulk": 4}

    def __init__(self, workload: Workload, name: str) -> None:
        super().__init__(workload, name)
        self._record, self._copies = workload.values, workload.replicas.copies

    async def read_all(self) -> bool:
        """Reads all keys at all nodes. Returns False if it must be repeated."""
        try:
            for node in self.world.nodes:
                await self._send([Step(("MGET", *KEYS), reads=KEYS)], node=node)
        except NotDone, Unknown:
            return False
        self.leave()
        return True

    # Actions

    async def _put(self) -> None:
        await self._put_view(Value(self.random.choice(VIEWS), self._any_tags()))

    async def _fill(self) -> None:
        """Computes a missing value under a fill lease. Sometimes something is invalidated meanwhile."""
        key, tags, asked_us = self.random.choice(VIEWS), self._any_tags(), self.now_us
        announces_writes = self.workload.mix.announces_writes
        claim = self.new_key() + WRITES * announces_writes + tags[-1]
        told = await self.ask("/cache/get", {"key": key, "lease_ttl": LEASE_S}, key=claim)
        self._on_read(key, asked_us, told)
        if "lease" not in told:
            return
        value = Value(key, tags, self.now_us, is_guarded=announces_writes)
        await asyncio.sleep(self.random.random() * COMPUTE_S)
        if self.random.random() < 0.4:
            await self.random.choice((self._invalidate, self._change, self._flush))()
        is_stored = await self._put_view(value, told["lease"])
        self.world.count(f"mixed: fill {'stored' if is_stored else 'rejected'}")
        await self._read(key)

    async def _read(self, key: str = "") -> None:
        key, asked_us = key or self.random.choice(KEYS), self.now_us
        match self.random.randrange(5):
            case 0:
                self._on_read(key, asked_us, await self.ask("/cache/get", {"key": key}))
            case 1:
                for item in (await self.ask("/cache/mget", {"keys": KEYS}))["items"]:
                    self._on_read(item["key"], asked_us, item)
            case 2:
                await self._send([Step(("MGET", *KEYS), reads=KEYS)])
            case _:
                await self._send([_get(key)])

    async def _change(self) -> None:
        """Sends a few commands together, so that the leader runs them on top of each other."""
        view = self.random.choice(VIEWS)
        steps = [self._any_step(view) for _ in range(self.random.choice((1, 2, 3, 4)))]
        await self._send(steps, is_transaction=self.random.random() < 0.3)
        await self._read(view)

    async def _invalidate(self) -> None:
        asked_us, key = self.now_us, self.random.choice(KEYS)
        kind, name, path, body = self.random.choice(
            (
                *((TAG, tag, "/cache/invalidate", {"tag": tag}) for tag in TAGS),
                (DELETE, key, "/cache/delete", {"key": key}),
                (DELETE, key, "/cache/commit", {"delete": [key]}),
                # The checker ignores an empty value.
                (WRITE, key, "/cache/put", {"key": key, "val": ""}),
            )
        )
        assert (await self.ask(path, body))["ok"]
        self._on_invalidated(kind, name, asked_us)
        await self._read()

    async def _flush(self) -> None:
        await self._send([Step(("FLUSHDB",), ((FLUSH, ""),))], is_transaction=self.random.random() < 0.3)

    async def _rename(self) -> None:
        view, moved = self.random.choice(VIEWS), self.random.choice(MOVED)
        rename = Step(("RENAME", view, moved), ((DELETE, view), (WRITE, moved)))
        await self._send([_get(view), rename, _get(moved)], is_transaction=self.random.random() < 0.5)

    async def _bulk(self) -> None:
        """Writes several new keys at once. With reduced sizes, that is a large commit."""
        steps = [self._any_step(self.random.choice(VIEWS))]
        for _ in range(self.random.randint(3, 7)):
            key, ttl_ms = f"bulk-{self.new_key()}", self.random.choice((400, 60_000))
            commands = self.random.choices(
                (
                    [("SET", key, "x" * 200)],
                    [("SET", key, "x", "PX", ttl_ms)],
                    [("HSET", key, "field", "x"), ("PEXPIRE", key, ttl_ms)],
                ),
                (2, 4, 1),
            )[0]
            steps += map(Step, commands)
        await self._send(steps, is_transaction=True)

    # Commands

    def _any_tags(self) -> tuple[str, ...]:
        """The key tag is last."""
        return self.random.choice(TAGS), key_tag(self.random.choice(USERS))

    def _any_step(self, view: str) -> Step:
        user = self.random.choice(USERS)
        match self.random.choice(("delete user", "delete user", "write", "delete view", "keep", "keep", "read")):
            case "delete user":
                return Step((self.random.choice(("DEL", "UNLINK")), user), ((DELETE, user),))
            case "delete view":
                return Step(("DEL", view), ((DELETE, view),))
            case "write":
                key, text = self.random.choice((user, user, view)), self.new_value()
                self._record.values[text] = Value(key)
                return Step(("SET", key, text), ((WRITE, key),), ((key, text),))
            case "keep":
                # These commands write the view again, with its value and tags.
                return self.random.choice(
                    (
                        Step(("EXPIRE", view, 60)),
                        Step(("PEXPIRE", view, 300)),
                        Step(("PERSIST", view)),
                        Step(("GETEX", view, "EX", 60), reads=(view,)),
                        Step(("APPEND", view, "")),
                    )
                )
        return _get(view)

    # Requests

    async def _put_view(self, value: Value, lease: int | None = None) -> bool:
        """Returns True if the value was stored."""
        key, text, asked_us = value.key, self.new_value(), self.now_us
        self._record.values[text] = value
        body: dict[str, Any] = {"key": key, "val": text, "tags": value.tags, "ttl": self.random.choice(TTLS_S)}
        if lease is not None:
            body["lease"] = lease
        elif body["ttl"] != KEPT_TTL_S:
            body["evictable"] = True
        if "lease" in body or "evictable" in body:
            self._copies.add(encode(text))
        try:
            value.is_rejected = not (await self.ask("/cache/put", body))["ok"]
        except NotDone:
            value.is_rejected = True
            raise
        if not value.is_rejected:
            self._record.on_stored(key, text, self.now_us)
            if lease is None:
                self._on_invalidated(WRITE, key, asked_us)
        return not value.is_rejected

    async def _send(self, steps: Sequence[Step], *, is_transaction: bool = False, node: str = "") -> None:
        """Sends a pipeline or a transaction, and records what it did."""
        node, commands = node or self.any_node(), [step.command for step in steps]
        wire, asked_us = await self._wire_to(node), self.now_us
        replies = await self._hear_all(node, wire, transaction(*commands) if is_transaction else commands)
        if is_transaction:
            replies = replies[-1] if isinstance(replies[-1], list) else [replies[-1]] * len(steps)
        behind: list[Invalidation] = []
        for step, reply in zip(steps, replies, strict=True):
            if isinstance(reply, Refused):
                continue
            found = reply if isinstance(reply, list) else [reply]
            for key, value in zip(step.reads, found, strict=False):
                if value:
                    how = f"{step.command[0]} at {node}" + " in a transaction" * is_transaction
                    self._on_value(Read(key, value.decode(), asked_us, how, tuple(behind)))
            behind += [self._on_invalidated(kind, name, asked_us) for kind, name in step.invalidates]
            for key, text in step.stores:
                self._record.on_stored(key, text, self.now_us)
        for reply in replies:
            if reply != NO_SOURCE and not is_expired_error(reply):
                self._check(reply)

    # Recording

    def _on_read(self, key: str, asked_us: int, told: dict[str, Any]) -> None:
        if told.get("val"):
            self._on_value(Read(key, told["val"], asked_us, "HTTP"))

    def _on_value(self, read: Read) -> None:
        self._record.reads.append(read)
        self._record.on_stored(read.key, read.value, self.now_us)

    def _on_invalidated(self, kind: str, name: str, asked_us: int) -> Invalidation:
        invalidation = Invalidation(kind, name, asked_us, self.now_us)
        self._record.invalidations.append(invalidation)
        return invalidation
