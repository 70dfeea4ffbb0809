"""Predicts the lines that the leader's unapplied batches will write, so that the next batch can run on top of them.

A line's version is the log index of its batch. So a batch names the predecessors on which it depends by the versions
that it has read. If a predecessor fails, or another entry changes the key, the version check fails this batch too.
"""

from collections import deque
from collections.abc import Iterable
from itertools import islice

from msgspec import Struct

from mufakat_server.services.cache.replica import CacheReplica
from mufakat_server.services.cache.replicated.commands import KEEP_EXPIRY, KEEP_VALUE, Edit, decode
from mufakat_server.services.cache.replicated.directory import Directories
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.precomputed import Precomputed
from mufakat_server.services.cache.replicated.used_names import PREDICTABLE, written_names

from ..resp.expiry_options import StoredTtl
from ..staging.changes import StagedChanges
from ..staging.drafts import Draft
from .batch import Batch, Job

#: Maximum number of unapplied batches of one origin. Two keep the nodes busy; more would only make them smaller.
BATCHES_MAX = 2
#: While a batch is not applied, the next one needs this share of its requests. Each entry has a fixed cost, and
#: without this rule the first request to arrive would get an entry for itself.
NEXT_BATCH_SHARE = 0.8
#: `stable_keys` examines at most this many unapplied entries, and decodes at most this many bytes of them.
EXAMINED_ENTRIES_MAX, EXAMINED_BYTES_MAX = 200, 256 << 10

_NO_HOLDERS = Directories().empty


class Origin(Struct, eq=False):
    """The requests of one process."""

    node: str
    boot: str
    #: Large requests have their own queue, so that small ones pass them.
    is_large: bool
    ready: deque[Job]
    seen_index: int = 0
    #: The number of its unapplied batches, and of the requests in the newest one.
    batches: int = 0
    newest_requests: int = 0
    #: This many commands each get their own batch, to find out which of them exceed a storage quota.
    singles: int = 0

    @property
    def is_due(self) -> bool:
        """True if its next batch should run now."""
        if not self.batches:
            return bool(self.ready)
        return self.batches < BATCHES_MAX and len(self.ready) >= NEXT_BATCH_SHARE * self.newest_requests


class Appended(Struct):
    index: int
    origin: Origin
    batch: Batch


class Unapplied:
    def __init__(self, node: CacheReplica) -> None:
        self._node = node
        self._store = node.machine.inner.store
        #: Newest first.
        self.batches: deque[Appended] = deque()

    def add(self, appended: Appended, edits: Iterable[Edit]) -> None:
        """Adds the batch that has just run. `edits` are those of its `ConditionalWrite`."""
        staged, precomputed = appended.batch.staged, {}
        for name, _, base, splices in edits:
            line, draft = None if base is None else self.line(staged.now_ms, base), staged.changes[name].value
            assert isinstance(draft, Draft)
            precomputed[name] = Precomputed(None if line is None else line.value, splices, draft.value)
        self._store.precomputed[appended.index] = precomputed
        self.batches.appendleft(appended)
        appended.origin.batches += 1
        appended.origin.newest_requests = len(appended.batch.jobs)

    def remove_oldest(self) -> None:
        oldest = self.batches.pop()
        oldest.origin.batches -= 1
        del self._store.precomputed[oldest.index]

    def clear(self) -> None:
        """Forgets all batches. Their views refer to this object, and that cycle would keep the store in memory."""
        self.batches.clear()
        self._store.precomputed.clear()

    def line(self, time_ms: int, name: str, skipped: int = 0) -> Line | None:
        """Returns the live line of a key after all batches except the `skipped` newest ones."""
        for appended in islice(self.batches, skipped, None):
            skipped += 1
            if name in appended.batch.staged.changes:
                line = self._written(appended.index, appended.batch.staged, name, skipped)
                return line if line is not None and self._store.is_live(line, time_ms) else None
        return self._store.line_at(name, time_ms)

    def _written(self, index: int, staged: StagedChanges, name: str, skipped: int) -> Line | None:
        change = staged.changes[name]
        value, ttl_ms, tags = change.value, change.ttl_ms, change.tags
        before = self.line(staged.now_ms, name, skipped) if value == KEEP_VALUE or ttl_ms == KEEP_EXPIRY else None
        stored = value.value if isinstance(value, Draft) else value
        if value == KEEP_VALUE:
            stored, tags = (None, ()) if before is None else (before.value, before.tags)
        if stored is None:
            return None
        source = ttl_ms.line if isinstance(ttl_ms, StoredTtl) else before if ttl_ms == KEEP_EXPIRY else None
        expires_at, date_ms, is_lock = None, None, False
        if source is not None:
            expires_at, date_ms, is_lock = source.expires_at, source.expiry_date_ms, source.is_lock
        elif ttl_ms is not None and ttl_ms != KEEP_EXPIRY:
            expires_at, date_ms = staged.now_ms + self._store.outages_ms + ttl_ms, staged.wall_ms + ttl_ms
        return Line(name, stored, index, index, expires_at, None, _NO_HOLDERS, tags, date_ms, is_lock)

    def pins(self, name: str) -> bool:
        return any((change := each.batch.staged.changes.get(name)) and change.is_pinned for each in self.batches)

    def stable_keys(self, staged: StagedChanges) -> list[str]:
        """Returns the skipped keys of a batch that no unapplied entry can change, whether it succeeds or fails. Their
        version checks would pass, provided that the batch is the next entry and no large commit is open."""
        written = self._written_names()
        if written is None:
            return []
        unwritten = (name for name in staged.skipped if name not in written and name not in staged.changes)
        return [name for name in unwritten if self._changes_only_by_writes(name)]

    def _changes_only_by_writes(self, name: str) -> bool:
        """Any entry may evict or expire a line before its version checks, including the entry of the batch itself."""
        line = self._store.row(name)
        return line is None or (not line.tags and line.expires_at is None and self._store.is_protected(line))

    def _written_names(self) -> set[str] | None:
        """Returns the keys that the unapplied entries of all protocols write, or None if they are unknown."""
        log = self._node.leader_log
        indexes = range(self._node.applied_index() + 1, log.last_index() + 1)
        if len(indexes) > EXAMINED_ENTRIES_MAX:
            return None
        own, size = {each.index: each.batch.staged.changes for each in self.batches}, 0
        written: set[str] = set()
        for index in indexes:
            if index in own:
                written.update(own[index])
            elif (data := log.command_at(index)) is not None:
                size += len(data)
                if size > EXAMINED_BYTES_MAX or type(command := decode(data)) not in PREDICTABLE:
                    return None
                written.update(written_names(command))
        return written
