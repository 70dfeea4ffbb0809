"""Derives the keyspace notifications of a Redis command from its words, its reply and the keys that it has changed.

The commands themselves know nothing about notifications, so these cost nothing while they are off.
"""

from collections.abc import Callable
from functools import partial
from itertools import islice, takewhile
from typing import Any

from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.cache.replicated.commands import KEEP_EXPIRY, KEEP_VALUE
from mufakat_server.services.cache.replicated.layouts import CONSUMER
from mufakat_server.services.cache.replicated.line import Line

from ..staging.changes import StagedChanges
from ..staging.drafts import Draft
from ..staging.pacing import paced
from ..staging.types import StagedChange
from ..table import Arguments
from .key_events import add_deletion, add_event

_ZADD_OPTIONS = frozenset({b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"})


class _Outcome:
    """A command that has just succeeded. A *name* is a cache key, which includes the database."""

    def __init__(self, staged: StagedChanges, words: Arguments, reply: Any) -> None:
        self.staged, self.words, self.reply = staged, words, reply
        #: The changed keys in the order of their first change, each with its staged change before the command.
        self.changed = staged.take_own_changes()

    def name(self, position: int) -> str:
        return self.staged.name(self.words[position])

    def before(self, name: str) -> bytes | Collection | None:
        return self._value(name, self.changed[name])

    def after(self, name: str) -> bytes | Collection | None:
        return self._value(name, self.staged.changes[name])

    def had_expiry(self, name: str) -> bool:
        change = self.changed[name]
        if change is not None and change.ttl_ms != KEEP_EXPIRY:
            return change.ttl_ms is not None
        row = self.staged.peek(name)
        return isinstance(row, Line) and row.expires_at is not None

    def add(self, event: bytes, name: str) -> None:
        add_event(self.staged, event, name)

    def add_new(self, name: str) -> None:
        if "n" in self.staged.key_events and self.before(name) is None:
            self.add(b"new", name)

    def _value(self, name: str, change: StagedChange | None) -> bytes | Collection | None:
        if change is not None and change.value != KEEP_VALUE:
            return change.value.value if isinstance(change.value, Draft) else change.value
        row = self.staged.peek(name)
        return None if row is None else row.value


def _edit(event: bytes, outcome: _Outcome) -> None:
    """For a command that changes a value. If it removes the last element, `del` follows its event."""
    for name in outcome.changed:
        if outcome.after(name) is not None or outcome.before(name) is not None:
            outcome.add_new(name)
            outcome.add(event, name)
            add_deletion(outcome.staged, name)


def _store(events: bytes, outcome: _Outcome) -> None:
    """For a command that replaces a value or an expiry. If it removes the key instead, `del` is the only event."""
    for name in paced(outcome.staged, outcome.changed):
        if outcome.after(name) is not None:
            outcome.add_new(name)
            for event in events.split():
                outcome.add(event, name)
        elif outcome.before(name) is not None:
            add_deletion(outcome.staged, name)


def _set(outcome: _Outcome) -> None:
    has_expiry = outcome.staged.changes[outcome.name(1)].ttl_ms is not None
    is_kept = b"KEEPTTL" in map(bytes.upper, outcome.words[3:])
    _store(b"set expire" if has_expiry and not is_kept else b"set", outcome)


def _mset(outcome: _Outcome) -> None:
    seen = set()
    for name in map(outcome.name, paced(outcome.staged, range(1, len(outcome.words), 2))):
        if name not in seen:
            seen.add(name)
            outcome.add_new(name)
        outcome.add(b"set", name)


def _getex(outcome: _Outcome) -> None:
    if outcome.words[2].upper() != b"PERSIST":
        _store(b"expire", outcome)
    elif outcome.had_expiry(outcome.name(1)):
        _store(b"persist", outcome)


def _transfer(source_event: bytes, destination_event: bytes, outcome: _Outcome) -> None:
    """For a command that writes a whole key. As in Redis, that key counts as new even if it replaces another."""
    destination, *sources = sorted(outcome.changed, key=lambda name: outcome.after(name) is None)
    if outcome.after(destination) is None:
        _store(b"", outcome)
        return
    outcome.add(b"new", destination)
    for source in sources:
        outcome.add(source_event, source)
    outcome.add(destination_event, destination)


def _pop_from_side(outcome: _Outcome) -> None:
    """For `LMPOP`, `ZMPOP` and their blocking forms, which name the side after the keys."""
    count_at = 2 if outcome.words[0].upper().startswith(b"B") else 1
    side = outcome.words[count_at + 1 + int(outcome.words[count_at])].upper()
    _edit({b"LEFT": b"lpop", b"RIGHT": b"rpop", b"MIN": b"zpopmin", b"MAX": b"zpopmax"}[side], outcome)


def _move_element(outcome: _Outcome) -> None:
    sides = outcome.words[3:5] if outcome.words[0].upper().endswith(b"MOVE") else [b"r", b"l"]
    source, destination = outcome.name(1), outcome.name(2)
    outcome.add_new(destination)
    outcome.add(sides[1][:1].lower() + b"push", destination)
    outcome.add(sides[0][:1].lower() + b"pop", source)
    add_deletion(outcome.staged, source)


def _ltrim(outcome: _Outcome) -> None:
    if outcome.changed:
        _edit(b"ltrim", outcome)
    elif outcome.staged.stored(outcome.words[1]) is not None:
        outcome.add(b"ltrim", outcome.name(1))


def _smove(outcome: _Outcome) -> None:
    source, destination = outcome.name(1), outcome.name(2)
    outcome.add(b"srem", source)
    add_deletion(outcome.staged, source)
    if destination in outcome.changed and _count(outcome.after(destination)) > _count(outcome.before(destination)):
        outcome.add_new(destination)
        outcome.add(b"sadd", destination)


def _zadd(outcome: _Outcome) -> None:
    options = takewhile(_ZADD_OPTIONS.__contains__, map(bytes.upper, islice(outcome.words, 2, None)))
    _edit(b"zincr" if b"INCR" in options else b"zadd", outcome)


def _expire_fields(event: bytes, outcome: _Outcome) -> None:
    """The reply has 1 for each field whose expiry has changed, and 2 for each field that was deleted instead."""
    if 1 in outcome.reply or 2 in outcome.reply:
        _edit(b"hdel" if 2 in outcome.reply else event, outcome)


def _xadd(outcome: _Outcome) -> None:
    _edit(b"xadd", outcome)
    name = outcome.name(1)
    # A stream has one element for its state, in addition to its entries.
    if _count(outcome.after(name)) <= max(1, _count(outcome.before(name))):
        outcome.add(b"xtrim", name)


def _xgroup(outcome: _Outcome) -> None:
    subcommand = outcome.words[1].lower()
    if subcommand.endswith(b"consumer"):
        _change_consumers(outcome)
    else:
        _edit(b"xgroup-" + subcommand, outcome)


def _change_consumers(outcome: _Outcome) -> None:
    for name in paced(outcome.staged, outcome.changed):
        if more := _count_consumers(outcome.after(name)) - _count_consumers(outcome.before(name)):
            outcome.add(b"xgroup-createconsumer" if more > 0 else b"xgroup-delconsumer", name)


def _count(value: bytes | Collection | None) -> int:
    return value.count if isinstance(value, Collection) else 0


def _count_consumers(stream: bytes | Collection | None) -> int:
    assert isinstance(stream, Collection), "a command of a consumer group neither creates nor removes its stream"
    return stream.find(bytes([CONSUMER[0] + 1]))[0] - stream.find(CONSUMER)[0]


_Rule = Callable[[_Outcome], None]

#: These commands have an event of their own name.
_EDITS = b"""
    append hdel hincrby hincrbyfloat hset incrby incrbyfloat linsert lpop lpush lrem lset pfadd rpop rpush sadd
    setbit setrange spop srem xdel xsetid xtrim zpopmax zpopmin zrem zremrangebylex zremrangebyrank zremrangebyscore
"""
_STORES = b"""
    expire geosearchstore persist sdiffstore sinterstore sunionstore zdiffstore zinterstore zrangestore zunionstore
"""
_OTHERS: dict[bytes, _Rule] = {
    b"del getdel unlink": partial(_store, b""),
    b"expireat pexpire pexpireat": partial(_store, b"expire"),
    b"rename renamenx": partial(_transfer, b"rename_from", b"rename_to"),
    b"move": partial(_transfer, b"move_from", b"move_to"),
    b"copy": partial(_transfer, b"", b"copy_to"),
    b"restore restore-asking": partial(_transfer, b"", b"restore"),
    b"set": _set,
    b"mset msetnx": _mset,
    b"getex": _getex,
    b"bitop getset setnx": partial(_store, b"set"),
    b"psetex setex": partial(_store, b"set expire"),
    b"decr decrby incr": partial(_edit, b"incrby"),
    b"bitfield": partial(_edit, b"setbit"),
    b"pfmerge": partial(_edit, b"pfadd"),
    b"hmset hsetnx": partial(_edit, b"hset"),
    b"hexpire hexpireat hpexpire hpexpireat": partial(_expire_fields, b"hexpire"),
    b"hpersist": partial(_expire_fields, b"hpersist"),
    b"lpushx": partial(_edit, b"lpush"),
    b"rpushx": partial(_edit, b"rpush"),
    b"blpop": partial(_edit, b"lpop"),
    b"brpop": partial(_edit, b"rpop"),
    b"blmpop bzmpop lmpop zmpop": _pop_from_side,
    b"blmove brpoplpush lmove rpoplpush": _move_element,
    b"ltrim": _ltrim,
    b"sort": partial(_store, b"sortstore"),
    b"smove": _smove,
    b"zadd": _zadd,
    b"zincrby": partial(_edit, b"zincr"),
    b"bzpopmin": partial(_edit, b"zpopmin"),
    b"bzpopmax": partial(_edit, b"zpopmax"),
    b"geoadd": partial(_edit, b"zadd"),
    b"georadius georadiusbymember": partial(_store, b"georadiusstore"),
    b"xadd": _xadd,
    b"xgroup": _xgroup,
    b"xautoclaim xclaim xreadgroup": _change_consumers,
}
#: By lower-case command name. Other commands have no events. A script gets those of the commands that it calls.
RULES: dict[bytes, _Rule] = {
    **{name: partial(_edit, name) for name in _EDITS.split()},
    **{name: partial(_store, name) for name in _STORES.split()},
    **{name: rule for names, rule in _OTHERS.items() for name in names.split()},
}


def announce_command(staged: StagedChanges, words: Arguments, reply: Any) -> None:
    """Adds the events of the command that has just run. Call this only if `staged.key_events` is set, and before
    the next savepoint."""
    rule, outcome = RULES.get(words[0].lower()), _Outcome(staged, words, reply)
    # `LTRIM` is the only command that has an event without a change.
    if rule is not None and (outcome.changed or rule is _ltrim):
        rule(outcome)
