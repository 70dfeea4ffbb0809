"""The state of one queue: its settings, its counters and the ids of its messages.

The messages themselves are in the *store*, which holds the state of all queues. The store tells the `Queue` about
each change, so that it can update its counts and ids. The package `delivery` keeps the order of the ready messages.
"""

from collections.abc import Collection, Sequence
from typing import Protocol

import msgspec

from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.services.base.replicated.versions import DISK_LIMIT_SINCE, OWN_BUCKETS_SINCE

from ..model.limits import MESSAGE_OVERHEAD_BYTES
from ..model.messages import DEAD, DELAYED, IN_FLIGHT, READY, WAITING, Message
from ..model.results import Limit
from ..model.settings import PLAIN, QueueSettings
from .dedup import DedupIds
from .group_index import GroupIndex
from .lanes import Lanes
from .message_groups import MessageGroups
from .scopes import Scopes
from .snooze_index import SnoozeIndex

#: `Queue.dead_by_age` packs a time and a message id into one integer, which is smaller than a tuple.
_ID_RANGE = 1 << 64


class QueueCounters(msgspec.Struct):
    """Totals since the queue was created. Snapshots store the fields in this order, so add new fields at the end."""

    enqueued: int = 0
    #: Includes redeliveries and pops. A pop delivers and acknowledges a message in one step.
    delivered: int = 0
    redelivered: int = 0
    #: Includes pops.
    acknowledged: int = 0
    #: Includes expired dead letters.
    expired: int = 0
    dead_lettered: int = 0
    #: Dead letters that were dropped because a limit was exceeded.
    dead_dropped: int = 0
    #: Includes cancelled messages.
    purged: int = 0
    #: Messages moved to another queue, where they count as enqueued.
    moved: int = 0
    #: Due times of schedules that enqueued nothing, because an earlier message still reserved their `dedup_id`.
    skipped_runs: int = 0
    #: Not a total: `next_id + last_stamp` of the store after the last arrival, from log version `MARKS_SINCE` on.
    last_arrival: int = 0
    #: Jobs with a `keep` whose result could not be stored.
    results_missing: int = 0


class Watcher(Protocol):
    """Follows the messages of a queue for a feature. It is not told about the leftovers of a deleted queue."""

    def on_changed(self, queue: Queue, message_id: int, old: Message | None, new: Message | None) -> None:
        """Called after each change of a message, like `Dispatcher.on_changed`. It must change no message."""


class Drain(Protocol):
    """Lets a feature that removes ready messages, such as a move, affect their order."""

    def note_waiting(self, group: str, first_position: int) -> None:
        """Called for a changed message group with held-up messages, in a queue with limits."""

    def note_withdrawn(self, message_id: int, message: Message) -> None:
        """Called if the active message of a group begins to wait again."""

    def goes_first(self, queue: Queue, message_id: int, message: Message) -> bool:
        """Returns True if the message must go to the front of its lane when its group offers it."""


class Queue:
    __slots__ = (
        "bucket_reserve", "by_group", "bytes", "counters", "dead", "dead_by_age", "dead_bytes", "dead_memory_bytes",
        "dedup", "delayed", "drain", "due_ms", "empty_since_ms", "groups", "held_up", "in_flight", "lanes",
        "memory_bytes", "name", "ready", "record_bytes", "record_memory_bytes", "records", "running", "scopes",
        "settings", "snoozes", "turn", "waiting", "watchers",
    )  # fmt: skip

    def __init__(
        self, name: str, settings: QueueSettings | None = None, counters: QueueCounters | None = None
    ) -> None:
        self.name = name
        self.settings = settings or PLAIN
        self.counters = counters or QueueCounters()
        self.ready = 0
        #: The numbers of waiting final messages and of records. `by_group` has their ids.
        self.waiting = self.records = 0
        #: Number of ready messages that wait in their message group. Only `delivery` changes it.
        self.held_up = 0
        #: The reserved `dedup_id`s. The table is created on first use.
        self.dedup: DedupIds | None = None
        #: A feature sets these two, and sets them again after a restore. They end with the queue.
        self.watchers: tuple[Watcher, ...] = ()
        self.drain: Drain | None = None
        #: Ids of the messages in flight. Sort them before iterating: the order of a set can differ between nodes.
        self.in_flight: set[int] = set()
        #: Message id -> start of its current delivery, oldest first. Omits deliveries from before `RUNNING_SINCE`.
        self.running: dict[int, int] = {}
        self.delayed: SortedSet[int] = SortedSet()
        self.dead: SortedSet[int] = SortedSet()
        #: The dead letters in the order in which they expire.
        self.dead_by_age: SortedSet[int] = SortedSet()
        #: The index is created on first use.
        self.by_group: GroupIndex | None = None
        #: The messages that were snoozed or held. The index is created on first use.
        self.snoozes: SnoozeIndex | None = None
        #: The size of all messages, including overhead, and the size of the dead letters among them.
        self.bytes = 0
        self.dead_bytes = 0
        #: The same two sizes as the memory limit counts them (`QueueStore.sizes_of`). The store keeps all four.
        self.memory_bytes = 0
        self.dead_memory_bytes = 0
        #: The parts of `bytes` and `memory_bytes` that records and their results take.
        self.record_bytes = self.record_memory_bytes = 0
        #: This queue's part of `QueueStore.bucket_reserve`.
        self.bucket_reserve = 0
        #: The time of the next cleanup of this queue, such as removing expired messages. 0 means never.
        self.due_ms = 0
        #: The time at which the queue became empty, or a later time from `KeepQueues`. Meaningless while it has
        #: messages.
        self.empty_since_ms = 0
        # The remaining fields are private to the package `delivery`.
        self.lanes = Lanes()
        #: Created on first use.
        self.groups: MessageGroups | None = None
        #: None if the queue never had a delivery limit. Such a queue skips all their checks.
        self.scopes: Scopes | None = None
        #: The number of its last turn in a set of queues.
        self.turn = 0

    def __len__(self) -> int:
        return self.ready + len(self.in_flight) + len(self.delayed) + len(self.dead) + self.waiting + self.records

    @property
    def is_configured(self) -> bool:
        """True if the queue has a setting, an exception, a hold or a recent delivery under a rate."""
        scopes = self.scopes
        return self.settings != PLAIN or (scopes is not None and scopes.exception_bytes + scopes.bucket_bytes > 0)

    @property
    def shown_bytes(self) -> int:
        """The size that the statistics report. For logs of an old release, a subclass counts only the payloads."""
        return self.bytes

    def rate_bytes(self, version: int) -> int:
        """Returns the size of the rates and holds of its message groups, which counts like that of its messages."""
        return 0 if self.scopes is None or version < OWN_BUCKETS_SINCE else self.scopes.group_bucket_bytes

    def memory_usage(self, version: int) -> int:
        """Returns the queue's part of `memory_bytes_max`."""
        return self.memory_bytes + max(self.rate_bytes(version), self.bucket_reserve)

    def exceeded_limit(self, count: int, size: int, version: int) -> Limit | None:
        """Returns the limit that `count` more messages with `size` payload bytes would exceed, or None."""
        settings, held = self.settings, self.ready + len(self.in_flight) + len(self.delayed) + self.waiting
        # A job may replace itself with a follow-up, although it leaves a record and its delivery has added a bucket.
        if count > 0:
            held += self.records
        else:
            size -= self.record_bytes
        if held + count > settings.max_messages:
            return "max_messages"
        if self.scopes is not None and count > 0 and settings.has_max_bytes:
            size += self.rate_bytes(version)
        if self.bytes - self.dead_bytes + size + count * MESSAGE_OVERHEAD_BYTES > settings.max_bytes:
            # An unset `max_bytes` needs no check of its own, because the disk limit bounds the sum of all queues.
            return "max_bytes" if version < DISK_LIMIT_SINCE or settings.has_max_bytes else None
        return None

    def expires_ms(self, message: Message, version: int) -> int:
        """Returns the time at which a message of this queue expires. 0 means never."""
        if message.state >= DEAD:
            if message.state > DEAD:
                return 0
            ttl_ms, start_ms = self.settings.dead_limits(version).ttl_ms, message.since_ms
        elif message.expires_ms:
            return message.expires_ms
        else:
            ttl_ms = self.settings.message_ttl_ms
            start_ms = 0 if message.details is None else message.details.arrived_ms
        return (start_ms or message.enqueued_ms) + ttl_ms if ttl_ms else 0

    def first_failed(self) -> int:
        """Returns the id of the dead letter that expires first. The queue must have a dead letter."""
        first = self.dead_by_age.first()
        assert first is not None, self.name
        return first % _ID_RANGE

    def enter(self, message_id: int, message: Message) -> None:
        """Registers a message in its new state."""
        state = message.state
        if message.details is not None and message.details.snoozed_ms:
            if self.snoozes is None:
                self.snoozes = SnoozeIndex()
            self.snoozes.add(message_id, message)
        if state == READY:
            self.ready += 1
        elif state == IN_FLIGHT:
            self.in_flight.add(message_id)
        elif state == DELAYED:
            self.delayed.add(message_id)
            self._index(message_id, message)
        elif state == DEAD:
            self.dead.add(message_id)
            self.dead_by_age.add(message.since_ms * _ID_RANGE + message_id)
            self._index(message_id, message)
        else:
            self.waiting += state == WAITING
            self.records += state != WAITING
            self._group_index().add("", state, message_id)
            self._index(message_id, message)

    def _group_index(self) -> GroupIndex:
        if self.by_group is None:
            self.by_group = GroupIndex()
        return self.by_group

    def _index(self, message_id: int, message: Message) -> None:
        if message.details is not None and message.details.group:
            self._group_index().add(message.details.group, message.state, message_id)

    def _unindex(self, message_id: int, message: Message) -> None:
        if self.by_group is not None and message.details is not None and message.details.group:
            self.by_group.remove(message.details.group, message.state, message_id)

    @property
    def ids(self) -> DedupIds:
        """The table of reserved `dedup_id`s. It is created on first use."""
        if self.dedup is None:
            self.dedup = DedupIds()
        return self.dedup

    @property
    def window_bytes(self) -> int:
        """The memory of the ids in the deduplication window."""
        return 0 if self.dedup is None else self.dedup.window.bytes

    def enter_new(self, ids: Sequence[int], messages: Sequence[Message]) -> None:
        """Like `enter`, for a batch of new messages."""
        for message_id, message in zip(ids, messages, strict=True):
            if message.state == READY:
                self.ready += 1
            else:
                self.delayed.add(message_id)
                self._index(message_id, message)

    def enter_flight(self, ids: Collection[int]) -> None:
        """Like `leave` and `enter`, for the delivery of messages from `Dispatcher.take_plain`."""
        self.ready -= len(ids)
        self.in_flight.update(ids)

    def take_parts(self) -> list[object]:
        """Unregisters all messages. Returns the old data in small parts, for the caller to free gradually."""
        parts: list[object] = [self.in_flight, self.running]
        for each in (self.delayed, self.dead, self.dead_by_age, self.dedup, self.by_group, self.snoozes):
            parts += () if each is None else each.take_parts()
        self.in_flight, self.running = set(), {}
        self.ready = self.bytes = self.dead_bytes = self.memory_bytes = self.dead_memory_bytes = 0
        self.waiting = self.records = self.record_bytes = self.record_memory_bytes = 0
        return parts

    def leave(self, message_id: int, message: Message) -> None:
        """Unregisters a message from its old state."""
        state = message.state
        if self.snoozes is not None and message.details is not None and message.details.snoozed_ms:
            self.snoozes.remove(message_id, message)
        if state == READY:
            self.ready -= 1
        elif state == IN_FLIGHT:
            self.in_flight.discard(message_id)
        elif state == DELAYED:
            self.delayed.discard(message_id)
            self._unindex(message_id, message)
        elif state == DEAD:
            self.dead.remove(message_id)
            self.dead_by_age.remove(message.since_ms * _ID_RANGE + message_id)
            self._unindex(message_id, message)
        else:
            self.waiting -= state == WAITING
            self.records -= state != WAITING
            self._group_index().remove("", state, message_id)
            self._unindex(message_id, message)
