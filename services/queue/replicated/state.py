"""The state of one queue: its settings, its counters and the ids of its messages.

The messages themselves are in the *store*, which holds the state of all queues. The store tells the `Queue` about
each change, so that it can update its counts and ids. The package `delivery` keeps the order of the ready messages.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterator, Sequence
from heapq import heappop, heappush
from typing import NamedTuple

import msgspec

from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.services.base.replicated.limits import text_bytes
from mufakat_server.services.base.replicated.versions import (
    BACKOFF_SINCE,
    CHOSEN_CONCURRENCY_SINCE,
    DEAD_KEPT_SINCE,
    DISK_LIMIT_SINCE,
    OWN_BUCKETS_SINCE,
)

from ..admission.dedup import DedupIds
from ..delivery.lanes import Lanes
from ..delivery.message_groups import MessageGroups
from ..delivery.scopes import Scopes
from ..moves.scope import MoveScope
from ..storage.group_index import GroupIndex
from ..storage.snooze_index import SnoozeIndex
from .commands import Configure
from .limits import (
    BACKOFF_MS,
    BACKOFF_MS_MAX,
    BYTES_DEFAULT,
    DEAD_BYTES_MAX_DEFAULT,
    DEAD_MAX_DEFAULT,
    DEAD_TTL_MS_DEFAULT,
    DEDUP_WINDOW_MS_DEFAULT,
    DELIVERIES_MAX_DEFAULT,
    LABEL_OVERHEAD_BYTES,
    MESSAGE_OVERHEAD_BYTES,
    MESSAGES_DEFAULT,
    RETRY_FACTOR_DEFAULT,
    RETRY_MS_MAX_DEFAULT,
    VISIBILITY_MS_DEFAULT,
)
from .messages import DEAD, DELAYED, IN_FLIGHT, READY, Message
from .results import Limit

#: Maximum number of times that `pause_ms` multiplies the retry delay by `retry_factor`.
GROWTHS_MAX = 1_000

#: The label of the queues that an SQS client has created.
SQS_LABEL = "sqs/CreatedTimestamp"
#: `Queue.dead_by_age` packs a time and a message id into one integer, which is smaller than a tuple.
_ID_RANGE = 1 << 64

#: The settings that can be unset. An unset one stores its value of `PLAIN`, which applies only in older log versions.
OPTIONAL = ("max_bytes", "max_dead", "max_dead_bytes", "dead_ttl_ms", "retry_ms", "retry_ms_max")
#: The same from `CHOSEN_CONCURRENCY_SINCE` on. SQS honours groups if `group_concurrency` is set, even to 1.
_OPTIONAL_WITH_CONCURRENCY = (*OPTIONAL, "group_concurrency")

#: Pairs of `(name, value)`, sorted by name.
Labels = tuple[tuple[str, str], ...]


def merged(labels: Labels, changes: tuple[tuple[str, str | None], ...]) -> Labels:
    """Returns the labels with the changes applied. A value of None removes a label."""
    after = {**dict(labels), **dict(changes)}
    return tuple(sorted((name, text) for name, text in after.items() if text is not None))


def labels_bytes(labels: Labels) -> int:
    return sum(LABEL_OVERHEAD_BYTES + text_bytes(name) + text_bytes(text) for name, text in labels)


class DeadLimits(NamedTuple):
    """The limits at which a queue drops its oldest dead letters. None means no limit."""

    count_max: int | None
    bytes_max: int | None
    ttl_ms: int | None

    def is_exceeded(self, count: int, size: int) -> bool:
        has_too_many = self.count_max is not None and count > self.count_max
        return has_too_many or (self.bytes_max is not None and size > self.bytes_max)


class QueueSettings(msgspec.Struct, frozen=True):
    """The settings of `/queue/config`. Snapshots store the fields in this order, so add new fields at the end."""

    #: Visibility timeout if the consumer does not set one.
    visibility_ms: int = VISIBILITY_MS_DEFAULT
    #: Number of deliveries after which a message becomes a dead letter. 0 means no limit.
    max_deliveries: int = DELIVERIES_MAX_DEFAULT
    #: Limit for the number of ready, delayed and in-flight messages.
    max_messages: int = MESSAGES_DEFAULT
    #: Limit for the total size of those messages, including a fixed overhead per message.
    max_bytes: int = BYTES_DEFAULT
    #: TTL of the messages without their own TTL, including existing messages. 0 means no TTL.
    message_ttl_ms: int = 0
    paused: bool = False
    #: Limits for the number and size of dead letters. Read these and `dead_ttl_ms` through `dead_limits`.
    max_dead: int = DEAD_MAX_DEFAULT
    max_dead_bytes: int = DEAD_BYTES_MAX_DEFAULT
    #: TTL of a dead letter, counted from its failure. 0 means no TTL.
    dead_ttl_ms: int = DEAD_TTL_MS_DEFAULT
    #: Delay before the first redelivery. 0 disables the backoff if it is set; see `pause_ms`.
    retry_ms: int = 0
    #: The factor by which the delay grows with each delivery, and the longest delay.
    retry_factor: float = RETRY_FACTOR_DEFAULT
    retry_ms_max: int = RETRY_MS_MAX_DEFAULT
    #: In the deduplication mode `window`: how long a message with the same `dedup_id` counts as a duplicate.
    dedup_window_ms: int = DEDUP_WINDOW_MS_DEFAULT
    #: The queue that receives the dead letters. If it is unset, missing or full, they stay in this queue.
    dead_letter_queue: str = ""
    #: User-defined metadata.
    labels: Labels = ()
    #: True if `max_bytes` was set in log version `DISK_LIMIT_SINCE` or later. Older versions did not record that.
    is_max_bytes_set: bool = False
    #: The delivery limits of the queue, and of each message group without an exception; see `DeliveryLimit`.
    concurrency: int = 0
    per_second: float = 0.0
    burst: int = 0
    group_concurrency: int = 1
    group_per_second: float = 0.0
    group_burst: int = 0
    #: The optional settings that were set to their stored default. `max_bytes` has `is_max_bytes_set` instead.
    chosen: tuple[str, ...] = ()

    def is_set(self, name: str) -> bool:
        """Returns True if an optional setting is set. Older log versions did not record a choice of the default."""
        return getattr(self, name) != getattr(PLAIN, name) or name in self.chosen

    def dead_limits(self, version: int) -> DeadLimits:
        is_old = version < DEAD_KEPT_SINCE
        return DeadLimits(
            self.max_dead if is_old or self.is_set("max_dead") else None,
            self.max_dead_bytes if is_old or self.is_set("max_dead_bytes") else None,
            (self.dead_ttl_ms or None) if is_old or self.is_set("dead_ttl_ms") else None,
        )

    def changed_by(self, command: Configure, version: int) -> QueueSettings:
        given = {
            name: value for name in self.__struct_fields__ if (value := getattr(command, name, None)) is not None
        }
        optional = _OPTIONAL_WITH_CONCURRENCY if version >= CHOSEN_CONCURRENCY_SINCE else OPTIONAL
        unset = {name: getattr(PLAIN, name) for name in optional if name in command.unset}
        changes = {**given, **unset, "labels": merged(self.labels, command.labels or ())}
        if "max_bytes" in changes and version >= DISK_LIMIT_SINCE:
            changes["is_max_bytes_set"] = "max_bytes" not in unset
        if version >= BACKOFF_SINCE:
            kept = {name for name in self.chosen if name not in changes}
            new = {name for name in optional if given.get(name) == getattr(PLAIN, name)}
            changes["chosen"] = tuple(sorted((kept | new) - {"max_bytes", *unset}))
        return msgspec.structs.replace(self, **changes)

    @property
    def own_limits(self) -> tuple[int, float, int]:
        return self.concurrency, self.per_second, self.burst

    @property
    def group_limits(self) -> tuple[int, float, int]:
        return self.group_concurrency, self.group_per_second, self.group_burst

    @property
    def has_max_bytes(self) -> bool:
        """False if the queue follows the disk limit. A `max_bytes` that an older version set to its default does."""
        return self.is_max_bytes_set or self.max_bytes != BYTES_DEFAULT

    @property
    def is_sqs(self) -> bool:
        position = bisect_left(self.labels, (SQS_LABEL, ""))
        return position < len(self.labels) and self.labels[position][0] == SQS_LABEL

    @property
    def backoff_ms_max(self) -> int:
        """The longest delay of the default backoff."""
        return self.retry_ms_max if self.is_set("retry_ms_max") else BACKOFF_MS_MAX

    def pause_ms(self, deliveries: int, *, backs_off: bool = False) -> int:
        """Returns the retry delay after this number of deliveries. For `backs_off`, see `Nack`."""
        if self.retry_ms:
            return self._grown_ms(self.retry_ms, deliveries - 1, max(self.retry_ms, self.retry_ms_max))
        if backs_off and deliveries > 1 and not self.is_set("retry_ms"):
            return self._grown_ms(BACKOFF_MS, deliveries - 2, self.backoff_ms_max)
        return 0

    def _grown_ms(self, first_ms: int, growths: int, longest_ms: int) -> int:
        pause_ms = float(first_ms)
        # Multiply in a loop. The result of `**` can differ between hosts, and all replicas must agree.
        for _ in range(min(growths, GROWTHS_MAX)):
            if pause_ms >= longest_ms or self.retry_factor == 1:
                break
            pause_ms *= self.retry_factor
        return int(min(pause_ms, longest_ms))


#: The settings of an unconfigured queue.
PLAIN = QueueSettings()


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


def iter_sorted(heap: list[int]) -> Iterator[int]:
    """Yields the items of a heap in ascending order. Works lazily, and does not copy or change the heap."""
    #: The next candidates, as `(item, index)`: the children of the items that were already yielded.
    front = [(heap[0], 0)] if heap else []
    while front:
        item, index = heappop(front)
        yield item
        for child in range(2 * index + 1, min(2 * index + 3, len(heap))):
            heappush(front, (heap[child], child))


class Queue:
    __slots__ = (
        "by_group", "bytes", "counters", "dead", "dead_by_age", "dead_bytes", "dead_large_bytes", "dedup", "delayed",
        "due_ms", "empty_since_ms", "groups", "held_up", "in_flight", "lanes", "move_scope", "name", "ready",
        "running", "scopes", "settings", "snoozes", "turn",
    )  # fmt: skip

    def __init__(
        self, name: str, settings: QueueSettings | None = None, counters: QueueCounters | None = None
    ) -> None:
        self.name = name
        self.settings = settings or PLAIN
        self.counters = counters or QueueCounters()
        self.ready = 0
        #: Number of ready messages that wait in their message group. Only `delivery` changes it.
        self.held_up = 0
        #: The reserved `dedup_id`s. The table is created on first use.
        self.dedup: DedupIds | None = None
        #: Set while a move from this queue is running.
        self.move_scope: MoveScope | None = None
        #: Ids of the messages in flight. Sort them before iterating: the order of a set can differ between nodes.
        self.in_flight: set[int] = set()
        #: Message id -> start of its current delivery, oldest first. Omits deliveries from before `RUNNING_SINCE`.
        self.running: dict[int, int] = {}
        self.delayed: SortedSet[int] = SortedSet()
        self.dead: SortedSet[int] = SortedSet()
        #: The dead letters in the order in which they expire.
        self.dead_by_age: SortedSet[int] = SortedSet()
        #: The delayed and dead messages that have a message group. The index is created on first use.
        self.by_group: GroupIndex | None = None
        #: The messages that were snoozed or held. The index is created on first use.
        self.snoozes: SnoozeIndex | None = None
        #: The size of all messages, including overhead, and the size of the dead letters among them.
        self.bytes = 0
        self.dead_bytes = 0
        #: The part of `dead_bytes` that large payloads take.
        self.dead_large_bytes = 0
        #: The time of the next cleanup of this queue, such as removing expired messages. 0 means never.
        self.due_ms = 0
        #: The time at which the queue became empty. Meaningless while it has messages.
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
        return self.ready + len(self.in_flight) + len(self.delayed) + len(self.dead)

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

    def exceeded_limit(self, count: int, size: int, version: int) -> Limit | None:
        """Returns the limit that `count` more messages with `size` payload bytes would exceed, or None."""
        settings = self.settings
        if self.ready + len(self.in_flight) + len(self.delayed) + count > settings.max_messages:
            return "max_messages"
        # A job may replace itself with a follow-up, although its delivery has added a bucket.
        if self.scopes is not None and count > 0 and settings.has_max_bytes:
            size += self.rate_bytes(version)
        if self.bytes - self.dead_bytes + size + count * MESSAGE_OVERHEAD_BYTES > settings.max_bytes:
            # An unset `max_bytes` needs no check of its own, because the disk limit bounds the sum of all queues.
            return "max_bytes" if version < DISK_LIMIT_SINCE or settings.has_max_bytes else None
        return None

    def expires_ms(self, message: Message, version: int) -> int:
        """Returns the time at which a message of this queue expires. 0 means never."""
        if message.state == DEAD:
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
            if self.move_scope is not None:
                self.move_scope.ready += self.move_scope.includes(message_id, message)
        elif state == IN_FLIGHT:
            self.in_flight.add(message_id)
        elif state == DELAYED:
            self.delayed.add(message_id)
            self._index(message_id, message)
        else:
            self.dead_bytes += message.counted_bytes
            self.dead_large_bytes += message.large_bytes
            self.dead.add(message_id)
            self.dead_by_age.add(message.since_ms * _ID_RANGE + message_id)
            self._index(message_id, message)

    def _index(self, message_id: int, message: Message) -> None:
        if message.details is not None and message.details.group:
            if self.by_group is None:
                self.by_group = GroupIndex()
            self.by_group.add(message.details.group, message.state, message_id)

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
        self.ready = self.bytes = self.dead_bytes = self.dead_large_bytes = 0
        return parts

    def leave(self, message_id: int, message: Message) -> None:
        """Unregisters a message from its old state."""
        state = message.state
        if self.snoozes is not None and message.details is not None and message.details.snoozed_ms:
            self.snoozes.remove(message_id, message)
        if state == READY:
            self.ready -= 1
            if self.move_scope is not None:
                self.move_scope.ready -= self.move_scope.includes(message_id, message)
        elif state == IN_FLIGHT:
            self.in_flight.discard(message_id)
        elif state == DELAYED:
            self.delayed.discard(message_id)
            self._unindex(message_id, message)
        else:
            self.dead_bytes -= message.counted_bytes
            self.dead_large_bytes -= message.large_bytes
            self.dead.remove(message_id)
            self.dead_by_age.remove(message.since_ms * _ID_RANGE + message_id)
            self._unindex(message_id, message)
