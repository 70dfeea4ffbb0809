"""Response structs of redrive, purge and delete."""

from typing import Literal

from msgspec import UNSET, Struct, UnsetType

from mufakat_server.services.base.api.answers import Answer, NotDone

from ..replicated.results import Limit


class Swept(Answer, kw_only=True):
    #: Set if the operation continues in the background. `count` is then the number of messages that it has found.
    sweep_id: str | UnsetType = UNSET
    count: int | UnsetType = UNSET


class Moved(Swept, kw_only=True):
    """`moved` is the number of dead letters that were requeued, and `dead` is the number that remain. If the
    queue became full, `limit` names the setting that has stopped the redrive."""

    moved: int
    dead: int
    limit: Limit | UnsetType = UNSET


class Purged(Swept, kw_only=True):
    """`purged` is the number of removed messages."""

    purged: int


class Deleted(Swept, kw_only=True):
    """`deleted` is false if the queue did not exist. `schedules` names up to 100 schedules that will recreate it."""

    deleted: bool
    purged: int
    schedules: list[str] | UnsetType = UNSET


class InFlight(NotDone, kw_only=True):
    """The queue has messages in flight, and `force` was not set."""

    reason: Literal["in_flight"]
    in_flight: int


class Sweep(Struct, kw_only=True):
    """The progress of a sweep. `count` is the number of messages at its start, and `done` the number processed."""

    sweep_id: str
    operation: str
    state: Literal["running", "completed"]
    count: int
    done: int
    limit: Limit | UnsetType = UNSET


class SweepList(Answer, kw_only=True):
    """Up to 100 sweeps: first the running ones, then those that have ended most recently."""

    sweeps: list[Sweep]
