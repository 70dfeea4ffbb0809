"""Finds limits that are nearly reached, and a cache that may evict more than copies."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from shlex import quote

from msgspec import Struct

from ..queue.rows import QueueRow
from .finding import Finding

#: A limit is reported when the usage reaches this fraction of the limit.
LIMIT_SHARE = 0.8
#: From this share of a queue's usage on, the advice names its records.
RECORDS_SHARE = 0.25
#: The consequence of a full table, by `when_full` of its limit. Other tables evict in normal operation.
WHEN_FULL = {"rejects": "At the limit, requests fail.", "forgets": "At the limit, data is removed early."}
#: The limits for the messages of all queues together.
TOTAL_QUEUE_LIMITS = ("disk_bytes_max", "memory_bytes_max", "bytes_max", "memory_room_bytes", "disk_room_bytes")
#: The cache's limits for the keys that it never evicts, and the limits that they are a share of.
PROTECTED_SHARES = {"pinned_lines_max": "lines_max", "pinned_bytes_max": "bytes_max"}


class _Limit(Struct, frozen=True):
    value: int
    used: int | None
    when_full: str
    #: None if the limit cannot be set.
    default: int | None = None
    #: The other limit whose value this one has.
    follows: str | None = None


class LimitsReport(Struct, frozen=True):
    """The response to `admin.limits`: the settable and the fixed limits, by group and name."""

    groups: dict[str, dict[str, _Limit]]
    fixed: dict[str, dict[str, _Limit]] = {}


class EvictionReport(Struct, frozen=True):
    """The response to `cache.eviction`."""

    policy: str
    chosen: bool = False
    legacy_lines: int = 0


def unchosen_policy(responses: Collection[EvictionReport]) -> Iterator[Finding]:
    if any(each.policy == "volatile-first" and not each.chosen for each in responses):
        yield Finding(
            "`cache` was too full at its upgrade to protect its keys. It still has the policy `volatile-first`, "
            "which also evicts counters, sessions and values without a TTL.",
            "Raise its `bytes_max` and `lines_max` on the web page or with `POST /admin/limits`, and run "
            "`mufakat cache eviction copies-lru`. If the cache holds nothing but copies, confirm the old policy with "
            "`mufakat cache eviction volatile-first`.",
        )
    elif legacy := max([each.legacy_lines for each in responses], default=0):
        yield Finding(
            f"`cache` was too full at its upgrade to protect its keys. It protects new writes, but may still evict "
            f"the older keys that are no copies ({legacy}).",
            "If they include counters or sessions, raise its `bytes_max` and `lines_max` on the web page or with "
            "`POST /admin/limits`, and run `mufakat cache eviction copies-lru`. Otherwise, let the cache evict them.",
        )


def nearly_reached(responses: Iterable[LimitsReport], queues: Sequence[QueueRow]) -> Iterator[Finding]:
    """Yields one finding per limit, although several nodes report it."""
    high = {
        (group, name): limit
        for response in responses
        for group, limits in response.groups.items()
        for name, limit in {**limits, **response.fixed.get(group, {})}.items()
        if limit.used is not None and limit.used >= LIMIT_SHARE * limit.value and not _is_implied(limit, limits)
    }
    for (group, name), limit in high.items():
        when_full = limit.when_full
        if when_full in WHEN_FULL:
            what = f"`{group}` uses {limit.used} of {limit.value} (limit `{name}`)."
            other = "raise the limit on the web page" if limit.default is not None else "see docs/reference/limits.md"
            if name in PROTECTED_SHARES:
                what += " These keys are never evicted."
                other = f"raise `{PROTECTED_SHARES[name]}` on the web page, or put cached copies with `evictable`"
            advice = f"{WHEN_FULL[when_full]} Reduce the usage, or {other}."
            if group == "queue" and name in TOTAL_QUEUE_LIMITS and queues:
                yield _with_largest(what, advice, queues, name)
            else:
                yield Finding(what, advice)


def _is_implied(limit: _Limit, others: Mapping[str, _Limit]) -> bool:
    """Returns True if the limit has the value of another one, whose usage is at least as high."""
    followed = others.get(limit.follows or "")
    return followed is not None and (limit.used or 0) <= (followed.used or 0)


def _with_largest(what: str, advice: str, queues: Iterable[QueueRow], limit: str) -> Finding:
    """Returns a finding that names the queue that uses most of a limit."""
    is_memory = limit.startswith("memory")

    def usage(queue: QueueRow) -> int:
        return queue.unfinished + queue.dead + queue.records if is_memory else queue.bytes

    largest = max(queues, key=usage)
    advice += _records_advice(largest, largest.records if is_memory else largest.record_bytes, usage(largest))
    return Finding(f"{what} The largest queue is `{largest.queue}`.", advice, (largest.queue,))


def _records_advice(queue: QueueRow, of_records: int, used: int) -> str:
    """Returns "" unless records cause much of the queue's usage."""
    if not of_records or of_records < RECORDS_SHARE * used:
        return ""
    return (
        f" Records of ended jobs take {of_records / used:.0%} of the queue. Give new jobs a shorter `keep`, or "
        f"remove the records with `mufakat queue purge {quote(queue.queue)} --state ended`."
    )


def full_queues(queues: Iterable[QueueRow], limits: Iterable[LimitsReport]) -> Iterator[Finding]:
    # An unset `max_bytes` shows a limit of the group. `nearly_reached` reports that one, with the right advice.
    of_group = {
        ("max_bytes", limit.value)
        for response in limits
        for name, limit in response.groups.get("queue", {}).items()
        if name in ("disk_bytes_max", "bytes_max")
    }
    for queue in queues:
        for setting, amount, of_records, limit in (
            ("max_messages", queue.unfinished + queue.records, queue.records, queue.settings.max_messages),
            ("max_bytes", queue.bytes - queue.dead_bytes, queue.record_bytes, queue.settings.max_bytes),
        ):
            if limit and amount >= LIMIT_SHARE * limit and (setting, limit) not in of_group:
                name = queue.queue
                what = f"The queue `{name}` uses {amount} of {limit} (limit `{setting}`)."
                command = f"`mufakat queue set {quote(name)} {setting}=...`"
                if records := _records_advice(queue, of_records, amount):
                    advice = f"It rejects messages at the limit.{records} You can also raise the limit: {command}."
                else:
                    advice = f"It rejects messages at the limit. Add consumers, or raise the limit: {command}."
                yield Finding(what, advice, (name,))
