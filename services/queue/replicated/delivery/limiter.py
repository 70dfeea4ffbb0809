"""Decides whether the delivery limits of a queue allow another message.

One mechanism has two *scopes*: the queue, which has the group name "", and each message group. A scope is *closed*
while it is paused, held by a nack, at its concurrency, or out of tokens.

| scope | effect while closed | opened by |
|---|---|---|
| queue | `Dispatcher.deliverable` is 0 | `Dispatcher._announce` |
| message group | it has no active message, so consumers never see it | `GroupTurns.activate` |

A group can close while it has an active message, for example by a lower limit. So its turn checks it again.

Time opens a scope only through a timer, which exists only while a message waits for it. Any later entry forgets the
buckets that are full again, so they need no entries of their own.
"""

from collections.abc import Iterator
from itertools import chain, islice
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import astuple, replace

from mufakat_server.services.base.replicated.limits import text_bytes
from mufakat_server.services.base.replicated.versions import UNORDERED_GROUPS_SINCE

from ..indexes.buckets import TOKEN, UNLIMITED, Bucket, DeliveryLimit
from ..indexes.queue import Queue
from ..indexes.scopes import NO_EXCEPTION, GroupException, Scopes
from ..indexes.timers import QueueTimers
from ..model.limits import BUCKET_CHECK_MS, BUCKET_OVERHEAD_BYTES, EXCEPTION_OVERHEAD_BYTES
from .stored import Stored

#: What closes a scope.
Obstacle = Literal["paused", "hold", "concurrency", "per_second"]

#: The group name of the queue's own scope.
QUEUE = ""
#: Maximum number of buckets or exceptions in a snapshot record.
ROWS_PER_RECORD = 512

_FULL = Bucket(0, "", "")


def limit_of(queue: Queue, group: str) -> DeliveryLimit:
    settings = queue.settings
    if group == QUEUE:
        return DeliveryLimit(settings.concurrency, settings.per_second, settings.burst, settings.paused)
    own = NO_EXCEPTION if queue.scopes is None else queue.scopes.exceptions.get(group, NO_EXCEPTION)
    concurrency = settings.group_concurrency if own.concurrency is None else own.concurrency
    if own.per_second is None:
        return DeliveryLimit(concurrency, settings.group_per_second, own.burst or settings.group_burst, own.paused)
    return DeliveryLimit(concurrency, own.per_second, own.burst, own.paused)


def exception_of(queue: Queue, group: str) -> GroupException:
    return NO_EXCEPTION if queue.scopes is None else queue.scopes.exceptions.get(group, NO_EXCEPTION)


def bucket_of(queue: Queue, group: str) -> Bucket:
    return (None if queue.scopes is None else queue.scopes.buckets.get(group)) or _FULL


def allowance_of(queue: Queue, now_ms: int) -> int:
    """Returns the number of deliveries that the queue's own scope allows now."""
    limit, bucket = limit_of(queue, QUEUE), bucket_of(queue, QUEUE)
    # A queue stays closed until its timer has announced it, even if that entry is late.
    if limit.paused or bucket.is_blocking or bucket.held_until_ms > now_ms:
        return 0
    slots = max(0, limit.concurrency - len(queue.in_flight)) if limit.concurrency else UNLIMITED
    return min(slots, bucket.tokens(limit, now_ms))


def exception_bytes(group: str) -> int:
    return EXCEPTION_OVERHEAD_BYTES + text_bytes(group)


class LimiterUsage(Struct):
    """Totals over all queues. They are plain fields, because each log entry reads them."""

    #: False until a queue gets a limit, an exception or a hold. Not replicated.
    has_limits: bool = False
    bucket_bytes: int = 0
    exception_bytes: int = 0


class Limiter:
    """Changes the buckets and exceptions of all queues. It adds a queue to `changed_queues` when it gets its first
    or loses its last, because such a queue is not idle."""

    def __init__(self, store: Stored) -> None:
        self._store = store
        #: Each bucket is in one of these, according to `is_blocking`.
        self.blocking, self.ending = QueueTimers[Bucket](), QueueTimers[Bucket]()
        #: Queue -> `due_ms` and group of the next bucket that `prune` checks against a changed rate.
        self.pruning: dict[str, tuple[int, str]] = {}
        self.usage = LimiterUsage()

    def scopes_of(self, queue: Queue) -> Scopes:
        """Returns the queue's `scopes`, and creates them if necessary."""
        if queue.scopes is None:
            queue.scopes, self.usage.has_limits = Scopes(), True
        return queue.scopes

    def is_ordered(self, queue: Queue, group: str) -> bool:
        own = None if queue.scopes is None else queue.scopes.exceptions.get(group, NO_EXCEPTION).concurrency
        concurrency = queue.settings.group_concurrency if own is None else own
        return concurrency == 1 or self._store.version < UNORDERED_GROUPS_SINCE

    def obstacle_of(self, queue: Queue, group: str, now_ms: int, *, in_batch: bool = False) -> Obstacle | None:
        """Returns what closes the scope, or None. `in_batch` ignores the concurrency, for `several_per_group`."""
        limit, bucket = limit_of(queue, group), bucket_of(queue, group)
        if limit.paused:
            return "paused"
        if bucket.held_until_ms > now_ms:
            return "hold"
        if limit.concurrency and not in_batch and self._places_taken(queue, group, limit) >= limit.concurrency:
            return "concurrency"
        return None if bucket.tokens(limit, now_ms) else "per_second"

    def _places_taken(self, queue: Queue, group: str, limit: DeliveryLimit) -> int:
        if group == QUEUE:
            return len(queue.in_flight)
        if queue.groups is None:
            return 0
        counts_retries = limit.concurrency == 1 or self._store.version < UNORDERED_GROUPS_SINCE
        return queue.groups.in_progress(group) if counts_retries else queue.groups.in_flight(group)

    def admits(self, queue: Queue, group: str, now_ms: int) -> bool:
        """Call this if a message waits for the scope. Returns True if it is open. Sets a timer if time opens it."""
        obstacle = self.obstacle_of(queue, group, now_ms)
        if obstacle == "hold":
            bucket = bucket_of(queue, group)
            self._put(queue, replace(bucket, due_ms=bucket.held_until_ms, is_blocking=True))
        elif obstacle == "per_second":
            bucket = bucket_of(queue, group)
            due_ms = bucket.next_token_ms(limit_of(queue, group))
            self._put(queue, replace(bucket, due_ms=due_ms, held_until_ms=0, is_blocking=True))
        else:
            self.stop_timer(queue, group, now_ms)
        return obstacle is None

    def stop_timer(self, queue: Queue, group: str, now_ms: int) -> None:
        """Call this if no message of the scope waits for a time."""
        if (bucket := bucket_of(queue, group)).is_blocking:
            self.settle(queue, bucket, now_ms)

    def count_delivery(self, queue: Queue, group: str, now_ms: int) -> None:
        limit, bucket = limit_of(queue, group), bucket_of(queue, group)
        if limit.per_second:
            self.settle(queue, Bucket(0, queue.name, group, bucket.used_at(limit, now_ms) + TOKEN, now_ms), now_ms)

    def hold(self, queue: Queue, group: str, until_ms: int, now_ms: int) -> None:
        """Closes the scope until that time, or ends its hold. The caller must check the scope again afterwards."""
        bucket = replace(bucket_of(queue, group), queue=queue.name, group=group, held_until_ms=until_ms)
        self.settle(queue, bucket, now_ms)

    def settle(self, queue: Queue, bucket: Bucket, now_ms: int) -> None:
        """Stores a bucket for which no message waits, or forgets it if it has ended."""
        ends_ms = bucket.ends_ms(limit_of(queue, bucket.group))
        if ends_ms <= now_ms:
            self._remove(queue, bucket.group)
            return
        held_until_ms = bucket.held_until_ms if bucket.held_until_ms > now_ms else 0
        due_ms = held_until_ms or min(ends_ms, now_ms + BUCKET_CHECK_MS)
        self._put(queue, replace(bucket, due_ms=due_ms, held_until_ms=held_until_ms, is_blocking=False))

    def shorten(self, queue: Queue, bucket: Bucket, now_ms: int) -> None:
        """Lets a bucket end earlier if its rate has changed. A blocking bucket gets a new timer by `admits`."""
        if not bucket.is_blocking and bucket.ends_ms(limit_of(queue, bucket.group)) < bucket.due_ms:
            self.settle(queue, bucket, now_ms)

    def start_pruning(self, queue: Queue) -> None:
        if queue.scopes is not None and queue.scopes.group_bucket_bytes:
            self.pruning[queue.name] = 0, ""

    def prune(self, queue: Queue, count_max: int, now_ms: int) -> int:
        """Shortens up to `count_max` further buckets of a queue in `pruning`. Returns how many it has checked."""
        due_ms, group = self.pruning.pop(queue.name)
        own = self.ending.by_queue.get(queue.name)
        buckets = [] if own is None else [*islice(own.after(Bucket(due_ms, queue.name, group, -1)), count_max + 1)]
        if len(buckets) > count_max:
            following = buckets.pop()
            self.pruning[queue.name] = following.due_ms, following.group
        for bucket in buckets:
            self.shorten(queue, bucket, now_ms)
        return len(buckets)

    def set_exception(self, queue: Queue, group: str, exception: GroupException) -> None:
        scopes = self.scopes_of(queue)
        size = exception_bytes(group) * ((exception != NO_EXCEPTION) - (group in scopes.exceptions))
        scopes.exception_bytes += size
        self.usage.exception_bytes += size
        if exception == NO_EXCEPTION:
            scopes.exceptions.pop(group, None)
        else:
            scopes.exceptions[group] = exception
        self._store.changed_queues[queue] = None
        _update_listed(scopes, group)

    def take_parts(self, queue: Queue) -> list[object]:
        """Removes all state of the queue. Returns it in small parts, for the caller to free gradually."""
        scopes, queue.scopes = queue.scopes, None
        if scopes is None:
            return []
        self.usage.bucket_bytes -= scopes.bucket_bytes
        self.usage.exception_bytes -= scopes.exception_bytes
        self.pruning.pop(queue.name, None)
        timers = (*self.blocking.take_parts(queue.name), *self.ending.take_parts(queue.name))
        return [*timers, *scopes.buckets.take_parts(), *scopes.listed.take_parts(), scopes.exceptions]

    def _put(self, queue: Queue, bucket: Bucket) -> None:
        scopes, before = self.scopes_of(queue), bucket_of(queue, bucket.group)
        if bucket == before:
            return
        if before is _FULL:
            self._count_bucket(queue, scopes, bucket.group, 1)
        else:
            (self.blocking if before.is_blocking else self.ending).remove(queue.name, before)
        scopes.buckets[bucket.group] = bucket
        scopes.waiting_for_rate += bucket.is_waiting_for_rate - before.is_waiting_for_rate
        (self.blocking if bucket.is_blocking else self.ending).add(queue.name, (bucket,))
        if bucket.held_until_ms != before.held_until_ms:
            _update_listed(scopes, bucket.group)

    def _remove(self, queue: Queue, group: str) -> None:
        if queue.scopes is not None and group in queue.scopes.buckets:
            before = queue.scopes.buckets.pop(group)
            (self.blocking if before.is_blocking else self.ending).remove(queue.name, before)
            queue.scopes.waiting_for_rate -= before.is_waiting_for_rate
            self._count_bucket(queue, queue.scopes, group, -1)
            if before.held_until_ms:
                _update_listed(queue.scopes, group)

    def _count_bucket(self, queue: Queue, scopes: Scopes, group: str, change: int) -> None:
        size = change * (BUCKET_OVERHEAD_BYTES + text_bytes(group))
        if scopes.bucket_bytes in (0, -size):
            self._store.changed_queues[queue] = None
        scopes.bucket_bytes += size
        scopes.group_bucket_bytes += 0 if group == QUEUE else size
        self.usage.bucket_bytes += size

    # Snapshots

    def records(self, queue: Queue, scopes: Scopes) -> Iterator[list[Any]]:
        """Copies the state of the queue now, and returns its records.

        They are `["exceptions", queue, [[group, fields...]...]]` and `["buckets", queue, [[fields...]...]]`.
        """
        name, exceptions = queue.name, scopes.exceptions.copy()
        buckets = [*self.blocking.by_queue.get(name, ()), *self.ending.by_queue.get(name, ())]
        rows = ([group, *astuple(exceptions[group])] for group in [*scopes.listed] if group in exceptions)
        return chain(
            _in_records("exceptions", name, rows),
            _in_records("buckets", name, ([*astuple(each)] for each in buckets)),
        )

    def restore(self, queue: Queue, record: list[Any]) -> None:
        kind, _, content = record
        if kind == "exceptions":
            for group, *fields in content:
                self.set_exception(queue, group, GroupException(*fields))
        else:
            for due_ms, _, *fields in content:
                self._put(queue, Bucket(due_ms, queue.name, *fields))


def _update_listed(scopes: Scopes, group: str) -> None:
    scopes.listed.discard(group)
    if group != QUEUE and (group in scopes.exceptions or (scopes.buckets.get(group) or _FULL).held_until_ms):
        scopes.listed.add(group)


def _in_records(kind: str, queue: str, rows: Iterator[list[Any]]) -> Iterator[list[Any]]:
    while batch := list(islice(rows, ROWS_PER_RECORD)):
        yield [kind, queue, batch]
