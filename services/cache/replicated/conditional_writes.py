"""Applies a `ConditionalWrite`: checks the versions of the keys that were read, and changes several lines
atomically."""

from collections.abc import Callable, Container, Mapping
from operator import attrgetter, itemgetter
from sys import intern

from mufakat_server.common.structures.large_dict import PART_MASK
from mufakat_server.raft.events import Topic
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import (
    DECLARED_COPIES_SINCE,
    PINNED_FOREVER_SINCE,
    REMOVALS_SINCE,
)

from . import eviction, line_changes
from .collection import Collection
from .commands import (
    DRAINING,
    KEEP_EXPIRY,
    KEEP_VALUE,
    MESSAGES_TOPIC,
    MOVED,
    TRANSIENT,
    ConditionalWrite,
    Edit,
    SetClocks,
    StagePart,
)
from .directory import I, M
from .eviction_policies import (
    CLAIMED,
    COPY,
    EXPIRING,
    EXPIRING_COPY,
    LOCK,
    LOCK_BYTES_MAX,
    PERMANENT,
    PERMANENT_CATEGORIES,
    PINNED,
    PINNED_CATEGORIES,
    PINNED_EXPIRING,
    PLAIN,
    lock_category,
)
from .expiry_and_invalidation import invalidate_key_tags
from .line import Line, Removed, Written
from .precomputed import Precomputed
from .results import ConditionalWriteResult, WriteResult, rejected
from .store import BARRIER_TOPIC, BarrierEvent, LineStore
from .tables.kept_replies import REPLIED_TOPIC, Replied, RepliedEvent
from .tables.removals import TRANSIENT_TOPIC

FAILED_TOPIC = Topic["FailedEvent"]("cache.commit_failed")
#: `(log index, result)` of a conditional write that had no effect.
FailedEvent = tuple[int, WriteResult]

#: The cost of a splice (an edit of a Redis collection): `SPLICE_WORK`, plus 1 per `ELEMENTS_PER_WORK` elements.
SPLICE_WORK, ELEMENTS_PER_WORK = 1, 32

_KEY = itemgetter(0)
#: The category of a string that replaces such a line depends on that line.
_INHERITED = PINNED_CATEGORIES | {CLAIMED}


def conditional_write(store: LineStore, context: ApplyContext, command: ConditionalWrite) -> ConditionalWriteResult:
    """Applies the write, unless its sender has sent it before."""
    kept = store.sender_results.find(command.sender, command.number) if command.sender else None
    if kept is not None:
        return kept
    for text in command.scripts:
        store.scripts.load(text)
    if conflict := _conflict(store, context, command):
        result = rejected(ConditionalWriteResult(ok=False), conflict)
    else:
        result = _apply_changes(store, context, command)
    if command.sender:
        # The proposing node needs this time to check whether a written key expired before the result reached it.
        result["time_ms"] = context.time_ms
        # Store the result for retries. A retry writes nothing, so its result has no `state`.
        kept = result.copy()
        kept.pop("state", None)
        kept.pop("found", None)
        store.sender_results.keep(command.sender, command.number, kept)
    return result if result["ok"] else failed(context, result)


def failed[WriteResultT: WriteResult](context: ApplyContext, result: WriteResultT) -> WriteResultT:
    """Reports the rejection `result` as an event, and returns it."""
    event: FailedEvent = context.index, result
    context.events.append((FAILED_TOPIC, event))
    return result


def _conflict(store: LineStore, context: ApplyContext, command: ConditionalWrite) -> WriteResult | None:
    """Returns the rejection of a write whose reads are outdated, or None."""
    context.work += len(command.versions)
    # The loops over a write's keys inline `LineStore.row`, and call `live` only for a line that can be dead.
    parts, pinned = store.lines.parts, store.pinned
    for key, version in sorted(command.versions, key=_KEY):
        line = pinned.get(key) or parts[hash(key) & PART_MASK].get(key)
        if line is not None and (line.expires_at is not None or line.tags):
            line = line_changes.live(store, context, key)
        if version != (0 if line is None else line.version):
            return mismatch(key, line)
        if command.absent_since and line is None and store.may_have_existed(key, command.absent_since):
            return mismatch(key, line)
    if command.subscriptions is not None and command.subscriptions != store.subscriptions.version:
        return mismatch("", None)
    for key, index in command.missing:
        if store.may_have_existed(key, index):
            return mismatch(key, None)
    return None


def _apply_changes(store: LineStore, context: ApplyContext, command: ConditionalWrite) -> ConditionalWriteResult:
    parts, pinned, rows, found = store.lines.parts, store.pinned, {}, []
    for change in command.changes:
        key = change[0]
        line = parts[hash(key) & PART_MASK].get(key) or pinned.get(key)
        if line is not None and (line.expires_at is not None or line.tags):
            line = line_changes.live(store, context, key)
        rows[key] = line
        found.append(line is not None)
    edited, known = {}, store.precomputed.get(context.index, {})
    for edit in command.edits:
        key, base = edit[0], None if edit[2] is None else line_changes.live(store, context, edit[2])
        edited[key] = apply_edit(context, edit, None if base is None else base.value, known.get(key))
    copies = {command.changes[position][0] for position in command.copies} if command.copies else ()
    written, removed = resolve(store, context, command, rows, edited, store.line, store.time_ms, copies)
    refusal = eviction.refusal(store, context, rows, written, DRAINING if command.uses_reserve else command.purpose)
    if refusal is not None:
        return rejected(ConditionalWriteResult(ok=False), refusal)
    if invalidated := store_changes(store, context, command.node, written, removed):
        found = [rows[key] is not None or key in invalidated for key, *_ in command.changes]
    if command.messages:
        context.spend(len(command.messages))
        context.events.append((MESSAGES_TOPIC, command.messages))
    if command.replies:
        replied = Replied(context.index, context.time_ms, (command.replies,))
        store.replies.add(command.node, replied, command.seen_index)
        event: RepliedEvent = command.node, replied, tuple(rows)
        context.events.append((REPLIED_TOPIC, event))
    return {"ok": True, "version": context.index, "state": M if written else I, "found": found}


def resolve(
    store: LineStore,
    context: ApplyContext,
    command: ConditionalWrite | StagePart,
    rows: Mapping[str, Line | None],
    edited: Mapping[str, Collection],
    find: Callable[[str], Line | None],
    time_ms: int,
    copies: Container[str] = (),
) -> tuple[list[Written], list[Removed]]:
    """Returns what the changes write and remove, sorted by key. `rows` has the current lines of their keys."""
    sources = dict(command.copied_expiries) if command.copied_expiries else {}
    claimed, wall_ms = {*command.claimed}, command.wall_ms
    written, removed = [], []
    value: bytes | Collection | None
    for key, value, ttl_ms, tags, is_pinned in sorted(command.changes, key=_KEY):
        line = rows[key]
        if key in edited:
            value = edited[key]
        elif value is None:
            removed.append(Removed(key, ttl_ms))
            continue
        elif value == KEEP_VALUE:
            if line is None:
                continue
            value, tags, is_pinned = line.value, line.tags, False
        # The line whose expiry the change takes over.
        source = expires_at = date_ms = None
        if ttl_ms is not None or key in sources:
            source = line if ttl_ms == KEEP_EXPIRY else find(sources[key]) if key in sources else None
            if source is not None and source.expires_at is not None:
                expires_at, date_ms = store.expiry_of(source)
            elif source is None and ttl_ms is not None and ttl_ms != KEEP_EXPIRY:
                expires_at, date_ms = time_ms + ttl_ms, wall_ms + ttl_ms if wall_ms else None
        is_claimed, is_lock = key in claimed and len(value) <= LOCK_BYTES_MAX, False
        if not isinstance(value, bytes):
            category = (
                PINNED if expires_at is None else _expiring_category(context, value, source or line, is_claimed)
            )
        elif key in copies:
            category = COPY if expires_at is None else EXPIRING_COPY
        elif is_pinned or is_claimed or (line is not None and line.category in _INHERITED):
            category = _string_category(store, context, value, line, source, expires_at, is_pinned, is_claimed)
            is_lock = category == LOCK
        else:
            category = PERMANENT if expires_at is None else EXPIRING
        if not wall_ms and category in PERMANENT_CATEGORIES:
            category = PLAIN
        written.append(Written(key, value, tuple(tags) if tags else (), expires_at, date_ms, category, is_lock))
    return written, removed


def store_changes(
    store: LineStore, context: ApplyContext, node: str, written: list[Written], removed: list[Removed]
) -> set[str]:
    """Changes the lines. Both lists are sorted by key. Returns the keys whose key tag had live lines."""
    key_of = attrgetter("key")
    invalidated = invalidate_key_tags(store, context, map(key_of, written), map(key_of, removed))
    for gone in removed:
        key = gone.key
        if key in store.fill_leases.by_key:
            line_changes.end_lease(store, context, key)
        if line := store.pinned.get(key) or store.lines.parts[hash(key) & PART_MASK].get(key):
            line_changes.drop(store, context, line, "move" if gone.how == MOVED else "delete")
        if gone.how in (TRANSIENT, MOVED) and context.version >= REMOVALS_SINCE:
            store.removals.add(key, context.index)
            context.events.append((TRANSIENT_TOPIC, key))
    line_changes.write(store, context, written, node)
    if eviction.is_over(store):
        eviction.make_room(store, context)
    return invalidated


def _string_category(
    store: LineStore,
    context: ApplyContext,
    value: bytes,
    line: Line | None,
    source: Line | None,
    expires_at: int | None,
    is_pinned: bool,
    is_claimed: bool,
) -> int:
    """Returns the category of a Redis client's string that replaces `line`. `source` is the line whose expiry
    the string takes over, if any."""
    is_claimed = is_claimed or (line is not None and line.category == CLAIMED and line.value == value)
    was_pinned = line is not None and line.category in PINNED_CATEGORIES
    if expires_at is None:
        if line is not None and line.expires_at is None and isinstance(line.value, bytes):
            is_pinned = is_pinned or was_pinned
        if is_pinned and context.version >= PINNED_FOREVER_SINCE:
            return PINNED
        return CLAIMED if is_claimed else PERMANENT
    if source is not None:
        is_lock = source.is_lock
    else:
        is_pinned = is_pinned or (is_claimed and eviction.takes_claims_as_locks(store))
        # A holder extends its lock with the same token. A session is also created with `NX`, but then changes.
        is_lock = is_pinned or (line is not None and line.is_lock and line.value == value)
    if not is_pinned and not was_pinned:
        return EXPIRING
    # Older snapshots cannot tell a lock from another pinned string that expires, such as a job queue's counter.
    return lock_category(value, context.version) if is_lock or context.version < SetClocks.SINCE else PINNED_EXPIRING


def await_holders(store: LineStore, context: ApplyContext) -> None:
    """Delays the responses from this entry on, until every node that may cache a line has applied it."""
    holders = {node for each in store.directories if each.lines for node, _ in each.holders}
    event: BarrierEvent = context.index, tuple(sorted({*holders, *store.sharers.nodes}))
    context.events.append((BARRIER_TOPIC, event))


def apply_edit(
    context: ApplyContext, edit: Edit, base: bytes | Collection | None, known: Precomputed | None = None
) -> Collection:
    """Returns the collection that the edit produces from the value `base`."""
    _, kind, _, splices = edit
    for splice in splices:
        context.work += SPLICE_WORK + len(splice[2]) // ELEMENTS_PER_WORK
    if known is not None and known.matches(edit, base):
        return known.result
    edited = Collection(intern(kind), base.root) if isinstance(base, Collection) else Collection(intern(kind))
    return edited.splice_all(splices)


def _expiring_category(context: ApplyContext, value: Collection, before: Line | None, is_claimed: bool) -> int:
    """Returns the category of a collection with an expiry. Some libraries keep the holders of a lock in a hash."""
    was_lock = before is not None and before.category == LOCK and not before.is_lock
    if was_lock and context.version >= DECLARED_COPIES_SINCE:
        # A lock may get any number of holders, but each is as small as a token.
        was_lock = value.size <= LOCK_BYTES_MAX * value.count
    return LOCK if is_claimed or was_lock else PINNED_EXPIRING


def version_of(line: Line | None) -> int:
    """Returns the version to compare with `if_version`, which is 0 for a missing key."""
    return 0 if line is None else line.version


def mismatch(key: str, line: Line | None) -> WriteResult:
    return {"ok": False, "reason": "version_mismatch", "key": key, "version": version_of(line)}
