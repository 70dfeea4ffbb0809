"""Implements the Redis commands that manage consumer groups and their pending entries."""

from itertools import islice
from typing import Any

from mufakat_server.services.cache.replicated.layouts import id_text

from ..datatypes.containers import ReplyRoom
from ..datatypes.streams import (
    ID_MAX,
    Group,
    Pending,
    State,
    Stream,
    entry_of,
    has_consumer,
    id_of,
    interval_of,
    listed,
)
from ..resp.errors import misused_subcommand, syntax_error, text_of
from ..resp.numbers import check_option_count, integer
from ..resp.replies import NO_ARRAY, OK, RedisError
from ..resp.values import whole_number
from ..staging.changes import StagedChanges
from ..staging.pacing import ordered, paced
from ..table import Arguments, data

#: `XAUTOCLAIM` examines at most this number times `COUNT` pending entries.
ATTEMPTS_PER_CLAIM = 10

_XGROUP = {b"CREATE": -5, b"SETID": -5, b"DESTROY": 4, b"CREATECONSUMER": 5, b"DELCONSUMER": 5, b"HELP": 2}


def no_group(key: bytes, name: bytes) -> RedisError:
    return RedisError(f"NOGROUP No such consumer group '{text_of(name)}' for key name '{text_of(key)}'")


def _group(staged: StagedChanges, arguments: Arguments) -> Group:
    _, key, name = arguments[:3]
    group = Stream(staged, key).group(name)
    if group is None:
        raise RedisError(f"NOGROUP No such key '{text_of(key)}' or consumer group '{text_of(name)}'")
    return group


def _group_options(arguments: Arguments, subcommand: bytes) -> tuple[bool, int | None]:
    """Parses the options of `XGROUP`. Returns whether `MKSTREAM` was given, and the value of `ENTRIESREAD`."""
    check_option_count(len(arguments))
    creates, read, rest = False, -1, iter(arguments[5:])
    for word in map(bytes.upper, rest):
        if word == b"MKSTREAM" and subcommand == b"CREATE":
            creates = True
        elif word == b"ENTRIESREAD" and (value := next(rest, None)) is not None:
            read = integer(value)
            if read < -1:
                raise RedisError("ERR value for ENTRIESREAD must be positive or -1")
        else:
            raise misused_subcommand(arguments)
    return creates, None if read < 0 else read


@data("xgroup", -2, (2, 2, 1), writes=True, subcommands=_XGROUP)
def xgroup(staged: StagedChanges, arguments: Arguments) -> Any:
    subcommand = arguments[1].upper()
    if subcommand == b"HELP":
        return [name.decode() for name in _XGROUP]
    creates, read = _group_options(arguments, subcommand)
    stream, name = Stream(staged, arguments[2]), arguments[3]
    if not stream.count and not creates:
        raise RedisError(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the "
            "MKSTREAM option to create an empty stream automatically."
        )
    group = stream.group(name)
    if subcommand == b"DESTROY":
        if group is not None:
            group.destroy()
        return int(group is not None)
    if group is None and subcommand != b"CREATE":
        raise no_group(stream.key, name)
    if group is not None and subcommand == b"DELCONSUMER":
        return group.forget(arguments[4])
    if group is not None and subcommand == b"CREATECONSUMER":
        if is_new := not has_consumer(stream.value, name, arguments[4]):
            group.touch(arguments[4])
        return int(is_new)
    last_id = stream.state.last_id if arguments[4] == b"$" else id_of(arguments[4], is_bound=subcommand == b"SETID")
    if group is not None and subcommand == b"CREATE":
        raise RedisError("BUSYGROUP Consumer Group name already exists")
    if not stream.count:
        stream.save(State())
    Group(stream, name, last_id, read).save()
    return OK


@data("xack", -4, writes=True)
def xack(staged: StagedChanges, arguments: Arguments) -> Any:
    group = Stream(staged, arguments[1]).group(arguments[2])
    if group is None:
        return 0
    staged.spend_elements(len(arguments) - 3)
    pending = dict(group.find(ordered(staged, [*map(id_of, paced(staged, arguments[3:]))])))
    group.assign(dict.fromkeys(paced(staged, pending)), pending)
    return len(pending)


@data("xpending", -3)
def xpending(staged: StagedChanges, arguments: Arguments) -> Any:
    if len(arguments) == 3:
        return _summary(_group(staged, arguments))
    if not 6 <= len(arguments) <= 9:
        raise syntax_error()
    has_idle = arguments[3].upper() == b"IDLE"
    idle_ms, rest = integer(arguments[4]) if has_idle else 0, arguments[5 if has_idle else 3 :]
    if len(rest) < 3:
        raise syntax_error()
    count, (first, last) = integer(rest[2]), interval_of(rest[0], rest[1])
    group, consumer = _group(staged, arguments), rest[3] if len(rest) > 3 else None
    pending, now_ms = group.pending(first, last, ID_MAX if idle_ms else count, consumer), staged.wall_ms
    idle = islice((pair for pair in pending if pair[1].idle_ms(now_ms) >= idle_ms), max(0, count))
    return [[text, each.consumer, each.idle_ms(now_ms), each.deliveries] for text, each in listed(staged, idle)]


def _summary(group: Group) -> Any:
    start, stop = group.positions()
    if start == stop:
        return [0, None, None, NO_ARRAY]
    bounds = [id_text(group.stream.ids(at, at + 1)[0]) for at in (start, stop - 1)]
    return [stop - start, *bounds, [[name, b"%d" % n] for name in group.consumers() if (n := group.count(name))]]


class _Claim:
    """Collects the entries that one command gives to a consumer, as far as they fit into the reply."""

    def __init__(self, group: Group, consumer: bytes, ids_only: bool) -> None:
        self._group, self._consumer, self._ids_only = group, consumer, ids_only
        self._staged = group.stream.staged
        self._claimed: list[Any] = []
        self.room = ReplyRoom(self._staged)
        #: The new record of each id. None removes the record of a deleted entry.
        self.changes: dict[int, Pending | None] = {}

    def maybe_add(self, number: int, packed: bytes, delivered_ms: int, deliveries: int) -> bool:
        entry, size = (id_text(number), 0) if self._ids_only else entry_of(self._staged, number, packed)
        if fits := self.room.take(size + self._group.pending_bytes(self._consumer)):
            self.changes[number] = Pending(self._consumer, delivered_ms, deliveries)
            self._claimed.append(entry)
        return fits

    def finish(self, before: dict[int, Pending]) -> list[Any]:
        """Stores the changes, and returns the claimed entries. `before` has the current records."""
        if self._claimed:
            self._staged.intent.drains = True
        self._group.touch(self._consumer, is_active=bool(self._claimed))
        self._group.assign(self.changes, before)
        return self._claimed


def _claim_options(words: Arguments, now_ms: int) -> dict[bytes, int]:
    """Parses the options of `XCLAIM`. Converts the duration `IDLE` to the timestamp `TIME`."""
    check_option_count(len(words))
    given, rest = {}, iter(words)
    for word in rest:
        name = word.upper()
        if name in (b"FORCE", b"JUSTID"):
            given[name] = 1
        elif name not in (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID") or (value := next(rest, None)) is None:
            raise RedisError(f"ERR Unrecognized XCLAIM option '{text_of(word)}'")
        elif name == b"LASTID":
            given[name] = id_of(value)
        else:
            number = integer(value, f"Invalid {name.decode()} option argument for XCLAIM")
            given[b"TIME" if name == b"IDLE" else name] = now_ms - number if name == b"IDLE" else number
    return given


@data("xclaim", -6, writes=True)
def xclaim(staged: StagedChanges, arguments: Arguments) -> Any:
    group, consumer, now_ms = _group(staged, arguments), arguments[3], staged.wall_ms
    idle_ms, numbers = integer(arguments[4], "Invalid min-idle-time argument for XCLAIM"), []
    for word in paced(staged, arguments[5:]):
        try:
            numbers.append(id_of(word))
        except RedisError:
            break
    given = _claim_options(arguments[5 + len(numbers) :], now_ms)
    delivered_ms = given[b"TIME"] if 0 <= given.get(b"TIME", -1) <= now_ms else now_ms
    if given.get(b"LASTID", 0) > group.last_id:
        group.last_id = given[b"LASTID"]
        group.save()
    staged.spend_elements(len(numbers))
    claim, before = _Claim(group, consumer, b"JUSTID" in given), dict(group.find(numbers))
    for number, packed in group.stream.look_up(numbers):
        pending = claim.changes.get(number, before.get(number))
        if packed is None:
            claim.changes[number] = None
        elif b"FORCE" in given if pending is None else pending.idle_ms(now_ms) >= idle_ms:
            deliveries = (1 if pending is None else pending.deliveries) + (b"JUSTID" not in given)
            retries = given.get(b"RETRYCOUNT", -1)
            if not claim.maybe_add(number, packed, delivered_ms, deliveries if retries < 0 else retries):
                break
    return claim.finish(before)


@data("xautoclaim", -6, writes=True)
def xautoclaim(staged: StagedChanges, arguments: Arguments) -> Any:
    idle_ms = integer(arguments[4], "Invalid min-idle-time argument for XAUTOCLAIM")
    first = interval_of(arguments[5], b"+")[0]
    check_option_count(len(arguments))
    count, ids_only, rest = 100, False, iter(arguments[6:])
    for word in map(bytes.upper, rest):
        if word == b"JUSTID":
            ids_only = True
        elif word == b"COUNT" and (value := next(rest, None)) is not None:
            count = whole_number(value) or 0
            if not 0 < count < 1 << 59:
                raise RedisError("ERR COUNT must be > 0")
        else:
            raise syntax_error()
    group, consumer, now_ms = _group(staged, arguments), arguments[3], staged.wall_ms
    claim, before, deleted = _Claim(group, consumer, ids_only), {}, []
    candidates = group.with_entries(group.pending(first, count=ATTEMPTS_PER_CLAIM * count + 1))
    for attempt, (number, pending, packed) in enumerate(candidates):
        if len(claim.changes) == count or attempt == ATTEMPTS_PER_CLAIM * count:
            break
        if packed is None:
            if not claim.room.take(0):
                break
            claim.changes[number], before[number] = None, pending
            deleted.append(id_text(number))
        elif pending.idle_ms(now_ms) >= idle_ms:
            if not claim.maybe_add(number, packed, now_ms, pending.deliveries + (not ids_only)):
                break
            before[number] = pending
    else:
        number = 0
    # The cursor is the first entry that was not handled, or 0 at the end.
    return [id_text(number), claim.finish(before), deleted]
