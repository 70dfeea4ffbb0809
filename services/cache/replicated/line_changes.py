"""Changes the lines of the store. A line is a key with its value.

Every change of a line's value or holders goes through `write`, `touch` or `drop`. They update the indexes, emit a
`Transition` event, and count the cost against the entry's budget.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from mufakat_server.common.structures.large_dict import PART_MASK
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import REMOVALS_SINCE

from .line import Line, Transition, Written
from .store import BARRIER_TOPIC, LEASE_ENDED_TOPIC, LEASE_EXPIRED_TOPIC, TRANSITION_TOPIC, LineStore
from .tables.deadlines import sweep_time_ms

#: Work budget of one entry, in *line changes* of about 4 us each. Sweeping stops after `SWEEP_LINE_CHANGES_MAX`, and
#: eviction after `LINE_CHANGES_MAX`. The command's own writes count, too, but are never cut short.
#: Before log version 8 (the version of the log format), there is no budget.
SWEEP_LINE_CHANGES_MAX, LINE_CHANGES_MAX = 1_000, 2_500
#: Adding or removing 2 tags costs one line change. 8 tags cost one *work unit*. Work units are counted separately and
#: are not part of the budget. They tell the node when to yield to the event loop or take a snapshot.
TAGS_PER_LINE_CHANGE, TAGS_PER_WORK = 2, 8


def live(store: LineStore, context: ApplyContext, key: str) -> Line | None:
    """Returns the line of `key`, or None. A dead line is removed and gives None."""
    line = store.lines.parts[hash(key) & PART_MASK].get(key) or store.pinned.get(key)
    if line is None:
        return None
    is_expired = line.expires_at is not None and not store.is_live(line, store.time_ms)
    if is_expired or (line.tags and store.tags.is_dead(line)):
        drop_dead(store, context, line)
        return None
    return line


def write(store: LineStore, context: ApplyContext, written: Iterable[Written], node: str | None) -> None:
    """Stores these lines, and gives `node` the MESI state M (modified) of each. With None, they have no holder.
    The sharers then fill each line that has a holder."""
    lines, index, time_ms = store.lines, context.index, context.time_ms
    # A write makes `node` the only holder, whatever the holders were.
    after = store.directories.empty if node is None else store.directories.empty.after_write(node)
    sharers, length_before = store.sharers, lines.length
    shared = after.shared_with(sharers.nodes) if sharers.nodes else after
    transitions, fills = [], []
    for new in written:
        key, tags, expires_at, sweep_at = new.key, new.tags, new.expires_at, None
        old = lines.parts[hash(key) & PART_MASK].get(key) or lines.pinned.get(key)
        if old is None:
            before, version_before = store.directories.empty, 0
            store.keys.add(key)
            store.by_checksum.add(key)
            store.net_added += 1
        else:
            # Hot path: most lines need no call.
            before = old.stored_directory if old.touched >= sharers.last_entered else sharers.directory_of(old)
            version_before = old.version
            before.lines -= 1
            if old.expires_at is not None or old.tags:
                _unindex(store, old)
        if expires_at is not None:
            sweep_at = sweep_time_ms(time_ms + store.outages_ms, expires_at + store.outages_ms)
            expires_at += 0 if new.is_lock else store.outages_ms
            store.deadlines.add(key, sweep_at, index)
        if tags:
            tags = store.tags.add(index, key, tags)
            _spend_on_tags(store, context, tags)
        line = Line(
            key,
            new.value,
            index,
            index,
            expires_at,
            sweep_at,
            shared,
            tags,
            new.date_ms,
            new.is_lock,
            new.category,
        )
        lines.put(line, old)
        shared.lines += 1
        transitions.append(Transition(key, "write", version_before, index, before, after, index, time_ms))
        if shared is not after:
            fills.append(Transition(key, "fill", index, index, after, shared, index, time_ms))
        if key in store.fill_leases.by_key:
            _emit(store, context, transitions)
            transitions = []
            end_lease(store, context, key)
    if transitions:
        _emit(store, context, transitions)
    if fills:
        context.events.append((TRANSITION_TOPIC, fills))
    if sharers.nodes and lines.length > length_before:
        # A sharer reports a new key as missing until it has applied this entry.
        context.events.append((BARRIER_TOPIC, (index, sharers.nodes)))


def touch(store: LineStore, context: ApplyContext, line: Line, node: str | None) -> Line:
    """Makes the line the most recently used one, and `node` a holder unless it is None. Returns the updated line."""
    recent, key, version, before = line, line.key, line.version, store.sharers.directory_of(line)
    after = before if node is None else before.after_fill(node)
    line = replace(line, touched=context.index, stored_directory=after)
    store.lines.put(line, recent)
    if after is not before:
        before.lines -= 1
        after.lines += 1
        _emit(
            store, context, [Transition(key, "fill", version, version, before, after, context.index, context.time_ms)]
        )
    return line


def drop(store: LineStore, context: ApplyContext, line: Line, cause: str) -> None:
    """Removes the line from the store. Its MESI state becomes I (invalid) at every node."""
    key, before, after = line.key, store.sharers.directory_of(line), store.directories.empty
    store.keys.remove(key)
    store.by_checksum.remove(key)
    store.lines.remove(line)
    before.lines -= 1
    if line.expires_at is not None or line.tags:
        _unindex(store, line)
        _spend_on_tags(store, context, line.tags)
    if context.version >= REMOVALS_SINCE:
        store.removals.add(key, line.version)
    _emit(store, context, [Transition(key, cause, line.version, 0, before, after, context.index, context.time_ms)])


def drop_dead(store: LineStore, context: ApplyContext, line: Line) -> None:
    if line.tags and store.tags.is_dead(line):
        drop(store, context, line, "invalidate")
    else:
        store.expired += 1
        drop(store, context, line, "expire")


def _unindex(store: LineStore, line: Line) -> None:
    """Removes the line from the indexes of deadlines and tags."""
    if line.sweep_at is not None:
        store.deadlines.remove(line.key, line.sweep_at, line.version)
    elif line.expires_at is not None:
        store.late_locks.remove((line.expires_at, line.key))
    if line.tags:
        store.tags.remove(line)


def end_lease(store: LineStore, context: ApplyContext, key: str) -> None:
    if (lease := store.fill_leases.end(key)) is not None:
        if lease.expires_at <= context.time_ms:
            context.events.append((LEASE_EXPIRED_TOPIC, lease.token))
        context.events.append((LEASE_ENDED_TOPIC, key))


def _emit(store: LineStore, context: ApplyContext, transitions: list[Transition]) -> None:
    """Adds the transitions to `context.events`, which may keep the list, and counts their cost."""
    context.work += len(transitions)
    store.line_changes_left -= len(transitions)
    events = context.events
    if events and events[-1][0] is TRANSITION_TOPIC:
        events[-1][1].extend(transitions)
    else:
        events.append((TRANSITION_TOPIC, transitions))


def _spend_on_tags(store: LineStore, context: ApplyContext, tags: tuple[str, ...]) -> None:
    context.work += len(tags) // TAGS_PER_WORK
    store.line_changes_left -= len(tags) // TAGS_PER_LINE_CHANGE
