"""Stores the result and the progress of a job, if they fit. Their command never fails because of them."""

from ..admission import shares
from ..indexes.queue import Queue
from ..model.jobs import NO_JOB, Returned
from ..model.limits import JOB_OVERHEAD_BYTES, MESSAGE_OVERHEAD_BYTES
from ..model.messages import DONE, Message
from ..storage.store import QueueStore

#: Snapshots store this text.
NO_SPACE = "the queue had no space for the result"


def keep_result(store: QueueStore, message_id: int, returned: Returned) -> None:
    """Adds the result to the record of a job that was just acknowledged. A job without such a record ignores it."""
    record = store.messages.get(message_id)
    if record is None or record.state != DONE:
        return
    queue, result = store.queues[record.queue], returned.result
    if result and shares.can_grow(store, queue, MESSAGE_OVERHEAD_BYTES, len(result)):
        store.add_result(queue, message_id, result)
        return
    queue.counters.results_missing += 1
    why = NO_SPACE if result else shares.fit_text(store, queue, returned.no_result)
    store.move(queue, message_id, record, record.with_job(no_result=why))


def with_progress(store: QueueStore, queue: Queue, message: Message, progress: bytes) -> Message:
    """Returns the message with the progress, or with its earlier one if the queue has no space for it."""
    job = message.job or NO_JOB
    growth = len(progress) - len(job.progress) + (JOB_OVERHEAD_BYTES if message.job is None else 0)
    return message.with_job(progress=progress) if growth <= 0 or shares.can_grow(store, queue, growth) else message
