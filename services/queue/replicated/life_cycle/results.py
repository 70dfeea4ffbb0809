"""Stores the result and the progress of a job, if they fit. Their command never fails because of them."""

from mufakat_server.services.base.replicated.limits import text_bytes

from ..admission import shares
from ..indexes.queue import Queue
from ..model.jobs import NO_JOB
from ..model.limits import JOB_OVERHEAD_BYTES, LARGE_PAYLOAD_BYTES, MESSAGE_OVERHEAD_BYTES
from ..model.messages import DONE, Message
from ..storage.store import QueueStore

#: Snapshots store this text.
NO_SPACE = "the queue had no space for the result"


class ResultKeeper:
    """Stores the results of one command."""

    def __init__(self, store: QueueStore) -> None:
        self._store = store
        #: The queue of the last result, and its remaining `growth_max`. Computing that for each result would double
        #: its cost.
        self._queue: Queue | None = None
        self._size_left = self._memory_left = 0

    def keep(self, message_id: int, result: bytes, no_result: str = "") -> None:
        """Adds the fields of a `Returned` to the record of a job that was just acknowledged, if it has left one."""
        store = self._store
        record = store.messages.get(message_id)
        if record is None or record.state != DONE:
            return
        queue = store.queues[record.queue]
        if queue is not self._queue:
            self._queue, (self._size_left, self._memory_left) = queue, shares.growth_max(store, queue)
        size = MESSAGE_OVERHEAD_BYTES + len(result)
        memory_bytes = MESSAGE_OVERHEAD_BYTES if len(result) >= LARGE_PAYLOAD_BYTES else size
        if result and self._reserve(size, memory_bytes):
            store.add_result(queue, message_id, result)
            return
        queue.counters.results_missing += 1
        if result:
            no_result = NO_SPACE
        elif not self._reserve(size := text_bytes(no_result), size):
            no_result = shares.shortened(no_result)
        store.move(queue, message_id, record, record.with_job(no_result=no_result))

    def _reserve(self, size: int, memory_bytes: int) -> bool:
        """Returns False if the queue has no space for these bytes."""
        if size > self._size_left or memory_bytes > self._memory_left:
            return False
        self._size_left -= size
        self._memory_left -= memory_bytes
        return True


def with_progress(store: QueueStore, queue: Queue, message: Message, progress: bytes) -> Message:
    """Returns the message with the progress, or with its earlier one if the queue has no space for it."""
    job = message.job or NO_JOB
    growth = len(progress) - len(job.progress) + (JOB_OVERHEAD_BYTES if message.job is None else 0)
    fits = growth <= 0 or growth <= min(shares.growth_max(store, queue))
    return message.with_job(progress=progress) if fits else message
