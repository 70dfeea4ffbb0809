"""Compares the cache state machine with a reference model on random commands and checks the MESI invariants."""

from dataclasses import dataclass, field
from hashlib import sha256
from random import Random
from typing import Any

import pytest

from mufakat_server.services.base.replicated.versions import COLUMNS_SINCE
from mufakat_server.services.cache.replicated import expiry_and_invalidation
from mufakat_server.services.cache.replicated.commands import (
    KEEP_EXPIRY,
    KEEP_VALUE,
    Change,
    ConditionalWrite,
    Delete,
    Fill,
    FillMany,
    Incr,
    Invalidate,
    MarkUsed,
    Put,
    PutMany,
    ReturnLeases,
    SetSharing,
)
from mufakat_server.services.cache.replicated.machine import CacheMachine
from tests.services.cache.tools import NODES, Log, copy, lines_of, observable

pytestmark = pytest.mark.long

LINES_MAX = 4
KEYS = ("a", "b", "c", "d", "e", "f")
VALUES = (b"1", b"1", b"-7", b'"text"', b"null")
TAGS = ((), (), ("t",), ("u",), ("t", "u"))
STEPS = 60


@dataclass
class ReferenceLine:
    value: bytes
    version: int
    expires_at: int | None
    used: int
    holders: dict[str, str] = field(default_factory=dict)
    tags: tuple[str, ...] = ()
    is_pinned: bool = False


class ReferenceCache:
    """Reference model of the cache. It uses linear scans and has no buckets or shared directories."""

    def __init__(self) -> None:
        self.lines: dict[str, ReferenceLine] = {}
        #: key -> (token, expires_at, asker, claim, told)
        self.leases: dict[str, tuple[int, int, str, str, int]] = {}
        #: tag -> index of its last invalidation. The model never forgets a tag.
        self.invalidated: dict[str, int] = {}
        self.sharers: set[str] = set()

    def apply(self, index: int, now: int, command: Any) -> dict[str, Any]:
        self.lines = {k: r for k, r in self.lines.items() if r.expires_at is None or r.expires_at > now}
        self.leases = {key: lease for key, lease in self.leases.items() if lease[1] > now}
        match command:
            case Put(key, value, node, ttl, if_version, tags, lease, keep_copy):
                if lease is not None and not self._may_fill(key, lease, tags):
                    return {"ok": False, "reason": "lease_lost", "key": key, "version": self._version(key)}
                answer = self._put_all(index, now, [(key, value, ttl, if_version, tags)], node)
                if answer["ok"] and not keep_copy:
                    self.lines[key].holders, answer["state"] = {}, "I"
                return answer
            case PutMany(items, node):
                return self._put_all(index, now, list(items), node)
            case ConditionalWrite():
                return self._conditional_write(index, now, command)
            case Fill(key, node, lease_ms):
                answer = self._fill(index, key, node)
                return answer if answer["hit"] or not lease_ms else answer | self._lease(index, now, command)
            case FillMany(keys, node):
                return {"ok": True, "items": {key: self._fill(index, key, node) for key in sorted(set(keys))}}
            case Delete(key, if_version, lease):
                if lease is not None and not self._may_fill(key, lease, ()):
                    return {"ok": False, "reason": "lease_lost", "key": key, "version": self._version(key)}
                if if_version not in (None, self._version(key)):
                    return self._mismatch(key)
                self.leases.pop(key, None)
                return {"ok": True, "deleted": self.lines.pop(key, None) is not None}
            case ReturnLeases(leases):
                for key, token, told in leases:
                    if key in self.leases and (self.leases[key][0], self.leases[key][4]) == (token, told):
                        del self.leases[key]
                return {"ok": True}
            case SetSharing() | MarkUsed():
                return self._read_without_result(index, command)
            case Invalidate(tag):
                self.invalidated[tag] = index
                kept = {key: row for key, row in self.lines.items() if tag not in row.tags}
                removed, self.lines = len(self.lines) - len(kept), kept
                return {"ok": True, "invalidated": removed}
            case Incr(key, by, node, ttl):
                row = self.lines.get(key)
                try:
                    number = 0 if row is None else int(row.value)
                except ValueError:
                    version = self._version(key)
                    return {"ok": False, "reason": "not_an_integer", "key": key, "version": version}
                expires_at, tags = (row.expires_at, row.tags) if row else (None, ())
                self._write(index, key, b"%d" % (number + by), node, expires_at, tags)
                if ttl is not None:
                    self.lines[key].expires_at = now + ttl
                self._evict()
                return {"ok": True, "value": number + by, "version": index, "state": "M"}
        raise AssertionError(command)

    def _read_without_result(self, index: int, command: SetSharing | MarkUsed) -> dict[str, Any]:
        if isinstance(command, MarkUsed):
            for key in self.lines.keys() & command.keys:
                self.lines[key].used = index
        elif not command.is_sharing:
            self.sharers.discard(command.node)
        elif command.node not in self.sharers:
            self.sharers.add(command.node)
            for key in [key for key, row in self.lines.items() if row.holders]:
                self._fill(self.lines[key].used, key, command.node)
        return {"ok": True}

    def _version(self, key: str) -> int:
        return self.lines[key].version if key in self.lines else 0

    def _mismatch(self, key: str) -> dict[str, Any]:
        return {"ok": False, "reason": "version_mismatch", "key": key, "version": self._version(key)}

    def _put_all(self, index: int, now: int, items: list, node: str) -> dict[str, Any]:
        for key, _, _, if_version, *_ in sorted(items):
            if if_version not in (None, self._version(key)):
                return self._mismatch(key)
        if len({key for key, row in self.lines.items() if row.is_pinned} | {item[0] for item in items}) > LINES_MAX:
            return {"ok": False, "reason": "quota", "limit": "lines_max", "limit_value": LINES_MAX}
        for key, value, ttl, _, *tags in items:
            self._write(index, key, value, node, None if ttl is None else now + ttl, tags[0] if tags else ())
        self._evict()
        return {"ok": True, "version": index, "state": "M"}

    def _conditional_write(self, index: int, now: int, command: ConditionalWrite) -> dict[str, Any]:
        for key, version in sorted(command.versions):
            if version != self._version(key):
                return self._mismatch(key)
        found = [key in self.lines for key, *_ in command.changes]
        before, leases = dict(self.lines), dict(self.leases)
        for change in command.changes:
            self._change(index, now, change, command.node)
        pinned, pinned_before = (sum(row.is_pinned for row in rows.values()) for rows in (self.lines, before))
        staying = sum(row.is_pinned or row.version == index for row in self.lines.values())
        if pinned > max(pinned_before, LINES_MAX // 2) or staying > LINES_MAX:
            self.lines, self.leases = before, leases
            return {"ok": False, "reason": "quota", "limit": "lines_max", "limit_value": LINES_MAX}
        self._evict()
        is_written = any(value or (value == KEEP_VALUE and key in before) for key, value, *_ in command.changes)
        return {"ok": True, "version": index, "state": "M" if is_written else "I", "found": found}

    def _change(self, index: int, now: int, change: Change, node: str) -> None:
        key, value, ttl, tags, is_pinned = change
        row = self.lines.get(key)
        if value is None:
            self.lines.pop(key, None)
            self.leases.pop(key, None)
            return
        if value == KEEP_VALUE:
            if row is None:
                return
            value, tags, is_pinned = row.value, row.tags, False
        expires_at = None if ttl is None else now + ttl
        if ttl == KEEP_EXPIRY:
            expires_at = row.expires_at if row else None
        self._write(index, key, value, node, expires_at, tags)
        stays_pinned = row is not None and row.is_pinned and (expires_at is not None or row.expires_at is None)
        self.lines[key].is_pinned = is_pinned or stays_pinned

    def _write(
        self, index: int, key: str, value: bytes, node: str, expires_at: int | None, tags: tuple[str, ...]
    ) -> None:
        self.lines[key] = ReferenceLine(value, index, expires_at, index, {node: "M"}, tags)
        for sharer in self.sharers:
            self._fill(index, key, sharer)
        self.leases.pop(key, None)

    def _lease(self, index: int, now: int, asked: Fill) -> dict[str, Any]:
        claim = asked.claim or ""
        new = (index, now + asked.lease_ms, asked.asker, claim, index)
        token, expires_at, *whose, told = self.leases.setdefault(asked.key, new)
        if whose[1] != claim or (claim == "" and whose[0] != asked.asker):
            return {"filling": True, "lease_expires_ms": expires_at}
        if asked.claim is not None:
            whose, told = [asked.asker, claim], index
        self.leases[asked.key] = (token, expires_at, *whose, told)
        answer = {"lease": token, "lease_expires_ms": expires_at}
        return {**answer, "replayed": True} if claim and told != token else answer

    def _may_fill(self, key: str, token: int, tags: tuple[str, ...]) -> bool:
        if self.leases.get(key, (0,))[0] != token:
            return False
        if all(self.invalidated.get(tag, 0) < token for tag in tags):
            return True
        del self.leases[key]
        return False

    def _fill(self, index: int, key: str, node: str) -> dict[str, Any]:
        row = self.lines.get(key)
        if row is None:
            return {"hit": False, "val": None, "state": "I"}
        row.used = index
        if not row.holders:
            row.holders = {node: "E"}
        elif node not in row.holders:
            row.holders = dict.fromkeys([*row.holders, node], "S")
        state, version = row.holders[node], row.version
        return {"hit": True, "val": row.value, "state": state, "version": version, "source": "fill"}

    def _evict(self) -> None:
        while len(self.lines) > LINES_MAX:
            evictable = [key for key, row in self.lines.items() if not row.is_pinned]
            del self.lines[min(evictable, key=lambda key: (self.lines[key].used, key))]


def draw(chance: Random, twin: ReferenceCache, ttls: tuple[int | None, ...]) -> Any:
    """Returns a random command that often uses the key's current version or lease."""

    def item(key: str) -> tuple:
        version = chance.choice((None, None, None, twin._version(key), 7))
        return key, chance.choice(VALUES), chance.choice(ttls), version, chance.choice(TAGS)

    def change(key: str) -> Change:
        value = chance.choice((*VALUES, KEEP_VALUE, None))
        return key, value, chance.choice((*ttls, KEEP_EXPIRY)), chance.choice(TAGS), chance.random() < 0.5

    def some_keys() -> list[str]:
        return chance.sample(KEYS, chance.randrange(5))

    node = chance.choice(NODES)
    key, value, ttl, version, tags = item(chance.choice(KEYS))
    token, *_, told = twin.leases.get(key, (chance.randrange(1, 9), 0))
    asker, claim = chance.choice("xy"), chance.choice((None, "", "c", "d"))
    return chance.choice(
        [
            Put(key, value, node, ttl, version, tags),
            Put(key, value, node, ttl, version, tags, keep_copy=False),
            Put(key, value, node, tags=tags, lease=token),
            Fill(key, node),
            Fill(key, node),
            *[Fill(key, node, chance.choice((1, 30, 1000)), asker, claim)] * 3,
            ReturnLeases(((key, token, chance.choice((told, token))), (chance.choice(KEYS), 3, 3))),
            Invalidate(chance.choice("tu"), chance.random() < 0.5),
            Delete(key, version),
            Delete(key, lease=token),
            Incr(key, chance.randrange(-5, 5), node, ttl),
            PutMany(tuple(map(item, some_keys())), node),
            ConditionalWrite((), tuple(map(change, some_keys())), node),
            ConditionalWrite(
                tuple((key, twin._version(key)) for key in some_keys()), tuple(map(change, some_keys())), node
            ),
            ConditionalWrite(((key, version or 0), (chance.choice(KEYS), 0)), (change(key),), node),
            FillMany((*some_keys(), key, key), node),
            *[SetSharing(node, chance.random() < 0.5)] * 2,
            MarkUsed((*some_keys(), key, key)),
        ]
    )


def check_invariants(log: Log, last_write: dict[str, int], invalidated: dict[str, int]) -> None:
    """Checks that M or E excludes all other holders, that a version is the last write's index, and the counts."""
    machine = log.machine
    count_by_state = {node: dict.fromkeys("MESI", 0) for node in NODES}
    for line in lines_of(machine):
        directory = machine.store.sharers.directory_of(line)
        states = [state for _, state in directory.holders]
        assert states in ([], ["M"], ["E"]) or (set(states) == {"S"} and len(states) > 1)
        assert line.version == last_write[line.key]
        assert line.touched >= line.version
        for node in NODES:
            count_by_state[node][directory.state_of(node)] += 1
    assert {node: machine.store.count_by_state(node) for node in NODES} == count_by_state
    carried = {(tag, line.version) for line in lines_of(machine) for tag in line.tags}
    tags = {tag for tag, version in carried if invalidated.get(tag, 0) < version}
    assert machine.store.statistics().bytes == 640 * len(tags) + sum(line.counted_bytes for line in lines_of(machine))
    assert machine.store.statistics().lines <= LINES_MAX


def _has_gone_by(machine: CacheMachine, time_ms: int) -> bool:
    """Returns True if a line that is expired or invalidated at `time_ms` has not been swept yet."""
    deadlines = [line.expires_at for line in lines_of(machine)]
    is_expired = any(expires_at is not None and expires_at <= time_ms for expires_at in deadlines)
    return is_expired or bool(machine.store.tags.to_sweep)


@pytest.mark.parametrize("swept", [0, 2, 1000])
@pytest.mark.parametrize("walks", [40, pytest.param(500, marks=pytest.mark.nightly)])
@pytest.mark.nightly_except("40-2")
def test_state_machine_matches_the_reference_model(walks, swept, monkeypatch):
    """Compares results, lines and leases after each command and restore. An entry sweeps `swept` lines."""
    monkeypatch.setattr(expiry_and_invalidation, "SWEPT_PER_ENTRY_MAX", swept)
    met: set[str] = set()

    for seed in range(walks):
        walk(Random(f"{swept} {seed}"), met)

    causes = {"evict", "expire", "invalidate"}
    assert met >= {"lease_lost", "version_mismatch", "not_an_integer", "quota", "replayed", *causes}


def walk(chance: Random, met: set[str]) -> None:
    """Runs one random sequence of commands.

    The model drops expired and invalidated lines immediately, but the state machine sweeps them later. An unswept
    line can cause an eviction or a rejected pin, so the run stops when that may have happened.
    """
    # Long TTLs let pinned lines accumulate.
    ttls = chance.choice(((None,), (None, 1, 15, 16, 100, 5000), (None, 5000, 5000, 5000)))
    log, twin = Log(CacheMachine(lines_max=LINES_MAX)), ReferenceCache()
    last_write: dict[str, int] = {}
    for number in range(STEPS):
        command, after_ms = draw(chance, twin, ttls), chance.choice((0, 0, 1, 20, 200))
        unswept = _has_gone_by(log.machine, log.time_ms + after_ms)
        leases = dict(twin.leases)
        answer = log.apply(command, after_ms)
        expected = twin.apply(log.index, log.time_ms, command)
        if isinstance(command, Invalidate) and unswept and not command.exact:
            # An inexact count may include lines that had already expired.
            expected["invalidated"] = answer["invalidated"]

        met.update(t.cause for t in log.transitions)
        met.add("replayed" if "replayed" in answer else answer.get("reason", "ok"))
        last_write.update({t.key: t.version_after for t in log.transitions if t.cause == "write"})
        check_invariants(log, last_write, twin.invalidated)
        if unswept and (answer.get("reason") == "quota" or any(t.cause == "evict" for t in log.transitions)):
            return
        answer.pop("detail", None)
        assert answer == expected
        seen = {key: log.machine.store.line(key) for key in KEYS if log.machine.store.line(key)}
        directory_of = log.machine.store.sharers.directory_of
        assert {k: (r.value, r.version, r.expires_at, r.tags, r.holders) for k, r in twin.lines.items()} == {
            k: (r.value, r.version, r.expires_at, r.tags, dict(directory_of(r).holders)) for k, r in seen.items()
        }
        pinned = set(seen) & set(log.machine.store.pinned)
        assert {key for key, row in twin.lines.items() if row.is_pinned} == pinned
        assert {key: log.machine.store.lease_token(key) for key in KEYS if log.machine.store.lease_token(key)} == {
            key: lease[0] for key, lease in twin.leases.items()
        }
        ended = {key for key, lease in leases.items() if lease[1] > log.time_ms and key not in twin.leases}
        assert ended <= set(log.ended()), "waiting callers were not notified"
        if number % 5 == 0:
            restored = copy(log.machine, COLUMNS_SINCE - number % 2, lines_max=LINES_MAX)
            assert observable(restored) == observable(log.machine)
            log.machine = restored


def digest(seed: int) -> str:
    """Returns a hash of all results and the final state of a long random run."""
    chance, log, twin = Random(seed), Log(CacheMachine(lines_max=LINES_MAX)), ReferenceCache()
    answers = []
    for _ in range(3_000):
        command, after_ms = draw(chance, twin, (None, 50, 4_000)), chance.randrange(30)
        answers.append(log.apply(command, after_ms))
        twin.apply(log.index, log.time_ms, command)
    return sha256(repr((answers, observable(log.machine))).encode()).hexdigest()
