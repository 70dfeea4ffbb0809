"""The queue state machine for Raft logs of the old release `fc3f489`. Its rules are called log version 0.

Version 0 differs from the current rules:

- Only the payload of a message counts towards the byte limits.
- Dead letters count like other messages and can fill a queue. They are never dropped and never expire.
- The `message_ttl` of the queue is copied into each message at enqueue time. A change affects only later messages.
- Idle queues are never deleted.

`hand_over` upgrades the state to the current rules. The upgrade drops no message that version 0 would have kept.
"""

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.chunks import Record
from mufakat_server.services.base.replicated.command import Command, CommandResult
from mufakat_server.services.queue.replicated.admission.capacity import Capacity, Wanted
from mufakat_server.services.queue.replicated.features import Features
from mufakat_server.services.queue.replicated.indexes.queue import Queue
from mufakat_server.services.queue.replicated.life_cycle import transitions
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.limits import FORGET_EVERY_MS, MESSAGE_OVERHEAD_BYTES
from mufakat_server.services.queue.replicated.model.messages import DEAD, ENDLESS_MS, Message
from mufakat_server.services.queue.replicated.model.results import DequeueResult, ErrorResult, Limit, quota
from mufakat_server.services.queue.replicated.model.settings import QueueSettings
from mufakat_server.services.queue.replicated.persistence import snapshots
from mufakat_server.services.queue.replicated.storage.store import QueueStore

from .conversion import Conversion

#: Limit for the payload bytes of all queues.
BYTES_MAX = 4 << 30
#: Maximum number of deadlines that one log entry processes.
DUE_PER_ENTRY_MAX = 2_000
#: A queue's limits for "any number of messages" and "any size". The upgrade writes them into the replicated state.
ANY_COUNT, ANY_BYTES = 1_000_000_000, 1 << 40
#: Greater than any number of messages.
NEVER = 1 << 62
#: Number of `QueueSettings` and `QueueCounters` fields in a version 0 snapshot.
SETTINGS, COUNTERS = 6, 6
#: Default settings, with values that disable the dead letter limits of later versions.
PLAIN = QueueSettings(
    visibility_ms=30_000,
    max_deliveries=20,
    max_messages=10_000_000,
    max_bytes=1 << 30,
    message_ttl_ms=0,
    paused=False,
    max_dead=ANY_COUNT,
    max_dead_bytes=ANY_BYTES,
    dead_ttl_ms=0,
)

MACHINE = Conversion(replaced=("_capacity", "_dequeuer", "_handlers", "features", "limits", "payloads", "store"))
#: `queue_calendar` is empty in version 0, and the current rules set `expiry_budget` in each entry.
STORE = Conversion(
    moved=(
        "bytes",
        "calendar",
        "dates",
        "dead_bytes",
        "large_bytes",
        "memory_bytes",
        "messages",
        "next_id",
        "next_receipt",
        "time_ms",
    ),
    replaced=(
        "changed_queues",
        "dispatcher",
        "expiry_budget",
        "forget_at_ms",
        "idle",
        "limits",
        "queue_calendar",
        "queues",
        "version",
    ),
    unused=(
        "awaited",
        "batches",
        "bucket_reserve",
        "by_source",
        "bytes_by_source",
        "consumers",
        "cutoffs",
        "dedup_bytes",
        "ended",
        "garbage",
        "has_more_idle",
        "history_bytes",
        "kept_ids",
        "label_bytes",
        "last_stamp",
        "leftovers",
        "popped",
        "queues_due",
        "reserved_bytes",
        "reserving_id",
        "results",
        "tracked",
    ),
)
QUEUE = Conversion(
    moved=(
        "bytes",
        "counters",
        "dead",
        "dead_by_age",
        "dead_bytes",
        "dead_memory_bytes",
        "delayed",
        "in_flight",
        "lanes",
        "memory_bytes",
        "ready",
        "settings",
    ),
    replaced=("empty_since_ms", "name"),
    unused=(
        "bucket_reserve",
        "by_group",
        "dedup",
        "drain",
        "due_ms",
        "groups",
        "held_up",
        "record_bytes",
        "record_memory_bytes",
        "records",
        "running",
        "scopes",
        "snoozes",
        "turn",
        "waiting",
        "watchers",
    ),
)


class Version0Queue(Queue):
    """A queue in which only a message's own TTL applies, and dead letters count towards the limits."""

    __slots__ = ()

    @property
    def shown_bytes(self) -> int:
        """The size of the payloads only."""
        return self.bytes - MESSAGE_OVERHEAD_BYTES * len(self)

    def exceeded_limit(self, count: int, size: int, version: int) -> Limit | None:
        if len(self) + count > self.settings.max_messages:
            return "max_messages"
        return "max_bytes" if self.shown_bytes + size > self.settings.max_bytes else None

    def expires_ms(self, message: Message, version: int) -> int:
        return 0 if message.state == DEAD else message.expires_ms


class Version0Store(QueueStore):
    def __init__(self) -> None:
        super().__init__()
        self.expiry_budget = NEVER

    def queue(self, name: str) -> Queue:
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = Version0Queue(name, PLAIN)
        return queue


class Version0Capacity(Capacity):
    def _check_total(self, wanted: Wanted, count: int, size: int, large_bytes: int) -> ErrorResult | None:
        store, space = self._store, BYTES_MAX - size
        # Counting the messages is slow, so do it only near the limit.
        if store.bytes <= space or store.bytes - MESSAGE_OVERHEAD_BYTES * len(store.messages) <= space:
            return None
        return quota(f"the queues together hold at most {BYTES_MAX} bytes; consume some first")

    def _full_error(self, queue: Queue, limit: Limit) -> ErrorResult:
        if limit == "max_messages":
            return quota(f"this queue holds at most {queue.settings.max_messages} messages; consume some first")
        return quota(f"this queue holds at most {queue.settings.max_bytes} bytes; consume some first")


class Version0QueueMachine(QueueMachine):
    CAPACITY = Version0Capacity

    def __init__(self) -> None:
        super().__init__()
        self._use(store := Version0Store(), Features(store))

    def apply(self, context: ApplyContext, command: Command) -> CommandResult:
        self.advance(context)
        result = self._handlers[type(command)](context, self._with_queue_ttl(command))
        self.store.changed_queues.clear()
        self.store.dispatcher.finish(context)
        return result

    def advance(self, context: ApplyContext, command: object = None) -> None:
        store = self.store
        store.time_ms = context.time_ms
        for _ in range(DUE_PER_ENTRY_MAX):
            message_id = store.calendar.pop_due(context.time_ms)
            if message_id is None:
                break
            transitions.on_due(store, context, message_id)
            context.spend(1)
        store.dispatcher.finish(context)
        store.changed_queues.clear()

    def next_due_ms(self) -> int | None:
        return self.store.calendar.next_due_ms()

    def to_store(self, result: DequeueResult) -> DequeueResult:
        """Returns the result to store under an idempotency key. Unlike later versions, it includes the payloads."""
        return result

    def repeat(self, context: ApplyContext, command: Command, kept: DequeueResult) -> DequeueResult:
        return kept

    def _with_queue_ttl(self, command: Command) -> Command:
        """Returns the command, with the `message_ttl` of their queues in its new messages."""
        match command:
            case commands.Enqueue(ttl_ms=0) if ttl_ms := self._ttl_ms(command.queue):
                return msgspec.structs.replace(command, ttl_ms=ttl_ms)
            case commands.EnqueueBatch():
                return commands.EnqueueBatch(
                    tuple(
                        (name, payload, priority, delay_ms, ttl_ms or self._ttl_ms(name))
                        for name, payload, priority, delay_ms, ttl_ms in command.messages
                    )
                )
        return command

    def _ttl_ms(self, name: str) -> int:
        queue = self.store.queues.get(name)
        return 0 if queue is None else queue.settings.message_ttl_ms

    def snapshot(self, version: int = 0) -> Iterator[Record]:
        """Returns records that release `fc3f489` can read, without the newer settings and counters."""
        return map(_to_version0, snapshots.records_of(self.store, self.features))

    def restore(self, records: Iterable[list[Any]]) -> None:
        store = Version0Store()
        features = Features(store)
        snapshots.read_into(store, features, map(_from_version0, records))
        for name, queue in store.queues.items():
            store.queues[name] = _changed_into(Version0Queue, queue)
        store.changed_queues.clear()
        self._use(store, features)

    # Upgrade

    def hand_over(self, context: ApplyContext, to: QueueMachine) -> None:
        """Transfers the state to `to`, which uses the current rules.

        Those rules count an overhead for each message, and allow dead letters only half of the total byte limit. So
        the byte limits are raised to keep room for all messages. Existing queues get no dead letter limit.
        """
        store = QueueStore()
        STORE.move(self.store, store)
        store.forget_at_ms = (store.time_ms // FORGET_EVERY_MS + 1) * FORGET_EVERY_MS
        store.queues = {name: _changed_into(Queue, queue) for name, queue in self.store.queues.items()}
        for queue in store.queues.values():
            max_bytes = queue.settings.max_bytes + MESSAGE_OVERHEAD_BYTES * len(queue)
            queue.settings = msgspec.structs.replace(queue.settings, max_bytes=min(max_bytes, ANY_BYTES))
            queue.empty_since_ms = store.time_ms
        _keep_endless(store)
        bytes_max = max(BYTES_MAX + MESSAGE_OVERHEAD_BYTES * len(store.messages), 2 * store.dead_bytes)
        to.limits.set((("bytes_max", bytes_max), ("dead_bytes_max", bytes_max // 2)))
        to.take_over(store, Features(store))


def _to_version0(record: Record) -> Record:
    if not isinstance(record, list) or record[0] != "queue":
        return record
    table, name, settings, counters, *_ = record
    return [table, name, settings[:SETTINGS], counters[:COUNTERS]]


def _from_version0(record: list[Any]) -> list[Any]:
    if record[0] != "queue":
        return record
    table, name, settings, counters = record
    return [table, name, [*settings, *msgspec.structs.astuple(PLAIN)[SETTINGS:]], counters, 0]


def _changed_into(cls: type[Queue], queue: Queue) -> Queue:
    """Returns the queue as an instance of `cls`. Both objects share their data, so stop using the original."""
    changed = cls(queue.name)
    QUEUE.move(queue, changed)
    return changed


def _keep_endless(store: QueueStore) -> None:
    """Marks messages without a TTL as never expiring. Otherwise, the `message_ttl` of their queue would now apply."""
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
