"""Applies a `Commit`: checks the versions of the keys that were read, and changes several lines atomically."""

from collections.abc import Callable, Iterable, Mapping
from operator import itemgetter
from sys import intern
from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.cache.replicated.admitting import AdmittingStore
from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.cache.replicated.commands import (
    DRAINING,
    KEEP_EXPIRY,
    KEEP_VALUE,
    MOVED,
    TRANSIENT,
    Change,
    Commit,
    Edit,
    SetClocks,
    StagePart,
)
from mufakat_server.services.cache.replicated.directory import I, M
from mufakat_server.services.cache.replicated.kept_replies import REPLIED_TOPIC, Replied
from mufakat_server.services.cache.replicated.key_tags import KEY_TAGS_SINCE, key_tag
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.open_commit import Removed, Written
from mufakat_server.services.cache.replicated.policies import (
    CLAIMED,
    CLAIMED_BYTES_MAX,
    LOCK,
    PERMANENT,
    PLAIN,
    basic_category,
)
from mufakat_server.services.cache.replicated.removals import REMOVALS_SINCE, TRANSIENT_TOPIC
from mufakat_server.services.cache.replicated.subscriptions import MESSAGES_TOPIC

#: Event topic: `(log index, result)` of a commit that had no effect.
FAILED_TOPIC = "cache.commit_failed"
#: Event topic: `(index, nodes that may have cached lines)`. The response to this entry must wait for these nodes.
BARRIER_TOPIC = "cache.barrier"

#: The log version from which a line without an expiry can be pinned.
PINNED_FOREVER_SINCE = 8
#: The cost of a splice (an edit of a Redis collection): `SPLICE_WORK`, plus 1 per `ELEMENTS_PER_WORK` elements.
SPLICE_WORK, ELEMENTS_PER_WORK = 2, 32


class CommitStore(AdmittingStore):
    def _commit_once(self, context: ApplyContext, command: Commit) -> dict[str, Any]:
        kept = self._last_commits.find(command.sender, command.number) if command.sender else None
        if kept is not None:
            return kept
        for text in command.scripts:
            self.scripts.load(text)
        answer = self._conflict(context, command) or self._commit(context, command)
        if command.sender:
            # The proposing node needs this time to check whether a written key expired before the result reached it.
            answer["time_ms"] = context.time_ms
            # Store the result for retries. A retry writes nothing, so its result has no `state`.
            kept = {name: value for name, value in answer.items() if name not in ("state", "found")}
            self._last_commits.keep(command.sender, command.number, kept)
        return answer if answer["ok"] else self._failed(context, answer)

    def _failed(self, context: ApplyContext, answer: dict[str, Any]) -> dict[str, Any]:
        context.events.append((FAILED_TOPIC, (context.index, answer)))
        return answer

    def _conflict(self, context: ApplyContext, command: Commit) -> dict[str, Any] | None:
        """Returns the rejection of a commit whose reads are outdated, or None."""
        context.spend(len(command.versions))
        for key, version in sorted(command.versions):
            line = self._live(context, key)
            if version != version_of(line):
                return mismatch(key, line)
            if command.absent_since and line is None and self.may_have_existed(key, command.absent_since):
                return mismatch(key, line)
        if command.subscriptions is not None and command.subscriptions != self.subscriptions.version:
            return mismatch("", None)
        for key, index in command.missing:
            if self.may_have_existed(key, index):
                return mismatch(key, None)
        return None

    def may_have_existed(self, key: str, after_index: int) -> bool:
        """Returns whether a missing key may have been written after this log index."""
        return self._removals.may_have_existed(key, after_index)

    def _commit(self, context: ApplyContext, command: Commit) -> dict[str, Any]:
        rows = {key: self._live(context, key) for key, *_ in command.changes}
        edited = {}
        for edit in command.edits:
            base = None if edit[2] is None else self._live(context, edit[2])
            edited[edit[0]] = apply_edit(context, edit, None if base is None else base.value)
        written, removed = self._resolve(context, command, rows, edited, self.line, self._time_ms)
        refusal = self._refusal(context, rows, written, DRAINING if command.uses_reserve else command.purpose)
        if refusal is not None:
            return refusal
        invalidated = self._store(context, command.node, written, removed)
        if command.messages:
            context.spend(len(command.messages))
            context.events.append((MESSAGES_TOPIC, command.messages))
        if command.replies:
            replied = Replied(context.index, context.time_ms, (command.replies,))
            self.replies.add(command.node, replied, command.seen_index)
            context.events.append((REPLIED_TOPIC, (command.node, replied, tuple(rows))))
        found = [rows[key] is not None or key in invalidated for key, *_ in command.changes]
        return {"ok": True, "version": context.index, "state": M if written else I, "found": found}

    def _resolve(
        self,
        context: ApplyContext,
        command: Commit | StagePart,
        rows: Mapping[str, Line | None],
        edited: Mapping[str, Collection],
        find: Callable[[str], Line | None],
        time_ms: int,
    ) -> tuple[list[Written], list[Removed]]:
        """Returns what the changes write and remove, sorted by key. `rows` has the current lines of their keys."""
        sources, claimed = dict(command.copied_expiries), set(command.claimed)
        written, removed = [], []
        for change in sorted(command.changes, key=itemgetter(0)):
            key = change[0]
            source = find(sources[key]) if key in sources else None
            each = self._changed(
                context, change, rows[key], edited.get(key), source, time_ms, command.wall_ms, key in claimed
            )
            if each is not None:
                written.append(each)
            elif change[1] is None:
                removed.append(Removed(key, change[2]))
        return written, removed

    def _store(self, context: ApplyContext, node: str, written: list[Written], removed: list[Removed]) -> set[str]:
        """Changes the lines. Both lists are sorted by key. Returns the keys whose key tag had live lines."""
        invalidated: set[str] = set()
        if self._tags.may_have_key_tags or self._fill_leases.announced:
            deleted = [each.key for each in removed]
            invalidated = self._invalidate_key_tags(context, [each.key for each in written], deleted)
        for gone in removed:
            self._remove(context, gone.key, self._row(gone.key), "move" if gone.how == MOVED else "delete")
            if gone.how in (TRANSIENT, MOVED) and context.version >= REMOVALS_SINCE:
                self._removals.add(gone.key, context.index)
                context.events.append((TRANSIENT_TOPIC, gone.key))
        for each in written:
            self._write(context, self._row(each.key), each, node)
        if self._is_over():
            self._make_room(context)
        return invalidated

    def _changed(
        self,
        context: ApplyContext,
        change: Change,
        line: Line | None,
        edited: Collection | None,
        source: Line | None,
        time_ms: int,
        wall_ms: int,
        is_claimed: bool,
    ) -> Written | None:
        """Returns the fields of the line that replaces `line`, or None if the change writes nothing. `source` is the
        line whose expiry the change copies, if any."""
        key, given, ttl_ms, tags, is_pinned = change
        value = given if edited is None else edited
        if value is None or (value == KEEP_VALUE and line is None):
            return None
        if line is not None and value == KEEP_VALUE:
            value, tags, is_pinned = line.value, line.tags, False
        is_claimed = is_claimed and len(value) <= CLAIMED_BYTES_MAX
        is_claimed = is_claimed or (line is not None and line.category == CLAIMED and line.value == value)
        source = line if ttl_ms == KEEP_EXPIRY else source
        expires_at, date_ms, is_lock = None, None, False
        if source is not None:
            (expires_at, date_ms), is_lock = self._expiry_of(source), source.is_lock
        elif ttl_ms is not None and ttl_ms != KEEP_EXPIRY:
            expires_at, date_ms = time_ms + ttl_ms, wall_ms + ttl_ms if wall_ms else None
            is_pinned = is_pinned or (is_claimed and self._takes_claims_as_locks())
            # A holder extends its lock with the same token. A session is also created with `NX`, but then changes.
            is_lock = is_pinned or (line is not None and line.is_lock and line.value == value)
        if expires_at is not None:
            is_pinned = is_pinned or key in self._pinned
        elif context.version < PINNED_FOREVER_SINCE:
            is_pinned = False
        elif line is not None and line.expires_at is None and isinstance(line.value, bytes):
            is_pinned = is_pinned or key in self._pinned
        if isinstance(value, Collection):
            # Some libraries keep the holders of a lock in a hash.
            before = source or line
            is_claimed = is_claimed or (before is not None and before.category == LOCK and not before.is_lock)
            category = basic_category(expires_at, is_pinned=True, is_lock=is_claimed)
            return Written(key, value, tuple(tags), expires_at, date_ms, category, False)
        # Older snapshots cannot tell a lock from another pinned string that expires, such as a job queue's counter.
        is_lock = is_pinned and expires_at is not None and (is_lock or context.version < SetClocks.SINCE)
        category = basic_category(expires_at, is_pinned=is_pinned, is_lock=is_lock)
        if category == PLAIN and wall_ms:
            category = CLAIMED if is_claimed else PERMANENT
        return Written(key, value, tuple(tags), expires_at, date_ms, category, is_lock)

    def _expiry_of(self, line: Line) -> tuple[int | None, int | None]:
        """Returns the line's expiry in cluster time and as a date."""
        return (None, None) if line.expires_at is None else (self.deadline_of(line), line.expiry_date_ms)

    def _remove(self, context: ApplyContext, key: str, line: Line | None, cause: str = "delete") -> None:
        self._end_lease(context, key)
        if line is not None:
            self._drop(context, line, cause)

    def _invalidate_key_tags(
        self, context: ApplyContext, written: Iterable[str] = (), deleted: Iterable[str] = ()
    ) -> set[str]:
        """Invalidates the key tags of these keys, and returns the keys whose tag had live lines.

        Call this before the entry's first write. `Tags` treats a line with the entry's index as newer than the
        invalidation. The call frees dead lines, so read the lines of the keys again afterwards.
        """
        if context.version < KEY_TAGS_SINCE:
            return set()
        keys = {key_tag(key): key for key in deleted}
        # Only a deletion rejects a running computation. A write may come from that computation itself.
        for tag in keys:
            if tag in self._fill_leases.announced:
                self._fill_leases.on_invalidated(tag, context.index)
        keys.update({key_tag(key): key for key in written})
        tags = [tag for tag in keys if self._tags.keys_of(tag)]
        if not tags:
            return set()
        context.spend(len(tags))
        self._steps_left -= len(tags)
        counts = self._invalidate_lines(context, tags, exact=True)
        return {keys[tag] for tag, count in zip(tags, counts, strict=True) if count}

    def _await_holders(self, context: ApplyContext) -> None:
        """Delays the responses from this entry on, until every node that may cache a line has applied it."""
        holders = {node for each in self._directories if each.lines for node, _ in each.holders}
        context.events.append((BARRIER_TOPIC, (context.index, tuple(sorted(holders)))))


def apply_edit(context: ApplyContext, edit: Edit, base: bytes | Collection | None) -> Collection:
    """Returns the collection that the edit produces from the value `base`."""
    _, kind, _, splices = edit
    edited = Collection(intern(kind), base.root) if isinstance(base, Collection) else Collection(intern(kind))
    for splice in splices:
        context.work += SPLICE_WORK + len(splice[2]) // ELEMENTS_PER_WORK
        edited = edited.splice(*splice)
    return edited


def version_of(line: Line | None) -> int:
    """Returns the version to compare with `if_version`, which is 0 for a missing key."""
    return 0 if line is None else line.version


def mismatch(key: str, line: Line | None) -> dict[str, Any]:
    return {"ok": False, "reason": "version_mismatch", "key": key, "version": version_of(line)}
