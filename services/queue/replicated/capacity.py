"""Checks the capacity limits for new messages, queues and labels.

A check changes nothing. It returns None, or an error result that says how to free space. Dead letters have separate
limits and do not count towards the limits of their queue. If they counted, failing consumers could
fill a queue with dead letters, and it would reject new messages until an operator purged it.
"""

from collections.abc import Iterable, Mapping
from itertools import chain

from mufakat_server.services.base.replicated.limits import Limits

from .dedup_windows import MESSAGE_ID_BYTES, DedupWindow, text_id_bytes
from .limits import (
    HASHED_IDS_SINCE,
    LABEL_BYTES_MAX,
    LABEL_BYTES_PER_QUEUE_MAX,
    LABEL_OVERHEAD_BYTES,
    MESSAGE_OVERHEAD_BYTES,
    SQS_IN_FLIGHT_DEFAULT,
    TEXT_IDS_BYTES_MAX,
)
from .results import ErrorResult, Limit
from .state import Labels, Queue, labels_bytes
from .store import QueueStore


class Capacity:
    def __init__(self, store: QueueStore, limits: Limits) -> None:
        self._store = store
        self._limits = limits
        #: The current limits of the Raft group.
        self._limit = limits.in_force

    @property
    def dead_bytes_max(self) -> int:
        """The size limit for all dead letters. They never take more than half of `bytes_max`."""
        return min(self._limit["dead_bytes_max"], self._limit["bytes_max"] // 2)

    def check(self, wanted: Mapping[str, tuple[int, int]]) -> ErrorResult | None:
        """Checks the space for `wanted`: `{queue name: (added messages, added bytes)}`. Numbers may be negative."""
        store = self._store
        error = self.check_queues(wanted)
        if error is not None:
            return error
        sizes = wanted.values()
        error = self._check_total(sum(count for count, _ in sizes), sum(size for _, size in sizes))
        for name, (count, size) in wanted.items():
            queue = store.queues.get(name)
            if error is None and count >= 0 and queue is not None and (limit := queue.exceeded_limit(count, size)):
                error = self._full_error(queue, limit)
        return error

    def check_one(self, name: str, size: int) -> ErrorResult | None:
        """Checks the space for one message with `size` bytes of payload."""
        queue = self._store.queues.get(name)
        if queue is None:
            return self.check({name: (1, size)})
        error = self._check_total(1, size)
        if error is None and (limit := queue.exceeded_limit(1, size)):
            error = self._full_error(queue, limit)
        return error

    def check_dedup_ids(self, ids: Mapping[str, list[str]], version: int) -> ErrorResult | None:
        """Checks the space for new deduplication ids, by queue name. They are stored until `dedup_window` ends."""
        if not ids:
            return None
        if version < HASHED_IDS_SINCE:
            return self._check_text_ids(chain(*ids.values()))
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

    def _check_text_ids(self, ids: Iterable[str]) -> ErrorResult | None:
        if self._store.dedup_bytes + sum(map(text_id_bytes, ids)) <= TEXT_IDS_BYTES_MAX:
            return None
        return quota(
            f"the deduplication ids of all queues would exceed the limit of {TEXT_IDS_BYTES_MAX} bytes; retry later, "
            "shorten `dedup_window` with /queue/config, or set `dedup` to `until_done`"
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

    def _check_total(self, count: int, size: int) -> ErrorResult | None:
        """Checks `bytes_max` of the Raft group for `count` more messages with `size` bytes of payload."""
        if self._store.bytes + count * MESSAGE_OVERHEAD_BYTES + size <= self._limit["bytes_max"]:
            return None
        return quota(
            f"the messages of all queues would exceed the limit of {self._limit['bytes_max']} bytes (dead letters "
            f"use {self._store.dead_bytes} bytes); consume or purge messages, or raise `bytes_max` with /admin/limits"
        )

    def _full_error(self, queue: Queue, limit: Limit) -> ErrorResult:
        """Returns the error result for a full queue."""
        if limit == "max_messages":
            return quota(
                f"this queue would exceed its limit of {queue.settings.max_messages} messages (dead letters do not "
                "count); consume or purge messages, or raise `max_messages` with /queue/config"
            )
        return quota(
            f"this queue would exceed its limit of {queue.settings.max_bytes} bytes (each message counts as its "
            f"content and {MESSAGE_OVERHEAD_BYTES} bytes; dead letters do not count); consume or purge messages, or "
            "raise `max_bytes` with /queue/config"
        )

    def check_queues(self, names: Iterable[str]) -> ErrorResult | None:
        """Checks that the missing queues among `names` can be created."""
        queues = self._store.queues
        new = [name for name in names if name not in queues]
        if not new or len(queues) + len(new) <= self._limit["queues_max"]:
            return None
        return quota(
            f"the cluster allows at most {self._limit['queues_max']} queues; delete an unused queue with "
            "/queue/delete, or raise `queues_max` with /admin/limits"
        )

    def free_in_flight(self, queue: Queue, is_sqs: bool) -> int:
        """Returns how many more messages of the queue may be in flight."""
        if is_sqs and not self._limits.is_set("in_flight_per_queue_max"):
            return SQS_IN_FLIGHT_DEFAULT - len(queue.in_flight)
        return self._limit["in_flight_per_queue_max"] - len(queue.in_flight)


def too_many_in_flight(queue: Queue) -> ErrorResult:
    return quota(
        f"this queue has {len(queue.in_flight)} messages in flight and allows no more; acknowledge some, or "
        "raise `in_flight_per_queue_max` with /admin/limits"
    )


def quota(detail: str) -> ErrorResult:
    return {"ok": False, "reason": "quota", "detail": detail}
