"""The *store*: the data of the queue state machine, and the basic operations that change it.

A message changes only in `add` (or `add_one`), `move` (or `deliver_plain`), `transfer` and `remove`. These keep the
message table, the queue, the byte counts and the deadline calendar consistent. They also tell the dispatcher, and the
queue's watchers. The package `life_cycle` decides when a message changes. Nothing here reads a clock: time is an
argument.

*Details* are a message's optional fields. A *redrive* makes dead letters ready again. An *entry* is a Raft log entry.
"""

from collections.abc import Container, Mapping, Sequence

from msgspec.structs import replace

from mufakat_server.common.structures.large_dict import TextDict
from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.raft.payload_refs import PayloadRef
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.key_archive import KEEP_MS
from mufakat_server.services.base.replicated.limits import Limits
from mufakat_server.services.base.replicated.versions import (
    AGES_SINCE,
    MARKS_SINCE,
    REQUEUE_SINCE,
    STARTED_KEPT_SINCE,
    USE_ORDER_SINCE,
)

from ..delivery.dispatcher import Dispatcher
from ..indexes.deadlines import DeadlineCalendar
from ..indexes.message_table import MessageTable
from ..indexes.queue import Queue
from ..model.commands import Enqueue
from ..model.details import NO_DETAILS, Details
from ..model.jobs import NO_JOB
from ..model.limits import (
    GROWTH_BYTES,
    LARGE_PAYLOAD_BYTES,
    LIMITS,
    MESSAGE_OVERHEAD_BYTES,
    QUEUE_OVERHEAD_BYTES,
    TRACKED_COST,
)
from ..model.messages import (
    DATED_MS,
    DEAD,
    ENDLESS_MS,
    IN_FLIGHT,
    READY,
    WAITING,
    Consumer,
    Consumers,
    Exit,
    Message,
    new_message,
)
from ..model.settings import QueueSettings, labels_bytes
from .batches import BatchTable
from .cutoffs import NO_CUTOFF, Cutoff
from .idle import IdleQueues
from .popped import PoppedPayloads
from .records import RESULT_KEY, keep_ms_of, last_outcome, record_of

#: The `reserving_id` before log version `GROWTH_SINCE`. It is above all ids.
NO_RESERVE = 1 << 64


class QueueStore:
    def __init__(self) -> None:
        #: By name, in order of creation. From `USE_ORDER_SINCE` on, its first message moves a queue to the end.
        self.queues: dict[str, Queue] = {}
        self.messages = MessageTable()
        self.popped = PoppedPayloads()
        #: The results of the records, by `RESULT_KEY` plus their id. A row has only a payload.
        self.results = MessageTable()
        #: `Job.kept_id` -> its message, which may be a leftover. Derived from the messages.
        self.kept_ids: TextDict[int] = TextDict(starts_small=True)
        self.batches = BatchTable()
        #: The number of messages with a `Job`, and of queues with a `keep`.
        self.tracked = 0
        #: The ids for which this node wants `ENDED_TOPIC`, and those among them that have ended. Not replicated.
        self.awaited: Container[int] = ()
        self.ended: list[int] = []
        self.consumers = Consumers()
        #: By queue name, also for deleted queues.
        self.cutoffs: dict[str, Cutoff] = {}
        #: Name of a deleted queue -> number of its leftovers. Derived from the messages.
        self.leftovers: dict[str, int] = {}
        self.idle = IdleQueues()
        #: The limits of the Raft group. The state machine replaces this object with its own.
        self.limits = Limits(LIMITS)
        #: Sum of `Message.counted_bytes` over all messages.
        self.bytes = 0
        #: The part of `bytes` that large payloads take, whether this node has them in memory or on disk.
        self.large_bytes = 0
        #: The memory of all messages (`sizes_of`), and an upper bound for the part of it that is not allocated yet.
        self.memory_bytes = self.reserved_bytes = 0
        #: The part of `bytes` that messages with a reserve have gained since their send. The limits for all messages
        #: do not count it, because nothing can refuse it.
        self.history_bytes = 0
        #: The size of a bucket for each message that has a reserve and a group. A hold or a rate can create one.
        self.bucket_reserve = 0
        #: The first id for which `GROWTH_BYTES` are reserved. A reserve for older messages could fill the group at
        #: its upgrade.
        self.reserving_id = NO_RESERVE
        #: The log version. Below `STORED_VERSION_SINCE`, it is that of the last entry, and 0 after a restore.
        self.version = 0
        #: The id of the next message. It never decreases.
        self.next_id = 1
        #: The receipt of the next delivery. It never decreases.
        self.next_receipt = 1
        #: The highest `Details.stamp` so far.
        self.last_stamp = 0
        #: The part of `bytes` that dead letters take.
        self.dead_bytes = 0
        #: `(source, queue)` -> number of messages in `queue` that failed in `source`. Derived from the messages.
        self.by_source: dict[tuple[str, str], int] = {}
        #: The sums of `sizes_of` for the same messages.
        self.bytes_by_source: dict[tuple[str, str], tuple[int, int]] = {}
        #: Cluster time of the last entry. Cluster time is the clock that the leader writes into each entry.
        self.time_ms = 0
        self.calendar = DeadlineCalendar(self.messages)
        #: The messages that are delayed until a date, in Unix time.
        self.dates = DeadlineCalendar(self.messages)
        #: The time of each queue's next cleanup (`Queue.due_ms`), in which the module `expiry` removes expired items.
        self.queue_calendar: SortedSet[tuple[int, str]] = SortedSet()
        #: The length of `queue_calendar`. Each entry reads it, and a field saves a call.
        self.queues_due = 0
        #: The queues that this entry changed (a dict as an ordered set). Each gets a new `due_ms` after the command.
        self.changed_queues: dict[Queue, None] = {}
        #: The next full hour of cluster time, at which idle queues are deleted.
        self.forget_at_ms = 0
        #: True if the last entry did not delete all idle queues. The next entry continues.
        self.has_more_idle = False
        #: Number of expired messages that this entry may still drop. In older log versions, the limit is per command.
        #: Deliveries under limits also use it up.
        self.expiry_budget = 0
        #: Bytes of the deduplication ids that are reserved for a time window, in all queues.
        self.dedup_bytes = 0
        #: Discarded containers. Freeing them takes time, so each entry frees only a few.
        self.garbage: list[object] = []
        #: Bytes of the labels of all queues.
        self.label_bytes = 0
        self.dispatcher = Dispatcher(self)

    @property
    def declared_bytes(self) -> int:
        """The memory of all queues, their labels and their exceptions, without messages."""
        return len(self.queues) * QUEUE_OVERHEAD_BYTES + self.label_bytes + self.dispatcher.usage.exception_bytes

    @property
    def removal_cost(self) -> int:
        """The share of an entry's budget that the removal of one message takes."""
        return TRACKED_COST if self.tracked else 1

    def sizes_of(self, message_id: int, message: Message) -> tuple[int, int]:
        """Returns a message's `counted_bytes`, and its size for `memory_bytes_max`. With a reserve, only a long
        reason can raise the latter."""
        length = len(message.payload)
        size, history, _, _ = (0, 0, 0, 0) if message.details is None else message.details.sizes()
        size += MESSAGE_OVERHEAD_BYTES + length
        memory_bytes = size - length if length >= LARGE_PAYLOAD_BYTES else size
        return size, memory_bytes if message_id < self.reserving_id else memory_bytes + GROWTH_BYTES - history

    def count_bytes(self, queue: Queue | None, size: int, large_bytes: int, reserving: int) -> None:
        """Adds `size` for messages that have no history (`Details.sizes`). `reserving` is the number of them
        that have a reserve."""
        memory_bytes = size - large_bytes + reserving * GROWTH_BYTES
        if queue is not None:
            queue.bytes += size
            queue.memory_bytes += memory_bytes
        self.bytes += size
        self.memory_bytes += memory_bytes
        self.large_bytes += large_bytes
        self.reserved_bytes += reserving * GROWTH_BYTES

    def reserve_buckets(self, queue: Queue, size: int) -> None:
        self.bucket_reserve += size
        queue.bucket_reserve += size

    def _count_details(self, queue: Queue | None, message_id: int, details: Details, change: int) -> None:
        """Adds the details of a message to the counts, or subtracts them. `change` is 1 or -1."""
        size, history, grown, bucket = details.sizes()
        memory_bytes = size
        if details.job is not None:
            self.tracked += change
        if message_id >= self.reserving_id:
            memory_bytes -= history
            self.reserved_bytes -= change * grown
            self.history_bytes += change * history
            self.bucket_reserve += change * bucket
            if queue is not None:
                queue.bucket_reserve += change * bucket
        self.bytes += change * size
        self.memory_bytes += change * memory_bytes
        if queue is not None:
            queue.bytes += change * size
            queue.memory_bytes += change * memory_bytes

    def _count_dead(self, queue: Queue, message_id: int, message: Message, change: int) -> None:
        size, memory_bytes = self.sizes_of(message_id, message)
        self.dead_bytes += change * size
        queue.dead_bytes += change * size
        queue.dead_memory_bytes += change * memory_bytes
        self.changed_queues[queue] = None

    def _count_record(self, queue: Queue, message_id: int, record: Message, change: int) -> None:
        size, memory_bytes = self.sizes_of(message_id, record)
        queue.record_bytes += change * size
        queue.record_memory_bytes += change * memory_bytes

    def add_result(self, queue: Queue | None, message_id: int, payload: bytes | PayloadRef) -> None:
        """Stores the result of a record, which must have none. `queue` is None for a leftover."""
        self.results.put(RESULT_KEY + message_id, Message("", payload, 0, 0, 0, READY, 0, 0, 0))
        self._count_result(queue, len(payload), 1)

    def _count_result(self, queue: Queue | None, length: int, change: int) -> None:
        size = change * (MESSAGE_OVERHEAD_BYTES + length)
        large_bytes = change * length if length >= LARGE_PAYLOAD_BYTES else 0
        self.count_bytes(queue, size, large_bytes, 0)
        if queue is not None:
            queue.record_bytes += size
            queue.record_memory_bytes += size - large_bytes

    def add_one(self, context: ApplyContext, queue: Queue, message: Message, message_id: int = 0) -> int:
        """Adds a message to a queue and returns its id. Pass `message_id` for a message from another queue."""
        if not message_id:
            message_id = self.next_id
            self.next_id = message_id + 1
        if message.due_ms:
            message = _without_running_ttl(context, queue, message)
        self.messages.put(message_id, message)
        queue.enter(message_id, message)
        if not queue.bytes:
            self._end_emptiness(context, queue)
        length = len(message.payload)
        large_bytes = length if length >= LARGE_PAYLOAD_BYTES else 0
        self.count_bytes(queue, MESSAGE_OVERHEAD_BYTES + length, large_bytes, message_id >= self.reserving_id)
        queue.counters.enqueued += 1
        if context.version >= MARKS_SINCE:
            queue.counters.last_arrival = self.next_id + self.last_stamp
        if queue.settings.message_ttl_ms:
            self.changed_queues[queue] = None
        if message.due_ms or message.expires_ms:
            self._set_deadlines(message_id, message)
            if context.version < REQUEUE_SINCE and message.state == READY and not message.deadline_ms:
                # Nodes with log version 7 have a bug: a moved message that never expires gets the deadline 0, so the
                # next entry drops it. Repeat the bug for older log versions, because all replicas must agree.
                self.calendar.set(queue.name, message_id, 0)
        self.dispatcher.on_changed(queue, message_id, None, message)
        for watcher in queue.watchers:
            watcher.on_changed(queue, message_id, None, message)
        if message.details is not None:
            self._add_details(queue, message_id, message)
        return message_id

    def transfer(
        self,
        context: ApplyContext,
        queue: Queue,
        message_id: int,
        message: Message,
        to: Queue,
        details: Details,
        ttl_ms: int,
        enqueued_ms: int,
    ) -> None:
        """Moves a message to the end of another queue, as a new message with the same id."""
        self._leave(queue, message_id, message)
        queue.counters.moved += 1
        if queue.settings.keep_ms:
            details = details.changed(job=replace(details.job or NO_JOB, keep_ms=keep_ms_of(queue, message)))
        kept = self.requeued(context, details)
        moved = new_message(to.name, enqueued_ms, message.payload, message.priority, 0, ttl_ms, kept)
        if (job := details.job) is not None and job.waits and not moved.is_forwarded:
            moved = replace(moved, state=WAITING)
        if message_id < self.cutoffs.get(to.name, NO_CUTOFF).before_id:
            moved = self._spared(moved)
        if context.version >= MARKS_SINCE:
            moved = self._stamped(moved)
        self.add_one(context, to, moved, message_id)
        if job is not None and job.batch:
            self.batches.set_outcome(job, moved.outcome, to.name, self.time_ms)

    def add(
        self,
        context: ApplyContext,
        queue: Queue,
        new: Sequence[Enqueue],
        details: Sequence[Details | None] = (),
        sizes: Sequence[tuple[int, int, int, int]] = (),
    ) -> range:
        """Adds several new messages to a queue and returns their ids.

        `details` is empty or has one item per message, and so has `sizes`, which are their `Details.sizes`. The
        caller must have reserved the `dedup_id`s of the messages.
        """
        now_ms, name = context.time_ms, queue.name
        messages = [
            new_message(name, now_ms, each.payload, each.priority, each.delay_ms, each.ttl_ms, its_details)
            for each, its_details in zip(new, details or (None,) * len(new), strict=True)
        ]
        messages = [_without_running_ttl(context, queue, each) if each.due_ms else each for each in messages]
        ids = range(self.next_id, self.next_id + len(messages))
        self.next_id = ids.stop
        self.messages.put_run(ids, messages)
        queue.enter_new(ids, messages)
        lengths = [len(message.payload) for message in messages]
        size = len(ids) * MESSAGE_OVERHEAD_BYTES + sum(lengths) + sum([each[0] for each in sizes])
        large_bytes = sum([each for each in lengths if each >= LARGE_PAYLOAD_BYTES])
        if size and not queue.bytes:
            self._end_emptiness(context, queue)
        self.count_bytes(queue, size, large_bytes, len(ids) if ids.start >= self.reserving_id else 0)
        if sizes and ids.start >= self.reserving_id:
            self.reserve_buckets(queue, sum([each[3] for each in sizes]))
        self.tracked += sum([each is not None and each.job is not None for each in details])
        queue.counters.enqueued += len(ids)
        if ids and context.version >= MARKS_SINCE:
            queue.counters.last_arrival = self.next_id + self.last_stamp
        if queue.settings.message_ttl_ms:
            self.changed_queues[queue] = None
        for message_id, message in zip(ids, messages, strict=True):
            if message.due_ms or message.expires_ms:
                self._set_deadlines(message_id, message)
        self.dispatcher.on_added(queue, ids, messages)
        for watcher in queue.watchers:
            for message_id, message in zip(ids, messages, strict=True):
                watcher.on_changed(queue, message_id, None, message)
        return ids

    def _end_emptiness(self, context: ApplyContext, queue: Queue) -> None:
        self.idle.discard(queue.name)
        if not queue.counters.enqueued and context.version >= USE_ORDER_SINCE:
            self.queues[queue.name] = self.queues.pop(queue.name)

    def _set_deadlines(self, message_id: int, message: Message) -> None:
        deadline_ms = message.deadline_ms
        if deadline_ms:
            self.calendar.set(message.queue, message_id, deadline_ms)
        if message.due_ms > DATED_MS:
            self.dates.set(message.queue, message_id, message.due_ms - DATED_MS)

    def move(self, queue: Queue, message_id: int, old: Message, new: Message) -> None:
        """Replaces the record `old` with `new`."""
        if queue.name in self.cutoffs and new.state != old.state:
            cutoff = self.cutoffs[queue.name]
            stays_purged = cutoff.purges(message_id, old) and cutoff.purges(message_id, new)
            if new.serial(message_id) < cutoff.before_id and not stays_purged:
                new = self._spared(new)
        # A new record has its stamp already.
        if new.state != IN_FLIGHT and new.state != old.state and new.state <= WAITING and self.version >= MARKS_SINCE:
            new = self._stamped(new)
        if (old.due_ms or old.expires_ms) and (deadline_ms := old.deadline_ms):
            self.calendar.clear(old.queue, message_id, deadline_ms)
        if old.due_ms > DATED_MS:
            self.dates.clear(old.queue, message_id, old.due_ms - DATED_MS)
        if old.state == IN_FLIGHT and new.state != IN_FLIGHT:
            queue.running.pop(message_id, None)
        queue.leave(message_id, old)
        self.messages.put(message_id, new)
        queue.enter(message_id, new)
        self.dispatcher.on_changed(queue, message_id, old, new)
        for watcher in queue.watchers:
            watcher.on_changed(queue, message_id, old, new)
        if new.details is not old.details:
            if old.details is not None:
                self._count_details(queue, message_id, old.details, -1)
            if new.details is not None:
                self._count_details(queue, message_id, new.details, 1)
        if new.details is not None:
            if new.details.dedup_id:
                queue.ids.update(message_id, old, new)
            if new.details.source:
                self._count_for_source(message_id, new, 1)
            if new.details.job is not None:
                self._on_job_moved(queue, message_id, old, new)
        if old.details is not None and old.details.source:
            self._count_for_source(message_id, old, -1)
        if old.consumer is not None:
            self.consumers.remove_message(old.consumer)
        if new.consumer is not None:
            self.consumers.add_message(new.consumer)
        if old.state == DEAD:
            self._count_dead(queue, message_id, old, -1)
        elif new.state == DEAD:
            self._count_dead(queue, message_id, new, 1)
        elif queue.settings.message_ttl_ms:
            self.changed_queues[queue] = None
        if deadline_ms := new.due_ms if new.state == IN_FLIGHT else new.deadline_ms:
            self.calendar.set(new.queue, message_id, deadline_ms)

    def _on_job_moved(self, queue: Queue, message_id: int, old: Message, new: Message) -> None:
        if old.state > WAITING:
            self._count_record(queue, message_id, old, -1)
        if new.state > WAITING:
            self._count_record(queue, message_id, new, 1)
        if (new.state >= DEAD or old.state >= DEAD) and (job := new.job) is not None and job.batch:
            self.batches.set_outcome(job, new.outcome, queue.name, self.time_ms)

    def deliver_plain(
        self, queue: Queue, taken: Mapping[int, Message], due_ms: int, consumer: Consumer | None
    ) -> dict[int, Message]:
        """Like `move`, but faster for the messages from `Dispatcher.take_plain`. Returns their records in flight.
        The queue must have no cutoff."""
        delivered = {}
        for receipt, (message_id, ready) in enumerate(taken.items(), self.next_receipt):
            message = delivered[message_id] = ready.moved(IN_FLIGHT, due_ms, receipt, ready.deliveries + 1, consumer)
            self.messages.put(message_id, message)
            self.calendar.set(message.queue, message_id, due_ms)
        self.next_receipt += len(taken)
        queue.enter_flight(taken)
        if consumer is not None:
            self.consumers.add_message(consumer, len(taken))
        return delivered

    def remove(self, queue: Queue | None, message_id: int, message: Message, way_out: Exit) -> None:
        """Removes a message, or leaves its record. This is the only way out of the store. `queue` is None for a
        leftover."""
        if message_id in self.awaited:
            self.ended.append(message_id)
        if not self.tracked or not self._maybe_keep(queue, message_id, message, way_out):
            self.messages.remove(message_id)
            self._leave(queue, message_id, message)
        if queue is None:
            self._count_leftovers(message.queue, -1)
            return
        if message.state > WAITING:
            return
        match way_out:
            case "acknowledged" | "popped":
                queue.counters.acknowledged += 1
            case "cancelled" | "purged" | "skipped":
                queue.counters.purged += 1
            case "expired":
                queue.counters.expired += 1
            case "dropped":
                queue.counters.dead_dropped += 1

    def _maybe_keep(self, queue: Queue | None, message_id: int, message: Message, way_out: Exit) -> bool:
        """Turns a leaving message into its record. If it leaves none, removes what refers to it and returns False."""
        if queue is not None and way_out != "deleted" and message.state <= WAITING and keep_ms_of(queue, message):
            self.last_stamp += 1
            record = record_of(queue, message_id, message, way_out, self.time_ms, self.last_stamp)
            self.move(queue, message_id, message, record)
            return True
        if (job := message.job) is None:
            return False
        if job.kept_id and self.kept_ids.get(job.kept_id) == message_id:
            del self.kept_ids[job.kept_id]
        if job.batch:
            self.batches.set_outcome(job, last_outcome(message, way_out), message.queue, self.time_ms)
            self.batches.release(job.batch)
        if message.state > WAITING and queue is not None:
            self._count_record(queue, message_id, message, -1)
        if (result := self.results.get(RESULT_KEY + message_id)) is not None:
            self.results.remove(RESULT_KEY + message_id)
            self._count_result(queue, len(result.payload), -1)
        if job.is_popped and self.time_ms - message.since_ms < KEEP_MS:
            self.popped.keep(message_id, message.payload, self.time_ms, self.limits.in_force)
        return False

    def _leave(self, queue: Queue | None, message_id: int, message: Message) -> None:
        if (message.due_ms or message.expires_ms) and (deadline_ms := message.deadline_ms):
            self.calendar.clear(message.queue, message_id, deadline_ms)
        if message.due_ms > DATED_MS:
            self.dates.clear(message.queue, message_id, message.due_ms - DATED_MS)
        if message.consumer is not None:
            self.consumers.remove_message(message.consumer)
        # This undoes `count_bytes` without a call, because each ack runs it.
        length, reserve = len(message.payload), GROWTH_BYTES if message_id >= self.reserving_id else 0
        size, large_bytes = MESSAGE_OVERHEAD_BYTES + length, length if length >= LARGE_PAYLOAD_BYTES else 0
        if message.details is not None:
            self._count_details(queue, message_id, message.details, -1)
        memory_bytes = size - large_bytes + reserve
        self.bytes -= size
        self.memory_bytes -= memory_bytes
        self.large_bytes -= large_bytes
        self.reserved_bytes -= reserve
        if queue is None:
            return
        if message.state == IN_FLIGHT:
            queue.running.pop(message_id, None)
        queue.leave(message_id, message)
        self.dispatcher.on_changed(queue, message_id, message, None)
        for watcher in queue.watchers:
            watcher.on_changed(queue, message_id, message, None)
        if message.details is not None:
            self._drop_details(queue, message_id, message)
        queue.bytes -= size
        queue.memory_bytes -= memory_bytes
        if not queue.bytes:
            queue.empty_since_ms = self.time_ms
            self.idle.update(queue)
        if message.state == DEAD:
            self._count_dead(queue, message_id, message, -1)
        elif queue.settings.message_ttl_ms:
            self.changed_queues[queue] = None

    def is_expired(self, queue: Queue, message: Message) -> bool:
        expires_ms = queue.expires_ms(message, self.version)
        return expires_ms != 0 and expires_ms <= self.time_ms

    def outlasts_ttl(self, message: Message) -> bool:
        """Returns True if the expiry of a ready or delayed message makes it a dead letter, instead of removing it."""
        return message.expires_ms > 0 and self.version >= STARTED_KEPT_SINCE and message.has_started

    # Cutoffs

    def _spared(self, message: Message) -> Message:
        """Returns the message with a new serial, so that the running sweeps skip it."""
        self.next_id += 1
        return message.with_details(serial=self.next_id - 1)

    def _stamped(self, message: Message) -> Message:
        """Returns the message with a new stamp, so that all earlier marks exclude it."""
        self.last_stamp += 1
        return message.with_details(stamp=self.last_stamp)

    def is_purged(self, message_id: int, message: Message) -> bool:
        """Returns True if a running purge includes the message, but has not removed it yet."""
        return self.cutoffs.get(message.queue, NO_CUTOFF).purges(message_id, message)

    def is_leftover(self, message_id: int, message: Message) -> bool:
        """Returns True if the queue of the message was deleted, even if a new queue has the same name."""
        return message.serial(message_id) < self.cutoffs.get(message.queue, NO_CUTOFF).deleted

    def abandon(self, queue: Queue) -> None:
        """Deletes a queue that still has messages. The caller must set the cutoff that makes them leftovers."""
        self._count_leftovers(queue.name, len(queue))
        self.dead_bytes -= queue.dead_bytes
        self.by_source = {pair: count for pair, count in self.by_source.items() if pair[1] != queue.name}
        self.bytes_by_source = {pair: self.bytes_by_source[pair] for pair in self.by_source}
        self.garbage += (*queue.take_parts(), *self.dispatcher.on_abandoned(queue))
        self.forget(queue)

    def _count_leftovers(self, name: str, change: int) -> None:
        if count := self.leftovers.pop(name, 0) + change:
            self.leftovers[name] = count

    # Deduplication and message groups

    def forget_recent_ids(self, queue: Queue) -> None:
        """Releases the `dedup_id`s that the queue remembers for its deduplication time window."""
        if queue.dedup is not None:
            self.dedup_bytes -= queue.dedup.window.bytes
            self.garbage += queue.dedup.window.clear()

    def requeued(self, context: ApplyContext, details: Details) -> Details | None:
        """Returns the details of a redriven or moved message, with a position at the end of its message group."""
        if not details.group or context.version < REQUEUE_SINCE:
            return None if details == NO_DETAILS else details
        return details.changed(position=self.last_position())

    def last_position(self) -> int:
        """Returns a new position in a message group, which is behind all existing messages."""
        self.next_id += 1
        return self.next_id - 1

    def _add_details(self, queue: Queue, message_id: int, message: Message) -> None:
        assert message.details is not None, "the message has details"
        self._count_details(queue, message_id, message.details, 1)
        self._count_for_source(message_id, message, 1)
        if message.details.dedup_id:
            queue.ids.update(message_id, None, message)

    def _drop_details(self, queue: Queue, message_id: int, message: Message) -> None:
        assert message.details is not None, "the message has details"
        self._count_for_source(message_id, message, -1)
        if message.details.dedup_id:
            queue.ids.update(message_id, message, None)

    def _count_for_source(self, message_id: int, message: Message, change: int) -> None:
        """Updates `by_source`. A message that has failed again is a dead letter of its current queue instead."""
        if message.details is not None and (source := message.details.source) and message.state < DEAD:
            pair = source, message.queue
            size, memory_bytes = self.bytes_by_source.pop(pair, (0, 0))
            if count := self.by_source.pop(pair, 0) + change:
                self.by_source[pair] = count
                own_size, own_memory = self.sizes_of(message_id, message)
                self.bytes_by_source[pair] = size + change * own_size, memory_bytes + change * own_memory

    def restore(self, queue: Queue | None, message_id: int, message: Message) -> None:
        """Restores a message from a snapshot. The caller must tell `delivery`. `queue` is None for a leftover."""
        self.messages.put(message_id, message)
        if message.consumer is not None:
            self.consumers.add_message(message.consumer)
        self._set_deadlines(message_id, message)
        size = MESSAGE_OVERHEAD_BYTES + len(message.payload)
        self.count_bytes(queue, size, message.large_bytes, message_id >= self.reserving_id)
        if queue is None:
            self._count_details(None, message_id, message.details or NO_DETAILS, 1)
            self._count_leftovers(message.queue, 1)
            return
        queue.enter(message_id, message)
        if message.details is not None:
            self._add_details(queue, message_id, message)
        if message.state == DEAD:
            self._count_dead(queue, message_id, message, 1)
        elif message.is_record:
            self._count_record(queue, message_id, message, 1)
        if (job := message.job) is not None and job.kept_id:
            self.kept_ids[job.kept_id] = message_id

    def queue(self, name: str) -> Queue:
        """Returns the queue, and creates it if necessary. Call `Capacity.make_room` before a creation."""
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = Queue(name)
            queue.empty_since_ms = self.time_ms
            self.dispatcher.on_created(queue)
            self.idle.update(queue)
        return queue

    def configure(self, context: ApplyContext, queue: Queue, settings: QueueSettings) -> None:
        before = queue.settings
        self.set(queue, settings)
        self.dispatcher.on_configured(context, queue, before)

    def set(self, queue: Queue, settings: QueueSettings) -> None:
        """Like `configure`, for a restore, which does not tell the dispatcher."""
        self.label_bytes += labels_bytes(settings.labels) - labels_bytes(queue.settings.labels)
        if settings.dead_letter_queue != queue.settings.dead_letter_queue:
            self.count_source(queue.settings.dead_letter_queue, -1)
            self.count_source(settings.dead_letter_queue, 1)
        self.tracked += bool(settings.keep_ms) - bool(queue.settings.keep_ms)
        queue.settings = settings
        self.changed_queues[queue] = None

    def count_source(self, name: str, change: int) -> None:
        """Records that one more or one fewer schedule or queue sends to the queue `name`. "" means no queue."""
        if name:
            self.idle.count_source(name, change)
            if name in self.queues:
                self.idle.update(self.queues[name])

    def forget(self, queue: Queue) -> None:
        assert not queue.bytes, queue.name
        del self.queues[queue.name]
        self.idle.discard(queue.name)
        self.garbage += self.dispatcher.on_deleted(queue)
        self.count_source(queue.settings.dead_letter_queue, -1)
        self.label_bytes -= labels_bytes(queue.settings.labels)
        self.tracked -= bool(queue.settings.keep_ms)
        self.forget_recent_ids(queue)
        self.changed_queues.pop(queue, None)
        self.set_due(queue, 0)

    def set_due(self, queue: Queue, due_ms: int) -> None:
        """Sets the time at which `expiry` next checks the queue. 0 means never."""
        if queue.due_ms:
            self.queue_calendar.remove((queue.due_ms, queue.name))
            self.queues_due -= 1
        queue.due_ms = due_ms
        if due_ms:
            self.queue_calendar.add((due_ms, queue.name))
            self.queues_due += 1


def _without_running_ttl(context: ApplyContext, queue: Queue, delayed: Message) -> Message:
    """Returns a new message whose `message_ttl` starts after its delay. At Amazon, retention includes the delay."""
    if context.version < AGES_SINCE or queue.settings.is_sqs:
        return delayed
    return delayed.with_details(arrived_ms=ENDLESS_MS)
