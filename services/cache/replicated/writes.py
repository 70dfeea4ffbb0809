"""Applies the simple writes of the JSON interfaces: `Put`, `PutMany`, `Incr`, `EditLine` and `Delete`."""

import re
from operator import itemgetter

from mufakat_server.raft.state_machine import ApplyContext

from . import eviction, line_changes
from .commands import KEEP_EXPIRY, Delete, EditLine, Incr, Put, PutMany
from .conditional_writes import mismatch, version_of
from .directory import I, M
from .eviction_policies import (
    COPY,
    EXPIRING,
    EXPIRING_COPY,
    LOCK,
    PERMANENT,
    PERMANENT_CATEGORIES,
    PLAIN,
    WITH_EXPIRY,
    WITHOUT_EXPIRY,
    lock_category,
)
from .expiry_and_invalidation import invalidate_key_tags
from .line import Line, Written
from .results import DeleteResult, IncrResult, WriteResult, rejected
from .store import LineStore

#: Range of the integers that `Incr` supports.
INTEGER_MIN = -(2**63)
INTEGER_MAX = 2**63 - 1

#: The category of a written value, by whether it is a copy and whether it expires.
_CATEGORIES = ((PLAIN, EXPIRING), (COPY, EXPIRING_COPY))
_NOT_EDITABLE = "The key has a Redis collection or a bitmap; change it through the Redis port."
_INTEGER = re.compile(rb"-?(0|[1-9][0-9]{0,18})")


def put(store: LineStore, context: ApplyContext, command: Put) -> WriteResult:
    line = line_changes.live(store, context, command.key)
    tags = tuple(command.tags)
    if command.lease is not None and not _may_fill(store, context, command.key, command.lease, tags):
        return _lease_lost(command.key, line)
    if command.if_version is not None and command.if_version != version_of(line):
        return mismatch(command.key, line)
    expires_at = None if command.ttl_ms is None else store.time_ms + command.ttl_ms
    category = _CATEGORIES[command.is_copy][expires_at is not None]
    written = Written(command.key, command.value, tags, expires_at, None, category, False)
    if refusal := eviction.refusal(store, context, (command.key,), (written,)):
        return refusal
    # A fill only caches existing data, so the values that depend on the key stay valid.
    if command.lease is None:
        invalidate_key_tags(store, context, [command.key])
    line_changes.write(store, context, (written,), command.node if command.keep_copy else None)
    if eviction.is_over(store):
        eviction.make_room(store, context)
    return {"ok": True, "version": context.index, "state": M if command.keep_copy else I}


def put_many(store: LineStore, context: ApplyContext, command: PutMany) -> WriteResult:
    items = sorted(command.items, key=itemgetter(0))
    copies = {command.items[position][0] for position in command.copies} if command.copies else ()
    written = []
    for item in items:
        line = line_changes.live(store, context, item[0])
        if item[3] is not None and item[3] != version_of(line):
            return mismatch(item[0], line)
        tags = tuple(item[4]) if len(item) > 4 else ()
        expires_at = None if item[2] is None else store.time_ms + item[2]
        category = _CATEGORIES[item[0] in copies][expires_at is not None]
        written.append(Written(item[0], item[1], tags, expires_at, None, category, False))
    if refusal := eviction.refusal(store, context, map(itemgetter(0), items), written):
        return refusal
    invalidate_key_tags(store, context, map(itemgetter(0), items))
    line_changes.write(store, context, written, command.node)
    if eviction.is_over(store):
        eviction.make_room(store, context)
    return {"ok": True, "version": context.index, "state": M}


def incr(store: LineStore, context: ApplyContext, command: Incr) -> IncrResult:
    line = line_changes.live(store, context, command.key)
    value = b"0" if line is None else line.value
    if not (isinstance(value, bytes) and _INTEGER.fullmatch(value) and INTEGER_MIN <= int(value) <= INTEGER_MAX):
        return {"ok": False, "reason": "not_an_integer", "key": command.key, "version": version_of(line)}
    number = int(value) + command.by
    if not INTEGER_MIN <= number <= INTEGER_MAX:
        return {"ok": False, "reason": "out_of_range", "key": command.key, "value": int(value)}
    expires_at, date_ms, tags = (None, None, ()) if line is None else (*store.expiry_of(line), line.tags)
    ttl_ms = command.initial_ttl_ms if command.ttl_ms is None and line is None else command.ttl_ms
    if ttl_ms is not None:
        expires_at, date_ms = store.time_ms + ttl_ms, None
    is_permanent = line is not None and line.category in PERMANENT_CATEGORIES
    category = EXPIRING if expires_at is not None else PERMANENT if is_permanent else PLAIN
    written = Written(command.key, b"%d" % number, tags, expires_at, date_ms, category, False)
    if refusal := eviction.refusal(store, context, (command.key,), (written,)):
        return rejected(IncrResult(ok=False), refusal)
    invalidate_key_tags(store, context, [command.key])
    line_changes.write(store, context, (written,), command.node)
    if eviction.is_over(store):
        eviction.make_room(store, context)
    return {"ok": True, "value": number, "version": context.index, "state": M}


def edit(store: LineStore, context: ApplyContext, command: EditLine) -> WriteResult:
    line = line_changes.live(store, context, command.key)
    if line is None or line.version != command.if_version:
        return mismatch(command.key, line)
    if not isinstance(line.value, bytes):
        return {"ok": False, "reason": "bad_request", "detail": _NOT_EDITABLE}
    category, (expires_at, date_ms) = line.category, store.expiry_of(line)
    if command.ttl_ms != KEEP_EXPIRY:
        expires_at, date_ms = None if command.ttl_ms is None else store.time_ms + command.ttl_ms, None
        category = (WITHOUT_EXPIRY if expires_at is None else WITH_EXPIRY).get(category, category)
    value, tags = command.value or line.value, line.tags if command.tags is None else tuple(command.tags)
    if category == LOCK:
        category = lock_category(value, context.version)
    written = Written(command.key, value, tags, expires_at, date_ms, category, category == LOCK)
    if refusal := eviction.refusal(store, context, (command.key,), (written,)):
        return refusal
    invalidate_key_tags(store, context, [command.key])
    line_changes.write(store, context, (written,), command.node)
    if eviction.is_over(store):
        eviction.make_room(store, context)
    return {"ok": True, "version": context.index, "state": M}


def delete(store: LineStore, context: ApplyContext, command: Delete) -> DeleteResult:
    line = line_changes.live(store, context, command.key)
    if command.lease is not None and not _may_fill(store, context, command.key, command.lease, ()):
        return rejected(DeleteResult(ok=False), _lease_lost(command.key, line))
    if command.if_version is not None and command.if_version != version_of(line):
        return rejected(DeleteResult(ok=False), mismatch(command.key, line))
    is_found = line is not None
    if command.lease is None:
        is_found |= bool(invalidate_key_tags(store, context, deleted=[command.key]))
        line = store.row(command.key)
    line_changes.end_lease(store, context, command.key)
    if line is not None:
        line_changes.drop(store, context, line, "delete")
    return {"ok": True, "deleted": is_found}


def _may_fill(store: LineStore, context: ApplyContext, key: str, token: int, tags: tuple[str, ...]) -> bool:
    """Returns whether the fill lease `token` permits a write with these tags.

    If a tag was invalidated since the lease was granted, the computed value may be stale. The lease then ends.
    """
    if store.fill_leases.may_fill(key, token, tags, context.time_ms):
        return True
    if store.lease_token(key) == token:
        line_changes.end_lease(store, context, key)
    return False


def _lease_lost(key: str, line: Line | None) -> WriteResult:
    return {"ok": False, "reason": "lease_lost", "key": key, "version": version_of(line)}
