"""Cache workload: few keys, with tags, counters, conditions, fill leases and commits."""

from collections.abc import Iterator
from random import Random
from typing import Any, ClassVar

from tests.released.data.logs.cache_version_9 import CacheVersion9Workload, key_tag
from tests.released.data.logs.redis_commits import KEEP_EXPIRY, KEEP_VALUE, RedisWorkload, store_of
from tests.released.data.logs.workload import Answer, Request, Step, Workload, request

#: The log version that added the commands of `RedisWorkload`.
REDIS_SINCE = 8


class CacheWorkload(Workload):
    LIMITS: ClassVar = {"lines_max": (2, 5), "bytes_max": (4_000,), "fill_leases_max": (0, 1)}

    def __init__(self, random: Random, machine: Any) -> None:
        super().__init__(random, machine)
        #: The version of each key from its latest result. The version may be out of date.
        self._versions: dict[str, int] = {}
        #: `(key, token)` of recent fill leases.
        self._leases = [("k0", 1)]
        self._redis = RedisWorkload(random, machine)
        self._version_9 = CacheVersion9Workload(random, machine)

    def next(self) -> Request:
        if self.machine.version >= 22 and self.chance(12):
            return self._edit()
        if self.machine.version >= 9 and self.chance(3):
            return self._version_9.next()
        if self.machine.version >= REDIS_SINCE and self.chance(3):
            return self._redis.next()
        makers = (self._put, self._put_many, self._commit, self._fill, self._remove, self._incr)
        return self.random.choices(makers, (5, 2, 4, 7, 4, 2))[0]()

    def on_answer(self, asked: Request, answer: Answer) -> None:
        self._redis.on_answer(asked, answer)
        self._version_9.on_answer(asked, answer)
        key = answer.get("key") or asked.fields.get("key")
        if key and "version" in answer:
            self._versions[key] = answer["version"]
        if key and "lease" in answer:
            self._leases = [*self._leases[-2:], (key, answer["lease"])]

    def _keys(self, count: int) -> list[str]:
        return [f"k{each}" for each in self.random.sample(range(10), count)]

    def _node(self) -> str:
        return self.one_of("n1", "n2", "n3")

    def _value(self) -> bytes:
        return self.one_of(b"1", b"9223372036854775806", b'"text"', b"[]")

    def _ttl_ms(self) -> int | None:
        return self.one_of(None, 600, 8_000)

    def _tags(self) -> list[str]:
        return [tag for tag in ("t0", "t1", "t2", key_tag("k0"), key_tag("k1")) if self.chance(5)]

    def _condition(self, key: str) -> int | None:
        return self.one_of(None, None, None, 0, self._versions.get(key, 0))

    def _key_and_lease(self) -> tuple[str, int | None]:
        return self.random.choice(self._leases) if self.chance(3) else (self._keys(1)[0], None)

    def _put(self) -> Request:
        key, lease = self._key_and_lease()
        return request(
            "put",
            key=key,
            value=self._value(),
            node=self._node(),
            ttl_ms=self._ttl_ms(),
            if_version=self._condition(key),
            tags=self._tags(),
            lease=lease,
            keep_copy=not self.chance(4),
            is_copy=self.chance(2),
        )

    def _put_many(self) -> Request:
        items = [(key, self._value(), self._ttl_ms(), self._condition(key), self._tags()) for key in self._keys(2)]
        rows = [item if item[4] else item[:4] for item in items]
        return request("mput", items=rows, node=self._node(), copies=self.one_of((), (1,), (0, 1)))

    def _commit(self) -> Request:
        versions = [(key, self._versions.get(key, 0)) for key in self._keys(self.one_of(0, 0, 1))]
        changes = [self._change(key) for key in self._keys(self.one_of(1, 2, 3))]
        copies = [place for place, (_, value, *_) in enumerate(changes) if value and self.chance(2)]
        return request("commit", versions=versions, changes=changes, node=self._node(), copies=copies)

    def _edit(self) -> Request:
        key = self._keys(1)[0]
        line = store_of(self.machine).row(key)
        version = 1 if line is None or self.chance(6) else line.version
        changes = {"value": self._value(), "ttl_ms": self._ttl_ms(), "tags": self._tags()}
        named = {name: value for name, value in changes.items() if self.chance(2)}
        return request("edit_line", key=key, if_version=version, node=self._node(), **named)

    def _change(self, key: str) -> tuple[str, bytes | None, int | None, list[str], bool]:
        value = self.one_of(None, KEEP_VALUE, self._value(), self._value())
        ttl_ms = self.one_of(KEEP_EXPIRY, self._ttl_ms(), self._ttl_ms())
        return key, value, ttl_ms, self._tags(), self.chance(2)

    def _fill(self) -> Request:
        key, node = self._key_and_lease()[0], self._node()
        if self.machine.version >= 12 and self.chance(8):
            return request("renew_leases", leases=self._leases[-2:], ttl_ms=self.one_of(300, 9_000))
        if self.chance(6):
            return request("mfill", keys=self._keys(3), node=node)
        if self.chance(4):
            return request("fill", key=key, node=node)
        claim = self.one_of(None, "", "claim", "claim", f"claim {key_tag('k0')}")
        return request("fill", key=key, node=node, lease_ms=4_000, asker=node, claim=claim, beside=self.chance(2))

    def _remove(self) -> Request:
        key, lease = self._key_and_lease()
        return self.one_of(
            request("delete", key=key, if_version=self._condition(key), lease=lease),
            request("invalidate", tag=f"t{self.random.randrange(3)}", exact=self.chance(2)),
            request("giveback", leases=[(key, token, token) for key, token in self._leases[-2:]]),
        )

    def _incr(self) -> Request:
        by, ttls = self.one_of(-3, 1, 8), {"ttl_ms": self._ttl_ms(), "initial_ttl_ms": self._ttl_ms()}
        return request("incr", key=self._keys(1)[0], by=by, node=self._node(), **ttls)

    def script(self) -> Iterator[Step]:
        if self.machine.version >= REDIS_SINCE:
            yield from self._redis.script()
        yield request("set_limits", limits=[("fill_leases_max", 0)])
        yield request("fill", key="missing", node="n1", lease_ms=4_000, asker="n1", claim="")
        yield from self._large()

    def script_of_version_9(self) -> Iterator[Step]:
        return self._version_9.script()

    def _large(self) -> Iterator[Step]:
        """Each phase handles 1,200 cache lines, while one entry sweeps or evicts at most 1,000."""
        one = request("put", key="one", value=b"1", node="n2")
        yield from (*_fill(1_000, []), 1_000, one, 0)
        yield from (*_fill(None, ["a", "b"]), request("invalidate", tag="a"), one)
        yield from (request("invalidate", tag="b", exact=True), 0, 0)
        yield from _fill(None, [f"t{each}" for each in range(16)])
        yield request("set_limits", limits=[("lines_max", 50)])
        yield from (one, one, 0, one)


def _fill(ttl_ms: int | None, tags: list[str]) -> Iterator[Request]:
    for start in (0, 600):
        items = [(f"{each}", b"1", ttl_ms, None, tags) for each in range(start, start + 600)]
        yield request("mput", items=items, node="n1")
