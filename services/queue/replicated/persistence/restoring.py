"""Rebuilds the messages from a snapshot.

A starting node serves no client until this is finished, so speed matters: a million messages take two seconds. Most
messages were never delivered, and these have a fast path. Their message groups are built at the end, when all
their messages are known.
"""

from collections.abc import Iterable, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any

from ..delivery.records import DeliveryRestorer
from ..indexes.queue import Queue
from ..model.details import DEFAULTS, Details, Failure, OnlyGroup, shape_of, shared
from ..model.jobs import Job
from ..model.limits import LARGE_PAYLOAD_BYTES, MESSAGE_OVERHEAD_BYTES
from ..model.messages import NOT_ARRIVED, READY, Message
from ..storage.cutoffs import NO_CUTOFF
from ..storage.records import RESULT_KEY
from ..storage.store import QueueStore

#: A snapshot stores a message as a list, its *row*: the id, then these fields. The last two may be missing.
QUEUE, PAYLOAD, PRIORITY, ENQUEUED_MS, EXPIRES_MS, STATE, _, RECEIPT, DELIVERIES, CONSUMER, DETAILS = range(1, 12)

#: When more message groups than this are collected for one queue, they are added to the queue early. Resizing a
#: larger dict would block the event loop for too long.
GROUPS_MAX = 200_000


class Restorer:
    def __init__(self, store: QueueStore) -> None:
        self._store = store
        #: Queue -> message group and priority -> (the `Details` that its messages share, their ids).
        self._groups: dict[str, dict[tuple[str, int], tuple[Details, list[int]]]] = {}
        self.delivery = DeliveryRestorer(store.dispatcher)

    def restore_messages(self, rows: Sequence[list[Any]]) -> None:
        """Restores messages in id order."""
        for name, run in groupby(rows, itemgetter(QUEUE)):
            if self._store.cutoffs.get(name, NO_CUTOFF).deleted:
                self._restore_beside_leftovers(name, run)
                continue
            queue = self._store.queues[name]
            for row in self._restore_fresh(queue, run):
                self._restore_used(queue, row)

    def _restore_beside_leftovers(self, name: str, rows: Iterable[list[Any]]) -> None:
        """Restores the messages of a deleted queue, and those of a new queue with the same name."""
        for row in rows:
            message = self._message_of(name, row)
            if self._store.is_leftover(row[0], message):
                self._store.restore(None, row[0], message)
            elif self._restore_fresh(queue := self._store.queues[name], (row,)):
                self._restore_used(queue, row)

    def _restore_fresh(self, queue: Queue, rows: Iterable[list[Any]]) -> list[list[Any]]:
        """Fast path: restores the simple messages that were never delivered. Returns the other rows."""
        others = []
        groups = self._groups.setdefault(queue.name, {})
        held_up: list[int] = []
        put, name, size, large, ready = self._store.messages.put, queue.name, 0, 0, 0
        reserving_id, reserving = self._store.reserving_id, 0
        for row in rows:
            group = ""
            if len(row) > DETAILS:
                group, dedup_id, *more = row[DETAILS]
                if dedup_id or more or not group:
                    others.append(row)
                    continue
            if row[STATE] != READY or row[RECEIPT] or row[EXPIRES_MS]:
                others.append(row)
                continue
            message_id, payload, details = row[0], row[PAYLOAD], None
            if group:
                known = groups.get((group, row[PRIORITY]))
                if known is None:
                    known = groups[group, row[PRIORITY]] = (OnlyGroup(group), [])
                details = known[0]
                known[1].append(message_id)
                held_up.append(message_id)
            length = len(payload)
            size += MESSAGE_OVERHEAD_BYTES + length
            if length >= LARGE_PAYLOAD_BYTES:
                large += length
            ready += 1
            reserving += message_id >= reserving_id
            put(
                message_id,
                Message(
                    name, payload, row[PRIORITY], row[ENQUEUED_MS], 0, READY, 0, 0, row[DELIVERIES], None, details
                ),
            )
        queue.ready += ready
        self._store.count_bytes(queue, size, large, reserving)
        if held_up:
            self.delivery.hold_up(queue, held_up)
        if len(groups) > GROUPS_MAX:
            self._enter_groups(queue)
        return others

    def _restore_used(self, queue: Queue, row: list[Any]) -> None:
        """Slow path: restores any message."""
        message = self._message_of(queue.name, row)
        self._store.restore(queue, row[0], message)
        self.delivery.add(queue, row[0], message)

    def _message_of(self, name: str, row: list[Any]) -> Message:
        fields = row[PAYLOAD:]
        if len(row) > CONSUMER and row[CONSUMER] is not None:
            fields[CONSUMER - PAYLOAD] = self._store.consumers.named(*row[CONSUMER])
        if len(row) > DETAILS:
            fields[DETAILS - PAYLOAD] = _details_of(row[DETAILS])
        return Message(name, *fields)

    def restore_results(self, rows: Iterable[list[Any]]) -> None:
        """Call this after the messages."""
        store = self._store
        for key, _, payload, *_ in rows:
            record = store.messages[message_id := key - RESULT_KEY]
            queue = None if store.is_leftover(message_id, record) else store.queues[record.queue]
            store.add_result(queue, message_id, payload)

    def finish(self) -> None:
        """Restores the message groups and their active messages. Call this after the last record."""
        for name in self._groups:
            self._enter_groups(self._store.queues[name])
        self.delivery.finish()

    def _enter_groups(self, queue: Queue) -> None:
        """Moves the message groups that were collected in `_groups` into the queue."""
        groups, reserving_id = self._groups[queue.name], self._store.reserving_id
        while groups:
            (group, priority), (details, ids) = groups.popitem()
            size, _, _, bucket_bytes = details.sizes()
            self._store.count_bytes(queue, size * len(ids), 0, 0)
            self._store.reserve_buckets(queue, bucket_bytes * sum([each >= reserving_id for each in ids]))
            self.delivery.add_to_group(queue, group, priority, ids)


def _details_of(row: list[Any]) -> Details:
    fields = {name: value for (name, default), value in zip(DEFAULTS.items(), row, strict=False) if value != default}
    if "failure" in fields:
        at_ms, consumer, node, reason, is_late = fields["failure"]
        fields["failure"] = Failure(at_ms, shared(consumer), shared(node), shared(reason), is_late)
        if fields.get("since_ms") == at_ms:
            # A running node has one object for both times too.
            fields["since_ms"] = at_ms
    if "source" in fields:
        fields["source"] = shared(fields["source"])
    if "cause" in fields:
        fields["cause"] = shared(fields["cause"])
    if "job" in fields:
        fields["job"] = Job(*fields["job"])
    details = shape_of(*fields)(**fields)
    return NOT_ARRIVED if details == NOT_ARRIVED else details
