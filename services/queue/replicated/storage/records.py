"""A *record* is a message whose job has ended, and that stays for its `keep` (`batches/DESIGN.md`)."""

from msgspec.structs import replace

from ..indexes.queue import Queue
from ..model.details import NO_DETAILS
from ..model.jobs import NO_JOB
from ..model.limits import JOB_OVERHEAD_BYTES
from ..model.messages import BURIED, CANCELLED, DEAD, DONE, EXPIRED, PURGED, SKIPPED, WAITING, Exit, Message

#: The key of a result is this number plus the id of its job. No message id gets that high.
RESULT_KEY = 1 << 62

_OUTCOMES: dict[Exit, int] = {
    "acknowledged": DONE, "popped": DONE, "cancelled": CANCELLED, "purged": PURGED, "deleted": PURGED,
    "expired": EXPIRED, "skipped": SKIPPED,
}  # fmt: skip


def keep_ms_of(queue: Queue, message: Message) -> int:
    """Returns how long the job is remembered after its end. 0 means that it leaves no record."""
    job = message.job
    return (job and job.keep_ms) or queue.settings.keep_ms


def carried_bytes(queue: Queue, message: Message) -> int:
    """Returns the bytes by which a message grows when it takes the `keep` of its queue along to another one."""
    return JOB_OVERHEAD_BYTES if queue.settings.keep_ms and message.job is None else 0


def last_outcome(message: Message, way_out: Exit) -> int:
    """Returns the outcome (`Message.outcome`) of a job whose message leaves."""
    if (outcome := message.outcome) == DEAD or outcome > WAITING:
        return outcome
    return CANCELLED if message.is_cancelled else _OUTCOMES[way_out]


def record_of(queue: Queue, message_id: int, message: Message, way_out: Exit, now_ms: int, stamp: int) -> Message:
    """Returns the record for a message that leaves now. Its `since_ms` is the start of its `keep`."""
    before, state = message.details or NO_DETAILS, last_outcome(message, way_out)
    job = before.job or NO_JOB
    if state == DEAD:
        state, before = BURIED, before.changed(died_ms=message.died_ms)
    else:
        job = replace(job, started_ms=now_ms if way_out == "popped" else queue.running.get(message_id, 0))
    if way_out == "popped" and message.large_bytes:
        job = replace(job, is_popped=True)
    if before.snoozed_ms or before.unanswered or before.last_attempt_receipt or before.interrupted_receipt:
        before = before.changed(snoozed_ms=0, unanswered=0, last_attempt_receipt=0, interrupted_receipt=0)
    details = before.changed(job=job, since_ms=now_ms, stamp=stamp)
    return Message(
        message.queue, message.payload, message.priority, message.enqueued_ms, 0, state,
        now_ms + keep_ms_of(queue, message), 0, message.deliveries + (way_out == "popped"), None, details,
    )  # fmt: skip
