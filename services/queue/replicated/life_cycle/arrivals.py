"""Enqueues messages that have more than a payload and times, and the messages of an `AckThen` command.

`AckThen` atomically acknowledges one message and enqueues others. So there are two phases, with the ack between
them: `check` checks the limits and changes nothing, and then `enqueue` cannot fail.
A `dedup_id` is *reserved* for a time window or, with `until_done`, for as long as its message is unfinished. A *kept*
id is reserved while its message or record exists. The key of a member is reserved while its batch exists.
"""

from collections.abc import Sequence
from itertools import groupby

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import (
    FIFO_SINCE,
    HASHED_IDS_SINCE,
    JOBS_SINCE,
    STARTED_KEPT_SINCE,
)

from ..admission.capacity import Capacity, Refusal
from ..indexes.queue import Queue
from ..model.commands import Enqueue
from ..model.details import NO_DETAILS, Details, OnlyGroup
from ..model.jobs import NO_JOB, NO_TRACKING, Job, Tracking, kept_id_of
from ..model.limits import LARGE_PAYLOAD_BYTES, MESSAGE_OVERHEAD_BYTES
from ..model.messages import IN_FLIGHT, Exit, Message, new_message
from ..model.results import EnqueueBatchResult, ErrorResult
from ..storage.batches import place_bytes
from ..storage.records import keep_ms_of
from ..storage.store import QueueStore
from . import members

#: Name suffix of a FIFO queue. From log version `FIFO_SINCE` on, a delayed message in such a queue blocks the later
#: messages of its message group.
FIFO = ".fifo"


class NewMessages:
    """A batch of messages to enqueue."""

    def __init__(self, context: ApplyContext, messages: Sequence[Enqueue]) -> None:
        self._messages = messages
        self._version = context.version
        self._details = [details_of(new, context.version) for new in messages]
        self._sizes = [(0, 0, 0, 0) if each is None else each.sizes() for each in self._details]
        #: For each message, the id of the earlier message with the same `dedup_id` or key, or None. Set by `admit`.
        self._firsts: list[int | None] = [None] * len(messages)
        self._has_keys = any([new.dedup_id or new.tracking for new in messages])

    def admit(self, store: QueueStore, capacity: Capacity, done_id: int = 0) -> Refusal | None:
        """Makes room for the queues of the messages, or returns an error result if the messages do not fit.
        `done_id` is the message that an `AckThen` removes."""
        wanted: dict[str, tuple[int, int]] = {}
        window_ids: dict[str, list[str]] = {}
        large_bytes = batch_bytes = 0
        for index, (new, sizes) in enumerate(zip(self._messages, self._sizes, strict=True)):
            name, dedup_id = new.queue, new.dedup_id
            tracking = Tracking(*new.tracking) if new.tracking else NO_TRACKING
            if tracking.batch:
                first = self._firsts[index] = members.known_member(store, tracking)
                if first is not None:
                    continue
                if refusal := _check_member(store, tracking, done_id):
                    return refusal
                batch_bytes += place_bytes(tracking.member)
            elif dedup_id:
                first = self._firsts[index] = first_with(store, name, dedup_id, done_id)
                if first is not None:
                    continue
                if not new.until_done and not tracking.is_kept_id:
                    window_ids.setdefault(name, []).append(dedup_id)
            count, size = wanted.get(name, (0, 0))
            length = len(new.payload)
            wanted[name] = (count + 1, size + length + sizes[0])
            if length >= LARGE_PAYLOAD_BYTES:
                large_bytes += length
        if not wanted:
            return None
        done = store.messages.get(done_id)
        if done is not None:
            # Subtract the acknowledged message. Otherwise, a job in a full queue could never enqueue its follow-up.
            count, size = wanted.get(done.queue, (0, 0))
            wanted[done.queue] = (count - 1, size - (done.counted_bytes - MESSAGE_OVERHEAD_BYTES))
            large_bytes -= done.large_bytes
        error = capacity.check(wanted, large_bytes) or capacity.check_dedup_ids(window_ids, self._version)
        if batch_bytes:
            error = error or capacity.check_batches(batch_bytes)
        if error is None:
            capacity.make_room(wanted)
        return error

    def enqueue(self, store: QueueStore, context: ApplyContext) -> EnqueueBatchResult:
        """Enqueues the messages and returns their ids in order. A duplicate gets the id of the earlier message."""
        context.spend(len(self._messages))
        if not self._has_keys:
            return {"ok": True, "msg_ids": self._add(store, context, range(len(self._messages)))}
        firsts = self._reserve_ids(store, context)
        ids = iter(self._add(store, context, [index for index, first in enumerate(firsts) if first is None]))
        msg_ids = [next(ids) if first is None else str(first) for first in firsts]
        duplicates = [str(first) for first in firsts if first is not None]
        if duplicates:
            return {"ok": True, "msg_ids": msg_ids, "duplicates": duplicates}
        return {"ok": True, "msg_ids": msg_ids}

    def _add(self, store: QueueStore, context: ApplyContext, indexes: Sequence[int]) -> list[str]:
        """Adds the messages at these indexes and returns their ids. Batches consecutive messages of one queue."""
        ids: list[str] = []
        for name, run in groupby(indexes, lambda index: self._messages[index].queue):
            each = list(run)
            if len(each) == 1:
                ids.append(self._add_one(store, context, *each))
                continue
            ids += map(
                str,
                store.add(
                    context,
                    store.queue(name),
                    [self._messages[index] for index in each],
                    [self._details[index] for index in each],
                    [self._sizes[index] for index in each],
                ),
            )
        return ids

    def _add_one(self, store: QueueStore, context: ApplyContext, index: int) -> str:
        new, details = self._messages[index], self._details[index]
        queue, now_ms = store.queue(new.queue), context.time_ms
        message = new_message(queue.name, now_ms, new.payload, new.priority, new.delay_ms, new.ttl_ms, details)
        return str(store.add_one(context, queue, message))

    def _reserve_ids(self, store: QueueStore, context: ApplyContext) -> list[int | None]:
        """Reserves the `dedup_id`s and keys. Returns, per message, the id of the message that it duplicates, or None.

        Nothing here may use up a message id, because the new messages get the next ones.
        """
        firsts = self._firsts
        taken: set[tuple[str, str]] = set()
        message_id = store.next_id
        for index, new in enumerate(self._messages):
            name, group, dedup_id = new.queue, new.group, new.dedup_id
            tracking = Tracking(*new.tracking) if new.tracking else NO_TRACKING
            if tracking.batch and firsts[index] is None:
                firsts[index] = members.known_member(store, tracking)
            if dedup_id:
                if (name, dedup_id) in taken:
                    # Look again, because an earlier message of this batch may have reserved the id after `admit`.
                    firsts[index] = first_with(store, name, dedup_id)
                taken.add((name, dedup_id))
            if firsts[index] is not None:
                continue
            queue = store.queue(name)
            if dedup_id:
                free(store, queue, dedup_id)
            if group and not new.delay_ms:
                # Message groups become deliverable in the order of their changes, so
                # note its group now, before `free` changes another group for a later message of this batch.
                store.dispatcher.check_again(queue, group)
            if tracking.batch:
                self._join_batch(store, index, tracking, message_id, queue)
            elif tracking.is_kept_id:
                store.kept_ids[((self._details[index] or NO_DETAILS).job or NO_JOB).kept_id] = message_id
            elif dedup_id and new.until_done:
                queue.ids.reserve_until_done(dedup_id, message_id)
            elif dedup_id:
                _reserve_for_window(store, context, queue, dedup_id, message_id)
            message_id += 1
        return firsts

    def _join_batch(self, store: QueueStore, index: int, tracking: Tracking, message_id: int, queue: Queue) -> None:
        batch, details = store.batches.named(tracking.batch), self._details[index] or NO_DETAILS
        assert batch is not None, "`admit` has found it"
        place = store.batches.add_member(batch.id, tracking.member, message_id, queue.name, store.time_ms)
        self._details[index] = details.changed(job=Job(tracking.keep_ms, batch.id, place))


def _check_member(store: QueueStore, tracking: Tracking, done_id: int) -> ErrorResult | None:
    if (batch := store.batches.named(tracking.batch)) is None:
        return members.unknown_batch(tracking.batch)
    if done_id and not tracking.by_id:
        return members.check_addition(store, batch, done_id, None)
    return members.check_addition(store, batch, tracking.by_id, tracking.by_receipt)


def _job_of(new: Enqueue) -> Job | None:
    """The job of a member gets its real batch and place later. That does not change its size."""
    if not new.tracking:
        return None
    keep_ms, is_kept_id, batch, *_ = Tracking(*new.tracking)
    return Job(keep_ms, -1 if batch else 0, 0, kept_id_of(new.queue, new.dedup_id) if is_kept_id else "")


def details_of(new: Enqueue, version: int) -> Details | None:
    # A message stores its `dedup_id` only with `until_done`. Otherwise, the queue stores the id.
    group, dedup_id, headers = new.group, new.dedup_id if new.until_done else "", new.headers
    keeps_position = group != "" and new.delay_ms > 0 and new.queue.endswith(FIFO) and version >= FIFO_SINCE
    if dedup_id or headers or keeps_position or new.tracking or (group and new.until_started):
        return NO_DETAILS.changed(
            group=group,
            dedup_id=dedup_id,
            headers=headers,
            keeps_position=keeps_position,
            until_started=new.until_started,
            job=_job_of(new),
        )
    return OnlyGroup(group) if group else None


def first_with(store: QueueStore, name: str, dedup_id: str, done_id: int = 0) -> int | None:
    """Returns the id of the message that has reserved `dedup_id` in this queue, or None.

    Ignores the message `done_id`, which is being acknowledged, unless it will leave a record with a kept id.
    """
    kept_id = store.kept_ids.get(kept_id_of(name, dedup_id)) if store.version >= JOBS_SINCE else None
    if kept_id is not None and not _is_gone(store, kept_id, done_id):
        return kept_id
    queue = store.queues.get(name)
    if queue is None or queue.dedup is None:
        return None
    recent_id = queue.dedup.window.find(dedup_id, store.time_ms - queue.settings.dedup_window_ms)
    if recent_id is not None:
        return recent_id
    for holder_id in queue.dedup.holders_of(dedup_id):
        message = store.messages.get(holder_id)
        # If `message` is None, this command is about to add it, so its reservation counts.
        if holder_id != done_id and (message is None or not _is_void(store, queue, holder_id, message)):
            return holder_id
    return None


def _is_gone(store: QueueStore, message_id: int, done_id: int = 0) -> bool:
    """Returns True if the holder of a kept id only waits for its removal, and will leave no record."""
    if (holder := store.messages.get(message_id)) is None:
        # This command is about to add it.
        return False
    if store.is_leftover(message_id, holder) or (holder.is_record and store.is_purged(message_id, holder)):
        return True
    queue = store.queues[holder.queue]
    if holder.is_record or keep_ms_of(queue, holder):
        return False
    if message_id == done_id or store.is_purged(message_id, holder):
        return True
    return holder.state != IN_FLIGHT and store.is_expired(queue, holder) and not store.outlasts_ttl(holder)


def _is_void(store: QueueStore, queue: Queue, message_id: int, holder: Message) -> bool:
    """Returns True if the holder of a `dedup_id` will not do its work, so that a new message is not its duplicate."""
    if holder.is_cancelled or store.is_purged(message_id, holder):
        return True
    # Expiry does not stop a running job.
    keeps_running = holder.state == IN_FLIGHT and store.version >= STARTED_KEPT_SINCE
    return not keeps_running and store.is_expired(queue, holder)


def _reserve_for_window(
    store: QueueStore, context: ApplyContext, queue: Queue, dedup_id: str, message_id: int
) -> None:
    window = queue.ids.window
    store.dedup_bytes -= window.bytes
    if context.version >= HASHED_IDS_SINCE:
        window.add_hashed(dedup_id, message_id, context.time_ms, queue.settings.dedup_window_ms)
    else:
        window.add_text(dedup_id, message_id, context.time_ms)
    store.dedup_bytes += window.bytes
    store.changed_queues[queue] = None


def free(store: QueueStore, queue: Queue, dedup_id: str) -> None:
    """Frees the `dedup_id` of an expired, cancelled or purged message, and removes it unless it is in flight."""
    if store.version >= JOBS_SINCE and (holder_id := store.kept_ids.get(kept_id_of(queue.name, dedup_id))):
        _remove_gone(store, holder_id)
    if queue.dedup is None:
        return
    message_id = next(iter(queue.dedup.holders_of(dedup_id)), None)
    message = None if message_id is None else store.messages.get(message_id)
    if message_id is None or message is None:
        return
    if message.state == IN_FLIGHT:
        queue.ids.release(dedup_id, message_id)
        store.move(queue, message_id, message, message.with_details(dedup_id=""))
    elif keep_ms_of(queue, message):
        # Its record could use up a message id. Until its removal, the id has two holders.
        return
    elif store.is_purged(message_id, message):
        store.remove(queue, message_id, message, "purged")
    # The overdue deadline of a started job makes it a dead letter. Until then, the id has two holders.
    elif not store.outlasts_ttl(message):
        store.remove(queue, message_id, message, "expired")


def _remove_gone(store: QueueStore, message_id: int) -> None:
    """Removes the holder of a kept id that `_is_gone` has found. A leftover stays, because a restore skips it too."""
    holder = store.messages[message_id]
    if not store.is_leftover(message_id, holder):
        why: Exit = "purged" if store.is_purged(message_id, holder) else "expired"
        store.remove(store.queues[holder.queue], message_id, holder, why)
