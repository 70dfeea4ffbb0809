"""Converts the queue state to snapshot records and back.

Equal states must produce identical records. So the records omit internal details that depend on how the state was
reached, such as ids of removed messages and the layout of heaps and timer tables. The state is copied first, and the
records are then produced lazily while the state machine keeps running.

| record | content |
|---|---|
| `["group", next_id, next_receipt, time_ms]` | first record; `true` is appended while idle queues await deletion |
| `["version", log version]` | from `STORED_VERSION_SINCE` on; `last_stamp` is appended unless it is 0 |
| `["reserving", id]` | `QueueStore.reserving_id`, from `GROWTH_SINCE` on |
| `["queue", name, [settings...], [counters...], empty_since_ms]` | every queue; its turn is appended unless it is 0 |
| `["hashed", queue, offset, chunk]` | the hashed ids in the queue's deduplication window; see `CompactTable` |
| `["dedup", queue, [[id, message id, start time]...]]` | the ids that are stored as text, oldest first |
| `["running", queue, [id...], [time...]]` | the starts of the current deliveries, oldest first |
| `["messages", [[id, fields of Message...]...]]` | every message, in id order |
| `["popped", [[id, fields of Message...]...]]` | see `PoppedPayloads` |
| `["results", [[key, fields of Message...]...]]` | see `QueueStore.results`; after the messages |
| `["batches", kind, ...]` | see `BatchTable.records` |
| `["due", [queue...]]`, `["dated", [queue...]]` | the lines of the two calendars; see `QueueTimers` |
| the order of messages, sets of queues, and limits | see `delivery.records` |
| `["schedules", ...]`, `["schedule", ...]` | see `Schedules.records` |
| `["moves", ...]`, `["move", ...]` | see `Moves.records` |
| `["scope", queue, fields of MoveScope...]` | see `MoveScope.rows`; after the messages |
| `["skipped", queue, [group...]]` | `MoveScope.skipped`; after its scope |
| `["sweep", ...]` | see `Sweeps.records`; before the messages if these may include leftovers |

In a message, `consumer` is written as `[name, node]`, and `details` as a list of its fields. Add new fields only at
the end of a list. Trailing fields with default values are omitted, so that older releases can read the record.
Deadlines and counts are not written; a restore recomputes them.

From `PAYLOAD_FILES_SINCE` on, a large payload is written as its reference, which is an integer, and a record has the
messages of only one segment of the message table.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any

import msgspec

from mufakat_server.common.wire import pack_large
from mufakat_server.raft.payload_refs import PayloadRef, ref_of
from mufakat_server.services.base.replicated.chunks import PackedRecord, Record
from mufakat_server.services.base.replicated.versions import PAYLOAD_FILES_SINCE, STORED_VERSION_SINCE

from ..delivery import records as delivery
from ..features import Features
from ..indexes.message_table import Encoded, MessageTable
from ..indexes.queue import Queue, QueueCounters
from ..model.details import DEFAULTS, NO_DETAILS, Details, all_fields
from ..model.jobs import NO_JOB
from ..model.limits import FORGET_EVERY_MS, LARGE_PAYLOAD_BYTES
from ..model.messages import Message
from ..model.settings import QueueSettings
from ..moves.apply import restore_scope
from ..moves.scope import scope_of
from ..storage.store import NO_RESERVE, QueueStore
from . import old
from .restoring import PAYLOAD, Restorer

#: Maximum number of messages and payload bytes per record, so that building a record takes less than a millisecond.
MESSAGES_PER_RECORD = 256
BYTES_PER_RECORD = 256 << 10

#: The records of a segment are kept for the next snapshot if all its payloads are on disk, and if the rows have at
#: most this average size. Other rows would take much memory twice.
KEPT_ROW_BYTES_MAX = 200

#: Maximum number of ids in a `dedup` or `running` record.
IDS_PER_RECORD = 1024

#: Number of settings that are always written.
SETTINGS = QueueSettings.__struct_fields__.index("retry_ms")
_PLAIN = msgspec.structs.astuple(QueueSettings())
#: Number of counters, and of `Details` fields, that are always written.
COUNTERS = QueueCounters.__struct_fields__.index("moved")
_NO_COUNTERS = msgspec.structs.astuple(QueueCounters())
DETAILS_ALWAYS = [*DEFAULTS].index("failure")
_JOB = [*DEFAULTS].index("job")
_NO_DETAILS = all_fields(NO_DETAILS)
_NO_JOB = msgspec.structs.astuple(NO_JOB)


def records_of(store: QueueStore, features: Features, version: int = 0) -> Iterator[Record]:
    """Copies the state now, and returns an iterator over the records of that copy."""
    heads: list[list[Any]] = [["group", store.next_id, store.next_receipt, store.time_ms]]
    if store.has_more_idle:
        heads[0].append(True)
    if store.version >= STORED_VERSION_SINCE:
        heads.append(["version", store.version, *filter(None, [store.last_stamp])])
    if store.reserving_id != NO_RESERVE:
        heads.append(["reserving", store.reserving_id])
    of_delivery = delivery.DeliveryCopy(store.dispatcher)
    heads += of_delivery.heads
    recent: list[tuple[str, list[tuple[int, int, str]]]] = []
    running: list[tuple[str, list[int], list[int]]] = []
    scopes: list[list[Any]] = []
    for queue in store.queues.values():
        settings = _without_end([*msgspec.structs.astuple(queue.settings)], SETTINGS, _PLAIN)
        counters = _without_end([*msgspec.structs.astuple(queue.counters)], COUNTERS, _NO_COUNTERS)
        empty_since_ms = 0 if queue.bytes else queue.empty_since_ms
        heads.append(["queue", queue.name, settings, counters, empty_since_ms, *filter(None, [queue.turn])])
        if queue.dedup is not None:
            heads += (["hashed", queue.name, *item] for item in queue.dedup.window.hashed.snapshot())
            if queue.dedup.window.old is not None:
                recent.append((queue.name, list(queue.dedup.window.old.ids)))
        if queue.running:
            running.append((queue.name, [*queue.running], [*queue.running.values()]))
        if (scope := scope_of(queue)) is not None:
            scopes += (["scope", queue.name, *row] for row in scope.rows(IDS_PER_RECORD))
            scopes += delivery.in_records(["skipped", queue.name], scope.skipped)
    messages = store.messages.copy()
    rows = _table_records("messages", messages, version)
    records: Iterator[Record] = chain(
        _running_records(running), _dedup_records(recent), rows, of_delivery.orders(messages)
    )
    popped = _records_with_refs("popped", store.popped.table.copy())
    jobs: Iterator[Record] = chain(_table_records("results", store.results.copy(), version), store.batches.records())
    lines = chain(
        delivery.in_records(["due"], [*store.calendar.timers.line]),
        delivery.in_records(["dated"], [*store.dates.timers.line]),
    )
    rest: Iterator[Record] = chain(
        features.schedules.records(), features.moves.records(), scopes, popped, jobs, lines, of_delivery.rest()
    )
    if any(each.deleted for each in store.cutoffs.values()):
        return chain(heads, features.sweeps.records(), records, rest)
    return chain(heads, records, rest, features.sweeps.records())


def _table_records(kind: str, table: MessageTable, version: int) -> Iterator[Record]:
    has_refs = version >= PAYLOAD_FILES_SINCE
    return _records_with_refs(kind, table) if has_refs else _message_records(kind, table.items())


def _running_records(running: list[tuple[str, list[int], list[int]]]) -> Iterator[list[Any]]:
    for name, ids, times in running:
        for first in range(0, len(ids), IDS_PER_RECORD):
            yield ["running", name, ids[first : first + IDS_PER_RECORD], times[first : first + IDS_PER_RECORD]]


def _dedup_records(recent: list[tuple[str, list[tuple[int, int, str]]]]) -> Iterator[list[Any]]:
    for name, taken in recent:
        for first in range(0, len(taken), IDS_PER_RECORD):
            yield ["dedup", name, [[dedup_id, *each] for *each, dedup_id in taken[first : first + IDS_PER_RECORD]]]


def _message_records(kind: str, messages: Iterable[tuple[int, Message]]) -> Iterator[list[Any]]:
    batch: list[list[Any]] = []
    batch_bytes = 0
    for message_id, message in messages:
        fields: list[Any] = [message_id, *msgspec.structs.astuple(message)]
        details, consumer = fields.pop(), fields.pop()
        if consumer is not None or details is not None:
            fields.append(None if consumer is None else [consumer.name, consumer.node])
        if details is not None:
            fields.append(_written(details))
        batch.append(fields)
        batch_bytes += message.content_bytes
        if len(batch) >= MESSAGES_PER_RECORD or batch_bytes >= BYTES_PER_RECORD:
            yield [kind, batch]
            batch = []
            batch_bytes = 0
    if batch:
        yield [kind, batch]


def _records_with_refs(kind: str, table: MessageTable) -> Iterator[PackedRecord]:
    for messages, encoded in table.segments():
        yield from encoded.records or _segment_records(kind, messages, encoded)


def _segment_records(kind: str, messages: Iterable[tuple[int, Message]], encoded: Encoded) -> Iterator[PackedRecord]:
    records, count, is_on_disk = [], 0, True
    for record in _message_records(kind, messages):
        for row in record[1]:
            if type(payload := row[PAYLOAD]) is not PayloadRef:
                is_on_disk = False
                if len(payload) >= LARGE_PAYLOAD_BYTES:
                    row[PAYLOAD] = ref_of(payload)
        count += len(record[1])
        records.append(PackedRecord(pack_large(record)))
        yield records[-1]
    if is_on_disk and sum(map(len, records)) <= count * KEPT_ROW_BYTES_MAX:
        encoded.records = records


def _written(details: Details) -> list[Any]:
    fields: list[Any] = list(all_fields(details))
    if details.failure is not None:
        fields[DETAILS_ALWAYS] = msgspec.structs.astuple(details.failure)
    if details.job is not None:
        fields[_JOB] = _without_end([*msgspec.structs.astuple(details.job)], 0, _NO_JOB)
    return _without_end(fields, DETAILS_ALWAYS, _NO_DETAILS)


def _settings_of(fields: list[Any]) -> QueueSettings:
    settings = QueueSettings(*fields)
    labels = tuple((name, text) for name, text in settings.labels)
    return msgspec.structs.replace(settings, labels=labels, chosen=tuple(settings.chosen))


def _without_end(fields: list[Any], always: int, plain: Sequence[Any]) -> list[Any]:
    """Removes the trailing fields that equal their default in `plain`, but keeps the first `always` fields."""
    while len(fields) > always and fields[-1] == plain[len(fields) - 1]:
        fields.pop()
    return fields


def _with_refs(rows: list[list[Any]]) -> list[list[Any]]:
    for row in rows:
        if type(row[PAYLOAD]) is int:
            row[PAYLOAD] = PayloadRef(row[PAYLOAD])
    return rows


def read_into(store: QueueStore, features: Features, records: Iterable[list[Any]]) -> None:
    """Fills an empty state from snapshot records. Raises ValueError for an unknown record."""
    restorer = Restorer(store)
    for record in old.converted(records):
        match record:
            case ["group", next_id, next_receipt, time_ms, *added]:
                store.next_id, store.next_receipt, store.time_ms = next_id, next_receipt, time_ms
                store.calendar.advance_horizon(time_ms)
                store.forget_at_ms = (time_ms // FORGET_EVERY_MS + 1) * FORGET_EVERY_MS
                if added:
                    store.has_more_idle, store.forget_at_ms = True, time_ms
            case ["version", version, *added]:
                store.version, store.last_stamp, *_ = version, *added, 0
            case ["reserving", first_id]:
                store.reserving_id = first_id
            case ["queue", name, settings, counters, empty_since_ms, *added]:
                queue = store.queues[name] = Queue(name, counters=QueueCounters(*counters))
                store.set(queue, _settings_of(settings))
                queue.empty_since_ms, queue.turn, *_ = empty_since_ms, *added, 0
            case ["messages", batch]:
                restorer.restore_messages(_with_refs(batch))
            case ["popped", batch]:
                for message_id, *fields in _with_refs(batch):
                    store.popped.add(message_id, Message(*fields))
            case ["results", batch]:
                restorer.restore_results(_with_refs(batch))
            case ["batches", *_]:
                store.batches.restore(record)
            case ["dedup", name, taken]:
                for dedup_id, *fields in taken:
                    store.queues[name].ids.window.add_text(dedup_id, *fields)
            case ["running", name, ids, times]:
                store.queues[name].running.update(zip(ids, times, strict=True))
            case ["hashed", name, offset, chunk]:
                store.queues[name].ids.window.hashed.restore(offset, chunk)
            case ["due" | "dated" as kind, names]:
                (store.calendar if kind == "due" else store.dates).timers.join_line(names)
            case ["schedules" | "schedule", *_]:
                features.schedules.restore(record)
            case ["moves" | "move", *_]:
                features.moves.restore(record)
            case ["scope", name, *fields]:
                restore_scope(store.queues[name], *fields)
            case ["skipped", name, groups] if (scope := scope_of(store.queues[name])) is not None:
                scope.skipped.add_all(groups)
            case ["sweep", *_]:
                features.sweeps.restore(record)
            case _:
                restorer.delivery.restore(record)
    store.dedup_bytes = sum(queue.window_bytes for queue in store.queues.values())
    restorer.finish()
    for each in features.schedules.named("", ""):
        store.count_source(each.said.queue, 1)
    _keep_rows(store.messages.copy())


def _keep_rows(table: MessageTable) -> None:
    """Encodes the segments that are on disk now. Otherwise the first snapshot would do it while writers wait."""
    for messages, encoded in table.segments():
        first = next(messages)
        if isinstance(first[1].payload, PayloadRef):
            deque(_segment_records("messages", chain((first,), messages), encoded), maxlen=0)
