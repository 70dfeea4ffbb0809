"""Finds batches without progress."""

from collections.abc import Sequence
from shlex import quote

from msgspec import Struct

from ..output import seconds
from .finding import Finding

#: A batch is reported after this time without a change, as by `MufakatBatchIdle`.
IDLE_BATCH_SECONDS = 3_600.0
#: Maximum number of batches that are named. One stopped worker can stall thousands.
NAMED_MAX = 5


class _Counts(Struct, frozen=True):
    members: int
    unfinished: int


class BatchRow(Struct, frozen=True):
    """A row of `queue.batches`."""

    name: str
    state: str
    counts: _Counts
    idle_s: float
    deferred: bool = False


def idle_batches(batches: Sequence[BatchRow]) -> list[Finding]:
    idle = [each for each in batches if each.idle_s >= IDLE_BATCH_SECONDS and not each.deferred]
    found = [*map(_finding_of, idle[:NAMED_MAX])]
    if more := len(idle[NAMED_MAX:]):
        found.append(Finding(f"More batches have made no progress: at least {more}.", "See `mufakat queue batch`."))
    return found


def _finding_of(batch: BatchRow) -> Finding:
    what = f"The batch `{batch.name}` has made no progress for {seconds(batch.idle_s)}."
    command, counts = f"mufakat queue batch {quote(batch.name)}", batch.counts
    if counts.unfinished:
        what += f" Unfinished members: {counts.unfinished} of {counts.members}."
        advice = f"`{command} --only unfinished` shows them. Check the workers of their queues."
    elif batch.state == "open":
        what += " No member is unfinished, but it was not closed."
        advice = f"It fails after a day. Run its sender again, or end it with `{command} --cancel`."
    else:
        what += " It has failed, and a redriven final message waits for it."
        advice = f"Redrive its members too. `{command} --only failed` shows them."
    return Finding(what, advice, (batch.name,))
