"""Describes batches and lists their members. `prefixes` are those of the client's token."""

from collections.abc import Iterator
from typing import Literal

from msgspec import UNSET, Raw, Struct, UnsetType

from ..model.messages import CANCELLED, DEAD, DONE, UNFINISHED
from ..storage.batches import FAILED, Batch, BatchTable
from ..storage.store import QueueStore
from . import jobs
from .descriptions import Failed
from .queries import seconds_since

BatchState = Literal["open", "running", "cancelling", "succeeded", "failed", "cancelled"]
MemberFilter = Literal["unfinished", "done", "failed"]

#: For each filter, a table for `bytearray.translate` that turns its outcomes into 1.
_MATCHES: dict[MemberFilter | None, bytes] = {
    "unfinished": bytes([each == UNFINISHED for each in range(256)]),
    "done": bytes([each == DONE for each in range(256)]),
    "failed": bytes([each in FAILED for each in range(256)]),
    None: bytes([1] * 256),
}
#: One page looks at this many places. That takes less than a millisecond.
PLACES_SCANNED_MAX = 100_000
_CHILD_STATES: dict[int, Literal["running", "done", "failed", "cancelled"]] = {
    UNFINISHED: "running", DONE: "done", DEAD: "failed", CANCELLED: "cancelled",
}  # fmt: skip


class BatchCounts(Struct):
    """The members of a batch. A child batch is one member, and final messages are none."""

    members: int
    unfinished: int
    done: int
    failed: int


class BatchSummary(Struct, kw_only=True):
    name: str
    state: BatchState
    ended: bool
    counts: BatchCounts
    parent: str | None
    #: The seconds since the batch was opened, since a job was last added to it or has ended, and since its end.
    age_s: float
    idle_s: float
    ended_ago_s: float | None


class FinalRow(Struct, kw_only=True):
    msg_id: str
    when: str
    state: jobs.JobState


class MemberRow(Struct, kw_only=True):
    """A job has a `msg_id`. A child batch has none, and its `member` is its name. The other fields need a message
    or a record, and access to its queue."""

    member: str
    state: jobs.JobState | Literal["running", "failed"]
    msg_id: str | UnsetType = UNSET
    queue: str | UnsetType = UNSET
    failed: Failed | UnsetType = UNSET
    result: Raw | UnsetType = UNSET
    result_missing: str | UnsetType = UNSET


def state_of(table: BatchTable, batch: Batch) -> BatchState:
    if batch.verdict:
        return batch.verdict
    return "cancelling" if table.is_cancelled(batch) else "running" if batch.is_closed else "open"


def summary_of(table: BatchTable, batch: Batch, now_ms: int) -> BatchSummary:
    members = batch.member_count
    return BatchSummary(
        name=batch.name,
        state=state_of(table, batch),
        ended=bool(batch.verdict),
        counts=BatchCounts(members, batch.unfinished, members - batch.unfinished - batch.failed, batch.failed),
        parent=table[batch.parent].name if batch.parent else None,
        age_s=seconds_since(batch.opened_ms, now_ms) or 0,
        idle_s=seconds_since(batch.active_ms, now_ms) or 0,
        ended_ago_s=seconds_since(batch.ended_ms, now_ms) if batch.verdict else None,
    )


def finals_of(store: QueueStore, batch: Batch) -> list[FinalRow]:
    return [
        FinalRow(msg_id=str(batch.ids[place]), when=batch.keys[place], state=_job_state(store, batch, place))
        for place in range(batch.final_count)
    ]


def places(batch: Batch, only: MemberFilter | None, start: int) -> Iterator[int]:
    """Yields the matching places among the next `PLACES_SCANNED_MAX`."""
    matches, offset = batch.outcomes[start : start + PLACES_SCANNED_MAX].translate(_MATCHES[only]), -1
    while (offset := matches.find(1, offset + 1)) >= 0:
        yield start + offset


def member_at(store: QueueStore, batch: Batch, place: int, prefixes: tuple[str, ...], now_ms: int) -> MemberRow:
    """Returns the row without the result, which may be on disk. It has a `queue` if the client may see more."""
    key, message_id = batch.keys[place], batch.ids[place]
    if message_id < 0:
        return MemberRow(member=key, state=_CHILD_STATES[batch.outcomes[place]])
    row = MemberRow(member=key, state=_job_state(store, batch, place), msg_id=str(message_id))
    message = jobs.find(store, message_id)
    if message is not None and jobs.is_visible(message, prefixes):
        row.queue, row.failed = jobs.queues_of(message)[0], jobs.last_failure(message, now_ms)
        row.result_missing = (message.job and message.job.no_result) or UNSET
    return row


def _job_state(store: QueueStore, batch: Batch, place: int) -> jobs.JobState:
    message = store.messages.get(batch.ids[place])
    return jobs.JOB_STATES[batch.outcomes[place]] if message is None else jobs.state_of(message)
