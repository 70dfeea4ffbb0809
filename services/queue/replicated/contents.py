"""What the queues hold: messages, queues, deadlines, counters, and the few changes of state there are.

The rule: a message changes only in `add`, `move` and `drop`, which keep the table, its queue, the byte counts and
the calendar in step; everything else in here is made of those three. Pure: time is an argument.

Where a group moved, its next message comes into line at the end of the entry (`let_in_line`), and consumers hear of
it then: nothing changes the order of a queue while somebody goes through it.
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from mufakat_server.common.sorted_set import SortedSet
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.queue.moves.state import Moves
from mufakat_server.services.queue.replicated.commands import NewFields
from mufakat_server.services.queue.replicated.deadlines import DeadlineCalendar
from mufakat_server.services.queue.replicated.dedup import Recent
from mufakat_server.services.queue.replicated.limits import DUE_PER_ENTRY_MAX, MESSAGE_OVERHEAD_BYTES
from mufakat_server.services.queue.replicated.messages import (
    DATED_MS,
    DEAD,
    IN_FLIGHT,
    NO_DETAILS,
    READY,
    Consumers,
    Details,
    Message,
    MessageTable,
    new_message,
)
from mufakat_server.services.queue.replicated.state import Queue, QueueSettings, labels_bytes
from mufakat_server.services.queue.schedules.state import Schedules
from mufakat_server.services.replicated.versions import BOUNDED_SINCE

#: From this version of the log on, a redriven or moved message keeps its `dedup_id` and goes to the end of its group.
REQUEUE_SINCE = 8


class QueueContents:
    """The replicated state of the group, and the few changes that there are of it."""

    def __init__(self) -> None:
        #: By name, in order of creation.
        self.queues: dict[str, Queue] = {}
        #: Every message of every queue.
        self.messages = MessageTable()
        #: Who has those that are in flight.
        self.consumers = Consumers()
        #: What is put in again and again.
        self.schedules = Schedules()
        #: What goes from one queue to another.
        self.moves = Moves()
        #: Bytes of all messages as `Message.counted_bytes` counts them.
        self.bytes = 0
        #: The next message's id; rises over the life of the group.
        self.next_id = 1
        #: The next delivery's receipt; rises over the life of the group.
        self.next_receipt = 1
        #: Those of the dead letters among them.
        self.dead_bytes = 0
        #: Cluster time of the last entry.
        self.time_ms = 0
        self.calendar: DeadlineCalendar[int] = DeadlineCalendar()
        #: `(date_ms, id)` of the messages that are delayed until a date. It follows from the messages.
        self.dates: SortedSet[tuple[int, int]] = SortedSet()
        #: The calendar of queues, by name: their `due_ms`; see `aging`.
        self.queue_calendar: DeadlineCalendar[str] = DeadlineCalendar()
        #: How many have one.
        self.queues_due = 0
        #: Queues whose `due_ms` is to be reckoned anew before the entry ends (a dict as an ordered set).
        self.moved: dict[Queue, None] = {}
        #: The next full hour of cluster time: `aging.forget_idle` is due.
        self.forget_at_ms = 0
        #: The last entry could not forget all queues that nobody uses, and the next one goes on.
        self.leaves_idle = False
        #: How many messages that are too old `take` may still drop for this command; from `BOUNDED_SINCE` on, how
        #: many may still be dropped in this entry.
        self.old_left = 0
        #: Groups whose next message may come into line (a dict as an ordered set).
        self.groups_moved: dict[tuple[Queue, str], None] = {}
        #: Bytes of what is taken for a window in all queues, as `DedupIds.bytes` counts them.
        self.dedup_bytes = 0
        #: What nothing refers to any more. Python takes time to drop it, so each entry drops a few of these.
        self.leavings: list[Any] = []
        #: Bytes of the labels of all queues, as `labels_bytes` counts them.
        self.label_bytes = 0

    def add_one(self, context: ApplyContext, queue: Queue, message: Message, message_id: int = 0) -> int:
        """Put a message that has no id, or that had this one in another queue, into this queue; gives its id."""
        if not message_id:
            message_id = self.next_id
            self.next_id = message_id + 1
        self.messages.put(message_id, message)
        queue.enter(message_id, message)
        size = MESSAGE_OVERHEAD_BYTES + len(message.payload)
        if message.details is not None:
            size += message.details.counted_bytes
        queue.bytes += size
        self.bytes += size
        queue.counters.enqueued += 1
        if queue.settings.message_ttl_ms:
            self.moved[queue] = None
        if message.due_ms or message.expires_ms:
            self._set_deadlines(message_id, message)
            if context.version < REQUEUE_SINCE and message.state == READY and not message.deadline_ms:
                # `34a1b20` drops a moved message with `ENDLESS_MS` in the next entry. All replicas must do the same.
                self.calendar.set(message_id, 0)
        if message.state == READY and (message.details is None or not message.details.group):
            self.tell_ready(context, queue, 1)
        if message.details is not None:
            self._add_details(queue, message_id, message)
        return message_id

    def transfer(
        self, context: ApplyContext, queue: Queue, message_id: int, message: Message, to: Queue, details: Details,
        ttl_ms: int = 0,
    ) -> None:
        """Put a message to the back of another queue, as if it were new, apart from its id and its age. A ready one's
        id has been popped by the caller."""
        self.drop(queue, message_id, message)
        queue.counters.moved += 1
        kept = self._requeued(context, details)
        moved = new_message(to.name, message.enqueued_ms, message.payload, message.priority, 0, ttl_ms, kept)
        self.add_one(context, to, moved, message_id)

    def add(
        self,
        context: ApplyContext,
        queue: Queue,
        new: Sequence[NewFields],
        details: Sequence[Details | None] = (),
        details_bytes: int = 0,
    ) -> range:
        """The same for many; gives their ids. `details`: of each of them, if any has some; what they have of
        `dedup_id`s is taken already. `details_bytes`: what they count for."""
        now_ms, name = context.time_ms, queue.name
        messages = [
            new_message(name, now_ms, payload, priority, delay_ms, ttl_ms, each)
            for (_, payload, priority, delay_ms, ttl_ms), each in zip(
                new, details or (None,) * len(new), strict=True
            )
        ]
        ids = range(self.next_id, self.next_id + len(messages))
        self.next_id = ids.stop
        self.messages.put_run(ids, messages)
        ready = queue.enter_new(ids, messages)
        size = len(ids) * MESSAGE_OVERHEAD_BYTES + sum([len(message.payload) for message in messages]) + details_bytes
        if details:
            for message in messages:
                if message.state == READY and message.group:
                    self.groups_moved[queue, message.group] = None
        queue.bytes += size
        self.bytes += size
        queue.counters.enqueued += len(ids)
        if queue.settings.message_ttl_ms:
            self.moved[queue] = None
        for message_id, message in zip(ids, messages, strict=True):
            if message.due_ms or message.expires_ms:
                self._set_deadlines(message_id, message)
        if ready:
            self.tell_ready(context, queue, ready)
        return ids

    def _set_deadlines(self, message_id: int, message: Message) -> None:
        """Record the deadline and the date of a message that was just added."""
        deadline_ms = message.deadline_ms
        if deadline_ms:
            self.calendar.set(message_id, deadline_ms)
        if message.due_ms > DATED_MS:
            self.dates.add((message.due_ms - DATED_MS, message_id))

    def move(self, queue: Queue, message_id: int, old: Message, new: Message) -> None:
        """Replace a message by itself in another state. A ready one's id has been popped by the caller."""
        deadline_ms = old.deadline_ms
        if deadline_ms:
            self.calendar.clear(message_id, deadline_ms)
        if old.due_ms > DATED_MS:
            self.dates.remove((old.due_ms - DATED_MS, message_id))
        queue.leave(message_id, old)
        self.messages.put(message_id, new)
        queue.enter(message_id, new)
        if new.details is not old.details:
            size = new.counted_bytes - old.counted_bytes
            queue.bytes += size
            self.bytes += size
        if new.details is not None:
            self._move_details(queue, message_id, new)
        if old.consumer is not None:
            self.consumers.remove_message(old.consumer)
        if new.consumer is not None:
            self.consumers.add_message(new.consumer)
        if old.state == DEAD:
            self.dead_bytes -= old.counted_bytes
            self.moved[queue] = None
        elif new.state == DEAD:
            self.dead_bytes += new.counted_bytes
            self.moved[queue] = None
        elif queue.settings.message_ttl_ms:
            self.moved[queue] = None
        deadline_ms = new.deadline_ms
        if deadline_ms:
            self.calendar.set(message_id, deadline_ms)

    def drop(self, queue: Queue, message_id: int, message: Message) -> bool:
        """Forget a message; gives whether it was ready and had a place in the order. If so, its id has been popped by
        the caller, or is reported to its lane."""
        deadline_ms = message.deadline_ms
        if deadline_ms:
            self.calendar.clear(message_id, deadline_ms)
        if message.due_ms > DATED_MS:
            self.dates.remove((message.due_ms - DATED_MS, message_id))
        was_in_order = queue.leave(message_id, message)
        self.messages.remove(message_id)
        if message.consumer is not None:
            self.consumers.remove_message(message.consumer)
        size = MESSAGE_OVERHEAD_BYTES + len(message.payload)
        if message.details is not None:
            size += message.details.counted_bytes
            self._drop_details(queue, message_id, message)
        queue.bytes -= size
        self.bytes -= size
        if not queue.bytes:
            queue.empty_since_ms = self.time_ms
        if message.state == DEAD:
            self.dead_bytes -= size
            self.moved[queue] = None
        elif queue.settings.message_ttl_ms:
            self.moved[queue] = None
        return was_in_order

    def remove(self, queue: Queue, message_id: int, message: Message) -> None:
        """Forget a message that may be ready and still in the order; not a dead one."""
        if self.drop(queue, message_id, message):
            queue.lane(message.priority).note_removed(message_id, message, self.messages.__contains__)

    def is_expired(self, queue: Queue, message: Message) -> bool:
        """Whether a message is too old to be delivered, or to stay a dead letter."""
        expires_ms = queue.expires_ms(message)
        return expires_ms != 0 and expires_ms <= self.time_ms

    # What few messages have

    def take_for_window(self, queue: Queue, dedup_id: str, recent: Recent) -> None:
        """No other message with this id is put into the queue before its `dedup_window` is over."""
        self.dedup_bytes += queue.ids.take_for_window(dedup_id, recent)
        self.moved[queue] = None

    def forget_recent_ids(self, queue: Queue) -> None:
        """The windows of all ids of a queue are over."""
        if queue.dedup is not None:
            self.dedup_bytes -= queue.dedup.bytes
            self.leavings += queue.dedup.forget_recent()

    def free(self, queue: Queue, dedup_id: str) -> None:
        """Another message is to have this id. The newest one that has it, if any, is too old or cancelled: it
        goes, or ends without the id if a consumer has it."""
        message_id = next(iter(queue.ids.holders_of(dedup_id)), None)
        message = None if message_id is None else self.messages.get(message_id)
        if message_id is None or message is None:
            return
        if message.state != IN_FLIGHT:
            self.remove(queue, message_id, message)
            queue.counters.expired += 1
            return
        assert message.details is not None, "it has an id"
        queue.ids.release(dedup_id, message_id)
        without = msgspec.structs.replace(message.details, dedup_id="")
        self.move(queue, message_id, message, msgspec.structs.replace(message, details=without))

    def renewed(self, context: ApplyContext, queue: Queue, message_id: int, dead: Message) -> Details | None:
        """The details of a dead letter after a redrive. Takes its `dedup_id` again."""
        if dead.details is None:
            return None
        group, dedup_id = dead.details.group, dead.details.dedup_id
        if dedup_id and context.version < REQUEUE_SINCE and queue.ids.holders_of(dedup_id):
            dedup_id = ""
        kept = Details(group, dedup_id, headers=dead.details.headers, source=dead.details.source)
        if kept.taken_id:
            queue.ids.take_until_done(dedup_id, message_id)
        return self._requeued(context, kept)

    def _requeued(self, context: ApplyContext, details: Details) -> Details | None:
        """The details of an existing message that goes to the end of a queue, and so to the end of its group."""
        if not details.group or context.version < REQUEUE_SINCE:
            return None if details == NO_DETAILS else details
        position = self.next_id
        self.next_id = position + 1
        return msgspec.structs.replace(details, position=position)

    def _add_details(self, queue: Queue, message_id: int, message: Message) -> None:
        """A message that has some is there."""
        assert message.details is not None, "it has some"
        if message.state != DEAD and (dedup_id := message.details.taken_id):
            queue.ids.take_until_done(dedup_id, message_id)
        if message.state == READY:
            # With a delay, it would give its group a place before those that came earlier in a batch.
            self._note_group(queue, message)

    def _move_details(self, queue: Queue, message_id: int, new: Message) -> None:
        """It is in another state."""
        assert new.details is not None, "it has some"
        if new.state == DEAD and (dedup_id := new.details.taken_id):
            queue.ids.release(dedup_id, message_id)
        self._note_group(queue, new)

    def _drop_details(self, queue: Queue, message_id: int, message: Message) -> None:
        """It is gone."""
        assert message.details is not None, "it has some"
        if message.state != DEAD and (dedup_id := message.details.taken_id):
            queue.ids.release(dedup_id, message_id)
        self._note_group(queue, message)

    def _note_group(self, queue: Queue, message: Message) -> None:
        if message.details is not None and message.details.group:
            self.groups_moved[queue, message.details.group] = None

    def let_in_line(self, context: ApplyContext) -> None:
        """Let the groups go on in which something moved; call it when the entry has done all else. What is too old by
        its turn is dropped here: the head of a large group would else take an entry for each."""
        old_max = left = DUE_PER_ENTRY_MAX if context.version < BOUNDED_SINCE else max(0, self.old_left)
        #: How many messages came into line, by queue.
        ready: dict[Queue, int] = {}
        for queue, group in self.groups_moved:
            groups = queue.groups
            waiting = None if groups is None else groups.ready_of(group)
            if groups is None or waiting is None or not groups.is_free(group, waiting):
                continue
            while (position := waiting.first_waiting()) is not None:
                message_id = groups.id_at(position)
                message = self.messages.get(message_id)
                assert message is not None, message_id
                if message.state != READY:
                    break
                may_expire = message.expires_ms or queue.settings.message_ttl_ms
                if not may_expire or not left or not self.is_expired(queue, message):
                    groups.line_up(waiting, position)
                    queue.let_in_line(message_id, message)
                    ready[queue] = ready.get(queue, 0) + 1
                    break
                self.drop(queue, message_id, message)
                queue.counters.expired += 1
                left -= 1
        self.groups_moved.clear()
        for queue, count in ready.items():
            self.tell_ready(context, queue, count)
            if queue.settings.message_ttl_ms:
                self.moved[queue] = None
        if left < old_max:
            self.old_left -= old_max - left
            context.spend(old_max - left)

    def _tell_of(self, context: ApplyContext, queue: Queue, message: Message) -> None:
        """A message is ready; of one in a group they hear when it is in line."""
        if not message.group:
            self.tell_ready(context, queue, 1)

    def tell_ready(self, context: ApplyContext, queue: Queue, count: int) -> None:
        """Let the consumers that wait at this node hear of `count` more ready messages."""
        if not queue.settings.paused:
            context.events.append((queue.topic, count))

    def reinstate(self, queue: Queue, message_id: int, message: Message) -> None:
        """Put a message back where a snapshot had it; its bytes are counted by the caller."""
        self.messages.put(message_id, message)
        queue.enter(message_id, message)
        if message.consumer is not None:
            self.consumers.add_message(message.consumer)
        if message.details is not None:
            self._add_details(queue, message_id, message)
        if message.state == DEAD:
            self.dead_bytes += message.counted_bytes
        self._set_deadlines(message_id, message)

    def queue(self, name: str) -> Queue:
        """The queue of that name, which comes into being if need be."""
        queue = self.queues.get(name)
        if queue is None:
            queue = self.queues[name] = Queue(name)
            queue.empty_since_ms = self.time_ms
        return queue

    def set(self, queue: Queue, settings: QueueSettings) -> None:
        """From now on, these hold for it."""
        self.label_bytes += labels_bytes(settings.labels) - labels_bytes(queue.settings.labels)
        queue.settings = settings
        self.moved[queue] = None

    def forget(self, queue: Queue) -> None:
        """A queue that holds nothing is no more."""
        assert not queue.bytes, queue.name
        del self.queues[queue.name]
        self.label_bytes -= labels_bytes(queue.settings.labels)
        self.forget_recent_ids(queue)
        self.moved.pop(queue, None)
        self.set_due(queue, 0)

    def set_due(self, queue: Queue, due_ms: int) -> None:
        """When `aging` is to look at a queue next; 0 for never."""
        if queue.due_ms:
            self.queue_calendar.clear(queue.name, queue.due_ms)
            self.queues_due -= 1
        queue.due_ms = due_ms
        if due_ms:
            self.queue_calendar.set(queue.name, due_ms)
            self.queues_due += 1
