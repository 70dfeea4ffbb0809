"""Replicated state of the running and recently ended sweeps. A sweep that needs only one step is not recorded."""

from collections.abc import Iterator
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import astuple

from .commands import SweepStep, step_of

#: Maximum number of running sweeps, and of remembered ended sweeps.
SWEEPS_MAX = 10_000

Limit = Literal["max_messages", "max_bytes"]


class SweepRecord(Struct, frozen=True):
    """The state of one sweep. Snapshots store the fields in this order, so add new fields at the end."""

    next_step: SweepStep
    id: int
    #: Number of messages to process at the start, and the number processed so far.
    count: int
    done: int
    is_running: bool = True
    #: The setting that has ended a redrive early.
    limit: Limit | None = None


class Sweeps:
    __slots__ = ("ended", "last_id", "running")

    def __init__(self) -> None:
        #: By id, in the order in which they started or ended.
        self.running: dict[int, SweepRecord] = {}
        self.ended: dict[int, SweepRecord] = {}
        self.last_id = 0

    def get(self, sweep_id: int) -> SweepRecord | None:
        return self.running.get(sweep_id) or self.ended.get(sweep_id)

    def all(self) -> list[SweepRecord]:
        return [*self.ended.values(), *self.running.values()]

    def put(self, sweep: SweepRecord) -> None:
        self.last_id = max(self.last_id, sweep.id)
        if sweep.is_running:
            self.running[sweep.id] = sweep
            return
        self.running.pop(sweep.id, None)
        self.ended[sweep.id] = sweep
        if len(self.ended) > SWEEPS_MAX:
            del self.ended[next(iter(self.ended))]

    def records(self) -> Iterator[list[Any]]:
        """Returns one snapshot record per sweep of the current state.

        A restore derives `last_id` from the newest sweep. That sweep is never evicted, because fewer than
        `SWEEPS_MAX` others can end after it.
        """
        return (["sweep", each.next_step.OP, astuple(each.next_step), *astuple(each)[1:]] for each in self.all())

    def restore(self, record: list[Any]) -> None:
        _, op, step, *fields = record
        self.put(SweepRecord(step_of(op, step), *fields))
