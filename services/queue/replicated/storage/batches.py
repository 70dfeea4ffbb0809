"""The table of batches (`batches/DESIGN.md`). It counts the outcomes of their members, and changes no message."""

from array import array
from collections import OrderedDict
from collections.abc import Iterator
from typing import Any, Literal

from msgspec import Struct, field
from msgspec.structs import astuple, replace

from mufakat_server.common.structures.large_dict import NumberDict, TextDict
from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.services.base.replicated.limits import text_bytes

from ..delivery.records import IDS_PER_RECORD, in_records
from ..model.jobs import Job
from ..model.limits import BATCH_IDLE_MS, BATCH_OVERHEAD_BYTES, BATCH_QUEUE_OVERHEAD_BYTES, MEMBER_OVERHEAD_BYTES
from ..model.messages import CANCELLED, DEAD, DONE, EXPIRED, PURGED, UNFINISHED, WAITING

#: How a batch has ended. It is empty before that.
Verdict = Literal["", "succeeded", "failed", "cancelled"]
#: The outcomes that make a batch fail. A failed child batch has the outcome `DEAD`.
FAILED = frozenset((DEAD, CANCELLED, EXPIRED, PURGED))


class Batch(Struct, gc=False):
    """Snapshots store the fields up to `holders` in this order. Change a batch only after `BatchTable.writable`."""

    id: int
    name: str
    #: The id of the parent, or 0, and the place in it.
    parent: int
    place: int
    opened_ms: int
    #: The time at which a place of this batch or of a descendant has last changed.
    active_ms: int
    #: The first places belong to the final messages. Their keys are their conditions.
    final_count: int
    is_closed: bool = False
    is_cancelled: bool = False
    verdict: Verdict = ""
    ended_ms: int = 0
    #: The numbers of unfinished and of failed members.
    unfinished: int = 0
    failed: int = 0
    #: The number of messages and child batches that refer to this batch.
    holders: int = 0
    #: The queues of its jobs and of its descendants' jobs (a dict as an ordered set).
    queues: dict[str, None] = {}
    #: By place. Copies share `keys`, `ids` and `places`, so only `outcomes` has the right length.
    outcomes: bytearray = field(default_factory=bytearray)
    keys: list[str] = []
    #: A message id, or the negated id of a child batch.
    ids: array[int] = field(default_factory=lambda: array("q"))
    #: The places of the messages among the members, by key.
    places: TextDict[int] = field(default_factory=lambda: TextDict(starts_small=True))
    bytes: int = 0
    #: The time of its timer, or 0.
    due_ms: int = 0
    #: The number of snapshots before this object was created.
    epoch: int = 0

    @property
    def member_count(self) -> int:
        return len(self.outcomes) - self.final_count

    @property
    def has_waiting(self) -> bool:
        return self.outcomes.find(WAITING, 0, self.final_count) >= 0

    @property
    def outcome(self) -> int:
        """The outcome of this batch as a member of its parent."""
        finals = self.outcomes[: self.final_count] if self.verdict else bytearray((UNFINISHED,))
        if UNFINISHED in finals or WAITING in finals:
            return UNFINISHED
        if self.verdict == "cancelled":
            return CANCELLED
        return DONE if self.verdict == "succeeded" and FAILED.isdisjoint(finals) else DEAD


_STORED = Batch.__struct_fields__.index("queues")


def place_bytes(key: str) -> int:
    return MEMBER_OVERHEAD_BYTES + text_bytes(key)


class BatchTable:
    def __init__(self) -> None:
        self._by_id: NumberDict[Batch] = NumberDict()
        self._ids: TextDict[int] = TextDict(starts_small=True)
        self._epoch = 0
        self.last_id = 0
        #: The sum of `Batch.bytes`. It is 0 only if there is no batch.
        self.bytes = 0
        #: The batches that may need a verdict, in order (a dict as an ordered set).
        self.unjudged: OrderedDict[int, None] = OrderedDict()
        #: The batches whose jobs are being cancelled, each with its next place.
        self.cancelling: OrderedDict[int, int] = OrderedDict()
        #: `(due_ms, id)` of each batch with a timer.
        self.timers: SortedSet[tuple[int, int]] = SortedSet()
        #: The batches without a verdict or with a waiting final message, least recently active first. Only queries
        #: use this order, which may differ after a restore.
        self.pending: OrderedDict[int, None] = OrderedDict()

    def __len__(self) -> int:
        return len(self._ids)

    def __getitem__(self, batch_id: int) -> Batch:
        return self._by_id[batch_id]

    def get(self, batch_id: int) -> Batch | None:
        return self._by_id.get(batch_id)

    def named(self, name: str) -> Batch | None:
        batch_id = self._ids.get(name)
        return None if batch_id is None else self._by_id[batch_id]

    def lineage(self, batch_id: int) -> Iterator[Batch]:
        """Yields a batch and its ancestors, nearest first. Yields nothing for the id 0."""
        while batch_id:
            yield (batch := self._by_id[batch_id])
            batch_id = batch.parent

    def is_cancelled(self, batch: Batch) -> bool:
        """A cancellation reaches the descendants in steps, but holds for them from its start."""
        return batch.is_cancelled or any(each.is_cancelled for each in self.lineage(batch.parent))

    def needs_verdict(self, batch: Batch) -> bool:
        """After a failure, a redriven final message waits for the redrive of the members."""
        if batch.unfinished:
            return False
        if not batch.verdict:
            return batch.is_closed or self.is_cancelled(batch)
        return batch.has_waiting and (batch.verdict != "failed" or self.is_cancelled(batch))

    def writable(self, batch_id: int) -> Batch:
        """Returns a batch that no snapshot shares. Call `on_changed` after changing it."""
        batch = self._by_id[batch_id]
        if batch.epoch != self._epoch:
            batch = replace(batch, queues=batch.queues.copy(), outcomes=batch.outcomes.copy(), epoch=self._epoch)
            self._by_id[batch_id] = batch
        return batch

    def open(self, name: str, parent_id: int, final_count: int, now_ms: int) -> Batch:
        """Creates a batch. The caller must add the places of its final messages, and call `on_changed`."""
        self.last_id += 1
        place = self._add_place(self.writable(parent_id), name, -self.last_id, UNFINISHED) if parent_id else 0
        batch = Batch(self.last_id, name, parent_id, place, now_ms, now_ms, final_count, epoch=self._epoch)
        self._enter(batch)
        return batch

    def add_final(self, batch: Batch, when: str, message_id: int, queue: str) -> int:
        self._note_queue(batch, queue)
        return self._add_place(batch, when, message_id, WAITING)

    def add_member(self, batch_id: int, key: str, message_id: int, queue: str, now_ms: int) -> int:
        """Adds a place for a message that the command is about to add, and returns it."""
        batch = self.writable(batch_id)
        place = batch.places[key] = self._add_place(batch, key, message_id, UNFINISHED)
        self._note_queue(batch, queue)
        self.on_changed(batch, now_ms)
        return place

    def set_outcome(self, job: Job, outcome: int, queue: str, now_ms: int) -> None:
        """Call this after each change of a message that belongs to a batch."""
        batch = self._by_id[job.batch]
        if queue not in batch.queues and outcome in (UNFINISHED, WAITING):
            self._note_queue(batch, queue)
        if batch.outcomes[job.place] != outcome:
            batch = self.writable(job.batch)
            _set_outcome(batch, job.place, outcome)
            self.on_changed(batch, now_ms)

    def release(self, batch_id: int) -> None:
        """Records that a message or a child batch of this batch is gone."""
        batch = self.writable(batch_id)
        batch.holders -= 1
        if not batch.holders:
            self._set_timer(batch)

    def on_changed(self, batch: Batch, now_ms: int) -> None:
        """Updates everything that depends on a batch, up to its last ancestor."""
        # A running batch that has already changed at this time has nothing new for its ancestors.
        while not batch.unfinished or batch.active_ms != now_ms or batch.verdict or batch.due_ms:
            batch.active_ms = now_ms
            if batch.unfinished:
                batch.verdict, batch.ended_ms = "", 0
            elif self.needs_verdict(batch):
                self.unjudged[batch.id] = None
            if batch.due_ms or not batch.unfinished:
                self._set_timer(batch)
            self.pending.pop(batch.id, None)
            if not batch.verdict or batch.has_waiting:
                self.pending[batch.id] = None
            if not batch.parent:
                return
            child, batch = batch, self.writable(batch.parent)
            if child.verdict or batch.outcomes[child.place] != UNFINISHED:
                _set_outcome(batch, child.place, child.outcome)

    def forget(self, batch: Batch) -> list[object]:
        """Removes a batch. Returns its data in small parts, for the caller to free gradually."""
        assert not batch.holders, batch.name
        self.timers.remove((batch.due_ms, batch.id))
        self.cancelling.pop(batch.id, None)
        del self._by_id[batch.id], self._ids[batch.name]
        self.bytes -= batch.bytes
        if batch.parent:
            self.release(batch.parent)
        return [*batch.places.take_parts()]

    def _enter(self, batch: Batch) -> None:
        self._by_id[batch.id], self._ids[batch.name] = batch, batch.id
        self._grow(batch, BATCH_OVERHEAD_BYTES + text_bytes(batch.name))

    def _grow(self, batch: Batch, size: int) -> None:
        batch.bytes += size
        self.bytes += size

    def _add_place(self, batch: Batch, key: str, holder_id: int, outcome: int) -> int:
        batch.keys.append(key)
        batch.ids.append(holder_id)
        batch.outcomes.append(outcome)
        batch.holders += 1
        batch.unfinished += outcome == UNFINISHED
        self._grow(batch, place_bytes(key))
        return len(batch.outcomes) - 1

    def _note_queue(self, batch: Batch, name: str) -> None:
        while name not in batch.queues:
            self._add_queue(batch := self.writable(batch.id), name)
            batch = self._by_id[batch.parent or batch.id]

    def _add_queue(self, batch: Batch, name: str) -> None:
        batch.queues[name] = None
        self._grow(batch, BATCH_QUEUE_OVERHEAD_BYTES + text_bytes(name))

    def _set_timer(self, batch: Batch) -> None:
        """The timer gives a verdict to an idle batch, or forgets one that nothing refers to."""
        has_timer = (
            (not batch.holders or batch.has_waiting) if batch.verdict else not (batch.unfinished or batch.is_closed)
        )
        due_ms = batch.active_ms + BATCH_IDLE_MS if has_timer else 0
        if due_ms != batch.due_ms:
            if batch.due_ms:
                self.timers.remove((batch.due_ms, batch.id))
            if due_ms:
                self.timers.add((due_ms, batch.id))
            batch.due_ms = due_ms

    def records(self) -> Iterator[list[Any]]:
        """Copies the table now, and returns its snapshot records."""
        if not self.last_id:
            return iter(())
        self._epoch += 1
        return _records_of(self.last_id, self._by_id.copy(), [*self.unjudged], [*self.cancelling.items()])

    def restore(self, record: list[Any]) -> None:
        """Restores one of the `records`."""
        match record:
            case ["batches", "new", *fields]:
                self._enter(Batch(*fields))
            case ["batches", "queues", batch_id, names]:
                for name in names:
                    self._add_queue(self._by_id[batch_id], name)
            case ["batches", "places", batch_id, keys, ids, outcomes]:
                self._restore_places(self._by_id[batch_id], keys, ids, outcomes)
            case ["batches", "unjudged", ids]:
                self.unjudged.update(dict.fromkeys(ids))
            case ["batches", "cancelling", pairs]:
                self.cancelling.update(pairs)
            case ["batches", "end", last_id]:
                self.last_id = last_id
                self._finish_restoring()
            case _:
                raise ValueError(f"unknown record of a batch: {record[1]!r}")

    def _restore_places(self, batch: Batch, keys: list[str], ids: list[int], outcomes: bytes) -> None:
        for place, (key, holder_id) in enumerate(zip(keys, ids, strict=True), len(batch.keys)):
            if place >= batch.final_count and holder_id > 0:
                batch.places[key] = place
        batch.keys += keys
        batch.ids.extend(ids)
        batch.outcomes += outcomes
        self._grow(batch, sum(map(place_bytes, keys)))

    def _finish_restoring(self) -> None:
        for batch in self._by_id.values():
            self._set_timer(batch)
        pending = [(each.active_ms, each.id) for each in self._by_id.values() if not each.verdict or each.has_waiting]
        self.pending.update((batch_id, None) for _, batch_id in sorted(pending))


def _set_outcome(batch: Batch, place: int, outcome: int) -> None:
    before, batch.outcomes[place] = batch.outcomes[place], outcome
    if place >= batch.final_count:
        batch.unfinished += (outcome == UNFINISHED) - (before == UNFINISHED)
        batch.failed += (outcome in FAILED) - (before in FAILED)


def _records_of(
    last_id: int, batches: NumberDict[Batch], unjudged: list[int], cancelling: list[tuple[int, int]]
) -> Iterator[list[Any]]:
    for batch in batches.values():
        yield ["batches", "new", *astuple(batch)[:_STORED]]
        yield from in_records(["batches", "queues", batch.id], batch.queues)
        for start in range(0, len(batch.outcomes), IDS_PER_RECORD):
            part = slice(start, min(start + IDS_PER_RECORD, len(batch.outcomes)))
            yield ["batches", "places", batch.id, batch.keys[part], [*batch.ids[part]], bytes(batch.outcomes[part])]
    yield from in_records(["batches", "unjudged"], unjudged)
    yield from in_records(["batches", "cancelling"], map(list, cancelling))
    yield ["batches", "end", last_id]
