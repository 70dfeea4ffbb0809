"""The part of the cache workload that a node proposes for its Redis clients.

The state machine treats the elements of a collection as plain bytes, so they do not follow the layouts of the Redis
types here. The archives of `store` contain the real layouts.
"""

from collections.abc import Iterator
from random import Random
from typing import Any

from tests.released.data.logs.workload import Answer, Request, Step, Workload, request

#: The log encoding of the special values and expiries in a change.
KEEP_VALUE, KEEP_EXPIRY, TRANSIENT, MOVED = b"", -1, 0, -2
KINDS = ("small hash", "hash", "set", "list", "bitmap", "zset", "stream")
#: Two plain keys, a binary key, and keys of the databases 1 and 15.
KEYS = ("r0", "r1", "\x100:%00%FF", "\x101:r0", "\x1015:%C3%A9")

Splice = tuple[int, int, list[bytes], list[bytes]]


def store_of(machine: Any) -> Any:
    """Returns the state of a `ReplicatedMachine`. In older releases, the cache's machine is its own store."""
    return getattr(machine.inner, "store", machine.inner)


class RedisWorkload(Workload):
    def __init__(self, random: Random, machine: Any) -> None:
        super().__init__(random, machine)
        #: The number of each sender's latest commit.
        self._numbers = {"n1": 2, "n2": 2}
        #: The log index of the latest successful write.
        self._index = 1

    def next(self) -> Request:
        return self.random.choices((self._commit, self._subscribe, self._other), (8, 1, 1))[0]()

    def on_answer(self, asked: Request, answer: Answer) -> None:
        self._index = max(self._index, answer.get("version", 0))

    def _commit(self) -> Request:
        node = self.one_of(*self._numbers)
        self._numbers[node] += not self.chance(10)
        keys = self.random.sample(KEYS, self.one_of(0, 1, 1, 2, 3))
        edited = [key for key in keys if self.chance(2)]
        changes = [(key, KEEP_VALUE, self._ttl_ms(), (), True) if key in edited else self._set(key) for key in keys]
        optional = {
            "versions": [(self.one_of(*KEYS), self.one_of(0, 0, self._index))],
            "scripts": [self.one_of(None, b"return 1", b"return 2", b"return '\xff'")],
            "absent_since": self.one_of(1, self._index),
            "messages": [(self.one_of(0, 2), b"news", b"\x00\xff")],
            "subscriptions": store_of(self.machine).subscriptions.version + self.chance(4),
            "uses_reserve": True,
            "claims": keys,
        }
        fields = {"versions": ()} | {name: value for name, value in optional.items() if self.chance(4)}
        return request(
            "commit",
            changes=changes,
            node=node,
            sender=node,
            number=self._numbers[node] - 2 * self.chance(20),
            edits=[self._edit(key) for key in edited],
            **fields,
        )

    def _ttl_ms(self) -> int | None:
        return self.one_of(None, None, KEEP_EXPIRY, KEEP_EXPIRY, 600, 8_000)

    def _set(self, key: str) -> tuple[Any, ...]:
        if self.chance(3):
            return key, None, self.one_of(None, TRANSIENT, MOVED), (), False
        return key, self.one_of(KEEP_VALUE, b"1", b'{"$bytes":"AP8="}'), self._ttl_ms(), (), self.chance(2)

    def _edit(self, key: str) -> tuple[str, str, str | None, list[Splice]]:
        """The base may be missing, so the second splice only replaces an element that the first one has added."""
        splices = [splice(0, 0, self.one_of(2, 3)), splice(1, 2, self.one_of(0, 1))]
        return key, self.one_of(*KINDS), self.one_of(None, key, key, key, KEYS[0]), splices[: self.one_of(1, 2)]

    def _subscribe(self) -> Request:
        items = [(self.random.randrange(4), name, self.one_of(0, 0, 1, 2)) for name in (b"news", b"\xff*")]
        return request("subscriptions", node=self.one_of(*self._numbers), items=items)

    def _other(self) -> Request:
        key = self.one_of(*KEYS)
        return self.one_of(
            request("barrier"),
            request("put", key=key, value=b"1", node="n3"),
            request("incr", key=key, by=1, node="n3"),
            request("delete", key=key),
        )

    def script(self) -> Iterator[Step]:
        """The first time jump takes a snapshot, which then has each kind of row."""
        yield from (self._edited(kind, kind, None, splice(0, 0, 100)) for kind in KINDS)
        # This list has three tree levels and several snapshot rows. One element is larger than a row.
        yield self._edited("long", "list", None, splice(0, 0, 1_700), (900, 900, [b""], [b"x" * 40_000]))
        yield self._sent(("lock", b'"owner"', 1_500, (), True), ("counter", b"1", None, (), True))
        yield self._sent(("code", b"1", 1_500, (), False), ("set", KEEP_VALUE, 1_500, (), False))
        yield self._sent(("gone", None, TRANSIENT, (), False), scripts=[b"return 1"])
        yield request("subscriptions", node="n1", items=[(kind, b"news", 1) for kind in range(4)])
        yield request("mfill", keys=[*KINDS, "lock"], node="n2")
        yield from (1_000, request("barrier"))
        yield from (self._sent(versions=[("gone", 0)], absent_since=index) for index in (1, self._index))
        yield self._edited("copy", "list", "long", splice(30, 1_500, 2), splice(233, 233, 60))
        yield from (request("fill", key="copy", node="n3"), request("delete", key="long"), 499, 1)
        yield request("mfill", keys=["lock", "code", "set"], node="n3")
        yield from self._quota()

    def _quota(self) -> Iterator[Step]:
        """Eight pinned lines fill the quota, and two more fill the reserve."""
        yield request("set_limits", limits=[("lines_max", 16)])
        for number in range(4):
            yield self._sent((f"job{number}", b"1", None, (), True), uses_reserve=number > 0)
        yield request("set_limits", limits=[("lines_max", None)])

    def _edited(self, key: str, kind: str, base: str | None, *splices: Splice) -> Request:
        return self._sent((key, KEEP_VALUE, None, (), True), edits=[(key, kind, base, splices)])

    def _sent(self, *changes: tuple[Any, ...], **fields: Any) -> Request:
        self._numbers["n1"] += 1
        sender = {"node": "n1", "sender": "n1", "number": self._numbers["n1"]}
        return Request("commit", {"versions": (), "changes": changes, **sender, **fields})


def splice(start: int, stop: int, count: int) -> Splice:
    return start, stop, [b"%d" % each for each in range(count)], [b"\xff" * (each % 3) for each in range(count)]
