"""Rebuilds the messages and their delivery order from a snapshot.

A starting node serves no client until this is finished, so speed matters: a million messages take two seconds. Most
messages were never delivered, and these have a fast path. The messages of a *message group* are delivered strictly
in order, as in SQS FIFO. Only the group's next message, the *active* one, is in the queue's delivery order.
The groups are built at the end, when all their messages are known.
"""

from collections.abc import Iterable, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any

import msgspec

from ..delivery.fifo import Fifo
from ..replicated.limits import LARGE_PAYLOAD_BYTES, MESSAGE_OVERHEAD_BYTES
from ..replicated.messages import NOT_ARRIVED, READY, Details, Failure, Message
from ..replicated.state import Queue
from ..replicated.store import QueueStore
from ..sweeps import leftovers
from ..sweeps.scope import NO_SCOPE

#: A snapshot stores a message as a list, its *row*: the id, then these fields. The last two may be missing.
QUEUE, PAYLOAD, PRIORITY, ENQUEUED_MS, EXPIRES_MS, STATE, _, RECEIPT, DELIVERIES, CONSUMER, DETAILS = range(1, 12)

#: When more message groups than this are collected for one queue, they are added to the queue early. Resizing a
#: larger dict would block the event loop for too long.
GROUPS_MAX = 200_000


class Restorer:
    def __init__(self, store: QueueStore) -> None:
        self._store = store
        #: Queue -> message group -> (the `Details` object that its messages share, ids of never delivered messages).
        self._groups: dict[str, dict[str, tuple[Details, list[int]]]] = {}
        #: By queue and priority: the delivery order of the messages that were never delivered.
        self._orders: dict[tuple[str, int], Fifo] = {}
        self._requeued: list[int] = []

    def restore_messages(self, rows: Sequence[list[Any]], stamped_ms: dict[str, int]) -> None:
        """Restores messages in id order. In a snapshot from an old release, messages have a copy of their queue's
        TTL. `stamped_ms` then maps each queue name to that TTL, so that this method can remove the copies."""
        for name, run in groupby(rows, itemgetter(QUEUE)):
            if self._store.sweeps.scopes.get(name, NO_SCOPE).deleted:
                self._restore_beside_leftovers(name, run)
                continue
            queue = self._store.queues[name]
            for row in self._restore_fresh(queue, run):
                self._restore_used(queue, row, stamped_ms.get(name, 0))

    def _restore_beside_leftovers(self, name: str, rows: Iterable[list[Any]]) -> None:
        """Restores the messages of a deleted queue, and those of a new queue with the same name."""
        for row in rows:
            message = self._message_of(name, row)
            if self._store.is_leftover(row[0], message):
                leftovers.restore(self._store, row[0], message)
            elif self._restore_fresh(queue := self._store.queues[name], (row,)):
                self._restore_used(queue, row, 0)

    def _restore_fresh(self, queue: Queue, rows: Iterable[list[Any]]) -> list[list[Any]]:
        """Fast path: restores the simple messages that were never delivered. Returns the other rows."""
        others = []
        groups = self._groups.setdefault(queue.name, {})
        held_up: list[int] = []
        put, name, size, large, ready = self._store.messages.put, queue.name, 0, 0, 0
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
                known = groups.get(group)
                if known is None:
                    known = groups[group] = (Details(group), [])
                details = known[0]
                known[1].append(message_id)
                held_up.append(message_id)
            length = len(payload)
            size += MESSAGE_OVERHEAD_BYTES + length
            if length >= LARGE_PAYLOAD_BYTES:
                large += length
            ready += 1
            put(
                message_id,
                Message(
                    name, payload, row[PRIORITY], row[ENQUEUED_MS], 0, READY, 0, 0, row[DELIVERIES], None, details
                ),
            )
        queue.ready += ready
        self._count(queue, size)
        self._store.large_bytes += large
        if held_up:
            queue.hold_up(held_up)
        if len(groups) > GROUPS_MAX:
            self._enter_groups(queue)
        return others

    def _restore_used(self, queue: Queue, row: list[Any], stamped_ms: int) -> None:
        """Slow path: restores any message."""
        message = self._message_of(queue.name, row)
        if stamped_ms and message.expires_ms == message.enqueued_ms + stamped_ms:
            message = msgspec.structs.replace(message, expires_ms=0)
        self._store.restore(queue, row[0], message)
        self._count(queue, message.counted_bytes)
        self._store.large_bytes += message.large_bytes

    def _message_of(self, name: str, row: list[Any]) -> Message:
        fields = row[PAYLOAD:]
        if len(row) > CONSUMER and row[CONSUMER] is not None:
            fields[CONSUMER - PAYLOAD] = self._store.consumers.named(*row[CONSUMER])
        if len(row) > DETAILS:
            fields[DETAILS - PAYLOAD] = _details_of(*row[DETAILS])
        return Message(name, *fields)

    def _count(self, queue: Queue, size: int) -> None:
        queue.bytes += size
        self._store.bytes += size

    def restore_order(self, name: str, priority: int, ids: list[int]) -> None:
        """Appends ids to the delivery order of the messages that were never delivered."""
        order = self._orders.get((name, priority))
        if order is None:
            order = self._orders[name, priority] = self._store.queues[name].lane(priority).fresh = Fifo()
        order.extend(ids)

    def restore_requeued(self, ids: list[int]) -> None:
        """Activates requeued messages. Under delivery limits, the other state does not tell which are active."""
        self._requeued += ids

    def finish(self) -> None:
        """Restores the message groups and their active messages. Call this after the last record."""
        for name in self._groups:
            self._enter_groups(self._store.queues[name])
        for (name, _), order in self._orders.items():
            self._activate_all(self._store.queues[name], order.copy())
        self._activate_requeued()

    def _enter_groups(self, queue: Queue) -> None:
        """Moves the message groups that were collected in `_groups` into the queue."""
        groups = self._groups[queue.name]
        while groups:
            group, (details, ids) = groups.popitem()
            self._count(queue, details.counted_bytes * len(ids))
            assert queue.groups is not None, "`hold_up` created the table"
            queue.groups.enter_all(group, ids)

    def _activate_all(self, queue: Queue, ids: Iterable[int]) -> None:
        """Marks each message in `ids`, the queue's delivery order, as the active message of its message group."""
        if queue.groups is None:
            return
        for message_id in ids:
            message = self._store.messages.get(message_id)
            details = None if message is None else message.details
            if details is not None and (ready := queue.groups.ready_of(details.group)) is not None:
                queue.groups.set_active(ready, details.position or message_id)
                queue.held_up -= 1

    def _activate_requeued(self) -> None:
        """Activates the first requeued message of each message group. Skips a group that already has a message that
        is active, in flight or waiting for a retry."""
        store = self._store
        for message_id in self._requeued:
            requeued = store.messages[message_id]
            queue = store.queues[requeued.queue]
            self._activate_all(queue, (message_id,))
            queue.lane(requeued.priority).returned.add(message_id)
        for queue, group in store.changed_groups:
            ready = None if queue.groups is None or queue.scopes is not None else queue.groups.ready_of(group)
            if queue.groups is None or ready is None or not queue.groups.is_free(group, ready):
                continue
            for position in ready.waiting:
                message_id = queue.groups.id_at(position)
                message = store.messages.get(message_id)
                if message is not None and message.receipt:
                    queue.groups.set_active(ready, position)
                    queue.activate(message_id, message)
                    break
        store.changed_groups.clear()


def _details_of(group: str, dedup_id: str, failure: list[Any] | None = None, *later: Any) -> Details:
    details = Details(group, dedup_id, None if failure is None else Failure(*failure), *later)
    return NOT_ARRIVED if details == NOT_ARRIVED else details
