"""The queues' state as records, and back.

The rule: equal states give equal records, byte for byte, whatever history led there: nothing that is only there for
speed (stale ids, chunk borders, heaps, the calendar) is written. The copy is made before `records_of` returns and
shares everything that is immutable; the records are made one by one while the machine goes on.

| record | content |
|---|---|
| `["group", next_id, next_receipt, time_ms, leaves_idle]` | first, once; the last only where it is true |
| `["queue", name, [settings...], [counters...], empty_since_ms]` | every queue, in order of creation |
| `["dedup", queue, [[id, fields of Recent...]...]]` | each `dedup_id` that is taken for a window, oldest first |
| `["messages", [[id, fields of Message...]...]]` | every message, by rising id |
| `["order", queue, priority, [id...]]` | ready messages that were never delivered, in order of delivery |
| `["schedules", ...]`, `["schedule", ...]` | as `Schedules.records` has them, if there ever was one |
| `["moves", ...]`, `["move", ...]` | as `Moves.records` has them, if there ever was one |

The `consumer` of a message is `[name, node]`, its `details` are their fields. What is None at the end is left out,
and so are later settings that nobody changed: earlier releases read the rest. Fields are only ever added at the end
of a list. The orders of the messages that came back, groups, deadlines and all counts follow from the messages.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any

import msgspec

from mufakat_server.services.queue.replicated.dedup import Recent
from mufakat_server.services.queue.replicated.fifo import FrozenFifo
from mufakat_server.services.queue.replicated.limits import FORGET_EVERY_MS
from mufakat_server.services.queue.replicated.messages import NO_DETAILS, Details, Message, MessageTable
from mufakat_server.services.queue.replicated.restoring import Reinstating
from mufakat_server.services.queue.replicated.state import Queue, QueueCounters, QueueSettings
from mufakat_server.services.queue.replicated.store import QueueStore

#: Messages in one record, and their bytes after which a record takes up no more: under a millisecond each.
MESSAGES_PER_RECORD = 256
BYTES_PER_RECORD = 256 << 10

#: Ids in one record of an order.
IDS_PER_RECORD = 1024

#: Fields of a message that are always there, its id aside.
FIELDS = Message.__struct_fields__.index("consumer")
#: Settings that are always there.
SETTINGS = QueueSettings.__struct_fields__.index("retry_ms")
_PLAIN = msgspec.structs.astuple(QueueSettings())
#: The same of the counters, and of the details of a message.
COUNTERS = QueueCounters.__struct_fields__.index("moved")
_NO_COUNTERS = msgspec.structs.astuple(QueueCounters())
DETAILS_ALWAYS = Details.__struct_fields__.index("failure")
_NO_DETAILS = msgspec.structs.astuple(NO_DETAILS)


def records_of(store: QueueStore) -> Iterator[list[Any]]:
    """Copies the state of `store` now; the iterator given back makes the records of that copy."""
    heads: list[list[Any]] = [["group", store.next_id, store.next_receipt, store.time_ms]]
    if store.leaves_idle:
        heads[0].append(True)
    orders: list[tuple[str, int, FrozenFifo]] = []
    recent: list[tuple[str, list[tuple[int, int, str]]]] = []
    for queue in store.queues.values():
        settings = _without_end([*msgspec.structs.astuple(queue.settings)], SETTINGS, _PLAIN)
        counters = _without_end([*msgspec.structs.astuple(queue.counters)], COUNTERS, _NO_COUNTERS)
        empty_since_ms = 0 if queue.bytes else queue.empty_since_ms
        heads.append(["queue", queue.name, settings, counters, empty_since_ms])
        if queue.dedup is not None:
            recent.append((queue.name, queue.dedup.recent()))
        orders.extend((queue.name, lane.priority, lane.fresh.copy()) for lane in queue.lanes)
    records = _records(heads, recent, store.messages.copy(), orders)
    return chain(records, store.schedules.records(), store.moves.records())


def _records(
    heads: list[list[Any]],
    recent: list[tuple[str, list[tuple[int, int, str]]]],
    messages: MessageTable,
    orders: list[tuple[str, int, FrozenFifo]],
) -> Iterator[list[Any]]:
    yield from heads
    for name, taken in recent:
        for first in range(0, len(taken), IDS_PER_RECORD):
            yield ["dedup", name, [[dedup_id, *each] for *each, dedup_id in taken[first : first + IDS_PER_RECORD]]]
    batch: list[list[Any]] = []
    batch_bytes = 0
    for message_id, message in messages.items():
        fields: list[Any] = [message_id, *msgspec.structs.astuple(message)]
        details, consumer = fields.pop(), fields.pop()
        if consumer is not None or details is not None:
            fields.append(None if consumer is None else [consumer.name, consumer.node])
        if details is not None:
            fields.append(_written(details))
        batch.append(fields)
        batch_bytes += message.told_bytes
        if len(batch) >= MESSAGES_PER_RECORD or batch_bytes >= BYTES_PER_RECORD:
            yield ["messages", batch]
            batch = []
            batch_bytes = 0
    if batch:
        yield ["messages", batch]
    for name, priority, order in orders:
        ids: list[int] = []
        for message_id in order:
            if message_id in messages:
                ids.append(message_id)
                if len(ids) >= IDS_PER_RECORD:
                    yield ["order", name, priority, ids]
                    ids = []
        if ids:
            yield ["order", name, priority, ids]


def _written(details: Details) -> list[Any]:
    fields: list[Any] = list(msgspec.structs.astuple(details))
    if details.failure is not None:
        fields[DETAILS_ALWAYS] = msgspec.structs.astuple(details.failure)
    return _without_end(fields, DETAILS_ALWAYS, _NO_DETAILS)


def _settings_of(fields: list[Any]) -> QueueSettings:
    settings = QueueSettings(*fields)
    return msgspec.structs.replace(settings, labels=tuple((name, text) for name, text in settings.labels))


def _without_end(fields: list[Any], always: int, plain: Sequence[Any]) -> list[Any]:
    """All that are always written, and of the others those up to the last that is not as it is in `plain`."""
    while len(fields) > always and fields[-1] == plain[len(fields) - 1]:
        fields.pop()
    return fields


def read_into(store: QueueStore, records: Iterable[list[Any]]) -> None:
    """Fill an empty `store`. Raises ValueError on a record that no version of this code ever wrote."""
    reinstating = Reinstating(store)
    #: Queues of an earlier version, which wrote the queue's time to live into each message, and those times.
    stamped: dict[str, int] = {}
    for record in records:
        match record:
            case ["group", next_id, next_receipt, time_ms, *added]:
                store.next_id, store.next_receipt, store.time_ms = next_id, next_receipt, time_ms
                store.calendar.begin(time_ms)
                store.queue_calendar.begin(time_ms)
                store.forget_at_ms = (time_ms // FORGET_EVERY_MS + 1) * FORGET_EVERY_MS
                if added:
                    store.leaves_idle, store.forget_at_ms = True, time_ms
            case ["queue", name, settings, counters, *added]:
                queue = store.queues[name] = Queue(name, counters=QueueCounters(*counters))
                store.set(queue, _settings_of(settings))
                if added:
                    queue.empty_since_ms = added[0]
                else:
                    queue.empty_since_ms = store.time_ms
                    stamped[name] = queue.settings.message_ttl_ms
            case ["messages", batch]:
                reinstating.put_back(batch, stamped)
            case ["dedup", name, taken]:
                for dedup_id, *fields in taken:
                    store.take_for_window(store.queues[name], dedup_id, Recent(*fields))
            case ["order", name, priority, ids]:
                reinstating.put_in_order(name, priority, ids)
            case ["schedules" | "schedule", *_]:
                store.schedules.reinstate(record)
            case ["moves" | "move", *_]:
                store.moves.reinstate(record)
            case _:
                raise ValueError(f"unknown record in a queue snapshot: {record[:1]!r}")
    reinstating.finish()
