"""Applies a *large commit*: an atomic change that takes many log entries. At most one is in progress.

    BeginLarge     StagePart ...         DecideLarge          SettleLarge ...
        └─ readers see the old lines ────────┴─ readers see a new line, or wait for it ─┘

Each part checks its versions and computes its new lines beside the store. Until the decision, no line is evicted or
swept, so the command keeps the keys that it saw at its start. The decision is one entry of bounded work. A leader
that finds an undecided commit discards it, and a leader that finds a decided commit completes it.

Other commands run between these entries. The leader holds back those that use the commit's keys
(`services.protocols.redis.writes.reservations`). Atomicity does not depend on that, because `apply` rejects such
commands.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from operator import attrgetter

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import Command

from . import eviction, line_changes
from .admission import Admission, Growth
from .collection import Collection
from .commands import CONTINUED, MESSAGES_TOPIC, BeginLarge, DecideLarge, Message, SettleLarge, StagePart
from .conditional_writes import apply_edit, await_holders, failed, mismatch, resolve, store_changes, version_of
from .large_commit_state import LargeCommitState, Progress
from .line import Removed, Written
from .results import WriteResult
from .room import room_refusal
from .store import LineStore
from .tables.kept_replies import REPLIED_TOPIC, Replied, RepliedEvent
from .tables.key_tags import key_tag
from .used_names import read_names, tag_name, written_names

#: One entry moves at most this many changes into the store, and publishes this many messages.
SETTLED_PER_ENTRY_MAX = 500
#: An entry publishes no further message after this many bytes, so that subscribers can keep up.
PUBLISHED_BYTES_MAX = 1 << 20

RESERVED: WriteResult = {
    "ok": False,
    "reason": "overloaded",
    "detail": "A long command is using this key; try again.",
}
DISCARDED: WriteResult = {"ok": False, "reason": "overloaded", "detail": "The large commit was discarded."}


def must_wait(store: LineStore, command: Command, time_ms: int) -> bool:
    """Returns whether a command at this cluster time would disturb the large commit, or see a part of it."""
    large, read = store.large, read_names(command)
    if large is None:
        return False
    changed = changed_names(store, read, written_names(command), time_ms, with_tags=bool(large.tags))
    return any(map(large.has, changed)) or not store.unsettled.keys().isdisjoint(read)


def changed_names(
    store: LineStore, read: Iterable[str], written: Iterable[str], time_ms: int, *, with_tags: bool
) -> Iterator[str]:
    """Yields the keys and tags that a command changes. A read removes a line that has expired."""
    for name in written:
        yield name
        if with_tags:
            yield tag_name(key_tag(name))
    yield from (name for name in read if (line := store.row(name)) and not store.is_live(line, time_ms))


def add_expected_growth(
    store: LineStore, growth: Growth, part: StagePart, edited: Mapping[str, Collection], context: ApplyContext
) -> None:
    """Adds to `growth` what applying the part would add. `edited` has the results of its edits."""
    find = partial(store.line_at, time_ms=context.time_ms)
    rows = {key: find(key) for key, *_ in part.changes}
    eviction.add_growth(store, growth, rows, resolve(store, context, part, rows, edited, find, context.time_ms)[0])


def expected_refusal(store: LineStore, growth: Growth, purpose: int, version: int) -> WriteResult | None:
    """Returns the result with which a decision would reject this growth now, or None."""
    if rejection := room_refusal(store, growth, purpose):
        return rejection
    # `refusal` records the usage. Only an entry may change that record, because it is replicated.
    admission = Admission(store.lines.usage)
    admission.lowest = dict(store.admission.lowest)
    return admission.refusal(store.policy, store.in_force, growth, purpose, store.tags.live_count, None, version)


def begin_large(store: LineStore, context: ApplyContext, command: BeginLarge) -> WriteResult:
    discard_undecided(store)
    if store.large is not None:
        return failed(context, RESERVED.copy())
    store.set_large(LargeCommitState(Progress(command.node, context.time_ms, store.outages_ms)))
    return {"ok": True}


def stage_part(store: LineStore, context: ApplyContext, command: StagePart) -> WriteResult:
    large = store.large
    if large is None or large.progress.is_decided:
        return failed(context, DISCARDED.copy())
    progress = large.progress
    find = partial(store.line_at, time_ms=progress.time_ms)
    context.spend(len(command.versions) + len(command.changes))
    for key, version in command.versions:
        line = find(key)
        if version != version_of(line):
            discard_undecided(store)
            return failed(context, mismatch(key, line))
        large.names[key] = None
        if line is not None and line.tags:
            large.tags.update(dict.fromkeys(map(tag_name, line.tags)))
    # `live` removes a line that was already dead for the command, and reports its expiry.
    rows = {key: find(key) or line_changes.live(store, context, key) for key, *_ in command.changes}
    edited = {}
    for edit in command.edits:
        key, _, base, _ = edit
        line = None if base is None else find(base)
        value = large.unfinished if base == CONTINUED else None if line is None else line.value
        edited[key] = apply_edit(context, edit, value)
        large.unfinished = Collection("") if key in rows else edited[key]
    written, removed = resolve(store, context, command, rows, edited, find, progress.time_ms)
    eviction.add_growth(store, progress.growth, rows, written)
    progress.parts += 1
    large.changes.update({each.key: each for each in written})
    large.changes.update({each.key: each for each in removed})
    large.tags.update({tag_name(tag): None for each in written for tag in each.tags})
    large.messages += command.messages
    large.replies += [command.replies] if command.replies else []
    for text in command.scripts:
        store.scripts.load(text)
    return {"ok": True}


def decide_large(store: LineStore, context: ApplyContext, command: DecideLarge) -> WriteResult:
    large = store.large
    discard_undecided(store)
    if large is None or large.progress.is_decided or large.progress.parts != command.parts:
        return failed(context, DISCARDED.copy())
    progress = large.progress
    refusal = eviction.growth_refusal(store, progress.growth, command.purpose, context.version)
    if refusal is not None:
        return failed(context, refusal)
    progress.is_decided, progress.seen_index, large.names = True, command.seen_index, {}
    store.set_large(large)
    store.spared_from = context.index
    # No client may see a new line while a node that has not applied this entry can still serve an old one.
    await_holders(store, context)
    return settle_large(store, context, SettleLarge())


def settle_large(store: LineStore, context: ApplyContext, command: SettleLarge) -> WriteResult:
    discard_undecided(store)
    large = store.large
    if large is None:
        return {"ok": True}
    progress = large.progress
    # The messages go first. Otherwise a command that has seen a new line could publish ahead of them.
    messages = _take_messages(large)
    count = 0 if large.messages else min(SETTLED_PER_ENTRY_MAX, len(large.changes))
    changes = [large.changes.popitem()[1] for _ in range(count)]
    changes.sort(key=attrgetter("key"))
    outage_ms = store.outages_ms - progress.outages_ms
    written = [_after_outage(each, outage_ms) for each in changes if isinstance(each, Written)]
    eviction.add_growth(store, progress.growth, [each.key for each in changes], written, -1)
    store_changes(store, context, progress.node, written, [each for each in changes if isinstance(each, Removed)])
    if messages:
        context.spend(len(messages))
        context.events.append((MESSAGES_TOPIC, messages))
    if not large.changes and not large.messages:
        store.set_large(None)
        if large.replies:
            replied = Replied(context.index, progress.time_ms, large.replies)
            store.replies.add(progress.node, replied, progress.seen_index)
            event: RepliedEvent = progress.node, replied, [each.key for each in changes]
            context.events.append((REPLIED_TOPIC, event))
    return {"ok": True}


def discard_undecided(store: LineStore) -> None:
    if store.is_frozen:
        store.set_large(None)


def _after_outage(written: Written, outage_ms: int) -> Written:
    if not outage_ms or written.expires_at is None or written.is_lock:
        return written
    return replace(written, expires_at=written.expires_at - outage_ms)


def _take_messages(large: LargeCommitState) -> list[Message]:
    messages, size = [], 0
    for _ in range(min(SETTLED_PER_ENTRY_MAX, len(large.messages))):
        messages.append(large.messages.popleft())
        size += len(messages[-1][2])
        if size >= PUBLISHED_BYTES_MAX:
            break
    return messages
