"""Checks the capacity limits for new messages, queues and labels.

A check returns None, or an error result that says how to free space. It changes nothing. Dead letters do not take
the space of their queue's other messages, so that a redrive has room for them. They have an allowance of their own
(`dead_letters`).

One stalled queue must not stop the others. So a queue gets only a share of each limit for all messages (`shares`),
and nearly empty queues may use a small reserve above it. The node adds the name of the largest queue to the error
(`local.sending`), because only the node knows which names the client may see.
"""

from collections.abc import Callable, Collection, Mapping
from itertools import chain
from math import ceil, inf

from mufakat_server.services.base.replicated.limits import Limits
from mufakat_server.services.base.replicated.room import MEMORY_ROOM
from mufakat_server.services.base.replicated.versions import (
    DEAD_KEPT_SINCE,
    DISK_LIMIT_SINCE,
    GROWTH_SINCE,
    HASHED_IDS_SINCE,
    MAKING_ROOM_SINCE,
    SHARES_SINCE,
)

from ..delivery.views import exception_bytes
from ..indexes.dedup_windows import MESSAGE_ID_BYTES, DedupWindow
from ..indexes.queue import Queue
from ..model.limits import (
    EXCEPTION_BYTES_MAX,
    GROWTH_BYTES,
    JOB_OVERHEAD_BYTES,
    LABEL_BYTES_MAX,
    LABEL_BYTES_PER_QUEUE_MAX,
    LABEL_OVERHEAD_BYTES,
    LARGE_PAYLOAD_BYTES,
    MESSAGE_OVERHEAD_BYTES,
    RESERVE_BYTES_MAX,
    RESERVE_BYTES_MIN,
    RESERVE_DIVISOR,
    ROOM_IDLE_MS,
    SHARE_MULTIPLE,
)
from ..model.results import ErrorResult, Limit, SendResult, SpaceError, quota
from ..model.settings import Labels, labels_bytes
from ..storage.store import QueueStore
from . import dead_letters, old, shares
from .totals import MEMORY_LIMIT, binding_usage, nearly_empty_bytes_max

#: `{queue name: (added messages, added bytes without their overhead)}`. The numbers may be negative.
Wanted = Mapping[str, tuple[int, int]]
Refusal = ErrorResult | SpaceError

#: The start of the error text if the messages of all queues are too large. That result has no code for its limit, and
#: its log version has frozen it. So the text serves as the code, and must not change.
TOTAL_EXCEEDED = "the messages of all queues would exceed the limit of"
#: `SHARE_MULTIPLE + 1`, times the most by which the reserve for records (`shares`) can multiply the usage.
_KEPT_WEIGHT = (SHARE_MULTIPLE + 1) * ceil(1 + JOB_OVERHEAD_BYTES / MESSAGE_OVERHEAD_BYTES)


class Capacity:
    def __init__(self, store: QueueStore, limits: Limits, needed_queues: Callable[[], set[str]]) -> None:
        self._store = store
        self._limits = limits
        #: The current limits of the Raft group.
        self._limit = limits.in_force
        #: Returns the queues that must not make room for a new one, even if they are idle.
        self._needed_queues = needed_queues

    @property
    def dead_bytes_max(self) -> float:
        """The size above which dead letters are dropped."""
        if self._store.version < DEAD_KEPT_SINCE:
            return old.dead_bytes_max(self._limits)
        return self._limit["dead_bytes_max"] if self._limits.is_set("dead_bytes_max") else inf

    def check(self, wanted: Wanted, large_bytes: int) -> Refusal | None:
        """Checks the space for `wanted`. `large_bytes` is the part of its bytes that large payloads take."""
        store = self._store
        error: Refusal | None = self.check_queues(wanted)
        if error is not None:
            return error
        for name, (count, _) in wanted.items():
            # A job may always replace itself with one follow-up.
            if count > 0 and name in store.queues and (error := self._check_dead_letters(store.queues[name])):
                return error
            if count == 0 and name in store.queues and (error := self._check_records(store.queues[name])):
                return error
        sizes = wanted.values()
        error = self._check_total(wanted, sum(each[0] for each in sizes), sum(each[1] for each in sizes), large_bytes)
        for name, (count, size) in wanted.items():
            queue = store.queues.get(name)
            if error is not None or count < 0 or queue is None:
                continue
            if limit := queue.exceeded_limit(count, size, store.version):
                error = self._full_error(queue, limit)
        return error

    def check_one(self, name: str, payload_bytes: int, details_bytes: int = 0) -> Refusal | None:
        """Checks the space for one message."""
        size = payload_bytes + details_bytes
        large_bytes = payload_bytes if payload_bytes >= LARGE_PAYLOAD_BYTES else 0
        queue = self._store.queues.get(name)
        if queue is None:
            return self.check({name: (1, size)}, large_bytes)
        if (queue.dead_bytes or queue.settings.dead_letter_queue) and (excess := self._check_dead_letters(queue)):
            return excess
        error = self._check_total({name: (1, size)}, 1, size, large_bytes)
        if error is None and (limit := queue.exceeded_limit(1, size, self._store.version)):
            error = self._full_error(queue, limit)
        return error

    def _check_dead_letters(self, queue: Queue) -> ErrorResult | None:
        usage = dead_letters.exceeded(self._store, queue)
        return None if usage is None else quota(dead_letters.describe_excess(self._store, queue, usage))

    def _check_records(self, queue: Queue) -> Refusal | None:
        """Stops a job that replaces itself for ever, and leaves a record each time."""
        settings = queue.settings
        if queue.records > settings.max_messages:
            return self._full_error(queue, "max_messages")
        if settings.has_max_bytes and queue.record_bytes > settings.max_bytes:
            return self._full_error(queue, "max_bytes")
        share = shares.exceeded_by_records(self._store, queue) if queue.records else None
        return None if share is None else self._share_error(queue, share)

    def _share_error(self, queue: Queue, share: shares.Share) -> SpaceError:
        detail = shares.describe_excess(self._store, queue, share)
        return SpaceError(ok=False, reason="quota", detail=detail, share_of=share.limit)

    def check_batches(self, growth: int) -> ErrorResult | None:
        """Nothing frees a batch early. So batches get only half of scarce memory, or they would stop all queues."""
        limit, remedy = self._limit["batch_bytes_max"], "raise `batch_bytes_max` with /admin/limits"
        if (room := self._limits.room) is not None and room.memory_bytes // 2 < limit:
            limit, remedy = room.memory_bytes // 2, f"give the nodes more memory (this is half of `{MEMORY_ROOM}`)"
        if self._store.batches.bytes + growth <= limit:
            return None
        return quota(
            f"the batches would exceed the limit of {limit} bytes (each stays for a day after its end); retry later, "
            f"or {remedy}"
        )

    def check_dedup_ids(self, ids: Mapping[str, list[str]], version: int) -> ErrorResult | None:
        """Checks the space for new deduplication ids, by queue name. They are stored until `dedup_window` ends."""
        if not ids:
            return None
        if version < HASHED_IDS_SINCE:
            return old.check_text_ids(self._store, chain(*ids.values()))
        total = self._store.dedup_bytes
        for name, new in ids.items():
            queue = self._store.queues.get(name)
            window = DedupWindow() if queue is None or queue.dedup is None else queue.dedup.window
            growth = window.hashed.growth(len(new), MESSAGE_ID_BYTES)
            if window.bytes + growth > self._limit["dedup_bytes_per_queue_max"]:
                return self._window_error("this queue", "dedup_bytes_per_queue_max")
            total += growth
        return self._window_error("all queues", "dedup_bytes_max") if total > self._limit["dedup_bytes_max"] else None

    def _window_error(self, owner: str, limit: str) -> ErrorResult:
        return quota(
            f"the deduplication ids of {owner} would exceed the limit of {self._limit[limit]} bytes; retry later, "
            f"shorten `dedup_window` with /queue/config, or raise `{limit}` with /admin/limits"
        )

    def check_labels(self, before: Labels, after: Labels) -> ErrorResult | None:
        size = labels_bytes(after)
        grown = size - labels_bytes(before)
        if grown > 0 and size > LABEL_BYTES_PER_QUEUE_MAX:
            return quota(
                f"the labels of this queue would exceed the limit of {LABEL_BYTES_PER_QUEUE_MAX} bytes (each counts "
                f"as its name, its value and {LABEL_OVERHEAD_BYTES} bytes); shorten the labels, or remove some by "
                "setting them to null with /queue/config"
            )
        if grown > 0 and self._store.label_bytes + grown > LABEL_BYTES_MAX:
            return quota(
                f"the labels of all queues would exceed the limit of {LABEL_BYTES_MAX} bytes; remove some labels by "
                "setting them to null with /queue/config"
            )
        return None

    def check_exception(self, group: str) -> ErrorResult | None:
        if self._store.dispatcher.usage.exception_bytes + exception_bytes(group) <= EXCEPTION_BYTES_MAX:
            return None
        return quota(
            f"the exceptions of all queues would exceed the limit of {EXCEPTION_BYTES_MAX} bytes "
            "(`exception_bytes_max`); remove some with `reset`"
        )

    def _check_total(self, wanted: Wanted, count: int, size: int, large_bytes: int) -> Refusal | None:
        """Checks the limits for all messages. `count` and `size` are the sums of `wanted`."""
        store, limit = self._store, self._limit
        growth = count * MESSAGE_OVERHEAD_BYTES + size
        reserve = count * GROWTH_BYTES if store.version >= GROWTH_SINCE else 0
        memory = store.memory_bytes + store.dispatcher.usage.bucket_bytes + store.bucket_reserve + growth + reserve
        lowest = min(limit["bytes_max"], limit["disk_bytes_max"])
        if store.version < DISK_LIMIT_SINCE:
            fits = store.bytes + growth <= min(lowest, limit[MEMORY_LIMIT])
            return None if fits else self._total_error("bytes_max")
        # Usually so much is free that no queue can have reached its share.
        weight = _KEPT_WEIGHT if store.tracked else SHARE_MULTIPLE + 1
        if (
            (store.bytes + growth) * weight <= lowest * SHARE_MULTIPLE
            and memory * weight <= limit[MEMORY_LIMIT] * SHARE_MULTIPLE
            and not self._limits.room
        ):
            return None
        for name, (added, _) in wanted.items():
            # A job may always replace itself with one follow-up.
            queue = store.queues.get(name)
            if added > 0 and queue is not None and (share := shares.exceeded(store, queue)):
                return self._share_error(queue, share)
        for name, used in binding_usage(store, store.version).items():
            added = growth - large_bytes + reserve if name == MEMORY_LIMIT else growth
            # The reserve can put the usage above the limit. A command that adds nothing must still succeed then.
            if added > 0 and used + added > limit[name] and not self._fits_reserve(wanted, used, added, name):
                return self._total_error(name)
        return None

    def _fits_reserve(self, wanted: Wanted, used: int, added: int, limit_name: str) -> bool:
        """Returns True if the reserve above a limit has room, and all queues that grow are nearly empty."""
        store, limit, has_failures = self._store, self._limit[limit_name], False
        is_new = store.version >= SHARES_SINCE and not wanted.keys() <= store.queues.keys()
        nearly_empty_bytes, own_bytes = nearly_empty_bytes_max(limit), 0
        for name, (count, size) in wanted.items():
            queue = store.queues.get(name)
            if queue is not None and count * MESSAGE_OVERHEAD_BYTES + size > 0:
                rate_bytes = queue.rate_bytes(store.version) if limit_name == MEMORY_LIMIT else 0
                if queue.bytes - queue.dead_bytes + rate_bytes > nearly_empty_bytes:
                    return False
                own_bytes += queue.bytes + rate_bytes
                has_failures |= dead_letters.sizes_of(store, queue)[0] > nearly_empty_bytes
        reserve = min(max(limit // RESERVE_DIVISOR, RESERVE_BYTES_MIN), RESERVE_BYTES_MAX)
        if is_new or (has_failures and store.version >= DEAD_KEPT_SINCE):
            # A new queue is nearly empty, and so is one whose messages all fail. Both must leave room for others.
            reserve //= 2
        # The reserve only makes up for space that other queues have taken.
        return used + added <= limit + reserve and own_bytes + added <= limit

    def _total_error(self, name: str) -> ErrorResult:
        others = f"dead letters use {self._store.dead_bytes} bytes"
        if name == MEMORY_LIMIT and (bucket_bytes := self._store.dispatcher.usage.bucket_bytes):
            others += f", and the rates and holds of message groups {bucket_bytes}"
        if self._store.tracked and (size := sum([each.record_bytes for each in self._store.queues.values()])):
            others += f", and {size} are in {shares.RECORDS}"
        return quota(
            f"{TOTAL_EXCEEDED} {self._limit[name]} bytes ({others}); consume or purge messages, or raise `{name}` "
            "with /admin/limits"
        )

    def _full_error(self, queue: Queue, limit: Limit) -> ErrorResult:
        """Returns the error result for a full queue."""
        if queue.records:
            unit, used = ("messages", queue.records) if limit == "max_messages" else ("bytes", queue.record_bytes)
            return quota(
                f"this queue would exceed its limit of {getattr(queue.settings, limit)} {unit}, of which {used} are "
                f"{shares.RECORDS}; retry later, purge the state `ended`, or raise `{limit}` with /queue/config"
            )
        if queue.waiting:
            return quota(
                f"this queue would exceed its `{limit}` of {getattr(queue.settings, limit)}, and {queue.waiting} of "
                "its messages are final messages that wait for their batch; consume messages, close or cancel "
                f"batches, or raise `{limit}` with /queue/config"
            )
        if limit == "max_messages":
            return quota(
                f"this queue would exceed its limit of {queue.settings.max_messages} messages (dead letters do not "
                "count); consume or purge messages, or raise `max_messages` with /queue/config"
            )
        if rate_bytes := queue.rate_bytes(self._store.version):
            return quota(
                f"this queue would exceed its limit of {queue.settings.max_bytes} bytes, of which the rates and "
                f"holds of its message groups take {rate_bytes}; retry later, consume or purge messages, or "
                "raise `max_bytes` or `group_per_second` with /queue/config"
            )
        return quota(
            f"this queue would exceed its limit of {queue.settings.max_bytes} bytes (each message counts as its "
            f"content and {MESSAGE_OVERHEAD_BYTES} bytes; dead letters do not count); consume or purge messages, or "
            "raise `max_bytes` with /queue/config"
        )

    def check_queues(self, names: Collection[str]) -> ErrorResult | None:
        """Checks that the missing queues among `names` can be created. At the limit, each replaces an idle queue."""
        if self._replaced_by(names) is not None:
            return None
        return quota(
            f"the cluster allows at most {self._limit['queues_max']} queues; delete an unused queue with "
            "/queue/delete, or raise `queues_max` with /admin/limits"
        )

    def make_room(self, names: Collection[str]) -> None:
        """Deletes the idle queues that the missing queues among `names` replace. Call this after all checks."""
        for name in self._replaced_by(names) or ():
            self._store.forget(self._store.queues[name])

    def _replaced_by(self, names: Collection[str]) -> list[str] | None:
        """Returns the idle queues that must go before `names` can be created, or None if there are too few."""
        store = self._store
        new = [name for name in names if name not in store.queues]
        # After the limit was lowered, the whole excess could be too large for one entry.
        needed = min(len(store.queues) + len(new) - self._limit["queues_max"], len(new))
        if needed <= 0:
            return []
        if store.version < MAKING_ROOM_SINCE:
            return None
        chosen = store.idle.oldest(needed, store.time_ms - ROOM_IDLE_MS, self._needed_queues().union(names))
        return chosen if len(chosen) == needed else None


def exceeded_total(result: SendResult) -> str | None:
    """Returns the name of the limit for all messages that has rejected a command, or None."""
    detail = result.get("detail", "")
    return detail.rsplit("`", 2)[1] if detail.startswith(TOTAL_EXCEEDED) else result.get("share_of")


def unset_max_bytes(limits: Limits, version: int) -> int:
    """Returns the size that a queue without its own `max_bytes` can reach."""
    return min(limits.value("disk_bytes_max", version), limits.value("bytes_max", version))


def too_many_in_flight(queue: Queue) -> ErrorResult:
    return quota(
        f"this queue has {len(queue.in_flight)} messages in flight and allows no more; acknowledge some, or "
        "raise `in_flight_per_queue_max` with /admin/limits"
    )
