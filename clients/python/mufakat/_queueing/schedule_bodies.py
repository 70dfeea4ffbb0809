"""Checks the options of a schedule, and converts them to the fields of `queue.schedule`."""

from typing import Any, Literal

from .._values.arguments import seconds, text

#: Selects which messages are sent late if they became due while the cluster was down.
Missed = Literal["none", "last", "all"]
#: Which message with the same `dedup_id` makes a schedule skip its run: an unfinished one, or only a waiting one.
ScheduleDedup = Literal["until_done", "until_started"]


def schedule_body(
    *,
    cron: str | None,
    zone: str,
    every: float | None,
    missed: Missed,
    delay: float,
    priority: int,
    ttl: float | None,
    group: str | None,
    dedup_id: str | None,
    dedup: ScheduleDedup,
) -> dict[str, Any]:
    """Returns all fields except `name`, `queue` and `payload`. Raises `TypeError` or `ValueError`."""
    if (cron is None) == (every is None):
        raise ValueError("Pass exactly one of `cron` and `every`.")
    body: dict[str, Any] = {"missed": missed, "delay": seconds(delay, "delay"), "priority": priority}
    if cron is not None:
        body |= {"cron": text(cron, "cron"), "zone": text(zone, "zone")}
    if every is not None:
        body["every"] = seconds(every, "every", above=True)
    if ttl is not None:
        body["ttl"] = seconds(ttl, "ttl", above=True)
    if group is not None:
        body["group"] = text(group, "group")
    if dedup_id is not None:
        body["dedup_id"] = text(dedup_id, "dedup_id")
    if dedup != "until_done":
        if dedup_id is None:
            raise ValueError("`dedup` requires a `dedup_id`.")
        body["dedup"] = dedup
    return body
