"""Parses and describes the delivery limits of a queue. `queue` is a row of `queue.list`, or `queue.stats`."""

import re
from collections.abc import Mapping
from math import isclose, isfinite
from typing import Any

import click

from ..advice import suggest
from ..errors import Conflict
from ..output import NONE

#: The settings that accept a rate such as `100/m`.
RATES = ("per_second", "group_per_second")
#: The limits that last until an operator or the end of a hold removes them. The others only slow deliveries down.
_STOPPING = frozenset({"paused", "hold", "group_paused", "group_hold"})

_UNIT_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
_RATE = re.compile(r"((?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)(?:/([smhd]))?")
#: The values of `limited_by`.
_WORDS = {
    "paused": "a pause of the queue",
    "hold": "a worker's hold on the queue",
    "concurrency": "the queue's concurrency limit",
    "per_second": "the queue's rate limit",
    "in_flight_per_queue_max": "the cluster's limit on messages in flight",
    "group_paused": "a pause of a message group",
    "group_hold": "a worker's hold on a message group",
    "group_concurrency": "a message group's concurrency limit",
    "group_per_second": "a message group's rate limit",
}


def rate_of(setting: str, text: str) -> float:
    """Returns the deliveries per second. Raises `click.UsageError` if the text is no rate."""
    found = _RATE.fullmatch(text)
    if found is None or not isfinite(float(found[1])):
        raise click.UsageError(f"`{setting}={text}` is not a rate, such as 5, 5/s, 100/m, 2/h or 1/d. 0 is no limit.")
    return float(found[1]) / _UNIT_SECONDS[found[2] or "s"]


def rate_text(per_second: float | None) -> str:
    """Formats a rate for `rate_of`, with the shortest unit that gives a whole number."""
    if not per_second:
        return NONE if per_second is None else "0"
    for unit, unit_s in _UNIT_SECONDS.items():
        if isclose(count := per_second * unit_s, round(count)):
            return f"{round(count)}/{unit}"
    return f"{per_second}/s"


def in_words(limit: str) -> str:
    return _WORDS.get(limit, f"the limit `{limit}`")


def limit_of(queue: Mapping[str, Any]) -> str | None:
    """Returns the limit that holds back the oldest ready message."""
    # Imported late, so that `--help` stays fast.
    from .rows import row_of

    return row_of(queue).limit


def is_stopped(queue: Mapping[str, Any]) -> bool:
    """Returns True if a pause or a hold keeps the messages back, and no message group merely waits for its rate."""
    limit = limit_of(queue)
    return limit in _STOPPING and not (str(limit).startswith("group_") and queue.get("groups_waiting_for_rate"))


def is_held_back(queue: Mapping[str, Any]) -> bool:
    """Returns True if a limit explains why a consumer got no message. The limit may have opened since then."""
    from .rows import row_of

    row = row_of(queue)
    return bool(row.limit or (row.ready and row.has_limits))


def held_back(queue: Mapping[str, Any], response: Mapping[str, Any] | None = None) -> Conflict:
    """Returns the error for a queue for which `is_held_back` is true."""
    name, limit = queue["queue"], limit_of(queue)
    if limit == "paused":
        resume = suggest("queue", "resume")
        return Conflict(f"`{name}` is paused and has ready messages. Resume it with {resume}.", response)
    cause = "its limits" if limit is None else in_words(limit)
    details = suggest("queue", details_command(limit), name)
    return Conflict(f"`{name}` has ready messages, which are held back by {cause}. See {details}.", response)


def details_command(limit: str | None) -> str:
    """Returns the `queue` command that shows more about a limit."""
    return "exceptions" if limit in ("group_paused", "group_hold") else "stats"
