"""Implements the Redis commands that manage consumer groups and their pending entries."""

from typing import Any

from mufakat_server.services.cache.layouts import id_text
from mufakat_server.services.redis.errors import misused_subcommand, syntax_error, text_of
from mufakat_server.services.redis.numbers import integer
from mufakat_server.services.redis.replies import NO_ARRAY, OK, RedisError
from mufakat_server.services.redis.staging import StagedChanges
from mufakat_server.services.redis.streams import Group, Pending, State, Stream, id_of, interval_of
from mufakat_server.services.redis.table import Arguments, data
from mufakat_server.services.redis.values import whole_number

#: `XAUTOCLAIM` examines at most this number times `COUNT` pending entries.
ATTEMPTS_PER_CLAIM = 10
#: `XPENDING` with `IDLE` examines this many entries at a time.
PENDING_PER_PAGE = 256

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
        if is_new := not group.has(arguments[4]):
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
    pending = group.find([*map(id_of, arguments[3:])])
    group.assign(dict.fromkeys(pending), pending)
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
    rows: list[Any] = []
    step = PENDING_PER_PAGE if idle_ms else count
    while len(rows) < count and (page := group.pending(first, last, step, consumer)):
        for number, each in page.items():
            if (waited_ms := max(0, staged.wall_ms - each.delivered_ms)) >= idle_ms:
                rows.append([id_text(number), each.consumer, waited_ms, each.deliveries])
        first = max(page) + 1
    return rows[: max(0, count)]


def _summary(group: Group) -> Any:
    start, stop = group.positions()
    if start == stop:
        return [0, None, None, NO_ARRAY]
    bounds = [id_text(group.stream.ids(at, at + 1)[0]) for at in (start, stop - 1)]
    return [stop - start, *bounds, [[name, b"%d" % n] for name in group.consumers() if (n := group.count(name))]]


def _claim_options(words: Arguments, now_ms: int) -> dict[bytes, int]:
    """Parses the options of `XCLAIM`. Converts the duration `IDLE` to the timestamp `TIME`."""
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
    for word in arguments[5:]:
        try:
            numbers.append(id_of(word))
        except RedisError:
            break
    given = _claim_options(arguments[5 + len(numbers) :], now_ms)
    delivered_ms = given[b"TIME"] if 0 <= given.get(b"TIME", -1) <= now_ms else now_ms
    if given.get(b"LASTID", 0) > group.last_id:
        group.last_id = given[b"LASTID"]
        group.save()
    before, claimed = group.find(numbers), []
    changes: dict[int, Pending | None] = {}
    for number in numbers:
        entry, pending = group.stream.entry(number), changes.get(number, before.get(number))
        if entry is None:
            changes[number] = None
        elif b"FORCE" in given if pending is None else max(0, now_ms - pending.delivered_ms) >= idle_ms:
            deliveries = (1 if pending is None else pending.deliveries) + (b"JUSTID" not in given)
            retries = given.get(b"RETRYCOUNT", -1)
            changes[number] = Pending(consumer, delivered_ms, deliveries if retries < 0 else retries)
            claimed.append(entry[0] if b"JUSTID" in given else entry)
    return _finish_claim(group, consumer, changes, before, claimed)


def _finish_claim(
    group: Group, consumer: bytes, changes: dict[int, Pending | None], before: dict[int, Pending], claimed: list[Any]
) -> list[Any]:
    group.assign(changes, before)
    if claimed:
        group.stream.staged.consumes = True
        group.touch(consumer)
    return claimed


@data("xautoclaim", -6, writes=True)
def xautoclaim(staged: StagedChanges, arguments: Arguments) -> Any:
    idle_ms = integer(arguments[4], "Invalid min-idle-time argument for XAUTOCLAIM")
    first = interval_of(arguments[5], b"+")[0]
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
    before = group.pending(first, count=ATTEMPTS_PER_CLAIM * count + 1)
    changes: dict[int, Pending | None] = {}
    claimed, cursor = [], 0
    for attempt, (number, pending) in enumerate(before.items()):
        if len(changes) == count or attempt == ATTEMPTS_PER_CLAIM * count:
            cursor = number
            break
        entry = group.stream.entry(number)
        if entry is None:
            changes[number] = None
        elif max(0, now_ms - pending.delivered_ms) >= idle_ms:
            changes[number] = Pending(consumer, now_ms, pending.deliveries + (not ids_only))
            claimed.append(entry[0] if ids_only else entry)
    deleted = [id_text(number) for number, change in changes.items() if change is None]
    return [id_text(cursor), _finish_claim(group, consumer, changes, before, claimed), deleted]
