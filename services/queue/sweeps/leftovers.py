"""Keeps the *leftovers* of a deleted queue until the steps of its delete have freed them (see `sweeps.scope`).

A leftover still counts towards the bytes of the Raft group, and keeps its deadline and its consumer. Changing those
would take one visit per message. It is in no `Queue`, and does not count as a dead letter.
"""

from ..replicated.messages import DATED_MS, Message
from ..replicated.state import Queue
from ..replicated.store import QueueStore


def abandon(store: QueueStore, queue: Queue) -> None:
    """Deletes a queue that still has messages. The caller must record the sweep that frees them."""
    _count(store, queue.name, len(queue))
    store.dead_bytes -= queue.dead_bytes
    store.by_source = {pair: count for pair, count in store.by_source.items() if pair[1] != queue.name}
    store.bytes_by_source = {pair: store.bytes_by_source[pair] for pair in store.by_source}
    store.garbage += (*queue.take_parts(), *store.dispatcher.on_abandoned(queue))
    store.forget(queue)


def drop(store: QueueStore, message_id: int, leftover: Message) -> None:
    if leftover.deadline_ms:
        store.calendar.clear(message_id, leftover.deadline_ms)
    if leftover.due_ms > DATED_MS:
        store.dates.remove((leftover.due_ms - DATED_MS, message_id))
    if leftover.consumer is not None:
        store.consumers.remove_message(leftover.consumer)
    store.messages.remove(message_id)
    store.bytes -= leftover.counted_bytes
    store.large_bytes -= leftover.large_bytes
    _count(store, leftover.queue, -1)


def restore(store: QueueStore, message_id: int, leftover: Message) -> None:
    if leftover.deadline_ms:
        store.calendar.set(message_id, leftover.deadline_ms)
    if leftover.due_ms > DATED_MS:
        store.dates.add((leftover.due_ms - DATED_MS, message_id))
    if leftover.consumer is not None:
        store.consumers.add_message(leftover.consumer)
    store.messages.put(message_id, leftover)
    store.bytes += leftover.counted_bytes
    store.large_bytes += leftover.large_bytes
    _count(store, leftover.queue, 1)


def _count(store: QueueStore, name: str, change: int) -> None:
    if count := store.sweeps.leftovers.pop(name, 0) + change:
        store.sweeps.leftovers[name] = count
