"""A schedule that is declared beside its worker, and the checks that need no cluster."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, get_args

from .._consuming.source import Source
from .._queueing.schedule_bodies import Missed, ScheduleDedup
from .._values.arguments import check_ttl, text

#: The bounds of `queue.schedule`.
CRON_FIELDS, EVERY_SECONDS_MIN, PRIORITY_MAX = 5, 1, 9
CRON_NAMES = ("@hourly", "@daily", "@midnight", "@weekly", "@monthly", "@yearly", "@annually")


@dataclass(frozen=True, slots=True)
class Declaration:
    #: The name in the cluster.
    name: str
    queue: str
    #: The other fields of `queue.schedule`.
    body: dict[str, Any]


def stored_name(queue: str, function: str, name: str | None) -> str:
    """Begins with the queue, so that every token for the queue may use it."""
    if name is None:
        return f"{queue}:{function}"
    if not text(name, "name") or name != name.strip():
        raise ValueError(f"`name` is {name!r}, but must not be empty, or begin or end with a space.")
    return f"{queue}:{function}.{name}"


def serves(source: Source, queue: str) -> bool:
    return queue.startswith(source.prefix) if source.prefix else queue in source.names


def served_by(source: Source, declarations: Iterable[Declaration]) -> list[Declaration]:
    """Returns the declarations for the queues of the source. It reads a long list of names only once."""
    names = frozenset(source.names)
    return [each for each in declarations if (serves(source, each.queue) if source.prefix else each.queue in names)]


def chosen_queue(sources: Sequence[Source], queue: str | None, function: str) -> str:
    """Returns the queue of a new declaration. Raises `ValueError` if it is unclear, or is not the worker's."""
    served = "; ".join(map(str, sources))
    if queue is not None:
        if not any(serves(each, text(queue, "queue")) for each in sources):
            raise ValueError(f"`queue` is {queue!r}, but the worker {function} takes only {served}.")
        return queue
    if len(sources) > 1 or len(sources[0].names) != 1:
        raise ValueError(f"The worker {function} takes {served}. Pass `queue=` to choose the queue of the schedule.")
    return sources[0].names[0]


def check_options(body: dict[str, Any]) -> None:
    """Raises `ValueError` for options that the cluster would refuse. `run` could only log that."""
    cron, priority = body.get("cron"), body["priority"]
    if cron is not None and len(cron.split()) != CRON_FIELDS and cron.strip().lower() not in CRON_NAMES:
        raise ValueError(f"`cron` is {cron!r}, but must have five fields, or be one of {', '.join(CRON_NAMES)}.")
    if body.get("every", EVERY_SECONDS_MIN) < EVERY_SECONDS_MIN:
        raise ValueError(f"`every` is {body['every']:g}, but must be at least {EVERY_SECONDS_MIN}.")
    if "ttl" in body:
        check_ttl(body["ttl"], body["delay"])
    if isinstance(priority, bool) or not isinstance(priority, int) or not 0 <= priority <= PRIORITY_MAX:
        raise ValueError(f"`priority` is {priority!r}, but must be an integer from 0 to {PRIORITY_MAX}.")
    for field, choices in (("missed", get_args(Missed)), ("dedup", get_args(ScheduleDedup))):
        if field in body and body[field] not in choices:
            raise ValueError(f"`{field}` is {body[field]!r}, but must be one of {', '.join(map(repr, choices))}.")
