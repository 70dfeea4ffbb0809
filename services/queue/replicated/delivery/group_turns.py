"""Decides which message each message group offers, and when.

An open group has one *active* message in the lanes of its queue, and its other ready messages are *held up*. The next
one joins the end of its lane. So groups take turns regardless of their size.

| | *ordered* group: its concurrency is 1 | any other group |
|---|---|---|
| its next message | the lowest position | the highest priority, and then the lowest position |
| a requeued message | goes ahead of the other groups | waits for the turn of its group |
| what takes a place | messages in flight, and those that wait for a retry | messages in flight |

Before `UNORDERED_GROUPS_SINCE`, all groups are ordered.

If a group without order gets a message with a higher priority, its active message is *parked*: it keeps its place in
its lane, and becomes active again when its priority is the group's highest. Otherwise a few urgent messages could
send the group to the end of that lane again and again.

A change only notes its group. `activate` visits the noted groups after the command, in the order of their notes.
"""

from itertools import islice

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE, EQUAL_TURNS_SINCE, SKIPPING_SINCE

from ..indexes.message_groups import POSITIONS, MessageGroup, MessageGroups
from ..indexes.queue import Queue
from ..model.limits import DUE_PER_ENTRY_MAX, RECHECKED_PER_ENTRY_MAX, SCANNED_PER_WORK
from ..model.messages import READY, Found, Message
from .limiter import Limiter
from .stored import Stored


def groups_of(queue: Queue) -> MessageGroups:
    if queue.groups is None:
        queue.groups = MessageGroups()
    return queue.groups


def is_parked(queue: Queue, message_id: int, message: Message) -> bool:
    return groups_of(queue).parked.get((message.group, message.priority)) == message.position(message_id)


class GroupTurns:
    def __init__(self, store: Stored, limiter: Limiter) -> None:
        self._store = store
        self._limiter = limiter
        #: The groups that may need another active message (a dict as an ordered set).
        self.noted: dict[tuple[Queue, str], None] = {}
        #: Queue -> the position up to which its held-up messages were checked against new rules for their groups.
        self.rechecks: dict[str, int] = {}

    def on_changed(self, queue: Queue, name: str, message_id: int, old: Message | None, new: Message | None) -> None:
        groups = queue.groups or groups_of(queue)
        if old is not None:
            is_held_up = groups.leave(name, message_id, old)
            queue.held_up -= is_held_up
            if old.state == READY and not is_held_up:
                queue.lanes.remove(message_id, old, self._store.messages)
        if new is not None:
            groups.enter(name, message_id, new)
            queue.held_up += new.state == READY
        # Groups are served in the order of their notes. A new, delayed message must not get its group ahead.
        if old is not None or (new is not None and new.state == READY):
            self.noted[queue, name] = None

    def activate(self, context: ApplyContext) -> dict[Queue, None]:
        """Gives each noted group that is open an active message. Returns the queues that have got one.

        Expired messages at the head of a group are dropped on the way. Otherwise each of them would be activated
        and dropped in a log entry of its own. A started job is not dropped: its deadline makes it a dead letter.
        Doing that here could add a group of the `dead_letter_queue` to `noted` during the loop.
        """
        store, now_ms = self._store, self._store.time_ms
        budget = left = DUE_PER_ENTRY_MAX if context.version < BOUNDED_SINCE else max(0, store.expiry_budget)
        activated: dict[Queue, None] = {}
        for queue, name in self.noted:
            groups = queue.groups
            group = None if groups is None else groups.ready_of(name)
            if group is not None and group.active and queue.scopes is not None:
                self._review(queue, name, group)
            if queue.drain is not None and queue.scopes is not None and group is not None and group.waiting:
                queue.drain.note_waiting(name, group.first_waiting() or 0)
            if groups is None or group is None or group.active:
                if queue.name in self._limiter.blocking.by_queue:
                    self._limiter.stop_timer(queue, name, now_ms)
                continue
            is_open = (
                groups.is_free(name, group) if queue.scopes is None else self._limiter.admits(queue, name, now_ms)
            )
            if not is_open:
                continue
            is_ordered = queue.scopes is None or self._limiter.is_ordered(queue, name)
            while (position := group.first_waiting(by_priority=not is_ordered)) is not None:
                message_id = groups.id_at(position)
                message = store.messages[message_id]
                if message.state != READY:
                    break
                may_expire = message.expires_ms or queue.settings.message_ttl_ms
                if not (may_expire and left and store.is_expired(queue, message)) or store.outlasts_ttl(message):
                    parked = groups.parked.get((name, message.priority)) if groups.parked else None
                    if parked is not None and (parked == position or not is_ordered):
                        groups.set_active(group, groups.parked.pop((name, message.priority)), message.priority)
                    else:
                        groups.set_active(group, position, message.priority)
                        self._offer(queue, message_id, message, is_returned=is_ordered and message.receipt > 0)
                    if (message.priority or parked) and not is_ordered:
                        self._review(queue, name, group)
                    activated[queue] = None
                    break
                store.remove(queue, message_id, message, "expired")
                left = max(0, left - store.removal_cost)
        self.noted.clear()
        if left < budget:
            store.expiry_budget -= budget - left
            context.spend(budget - left)
        return activated

    def _review(self, queue: Queue, name: str, group: MessageGroup) -> None:
        """Withdraws or parks the active message if it keeps the group's next message in the wrong lane."""
        rank = group.first_rank()
        if rank is None or rank > group.active:
            return
        groups = groups_of(queue)
        message_id = groups.id_at(group.active)
        active, has_passed = self._store.messages[message_id], (group.first_waiting() or 0) < group.active
        if self._limiter.is_ordered(queue, name):
            if has_passed and group.active in groups.passed:
                self.withdraw(queue, message_id, active)
        elif -(rank // POSITIONS) > active.priority:
            if self._store.version < EQUAL_TURNS_SINCE or (name, active.priority) in groups.parked:
                self.withdraw(queue, message_id, active)
            else:
                groups.park(name, group, active.priority)
                if queue.drain is not None:
                    queue.drain.note_withdrawn(message_id, active)
        elif has_passed:
            groups.passed.add(group.active)

    def _offer(self, queue: Queue, message_id: int, message: Message, *, is_returned: bool) -> None:
        goes_first = queue.drain is not None and queue.drain.goes_first(queue, message_id, message)
        has_turn = self._store.version >= EQUAL_TURNS_SINCE
        queue.lanes.add(message_id, message, is_returned=is_returned, has_turn=has_turn, goes_first=goes_first)
        queue.held_up -= 1
        if queue.settings.message_ttl_ms:
            self._store.changed_queues[queue] = None

    def withdraw(self, queue: Queue, message_id: int, active: Message) -> None:
        """Makes an active or parked message wait in its group again. The group loses its turn."""
        self.on_changed(queue, active.group, message_id, active, active)
        if queue.drain is not None and self._store.version >= SKIPPING_SINCE:
            queue.drain.note_withdrawn(message_id, active)
        if queue.settings.message_ttl_ms:
            self._store.changed_queues[queue] = None

    def use_turn(self, queue: Queue, name: str, message_id: int, active: Message) -> Found | None:
        """Returns the message that a group delivers when its active message is first in a queue with limits.
        Returns None if the group has closed since it got the turn, for example by a lower limit. The same applies
        to a parked message, because the group would have made it active if it could deliver it."""
        is_open = self._limiter.obstacle_of(queue, name, self._store.time_ms) is None
        if queue.groups is not None and queue.groups.parked and is_parked(queue, message_id, active):
            is_open = False
        rival = self.rival_of(queue, name) if is_open else None
        if is_open and rival is None:
            return message_id, active
        self.withdraw(queue, message_id, active)
        return None if rival is None else self._deliverable_at(queue, groups_of(queue), rival)

    def rival_of(self, queue: Queue, name: str) -> int | None:
        """Returns the position of a waiting message that must go before the group's active message, or None."""
        groups = queue.groups or groups_of(queue)
        group = groups.ready_of(name)
        if group is None or not group.active or (rank := group.first_rank()) is None or rank > group.active:
            return None
        if not self._limiter.is_ordered(queue, name):
            active = self._store.messages[groups.id_at(group.active)]
            return rank % POSITIONS if rank < group.active - active.priority * POSITIONS else None
        position = group.first_waiting()
        if position is None or position > group.active:
            return None
        if group.active in groups.passed:
            return position
        # A higher concurrency has let this message run. One whose first delay has just ended may be overtaken.
        first = self._deliverable_at(queue, groups, position)
        return position if first is not None and first[1].receipt else None

    def next_in_batch(self, queue: Queue, name: str) -> Found | None:
        """Returns the message that may follow another one of its group in the same response, or None."""
        if queue.scopes is not None and self._limiter.obstacle_of(queue, name, self._store.time_ms, in_batch=True):
            return None
        assert queue.groups is not None, "the queue has had a message of this group"
        group = queue.groups.ready_of(name)
        position = None if group is None else group.first_waiting()
        return None if position is None else self._deliverable_at(queue, queue.groups, position)

    def _deliverable_at(self, queue: Queue, groups: MessageGroups, position: int) -> Found | None:
        message_id = groups.id_at(position)
        message = self._store.messages[message_id]
        return (
            (message_id, message) if message.state == READY and not self._store.is_expired(queue, message) else None
        )

    def recheck(self, context: ApplyContext, queue: Queue, groups_max: int) -> None:
        """Notes further groups of a queue in `rechecks`, in the order of their held-up messages."""
        groups, after = queue.groups, self.rechecks.pop(queue.name)
        if groups is None:
            return
        for scanned, position in enumerate(islice(groups.waiting.after(after), RECHECKED_PER_ENTRY_MAX), 1):
            self.noted[queue, self._store.messages[groups.id_at(position)].group] = None
            if scanned == RECHECKED_PER_ENTRY_MAX or len(self.noted) >= groups_max:
                self.rechecks[queue.name] = position
                context.spend(len(self.noted) + scanned // SCANNED_PER_WORK)
                return

    def start_recheck(self, context: ApplyContext, queue: Queue) -> None:
        self.rechecks[queue.name] = 0
        self.recheck(context, queue, RECHECKED_PER_ENTRY_MAX)
