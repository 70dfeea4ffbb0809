"""The queues by the rules of version 0 of the log, which `fc3f489` carried out; see `services.replicated.versions`.

What was different then:

- A message counts by its payload alone, and dead letters count like all others: where they fill a queue, it takes
  nothing more in. So none of them is ever dropped, and none ends by time.
- The queue's `message_ttl` is written into each message as it comes in. A later change concerns later messages only.
- A queue stays for ever.

`hand_over` is where a group leaves these rules. The rule of the file: whatever they would have kept stays.
"""

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.queue.replicated import commands, snapshots
from mufakat_server.services.queue.replicated.capacity import Room, quota
from mufakat_server.services.queue.replicated.limits import (
    BYTES_PER_QUEUE_MAX,
    DUE_PER_ENTRY_MAX,
    FORGET_EVERY_MS,
    MESSAGE_OVERHEAD_BYTES,
    MESSAGES_PER_QUEUE_MAX,
)
from mufakat_server.services.queue.replicated.machine import Answer, QueueMachine
from mufakat_server.services.queue.replicated.messages import DEAD, ENDLESS_MS, Message
from mufakat_server.services.queue.replicated.state import Queue, QueueSettings
from mufakat_server.services.queue.replicated.store import QueueStore

#: Payload bytes of all queues.
BYTES_MAX = 4 << 30
#: More than any number of messages.
NEVER = 1 << 62
#: Fields of `QueueSettings` and of `QueueCounters` in a snapshot.
SETTINGS, COUNTERS = 6, 6
#: The later settings, so that they change nothing.
PLAIN = QueueSettings(max_dead=MESSAGES_PER_QUEUE_MAX, max_dead_bytes=BYTES_PER_QUEUE_MAX, dead_ttl_ms=0)


class Version0Queue(Queue):
    """A queue whose messages end as they say themselves."""

    __slots__ = ()

    @property
    def shown_bytes(self) -> int:
        """Of the payloads alone."""
        return self.bytes - MESSAGE_OVERHEAD_BYTES * len(self)

    def lacks(self, count: int, size: int) -> str | None:
        """Dead letters included."""
        if len(self) + count > self.settings.max_messages:
            return "max_messages"
        return "max_bytes" if self.shown_bytes + size > self.settings.max_bytes else None

    def expires_ms(self, message: Message) -> int:
        return 0 if message.state == DEAD else message.expires_ms


class Version0Store(QueueStore):
    """Messages in queues that stay."""

    def __init__(self) -> None:
        super().__init__()
        self.old_left = NEVER

    def queue(self, name: str) -> Queue:
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = Version0Queue(name, PLAIN)
        return queue


class Version0Room(Room):
    """Bounds of payload bytes, dead letters included."""

    def _all_full(self, count: int, size: int) -> Answer | None:
        store, room = self._store, BYTES_MAX - size
        # The messages are counted only where it matters.
        if store.bytes <= room or store.bytes - MESSAGE_OVERHEAD_BYTES * len(store.messages) <= room:
            return None
        return quota(f"the queues together hold at most {BYTES_MAX} bytes; consume some first")

    def _full(self, queue: Queue, lacks: str) -> Answer:
        if lacks == "max_messages":
            return quota(f"this queue holds at most {queue.settings.max_messages} messages; consume some first")
        return quota(f"this queue holds at most {queue.settings.max_bytes} bytes; consume some first")


class Version0QueueMachine(QueueMachine):
    """All queues of a group by the earliest rules."""

    store: QueueStore

    def __init__(self) -> None:
        super().__init__()
        self._use(Version0Store())

    def _use(self, store: QueueStore) -> None:
        self.store = store
        self._room = Version0Room(store, self._limit)

    def apply(self, context: ApplyContext, command: Any) -> Answer:
        self.advance(context)
        answer = self._handlers[type(command)](context, command)
        self.store.moved.clear()
        return answer

    def advance(self, context: ApplyContext, command: object = None) -> None:
        store = self.store
        store.time_ms = context.time_ms
        for _ in range(DUE_PER_ENTRY_MAX):
            message_id = store.calendar.pop_due(context.time_ms)
            if message_id is None:
                break
            store.on_due(context, message_id)
            context.spend(1)
        store.moved.clear()

    def next_due_ms(self) -> int | None:
        return self.store.calendar.next_due_ms()

    def kept(self, answer: Answer) -> Answer:
        """All of it, payloads included."""
        return answer

    def repeat(self, context: ApplyContext, command: Any, kept: Answer) -> Answer:
        return kept

    def _enqueue(self, context: ApplyContext, command: commands.Enqueue) -> Answer:
        ttl_ms = command.ttl_ms or self._ttl_ms(command.queue)
        return super()._enqueue(context, msgspec.structs.replace(command, ttl_ms=ttl_ms) if ttl_ms else command)

    def _enqueue_batch(self, context: ApplyContext, command: commands.EnqueueBatch) -> Answer:
        stamped = tuple(
            (name, payload, priority, delay_ms, ttl_ms or self._ttl_ms(name))
            for name, payload, priority, delay_ms, ttl_ms in command.messages
        )
        return super()._enqueue_batch(context, commands.EnqueueBatch(stamped))

    def _ttl_ms(self, name: str) -> int:
        queue = self.store.queues.get(name)
        return 0 if queue is None else queue.settings.message_ttl_ms

    # Snapshots

    def snapshot(self) -> Iterator[list[Any]]:
        """As `fc3f489` reads it: of a queue, the settings and counters of then."""
        return map(_as_then, super().snapshot())

    def restore(self, records: Iterable[list[Any]]) -> None:
        store = Version0Store()
        snapshots.read_into(store, map(_as_now, records))
        for name, queue in store.queues.items():
            store.queues[name] = _changed_into(Version0Queue, queue)
        store.moved.clear()
        self._use(store)

    # The end of these rules

    def hand_over(self, context: ApplyContext, to: QueueMachine) -> None:
        """Let `to` go on with all of it, by the rules of today. Bounds grow by what the same messages count more, and
        dead letters keep having none of their own."""
        store = QueueStore()
        vars(store).update(vars(self.store))
        store.forget_at_ms = (store.time_ms // FORGET_EVERY_MS + 1) * FORGET_EVERY_MS
        store.queues = {name: _changed_into(Queue, queue) for name, queue in self.store.queues.items()}
        for queue in store.queues.values():
            max_bytes = queue.settings.max_bytes + MESSAGE_OVERHEAD_BYTES * len(queue)
            queue.settings = msgspec.structs.replace(queue.settings, max_bytes=min(max_bytes, BYTES_PER_QUEUE_MAX))
            queue.empty_since_ms = store.time_ms
        _keep_endless(store)
        bytes_max = max(BYTES_MAX + MESSAGE_OVERHEAD_BYTES * len(store.messages), 2 * store.dead_bytes)
        to.limits.set((("bytes_max", bytes_max), ("dead_bytes_max", bytes_max // 2)))
        to.take_over(store)


def _as_then(record: list[Any]) -> list[Any]:
    if record[0] != "queue":
        return record
    table, name, settings, counters, *_ = record
    return [table, name, settings[:SETTINGS], counters[:COUNTERS]]


def _as_now(record: list[Any]) -> list[Any]:
    if record[0] != "queue":
        return record
    table, name, settings, counters = record
    return [table, name, [*settings, *msgspec.structs.astuple(PLAIN)[SETTINGS:]], counters, 0]


def _changed_into(cls: type[Queue], queue: Queue) -> Queue:
    """The same queue as one of that class; the one that is given is not to be used any more."""
    changed = cls(queue.name)
    for name in Queue.__slots__:
        setattr(changed, name, getattr(queue, name))
    return changed


def _keep_endless(store: QueueStore) -> None:
    """What came in before its queue had a `message_ttl` has no end; today's rules would give it that of the queue."""
    ending = {queue.name for queue in store.queues.values() if queue.settings.message_ttl_ms}
    if not ending:
        return
    endless = [
        (message_id, message)
        for message_id, message in store.messages.items()
        if message.queue in ending and not message.expires_ms and message.state != DEAD
    ]
    for message_id, message in endless:
        store.messages.put(message_id, msgspec.structs.replace(message, expires_ms=ENDLESS_MS))
