"""The part of the cache workload that log version 9 added: key tags, outages, policies, uploads and large commits."""

from collections.abc import Iterator
from hashlib import sha256
from random import Random
from typing import Any
from zlib import crc32

from msgspec import msgpack

from tests.released.data.logs.redis_commits import KEEP_EXPIRY, KEEP_VALUE, MOVED, TRANSIENT, Splice, splice, store_of
from tests.released.data.logs.workload import SNAPSHOT, WALL_MS, Answer, Request, Step, Workload, request

POLICIES = ("noeviction", "volatile-lru", "allkeys-lru", "volatile-first")
#: The log encoding of a keyspace notification, of an edit that continues the previous part, and of the purposes.
KEY_EVENT, CONTINUED, PURPOSES = -1, "\1", range(4)
#: The keys of `CacheWorkload` are included, so that JSON commands meet the keys of a large commit.
KEYS = ("k0", "k1", "k2", "k3", "r0", "r1", "\x101:r0")
#: One entry settles 500 changes, or publishes 500 messages.
OVER_ONE_ENTRY = 520
SETTLE = request("settle_large")

Change = tuple[str, bytes | None, int | None, tuple[str, ...], bool]


def key_tag(key: str) -> str:
    return f"mufakat:key:{sha256(key.encode()).hexdigest()[:32]}"


class CacheVersion9Workload(Workload):
    def __init__(self, random: Random, machine: Any) -> None:
        super().__init__(random, machine)
        self._number = 0
        #: The latest version and fill lease that a result had.
        self._index = self._lease = 1
        #: The remaining commands of the current large commit or upload.
        self._planned: list[Request] = []

    def on_answer(self, asked: Request, answer: Answer) -> None:
        self._index = max(self._index, answer.get("version", 0))
        self._lease = answer.get("lease", self._lease)

    # Random commands

    def next(self) -> Request:
        if not self._planned and self.chance(5):
            self._planned = self._plan_upload() if self.chance(4) else self._plan_large()
        if self._planned and not self.chance(3):
            return self._planned.pop(0)
        if self.chance(4):
            return self._setting()
        missing = [(self.one_of(*KEYS), self.one_of(1, self._index))] if self.chance(6) else ()
        return self._commit(**self._effects(), missing=missing, **self._decision())

    def _setting(self) -> Request:
        offsets = [(node, "boot", -self._index, WALL_MS) for node in ("n1", "n2") if self.chance(2)]
        return self.one_of(
            request("clocks", outage_ms=self.one_of(0, 400, 5_000), offsets=offsets),
            request("eviction", policy=self.one_of(*POLICIES, "copies-lru", "unknown"), is_initial=self.chance(4)),
            request("key_events", flags=self.one_of("", "KEg$", "Ex")),
        )

    def _decision(self) -> dict[str, int]:
        return {"purpose": self.one_of(*PURPOSES), "seen_index": self.one_of(0, self._index, self._index)}

    def _effects(self) -> dict[str, Any]:
        """Returns the fields that a commit and a part of a large commit share."""
        keys = self.random.sample(KEYS, self.one_of(1, 2, 3))
        edited = [key for key in keys if self.chance(5)]
        optional = {
            "edits": [(key, "list", self.one_of(None, key), [splice(0, 0, 2)]) for key in edited],
            "versions": [(self.one_of(*KEYS), self.one_of(0, self._index))] if self.chance(6) else (),
            "messages": [(KEY_EVENT, b"__keyevent@0__:set", keys[0].encode())] if self.chance(4) else (),
            "copied_expiries": [(keys[0], self.one_of(*KEYS))] if self.chance(4) else (),
            "scripts": [b"return 9"] if self.chance(10) else (),
            "replies": self.one_of(b"", b"+OK"),
            "claimed": [key for key in keys if self.chance(3)],
        }
        changes = [self._change(key, is_edited=key in edited) for key in keys]
        return {"changes": changes, "wall_ms": self.one_of(0, WALL_MS, WALL_MS, WALL_MS), **optional}

    def _change(self, key: str, *, is_edited: bool) -> Change:
        value = KEEP_VALUE if is_edited else self.one_of(None, KEEP_VALUE, b"1", b"1", b"2")
        if value is None:
            return key, None, self.one_of(None, None, TRANSIENT, MOVED), (), False
        tags = self.one_of((), (), ("t0",), (key_tag(self.one_of(*KEYS)),))
        return key, value, self.one_of(None, None, KEEP_EXPIRY, 600, 8_000), tags, is_edited or self.chance(4)

    def _plan_large(self) -> list[Request]:
        parts = [request("stage_part", **self._effects()) for _ in range(self.one_of(1, 2))]
        decision = request("decide_large", parts=len(parts) + self.chance(10), **self._decision())
        return [request("begin_large", node=self.one_of("n1", "n2")), *parts, SETTLE if self.chance(8) else decision]

    def _plan_upload(self) -> list[Request]:
        commands = _upload(self.one_of("u0", "u1"), self.one_of(*KEYS), self.one_of(b"1", b'"text"'))
        return [each for each in commands if not self.chance(10)]

    def _commit(self, changes: Any, **fields: Any) -> Request:
        self._number += 1
        sender = {"node": "n1", "sender": "leader", "number": self._number}
        return Request("commit", {"versions": (), "changes": changes, "wall_ms": WALL_MS, **sender, **fields})

    # The script

    def script(self) -> Iterator[Step]:
        yield from self._key_tags()
        yield from self._running_fills()
        yield from self._renames()
        yield from self._expiring_fields()
        yield from self._outages()
        yield from self._policies()
        yield from self._uploads()
        yield from self._discarded_commits()
        yield from self._large_commit()
        yield from self._key_tags_in_large_commits()

    def _flush(self) -> Request:
        """Returns the effect of `FLUSHALL`, which is the removal of each existing key."""
        return self._commit([_removed(key) for key in store_of(self.machine).page("", "", 1_000)])

    def _key_tags(self) -> Iterator[Step]:
        """`view` depends on `user`. The last two commits also change `view`, which then survives."""
        for write in (
            _put("user"),
            request("mput", items=[("user", b"1", None, None)], node="n1"),
            request("incr", key="user", by=1, node="n1"),
            self._commit([_set("user")]),
            request("delete", key="user"),
            request("delete", key="user"),
            self._commit([_removed("user")]),
            self._commit([_removed("user"), _expire("view")]),
            self._commit([_set("user"), _expire("view", None)]),
        ):
            yield from (_view(), write, _read("view"))

    def _running_fills(self) -> Iterator[Step]:
        """Each write comes between the lease of `view` and its value. Only a deletion ends the lease.

        The second flush finds no key to delete.
        """
        for make_write in (
            self._flush,
            self._flush,
            lambda: _put("user"),
            lambda: self._commit([_set("user")]),
            lambda: request("incr", key="user", by=1, node="n1"),
            lambda: request("delete", key="user"),
            lambda: self._commit([_removed("user")]),
            lambda: self._commit([_removed("view")]),
        ):
            yield from (request("delete", key="view"), _lease("view", f"claim {key_tag('user')}"))
            yield make_write()
            yield from (_put("view", tags=[key_tag("user")], lease=self._lease), _read("view"))
        yield from (_view(), _lease("user", "claim"), SNAPSHOT)
        yield from (_put("user", lease=self._lease), _read("view"))
        # A long key counts as several leases.
        yield from (_limit("fill_leases_max", 2), _lease("k" * 2_048, ""), _lease("short", ""))
        yield _limit("fill_leases_max", None)

    def _renames(self) -> Iterator[Step]:
        """The new key takes the expiry of the old key, but not its tags."""
        yield _put("old", tags=["group", key_tag("user")], ttl_ms=900)
        yield self._commit([_set("new", 1), _removed("old", MOVED)], copied_expiries=[("new", "old")])
        yield from (request("invalidate", tag="group"), _put("user"), _read("old", "new"))
        yield from (self._commit([], missing=[("old", index)]) for index in (1, self._index))
        yield from (899, _read("new"), 1, _read("new"))

    def _expiring_fields(self) -> Iterator[Step]:
        """Only the leader removes an expired field, with an edit. It publishes the key event in the same entry."""
        field, deadline, end = crc32(b"a").to_bytes(4) + b"a", (WALL_MS + 500).to_bytes(8), b"\xff" * 4
        elements = (0, 0, [field, end + b"d" + deadline + b"a", end + b"fa"], [b"1", b"", deadline])
        yield from (request("key_events", flags="KEh"), self._edit("timed", "timed hash", None, elements))
        yield from (600, SNAPSHOT, _read("timed"))
        event = (KEY_EVENT, b"__keyevent@0__:hexpired", b"timed")
        yield self._edit("timed", "timed hash", "timed", (1, 3, [], []), messages=[event], replies=b":1")
        yield from (700_000, self._commit([_removed("timed")], node="n2", replies=b":1"))

    def _edit(self, key: str, kind: str, base: str | None, change: Splice, **fields: Any) -> Request:
        return self._commit([(key, KEEP_VALUE, None, (), True)], edits=[(key, kind, base, [change])], **fields)

    def _each_category(self, suffix: int) -> Iterator[Request]:
        """Writes ten keys. Together they have every category, and every way to become a lock."""
        claim, listed, held = f"setnx{suffix}", f"list{suffix}", f"holders{suffix}"
        purpose = PURPOSES[(suffix + 1) % len(PURPOSES)]
        yield from (_put(f"plain{suffix}"), _put(f"expiring{suffix}", ttl_ms=9_000))
        for change in (_set(f"permanent{suffix}"), _set(f"lock{suffix}", 9_000, is_pinned=True)):
            yield self._commit([change], purpose=purpose)
        yield self._commit([_set(f"claimed{suffix}"), _set(claim)], claimed=[f"claimed{suffix}", claim])
        yield self._commit([_expire(claim)], purpose=purpose)
        for key in (f"jobs{suffix}", listed, held):
            yield self._edit(key, "list", None, splice(0, 0, 1), purpose=purpose)
        yield self._commit([_expire(listed), _expire(held)], claimed=[held])
        yield self._commit([(f"data{suffix}", b"1" * 1_025, 9_000, (), False)], claimed=[f"data{suffix}"])

    def _outages(self) -> Iterator[Step]:
        """Two equal outages both count. Locks expire only by cluster time."""
        outage = request("clocks", outage_ms=4_000, offsets=[("n1", "a", -5, WALL_MS), ("n2", "b", 7, WALL_MS)])
        yield self._flush()
        yield from self._each_category(0)
        yield from (outage, outage, 999, _read("expiring0"), 1, _read("expiring0", "lock0"), 1_000, SNAPSHOT)
        yield self._commit([_set("copy", 1, is_pinned=True)], copied_expiries=[("copy", "lock0")])
        yield from (6_999, _read("lock0", "copy"), 1, _read("lock0", "copy"))

    def _policies(self) -> Iterator[Step]:
        """Each policy gets more keys than fit, and then a limit that is below its protected keys."""
        for policy in POLICIES:
            yield from (self._flush(), request("eviction", policy=policy), _limit("lines_max", 16))
            for suffix in range(4):
                yield from self._each_category(suffix)
            yield request("mput", items=[(f"own{each}", b"1", 500, None) for each in range(17)], node="n1")
            yield _limit("lines_max", 8)
            for purpose in (*PURPOSES, PURPOSES[-1]):
                yield self._edit(f"more{self._number}", "list", None, splice(0, 0, 1), purpose=purpose)
            yield from (request("eviction", policy="noeviction", is_initial=True), SNAPSHOT)
        yield from (self._flush(), _limit("lines_max", None))

    def _uploads(self) -> Iterator[Step]:
        """A snapshot splits the first value. The second upload is abandoned, and takes all room until it ends."""
        first, second, joined = _upload("large", "large", b"1" * 530_000)
        yield from (first, first, SNAPSHOT, second, joined._replace(key="upload"), SNAPSHOT)
        yield from (first, joined._replace(key="upload"), request("delete", key="large"))
        yield request("piece", name="abandoned", number=0, size=256 << 20, data=b"1")
        for pause_ms in (29_999, 1):
            yield from (pause_ms, *_upload("late", "late", b"1"))

    def _discarded_commits(self) -> Iterator[Step]:
        """A new leader, an outage, an extra part or a changed key ends a commit. A limit rejects its decision."""
        begin, part = request("begin_large", node="n1"), _part([_set("staged")])
        outage = request("clocks", outage_ms=1, offsets=())
        for between in (SETTLE, begin, outage, part, _part([], versions=[("late", 1)])):
            yield from (begin, part, between, request("decide_large", parts=1), _read("staged"))
        yield from (part, _limit("bytes_max", 4_000), begin)
        yield from (_part([(f"big{each}", b"1" * 3_000, None, (), False)]) for each in range(4))
        yield from (SNAPSHOT, request("decide_large", parts=4), _limit("bytes_max", None))

    def _large_commit(self) -> Iterator[Step]:
        """Other commands, an expiry and an outage come between the entries. Each phase has a snapshot."""
        others = (_put("read"), _put("0"), _read("0"), _read("short"), request("invalidate", tag="t"), _put("x"))
        yield from (self._flush(), _put("short", ttl_ms=500), _put("read", tags=["t"]))
        read = [("read", self._index)]
        yield request("begin_large", node="n2")
        yield _part([_expire("short"), _removed("gone")], versions=read, replies=b"+first")
        yield _part([], edits=[("list", "list", None, [splice(0, 0, 40)])])
        yield from (600, SNAPSHOT, request("barrier"))
        yield _part([("list", KEEP_VALUE, None, (), True)], edits=[("list", "list", CONTINUED, [splice(40, 40, 3)])])
        yield _part(_many(), messages=[(0, b"news", b"1")] * OVER_ONE_ENTRY, replies=b"+second")
        yield from (*others, request("decide_large", parts=4, seen_index=self._index), *others, SNAPSHOT)
        yield from (SETTLE, request("begin_large", node="n1"), request("clocks", outage_ms=100, offsets=()))
        yield from (*others, SNAPSHOT, SETTLE, *others, SETTLE, self._flush())

    def _key_tags_in_large_commits(self) -> Iterator[Step]:
        """A commit deletes `user` and extends `view`: in one entry, and then in two entries in either order."""
        user, view, begin = _removed("user"), _expire("view"), request("begin_large", node="n1")
        yield from (_view(), begin, _part([view]), request("delete", key="user"), _part([user]))
        yield from (request("decide_large", parts=2), _read("view"))
        for first, last in ((user, view), (view, user)):
            yield from (_put("user"), _view(), begin, _part([first]), _part(_many()), _part([last]))
            yield from (request("decide_large", parts=3), _read("view"), SETTLE, _read("view"))
            yield self._flush()


def _set(key: str, ttl_ms: int | None = None, *, is_pinned: bool = False) -> Change:
    return key, b"1", ttl_ms, (), is_pinned


def _expire(key: str, ttl_ms: int | None = 9_000) -> Change:
    return key, KEEP_VALUE, ttl_ms, (), False


def _removed(key: str, how: int | None = None) -> Change:
    return key, None, how, (), False


def _many() -> list[Change]:
    return [_set(f"{each}", 9_000) for each in range(OVER_ONE_ENTRY)]


def _part(changes: list[Change], **fields: Any) -> Request:
    return request("stage_part", changes=changes, wall_ms=WALL_MS, **fields)


def _put(key: str, **fields: Any) -> Request:
    return request("put", key=key, value=b"1", node="n2", **fields)


def _view() -> Request:
    return _put("view", tags=[key_tag("user")])


def _read(*keys: str) -> Request:
    return request("mfill", keys=keys, node="n3")


def _lease(key: str, claim: str) -> Request:
    return request("fill", key=key, node="n1", lease_ms=4_000, asker="n1", claim=claim)


def _limit(name: str, value: int | None) -> Request:
    return request("set_limits", limits=[(name, value)])


def _upload(name: str, key: str, value: bytes) -> list[Request]:
    """Returns the two pieces of a `put`, and the command that joins them."""
    data = msgpack.encode(("put", (key, value, "n1"), None, None))
    pieces = enumerate((data[:9], data[9:]))
    return [
        *(request("piece", name=name, number=number, size=len(data), data=piece) for number, piece in pieces),
        request("joined", name=name, keys=[key]),
    ]
