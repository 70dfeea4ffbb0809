"""The settings of a queue, and the rules that follow from them alone."""

from bisect import bisect_left
from typing import NamedTuple

import msgspec

from mufakat_server.services.base.replicated.limits import text_bytes
from mufakat_server.services.base.replicated.versions import (
    BACKOFF_SINCE,
    CHOSEN_CONCURRENCY_SINCE,
    DEAD_KEPT_SINCE,
    DISK_LIMIT_SINCE,
)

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
    MESSAGES_DEFAULT,
    RETRY_FACTOR_DEFAULT,
    RETRY_MS_MAX_DEFAULT,
    VISIBILITY_MS_DEFAULT,
)

#: Maximum number of times that `pause_ms` multiplies the retry delay by `retry_factor`.
GROWTHS_MAX = 1_000
#: The label of the queues that an SQS client has created.
SQS_LABEL = "sqs/CreatedTimestamp"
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
    #: How long a job without its own `keep` is remembered after its end. 0 means that it is not.
    keep_ms: int = 0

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
