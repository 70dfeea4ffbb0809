"""Describes a job. `now_ms` is cluster time, and `wall_ms` the wall clock of this node."""

from typing import Literal, get_args

from msgspec import UNSET, Raw, Struct, UnsetType

from mufakat_server.raft.payload_refs import PayloadRef

from ..life_cycle.arrivals import first_with
from ..model.details import NO_DETAILS
from ..model.jobs import NO_JOB
from ..model.messages import DATED_MS, DEAD, DELAYED, IN_FLIGHT, UNFINISHED, Message
from ..storage.records import RESULT_KEY, keep_ms_of
from ..storage.store import QueueStore
from .descriptions import Failed
from .queries import failed_of, seconds_since

JobState = Literal[
    "ready", "delayed", "in_flight", "dead", "waiting", "done", "cancelled", "expired", "purged", "skipped"
]
#: Indexed by `State`, and by `Message.outcome`. So keep the order of `JobState`.
JOB_STATES: tuple[JobState, ...] = get_args(JobState)


class JobStatus(Struct, kw_only=True):
    msg_id: str
    #: For a dead letter, the queue in which it has failed.
    queue: str
    state: JobState
    #: True for `dead` and for the states of records.
    ended: bool
    #: The number of deliveries. Null for a job without `keep` that is in a dead-letter queue.
    attempts: int | None
    #: The seconds since the send, since the start of the current or last delivery, and since the end.
    age_s: float
    started_ago_s: float | None
    ended_ago_s: float | None
    #: The rest of the delay or of the visibility timeout.
    due_in_s: float | None
    #: The seconds for which the job is remembered after its end, and the rest of them once it has left a record.
    keep: float | None
    forgotten_in_s: float | None
    failed: Failed | UnsetType = UNSET
    progress: Raw | UnsetType = UNSET
    result: Raw | UnsetType = UNSET
    #: Why the job has no `result`, although its consumer had one.
    result_missing: str | UnsetType = UNSET
    #: True if the job was cancelled in flight. It ends with its delivery.
    cancelling: bool | UnsetType = UNSET
    dedup_id: str | UnsetType = UNSET
    batch: str | UnsetType = UNSET
    member: str | UnsetType = UNSET
    dead_letter_queue: str | UnsetType = UNSET


def find(store: QueueStore, message_id: int) -> Message | None:
    """Returns the message or the record of a job, or None if it is not remembered."""
    message = store.messages.get(message_id)
    return None if message is None or store.is_leftover(message_id, message) else message


def id_named(store: QueueStore, queue: str, dedup_id: str) -> int:
    """Returns the id of the job that reserves a `dedup_id`, or 0."""
    return first_with(store, queue, dedup_id) or 0


def has_ended(message: Message) -> bool:
    return message.is_record or message.outcome == DEAD


def state_of(message: Message) -> JobState:
    return JOB_STATES[message.state if message.outcome == UNFINISHED else message.outcome]


def queues_of(message: Message) -> tuple[str, ...]:
    """Returns the queues whose users may see the job. The first is the one that its status names."""
    source = (message.details or NO_DETAILS).source
    return (source, message.queue) if message.is_forwarded else (message.queue,)


def is_visible(message: Message, prefixes: tuple[str, ...]) -> bool:
    """Returns True if a token with these prefixes may see the job's status and result."""
    return any(each.startswith(prefixes) for each in queues_of(message))


def result_of(store: QueueStore, message_id: int) -> bytes | PayloadRef:
    """Returns the JSON text of a result or its reference. The text is empty if the job has no result."""
    row = store.results.get(RESULT_KEY + message_id)
    return b"" if row is None else row.payload


def last_failure(message: Message, now_ms: int) -> Failed | UnsetType:
    details = message.details or NO_DETAILS
    if details.cause is not None:
        return Failed(seconds_since(message.died_ms, now_ms) or 0, None, None, details.cause or None)
    return UNSET if details.failure is None else failed_of(details.failure, now_ms)


def describe(store: QueueStore, message_id: int, message: Message, now_ms: int, wall_ms: int) -> JobStatus:
    """Returns the status without the result, which may be on disk."""
    queue, details, job = store.queues[message.queue], message.details or NO_DETAILS, message.job or NO_JOB
    is_over, batch = has_ended(message), store.batches.get(job.batch)
    ended_ms = message.died_ms if message.outcome == DEAD else details.since_ms
    keep_ms = message.due_ms - details.since_ms if message.is_record else keep_ms_of(queue, message)
    due_in_s = max(0, message.due_ms - (DATED_MS + wall_ms if message.due_ms > DATED_MS else now_ms)) / 1000
    return JobStatus(
        msg_id=str(message_id),
        queue=queues_of(message)[0],
        state=state_of(message),
        ended=is_over,
        attempts=_attempts(message),
        age_s=seconds_since(message.enqueued_ms, now_ms) or 0,
        started_ago_s=seconds_since((job.started_ms or None) if is_over else queue.running.get(message_id), now_ms),
        ended_ago_s=seconds_since(ended_ms, now_ms) if is_over else None,
        due_in_s=due_in_s if not is_over and message.state in (DELAYED, IN_FLIGHT) else None,
        keep=keep_ms / 1000 or None,
        forgotten_in_s=due_in_s if message.is_record else None,
        failed=last_failure(message, now_ms),
        progress=Raw(job.progress) if job.progress else UNSET,
        result_missing=job.no_result or UNSET,
        cancelling=True if message.is_cancelled and not is_over else UNSET,
        dedup_id=details.dedup_id or job.dedup_id or UNSET,
        batch=UNSET if batch is None else batch.name,
        member=UNSET if batch is None or job.place < batch.final_count else batch.keys[job.place],
        dead_letter_queue=message.queue if message.is_forwarded else UNSET,
    )


def _attempts(message: Message) -> int | None:
    job = message.job or NO_JOB
    if not message.is_forwarded:
        return message.deliveries
    return job.attempts if job.attempts or job.waits else None
