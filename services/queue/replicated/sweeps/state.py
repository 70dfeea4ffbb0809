"""Replicated state of the running and recently ended sweeps. A sweep that needs only one step is not recorded."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from msgspec import Struct
from msgspec.structs import astuple, replace

from ..model.commands import Delete, Purge
from ..model.results import Limit
from ..storage.cutoffs import Cutoff
from .commands import SweepStep, fields_of, step_of

#: Maximum number of running sweeps, and of remembered ended sweeps.
SWEEPS_MAX = 10_000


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
    #: True if the sweep has a cutoff in the store. Only sweeps from before `SWEEP_SCOPE_SINCE` have none.
    has_scope: bool = False
    #: If the sweep has a mark, it spares the messages with a higher stamp.
    last_stamp: int | None = None
    #: The sorted ids of the leftovers, while the delete of a small queue runs. Without them, its steps scan all
    #: messages.
    ids: Sequence[int] = ()

    @property
    def frees_leftovers(self) -> bool:
        return self.has_scope and isinstance(self.next_step, Delete)


class Sweeps:
    __slots__ = ("_cutoffs", "ended", "last_id", "running")

    def __init__(self, cutoffs: dict[str, Cutoff]) -> None:
        #: By id, in the order in which they started or ended.
        self.running: dict[int, SweepRecord] = {}
        self.ended: dict[int, SweepRecord] = {}
        self.last_id = 0
        #: `QueueStore.cutoffs`. The cutoff of a queue covers all its running sweeps that have a scope.
        self._cutoffs = cutoffs

    def get(self, sweep_id: int) -> SweepRecord | None:
        return self.running.get(sweep_id) or self.ended.get(sweep_id)

    def all(self) -> list[SweepRecord]:
        return [*self.ended.values(), *self.running.values()]

    def of(self, queue: str) -> list[SweepRecord]:
        """Returns the running sweeps of a queue."""
        return [each for each in self.running.values() if each.next_step.queue == queue]

    def put(self, sweep: SweepRecord) -> None:
        """Adds or replaces a running sweep."""
        self.last_id = max(self.last_id, sweep.id)
        self.running[sweep.id] = sweep
        if sweep.has_scope:
            _widen(self._cutoffs.setdefault(sweep.next_step.queue, Cutoff()), sweep)

    def end(self, queue: str, sweeps: Iterable[SweepRecord]) -> None:
        """Records the final state of sweeps of one queue."""
        for sweep in sweeps:
            self.running.pop(sweep.id, None)
            self._remember(replace(sweep, is_running=False, ids=()))
        if self._cutoffs.pop(queue, None) is not None:
            for sweep in self.of(queue):
                self.put(sweep)

    def _remember(self, sweep: SweepRecord) -> None:
        self.last_id = max(self.last_id, sweep.id)
        self.ended[sweep.id] = sweep
        if len(self.ended) > SWEEPS_MAX:
            del self.ended[next(iter(self.ended))]

    def records(self) -> Iterator[list[Any]]:
        """Returns one snapshot record per sweep of the current state.

        A restore derives `last_id` from the newest sweep. That sweep is never evicted, because fewer than
        `SWEEPS_MAX` others can end after it.
        """
        return map(_record_of, self.all())

    def restore(self, record: list[Any]) -> None:
        _, op, step, *fields = record
        sweep = SweepRecord(step_of(op, step), *fields)
        (self.put if sweep.is_running else self._remember)(sweep)


def _widen(cutoff: Cutoff, sweep: SweepRecord) -> None:
    """Includes a sweep in the cutoff. A purge with a mark claims no message before it reaches it."""
    step = sweep.next_step
    cutoff.before_id = max(cutoff.before_id, step.before_id)
    if isinstance(step, Delete):
        cutoff.deleted = max(cutoff.deleted, step.before_id)
    elif isinstance(step, Purge) and sweep.last_stamp is None:
        for state in step.states:
            cutoff.purged[step.group, state] = max(cutoff.purged.get((step.group, state), 0), step.before_id)


def _record_of(sweep: SweepRecord) -> list[Any]:
    # Older releases must be able to read the sweeps of their log versions.
    omitted = 0 if sweep.ids else 1 if sweep.last_stamp is not None else 2 if sweep.has_scope else 3
    step, *fields = astuple(sweep)[: -omitted or None]
    return ["sweep", step.OP, fields_of(step), *fields]
