"""Simulated cache clients, and the probe that checks the cache after all faults are healed.

A client uses four kinds of keys:

    key       mostly read; also written, swapped, removed, and filled under a lease
    tagged    like `key`, but every value has two tags and can be invalidated by either tag
    count     incremented by one and never removed
    ttl       written with a TTL

The clients record their operations in `run.caches`. `tests.simulation.checkers.cache_checker` checks them at the end
of the run.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from tests.simulation.checkers.cache_history import CacheOperation, Kind, Lease
from tests.simulation.clients.client import PATIENCE_S, Client, NotDone, Unknown
from tests.simulation.clients.watchers import Watcher

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

LEASE_TTLS_S = (0.3, 0.8, 2.0)
WAITS_S = (0.0, 0.3, 1.0, 3.0)
TTLS_S = (0.2, 0.5, 1.5)
#: Relative frequency of each action.
ACTS = {"read": 10, "read_on": 15, "around": 12, "write": 14, "swap": 8, "remove": 6, "guard": 14, "count": 6,
        "many": 6, "commit": 6, "expiring": 5, "invalidate": 3}  # fmt: skip
#: Key kinds for ordinary operations. Repetition sets the weight.
PLAIN = ("key", "key", "tagged")
#: Probability that a write has an idempotency key and can therefore be retried.
KEYED = 0.7
#: Choices for the number of watchers in a run. The first client starts them.
WATCHERS = (1, 1, 2)
#: For the probe: suffix of its private keys, TTL of its fill leases, and batch size of its reads.
LAST, LEASE_S, KEYS_AT_ONCE = "last", 2.0, 100
#: Range for the number of consecutive reads of a key, and the longest pause between two reads.
ON, ON_PAUSE_S = (2, 8), 0.03
#: Maximum number of read rounds over all nodes during a change, and the timeout of each read.
LOOKS_MAX, LOOK_S = 20, 0.2
#: Longest extra pause before an action. One action can send many requests.
PAUSE_S = 0.3
#: Probability that a client uses its home node, which then caches lines and may be partitioned with them.
AT_HOME = 0.6


class CacheClient(Client):
    """A cache client that performs one action at a time and remembers the last value that it saw for each key."""

    def __init__(self, run: Run, name: str) -> None:
        super().__init__(run, name)
        #: The last version and value seen, by key.
        self._seen: dict[str, tuple[int, str | int | None]] = {}
        self._values = 0
        self._home = super().any_node()

    def any_node(self) -> str:
        return self._home if not self.node and self.random.random() < AT_HOME else super().any_node()

    def start(self) -> None:
        super().start()
        if not self.run.caches.watches:
            for number in range(self.random.choice(WATCHERS)):
                Watcher(self.run, f"watcher{number}").start()

    async def act(self) -> None:
        await asyncio.sleep(self.random.random() * PAUSE_S)
        (what,) = self.random.choices(tuple(ACTS), tuple(ACTS.values()))
        await getattr(self, "_" + what)()

    def _plain_key(self) -> str:
        return self._key(self.random.choice(PLAIN))

    def _key(self, kind: str) -> str:
        return self.run.caches.key(f"{kind}{self.random.randrange(self.run.plan.key_count)}")

    def new_value(self) -> str:
        self._values += 1
        return f"{self.name}-{self._values}"

    # Recording

    def _begin(self, kind: Kind, key: str, value: str | int | None = None, **more: Any) -> CacheOperation:
        deed = CacheOperation(self.name, kind, key, self.now_us, value, **more)
        self.run.caches.deeds.append(deed)
        return deed

    async def change(
        self, path: str, body: dict[str, Any], *deeds: CacheOperation, claim: str = ""
    ) -> dict[str, Any]:
        """Sends a write and records it in `deeds`. `claim` is an idempotency key. Raises `NotDone` or `Unknown`."""
        key = claim or (self.new_key() if self.random.random() < KEYED else None)
        try:
            told = await self.settle(path, body, key=key)
        except NotDone:
            for deed in deeds:
                deed.fate = "not done"
            raise
        for deed in deeds:
            deed.told_us = self.now_us
            deed.fate = "done" if told["ok"] else "refused"
            deed.version = told.get("version", 0)
            if deed.fate == "refused":
                self._seen.pop(deed.key, None)
            elif deed.writes or deed.kind == "swap":
                self._seen[deed.key] = deed.version, deed.value
            else:
                deed.found = told.get("deleted")
                self._seen[deed.key] = 0, None
        self.world.count(f"cache: {deeds[0].kind} {deeds[0].fate}")
        return told

    def _on_read(self, key: str, asked_us: int, told: dict[str, Any]) -> None:
        """Records the response of `/cache/get` or `/cache/read`, or one item of `/cache/mget`."""
        found = told.get("value", told)
        is_hit = "version" in found
        value = (found["val"] if "val" in found else found["value"]) if is_hit else None
        version = found["version"] if is_hit else 0
        is_stale = told.get("stale", False)
        deed = CacheOperation(
            self.name, "read", key, asked_us, value, fate="done", told_us=self.now_us, version=version
        )
        deed.is_stale = is_stale
        self.run.caches.deeds.append(deed)
        if not is_stale:
            self._seen[key] = version, value
        source = "stale" if is_stale else told.get("source", "") or ("found" if is_hit else "nothing")
        self.world.count(f"cache: read {source}")

    # Reading

    async def _read(self) -> None:
        await self.read_key(self.random.choice((self._plain_key, self._plain_key, lambda: self._key("count")))())

    async def _read_on(self) -> None:
        """Reads one key several times, so that many nodes cache the line."""
        key = self._plain_key()
        for _ in range(self.random.randint(*ON)):
            await self.read_key(key)
            await asyncio.sleep(self.random.random() * ON_PAUSE_S)

    async def _around(self) -> None:
        """Changes a line that every node caches, and reads from all nodes during the change to detect stale hits."""
        key = self._plain_key()
        await self._look_around(key)
        changes = (self._write, self._remove, self._swap, self._invalidate, self._commit)
        change = self.random.choices(changes, (2, 2, 1, 1, 2))[0]
        changing = asyncio.create_task(change(key), name=f"{self.name} changes")
        for _ in range(LOOKS_MAX):
            await self._look_around(key)
            if changing.done():
                break
        await changing
        await self._look_around(key)

    async def _look_around(self, key: str) -> None:
        """Reads the key from every node, and skips nodes that respond slowly."""
        nodes = list(self.world.nodes)
        self.random.shuffle(nodes)
        for node in nodes:
            self.node = node
            try:
                async with asyncio.timeout(LOOK_S):
                    await self.read_key(key)
            except NotDone, Unknown, TimeoutError:
                self.world.count("cache: a node did not answer soon")
            finally:
                self.node = ""

    async def read_key(self, key: str) -> None:
        asked_us, random = self.now_us, self.random
        if random.random() < 0.3:
            told = await self.ask_get(f"/cache/read?key={quote(key)}")
        else:
            body: dict[str, Any] = {"key": key}
            if random.random() < 0.1:
                body["stale_ok"] = True
            told = await self.ask("/cache/get", body)
        self._on_read(key, asked_us, told)

    # Writing

    async def change_line(self, kind: str, key: str, ttl_s: float | None = None) -> None:
        """Changes the key. `kind` is "write", "swap", "remove" or "invalidate". Raises `NotDone` or `Unknown`."""
        if ttl_s is None:
            await getattr(self, f"_{kind}")(key)
        else:
            await self._write_for(key, ttl_s)

    async def _write(self, key: str = "") -> None:
        key, value = key or self._plain_key(), self.new_value()
        body = {"key": key, "val": value, "tags": tags_of(key)}
        await self.change(self.random.choice(("/cache/put", "/cache/write")), body, self._begin("write", key, value))

    async def _write_for(self, key: str, ttl_s: float) -> None:
        value = self.new_value()
        deed = self._begin("write", key, value, ttl_s=ttl_s)
        await self.change("/cache/put", {"key": key, "val": value, "ttl": ttl_s}, deed)

    async def _swap(self, key: str = "") -> None:
        """Writes or deletes the key on condition that it still has the version that the client saw last."""
        key = key or self._plain_key()
        version, expects = self._seen.get(key, (0, None))
        if version and self.random.random() < 0.2:
            deed = self._begin("swap", key, None, expects=expects)
            await self.change("/cache/delete", {"key": key, "if_version": version}, deed)
            return
        value = self.new_value()
        body = {"key": key, "val": value, "if_version": version, "tags": tags_of(key)}
        await self.change("/cache/put", body, self._begin("swap", key, value, expects=expects))

    async def _remove(self, key: str = "") -> None:
        key = key or self._plain_key()
        await self.change("/cache/delete", {"key": key}, self._begin("remove", key))

    async def _invalidate(self, key: str = "") -> None:
        """Invalidates a tag, which covers either one key or all tagged keys of a generation."""
        key = key if key.startswith("tagged") else self._key("tagged")
        tag, generation = self.random.choice(tags_of(key)), key.rpartition(".")[2]
        # Include keys that are not in use yet. Another client may write them before the invalidation is applied.
        keys = [f"tagged{number}.{generation}" for number in range(self.run.plan.key_count)]
        keys = [each for each in keys if tag in tags_of(each)]
        await self.change("/cache/invalidate", {"tag": tag}, *(self._begin("remove", each) for each in keys))

    async def _count(self) -> None:
        key = self._key("count")
        deed = self._begin("incr", key)
        told = await self.change("/cache/incr", {"key": key}, deed)
        deed.value = told["value"]

    async def _expiring(self) -> None:
        key = self._key("ttl")
        if self.random.random() < 0.5:
            await self.read_key(key)
            return
        await self._write_for(key, self.random.choice(TTLS_S))

    async def _many(self) -> None:
        keys = list(dict.fromkeys((self._plain_key(), self._plain_key(), self._key("ttl"), self._plain_key())))
        if self.random.random() < 0.6:
            asked_us = self.now_us
            told = await self.ask("/cache/mget", {"keys": keys})
            for item in told["items"]:
                self._on_read(item["key"], asked_us, item)
            return
        items = [{"key": key, "val": self.new_value(), "tags": tags_of(key), "ttl": ttl_of(key)} for key in keys]
        deeds = [self._begin("write", item["key"], item["val"], ttl_s=item["ttl"]) for item in items]
        await self.change("/cache/mput", {"items": items}, *deeds)

    async def _commit(self, key: str = "") -> None:
        """Changes up to two keys atomically, on condition that another key and some changed keys are at their last
        seen versions."""
        *changed, compared = dict.fromkeys((key or self._plain_key(), self._plain_key(), self._plain_key()))
        version, value = self._seen.get(compared, (0, None))
        versions, items, removed = {compared: version}, [], []
        deeds = [self._begin("read", compared, value, expects=value)]
        for each in changed:
            new = None if self.random.random() < 0.4 else self.new_value()
            if new is None:
                removed.append(each)
            else:
                items.append({"key": each, "val": new, "tags": tags_of(each)})
            if self.random.random() < 0.5:
                versions[each], expects = self._seen.get(each, (0, None))
                deeds.append(self._begin("swap", each, new, expects=expects))
            else:
                deeds.append(self._begin("remove" if new is None else "write", each, new))
        body = {"if_versions": versions, "items": items, "delete": removed}
        told = await self.change("/cache/commit", body, *deeds)
        self.world.count(f"cache: commit {'done' if told['ok'] else 'refused'}")
        for deed in deeds:
            if not told["ok"]:
                # The response has the current version of only one key. Record a failed comparison as a failed swap.
                deed.fate = "refused" if deed.key == told["key"] else "not done"
                deed.kind = "swap"
            elif deed.value is None or deed.kind == "read":
                deed.version, deed.found = versions[compared] if deed.kind == "read" else 0, None
                self._seen[deed.key] = deed.version, deed.value

    # Leases

    async def _guard(self) -> None:
        """Reads a contended key. On a miss, takes the fill lease or waits for the client that has it."""
        random = self.random
        key = self.run.caches.key(random.choice(("key0", "tagged0")))
        if random.random() < 0.4:
            await self._remove(key)
        ttl_s, wait_s = random.choice(LEASE_TTLS_S), random.choice(WAITS_S)
        body: dict[str, Any] = {"key": key, "lease_ttl": ttl_s}
        if wait_s:
            body["wait"] = wait_s
        claim = self.new_key() if random.random() < KEYED else None
        asked_us = self.now_us
        told = await self.settle("/cache/get", body, wait_s=wait_s, key=claim)
        self._on_read(key, asked_us, told)
        if "filling" in told:
            self.world.count("cache: somebody else fills")
        if "lease" in told:
            self.world.count("cache: lease")
            await self._fill(self._on_lease(key, asked_us, ttl_s, told, claim), ttl_s)

    def _on_lease(self, key: str, asked_us: int, ttl_s: float, told: dict[str, Any], claim: str | None) -> Lease:
        """Records a lease. Without an idempotency key (`claim`), it may be a lease that another caller of the node
        abandoned."""
        left_s = told["lease_expires_in_s"]
        if left_s < 0 or (claim and left_s > ttl_s):
            self.run.fail(f"a lease of {ttl_s} s on {key} ends in {left_s} s")
        lease = Lease(key, self.name, told["lease"], asked_us, self.now_us, ttl_s if claim else left_s, bool(claim))
        self.run.caches.leases.append(lease)
        return lease

    async def _fill(self, lease: Lease, ttl_s: float) -> None:
        random, key = self.random, lease.key
        if self.has("forgets"):
            return
        if self.has("overstays"):
            await asyncio.sleep(ttl_s * random.uniform(0.7, 2.0))
        else:
            await asyncio.sleep(random.random() * 0.1)
        if random.random() < 0.15:
            body: dict[str, Any] = {"key": key, "lease": lease.token}
            await self.change("/cache/delete", body, self._begin("remove", key, lease=lease.token))
            return
        value = self.new_value()
        body = {"key": key, "val": value, "lease": lease.token, "tags": tags_of(key)}
        await self.change("/cache/put", body, self._begin("fill", key, value, lease=lease.token))

    # Retries

    def check_repeated(self, path: str, body: dict[str, Any], key: str, answer: dict[str, Any]) -> None:
        if path == "/cache/get":
            self.process.start(self._guard_again(body, key, answer), f"{self.name} again")
        else:
            super().check_repeated(path, body, key, answer)

    async def _guard_again(self, body: dict[str, Any], claim: str, answer: dict[str, Any]) -> None:
        """Repeats a lease request, which returns the same lease while that lease is valid. If this response is
        lost, the client must keep the lease that it received earlier."""
        asked_us = self.now_us
        try:
            told = await self.ask("/cache/get", body, wait_s=body.get("wait", 0.0), key=claim)
        except NotDone, Unknown:
            return
        self._on_read(body["key"], asked_us, told)
        if "lease" in told:
            # The earlier request created this lease, so it may have begun before `asked_us`.
            self._on_lease(body["key"], asked_us, body["lease_ttl"], told, None)
            self.world.count("cache: lease told again" if told["lease"] == answer.get("lease") else "cache: lease")

    def on_repeated(self, path: str, answer: dict[str, Any], again: dict[str, Any]) -> None:
        if {**answer, "replayed": True} != {**again, "replayed": True}:
            self.run.fail(f"one key was told two answers by {path}: {answer} and {again}")


def tags_of(key: str) -> list[str]:
    """Returns the tags of a key: one tag of its own, and one that all keys of its generation share."""
    if not key.startswith("tagged"):
        return []
    return [f"own-{key}", f"all-{key.rpartition('.')[2]}"]


def ttl_of(key: str) -> float | None:
    """Returns the default TTL for a key."""
    return min(TTLS_S) if key.startswith("ttl") else None


class CacheProbe(CacheClient):
    """Checks each node in turn after all faults are healed."""

    def __init__(self, run: Run) -> None:
        super().__init__(run, "probe")
        self._left = list(self.world.nodes)

    async def is_clear(self) -> bool:
        """Returns True if every node serves every key, all TTLs have expired, and all watchers are up to date."""
        try:
            while self._left:
                self.node = self._left[-1]
                await self._use_all()
                self._left.pop()
            self.node = ""
            return await self._all_know() and not await self._lines("ttl")
        except NotDone, Unknown:
            return False

    async def _use_all(self) -> None:
        """Reads all keys, then removes and fills the probe's own keys."""
        keys = self.run.caches.keys("")
        asked_us = self.now_us
        for start in range(0, len(keys), KEYS_AT_ONCE):
            told = await self.ask("/cache/mget", {"keys": keys[start : start + KEYS_AT_ONCE]})
            for item in told["items"]:
                self._on_read(item["key"], asked_us, item)
        for key in (f"key0.{LAST}", f"tagged0.{LAST}"):
            await self.change("/cache/delete", {"key": key}, self._begin("remove", key))
            asked_us = self.now_us
            told = await self.ask("/cache/get", {"key": key, "lease_ttl": LEASE_S}, wait_s=PATIENCE_S)
            self._on_read(key, asked_us, told)
            if "lease" not in told:
                self.run.fail(f"{self.node}: nobody uses {key}, and its lease was not given: {told}")
                return
            await self._fill(self._on_lease(key, asked_us, LEASE_S, told, None), LEASE_S)

    async def _all_know(self) -> bool:
        """Returns True if all watchers are connected and have received the current versions."""
        for watch in self.run.caches.watches:
            lines = await self._lines(watch.prefix)
            if not watch.is_current or any(lines.get(key, 0) != version for key, version in watch.last.items()):
                return False
        return True

    async def _lines(self, prefix: str) -> dict[str, int]:
        """Returns the current version of each key that starts with `prefix`."""
        told = await self.ask_get(f"/cache/lines?prefix={prefix}&limit=1000")
        assert told["next"] is None
        return {row["key"]: row["version"] for row in told["lines"]}
