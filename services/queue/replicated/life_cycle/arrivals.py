"""Enqueues messages that have a message group, a `dedup_id` or headers, and the messages of an `AckThen` command.

`AckThen` atomically acknowledges one message and enqueues others. So there are two phases, with the ack between
them: `check` checks the limits and changes nothing, and then `enqueue` cannot fail.
A `dedup_id` is *reserved* for a time window or, with `until_done`, for as long as its message is unfinished.
"""

from collections.abc import Sequence
from itertools import groupby

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import FIFO_SINCE, HASHED_IDS_SINCE, STARTED_KEPT_SINCE

from ..admission.capacity import Capacity, Refusal
from ..indexes.queue import Queue
from ..model.commands import Enqueue
from ..model.details import NO_DETAILS, Details, OnlyGroup
from ..model.limits import LARGE_PAYLOAD_BYTES, MESSAGE_OVERHEAD_BYTES
from ..model.messages import IN_FLIGHT, Message, new_message
from ..model.results import EnqueueBatchResult
from ..storage.store import QueueStore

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
        #: For each message, the id of the earlier message with the same `dedup_id`, or None. Set by `admit`.
        self._firsts: list[int | None] = [None] * len(messages)
        self._has_dedup_ids = any([new.dedup_id for new in messages])

    def admit(self, store: QueueStore, capacity: Capacity, done_id: int = 0) -> Refusal | None:
        """Makes room for the queues of the messages, or returns an error result if the messages do not fit.
        `done_id` is the message that an `AckThen` removes."""
        wanted: dict[str, tuple[int, int]] = {}
        window_ids: dict[str, list[str]] = {}
        large_bytes = 0
        for index, (new, sizes) in enumerate(zip(self._messages, self._sizes, strict=True)):
            name, dedup_id = new.queue, new.dedup_id
            if dedup_id:
                first = self._firsts[index] = first_with(store, name, dedup_id, done_id)
                if first is not None:
                    continue
                if not new.until_done:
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
        if error is None:
            capacity.make_room(wanted)
        return error

    def enqueue(self, store: QueueStore, context: ApplyContext) -> EnqueueBatchResult:
        """Enqueues the messages and returns their ids in order. A duplicate gets the id of the earlier message."""
        context.spend(len(self._messages))
        if not self._has_dedup_ids:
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
        """Reserves the `dedup_id`s. Returns, per message, the id of the message that it duplicates, or None."""
        firsts = self._firsts
        taken: set[tuple[str, str]] = set()
        message_id = store.next_id
        for index, new in enumerate(self._messages):
            name, group, dedup_id = new.queue, new.group, new.dedup_id
            if dedup_id:
                if (name, dedup_id) in taken:
                    # Look again, because an earlier message of this batch may have reserved the id after `admit`.
                    firsts[index] = first_with(store, name, dedup_id)
                taken.add((name, dedup_id))
            if firsts[index] is not None:
                continue
            queue = store.queue(name)
            if dedup_id and queue.dedup is not None:
                free(store, queue, dedup_id)
            if group and not new.delay_ms:
                # Message groups become deliverable in the order of their changes, so
                # note its group now, before `free` changes another group for a later message of this batch.
                store.dispatcher.check_again(queue, group)
            if dedup_id and new.until_done:
                queue.ids.reserve_until_done(dedup_id, message_id)
            elif dedup_id:
                _reserve_for_window(store, context, queue, dedup_id, message_id)
            message_id += 1
        return firsts


def details_of(new: Enqueue, version: int) -> Details | None:
    # A message stores its `dedup_id` only with `until_done`. Otherwise, the queue stores the id.
    group, dedup_id, headers = new.group, new.dedup_id if new.until_done else "", new.headers
    keeps_position = group != "" and new.delay_ms > 0 and new.queue.endswith(FIFO) and version >= FIFO_SINCE
    if dedup_id or headers or keeps_position or (group and new.until_started):
        return NO_DETAILS.changed(
            group=group,
            dedup_id=dedup_id,
            headers=headers,
            keeps_position=keeps_position,
            until_started=new.until_started,
        )
    return OnlyGroup(group) if group else None


def first_with(store: QueueStore, name: str, dedup_id: str, done_id: int = 0) -> int | None:
    """Returns the id of the message that has reserved `dedup_id` in this queue, or None.

    Ignores the message `done_id`, which is being acknowledged.
    """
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
    message_id = next(iter(queue.ids.holders_of(dedup_id)), None)
    message = None if message_id is None else store.messages.get(message_id)
    if message_id is None or message is None:
        return
    if message.state == IN_FLIGHT:
        queue.ids.release(dedup_id, message_id)
        store.move(queue, message_id, message, message.with_details(dedup_id=""))
    elif store.is_purged(message_id, message):
        store.remove(queue, message_id, message, "purged")
    # The overdue deadline of a started job makes it a dead letter. Until then, the id has two holders.
    elif not store.outlasts_ttl(message):
        store.remove(queue, message_id, message, "expired")
