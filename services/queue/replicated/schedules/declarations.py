"""The rules of *declared* schedules, which belong to the code of the running workers.

Workers repeat their declarations. During a deploy, several versions of the code do that at once:

| the workers declare | effect |
|---|---|
| the stored definition | It is renewed. |
| a new definition | It replaces the stored one at once. |
| a definition that was replaced | It waits until the stored one is no longer renewed, so the two cannot alternate. |
| nothing, and report that (`Prune`) | Their running time is counted. After an hour, the schedule is deleted. |

Only a report counts time, so an outage deletes nothing. Stored entries depend on the constants here.
"""

from msgspec.structs import replace

from .commands import Schedule
from .state import Declaration, Scheduled, version_of

#: One `Prune` stands for at most this much running time of the workers.
REPORTED_MS_MAX = 120_000
#: A schedule is deleted when workers have run this long without declaring it.
UNDECLARED_MS_MAX = 3_600_000
#: A definition that was not renewed for this long gives way to any other. No time is counted before that, because a
#: repeated or a waiting declaration is not written to the log.
ABANDONED_MS = 300_000
#: A schedule remembers this many replaced definitions. Then a new definition waits too.
REPLACED_MAX = 8


def declared(before: Scheduled | None, command: Schedule, now_ms: int) -> Declaration | None:
    """Returns the state of a declared schedule after the command, or None if the command's definition must wait."""
    renewed = Declaration(now_ms, now_ms + ABANDONED_MS)
    if before is None or before.declaration is None:
        return renewed
    replaced, stored, new = before.declaration.replaced, before.version, version_of(command)
    if new == stored:
        return replace(renewed, replaced=replaced)
    if now_ms - before.declaration.at_ms >= ABANDONED_MS:
        return replace(renewed, replaced=(stored,))
    if new in replaced or len(replaced) >= REPLACED_MAX:
        return None
    return replace(renewed, replaced=(*replaced, stored))


def undeclared(before: Declaration, now_ms: int) -> Declaration | None:
    """Counts the report of a worker that does not declare the schedule. Returns None if the schedule must go."""
    if now_ms <= before.counted_ms:
        return before
    # Workers that run at the same time count once.
    undeclared_ms = before.undeclared_ms + min(now_ms - before.counted_ms, REPORTED_MS_MAX)
    if undeclared_ms >= UNDECLARED_MS_MAX:
        return None
    return replace(before, counted_ms=now_ms, undeclared_ms=undeclared_ms)
