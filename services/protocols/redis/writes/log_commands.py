"""Converts the changes of a batch to log commands: one `ConditionalWrite`, or the parts of a large commit."""

from collections.abc import Iterable, Iterator
from typing import Any

from mufakat_server.common.wire import pack_known
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.admission import Growth
from mufakat_server.services.cache.replicated.collection import Splice, size_of
from mufakat_server.services.cache.replicated.commands import (
    CONTINUED,
    KEEP_VALUE,
    Change,
    ConditionalWrite,
    Edit,
    StagePart,
)
from mufakat_server.services.cache.replicated.large_commits import add_expected_growth, expected_refusal
from mufakat_server.services.cache.replicated.results import WriteResult
from mufakat_server.services.cache.replicated.store import LineStore

from ..resp.expiry_options import StoredTtl
from ..staging.changes import StagedChanges
from ..staging.drafts import Draft
from ..staging.pacing import chunks
from ..staging.types import StagedChange
from .batch import Batch

#: The weight of a part is its size plus these amounts for the work of applying it. A part takes about 10 ms.
PART_WEIGHT = 512 << 10
VERSION_WEIGHT, CHANGE_WEIGHT, SPLICE_WEIGHT, ELEMENT_WEIGHT = 100, 400, 500, 40
#: The steps of about 0.1 us for measuring one change.
GROWTH_STEPS = 40


def conditional_write_of(
    batch: Batch, node: str, boot: str, seen_index: int, unchecked: Iterable[str]
) -> ConditionalWrite:
    """Returns the write of a batch. It does not check the versions of the keys in `unchecked`."""
    staged, versions = batch.staged, dict(batch.versions())
    for name in unchecked:
        versions.pop(name, None)
    changes, drafts, copied_expiries, claimed = _fields_of(staged.changes.items())
    return ConditionalWrite(
        tuple(versions.items()),
        tuple(changes),
        node,
        scripts=tuple(staged.loaded.values()),
        edits=tuple([draft.edit(name) for name, draft in drafts]),
        messages=tuple(staged.messages),
        missing=tuple(batch.missing),
        wall_ms=staged.wall_ms,
        copied_expiries=tuple(copied_expiries),
        replies=pack_known((boot, batch.replies)),
        seen_index=seen_index,
        purpose=staged.purpose,
        claimed=tuple(claimed),
    )


def _fields_of(
    items: Iterable[tuple[str, StagedChange]],
) -> tuple[list[Change], list[tuple[str, Draft]], list[tuple[str, str]], list[str]]:
    """Returns the `changes` of a write, the drafts for its `edits`, its `copied_expiries` and its `claimed`."""
    changes: list[Change] = []
    drafts, copied_expiries, claimed = [], [], []
    for name, change in items:
        value, ttl_ms = change.value, change.ttl_ms
        if change.is_claim:
            claimed.append(name)
        if type(ttl_ms) is StoredTtl:
            copied_expiries.append((name, ttl_ms.line.key))
        if value is None:
            changes.append((name, None, change.removal, (), False))
            continue
        if not isinstance(value, bytes):
            drafts.append((name, value))
            value = KEEP_VALUE
        # The encoder accepts only plain integers.
        changes.append((name, value, ttl_ms and int(ttl_ms), change.tags, change.is_pinned))
    return changes, drafts, copied_expiries, claimed


def refusal_of(staged: StagedChanges, store: LineStore) -> WriteResult | None:
    """Returns the result with which a full cache would reject a long run's changes, or None. The run may pause.

    Staged parts count against no limit, and a snapshot has a full copy of each collection in them. So the leader
    logs no part of a commit that cannot fit.
    """
    growth, context = Growth(), ApplyContext(0, staged.now_ms, version=replica_of(staged.context).machine.version)
    for items in chunks(staged, staged.changes.items()):
        staged.spend(GROWTH_STEPS * len(items))
        changes, drafts, copied_expiries, claimed = _fields_of(items)
        part = StagePart(
            changes=(*changes,), wall_ms=staged.wall_ms, copied_expiries=(*copied_expiries,), claimed=(*claimed,)
        )
        add_expected_growth(store, growth, part, {name: draft.value for name, draft in drafts}, context)
    return expected_refusal(store, growth, staged.purpose, context.version) if any(growth.written.lines) else None


def parts_of(batch: Batch, boot: str) -> Iterator[StagePart]:
    """Yields the parts of a long run's large commit. Call this within that run, because it may pause."""
    part = _Part(batch.staged.wall_ms)
    for _ in part.fill(batch):
        if part.weight >= PART_WEIGHT:
            yield part.take()
    yield part.take(pack_known((boot, batch.replies)))
    yield from (StagePart(replies=piece) for piece in batch.pieces)


class _Part:
    """The part that is being filled."""

    def __init__(self, wall_ms: int) -> None:
        self._wall_ms = wall_ms
        self._fields: dict[str, Any] = {}
        self.weight = 0

    def take(self, replies: bytes = b"") -> StagePart:
        fields, self._fields, self.weight = self._fields, {}, 0
        return StagePart(**fields, wall_ms=self._wall_ms, replies=replies)

    def _add(self, field: str, item: object, weight: int) -> None:
        self._fields.setdefault(field, []).append(item)
        self.weight += weight

    def fill(self, batch: Batch) -> Iterator[None]:
        """Adds the effects of the batch. Yields wherever a part may end."""
        staged = batch.staged
        for item in batch.versions() if staged.changes else ():
            self._add("versions", item, VERSION_WEIGHT + len(item[0]))
            yield
        for name, change in staged.changes.items():
            (each,), drafts, copied_expiries, claimed = _fields_of([(name, change)])
            for _, draft in drafts:
                yield from self._add_edit(draft.edit(name, staged.spend))
            for copied in copied_expiries:
                self._add("copied_expiries", copied, len(copied[1]))
            if claimed:
                self._add("claimed", name, len(name))
            self._add("changes", each, CHANGE_WEIGHT * (1 + len(change.tags)) + len(name) + len(each[1] or b""))
            yield
        for message in staged.messages:
            self._add("messages", message, ELEMENT_WEIGHT + len(message[1]) + len(message[2]))
            yield
        for text in staged.loaded.values():
            self._add("scripts", text, len(text or b""))
            yield

    def _add_edit(self, edit: Edit) -> Iterator[None]:
        name, kind, base, splices = edit
        added: list[Splice] = []
        self._add("edits", (name, kind, base, added), len(name) + len(base or ""))
        for whole in splices:
            for splice, weight in _split(whole):
                if self.weight >= PART_WEIGHT:
                    yield
                    added = []
                    self._add("edits", (name, kind, CONTINUED, added), len(name))
                added.append(splice)
                self.weight += weight


def _split(splice: Splice) -> Iterator[tuple[Splice, int]]:
    """Yields splices with the same effect that each fit into a part or have one element, with their weights."""
    start, stop, keys, values = splice
    weight, half = SPLICE_WEIGHT + ELEMENT_WEIGHT * len(keys), len(keys) // 2
    if weight <= PART_WEIGHT:
        weight += size_of(keys, values)
    if weight <= PART_WEIGHT or not half:
        yield splice, weight
    else:
        yield from _split((start, stop, keys[:half], values[:half]))
        yield from _split((start + half, start + half, keys[half:], values[half:]))
