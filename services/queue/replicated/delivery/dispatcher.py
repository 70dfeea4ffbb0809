"""The only owner of the question "may this message be delivered?".

The store reports each change of a message or a queue, and the dispatcher updates its indexes and wakes consumers.
It answers which message is next (`next_message`), and when time alone may change that answer (`next_due_ms`).
The state machine calls `finish` after each command.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence

from msgspec import Struct

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import (
    DEAD_MARK_SINCE,
    OWN_BUCKETS_SINCE,
    TIMER_TURNS_SINCE,
    UNORDERED_GROUPS_SINCE,
)

from ..indexes.buckets import UNLIMITED, Bucket
from ..indexes.lanes import Lanes
from ..indexes.message_table import MessageTable
from ..indexes.queue import Queue
from ..indexes.scopes import GroupException
from ..indexes.timers import QueueTimers
from ..model.events import READY_TOPIC
from ..model.limits import SQS_IN_FLIGHT_DEFAULT
from ..model.messages import IN_FLIGHT, READY, Found, Message
from ..model.queue_sets import QueueSet, Source
from ..model.settings import QueueSettings
from .group_turns import GroupTurns, groups_of
from .limiter import QUEUE, Limiter, allowance_of, bucket_of, limit_of
from .stored import Stored
from .stored_lists import StoredLists
from .turns import Turns

#: A delivery of a message group under limits uses this much of `expiry_budget`. So one entry has 500 of them.
LIMITED_GROUP_COST = 2
#: The same for the search of a prefix in a queue with dead letters.
SKIPPING_COST = 10
#: The same for an expired message that becomes a dead letter, in addition to its usual cost.
DEAD_LETTER_COST = 4


class Batch(Struct):
    """The progress of one command that delivers messages."""

    source: Queue | QueueSet
    #: Ends an expired message that would be next (`transitions.expire`).
    expire: Callable[[Queue, int, Message], None]
    #: The message groups that are in the batch and may add more messages to it. None allows one message per group.
    groups: deque[tuple[Queue, str]] | None = None
    #: True if those groups go ahead of the others.
    finishes_groups: bool = False


class Dispatcher:
    def __init__(self, store: Stored) -> None:
        # Only the modules of this package may use these four parts.
        self.store = store
        self.limiter = Limiter(store)
        self.group_turns = GroupTurns(store, self.limiter)
        self.turns = Turns(store, self.available)
        self.usage = self.limiter.usage
        self.lists = StoredLists()
        #: The limit `in_flight_per_queue_max` as of the last entry.
        self.in_flight_max = 0
        #: Name -> the number of other queues that have it as their `dead_letter_queue`. Derived from the settings.
        self._dead_letter_queues: dict[str, int] = {}
        #: `finish` has work if one of these three is not empty. The message groups that have changed:
        self.changed_groups = self.group_turns.noted
        #: The queues that a limit or setting may have stopped holding back:
        self.reopened: dict[str, None] = {}
        #: The queues whose consumers must be woken:
        self.announced: dict[str, None] = {}

    # The next message

    def next_message(self, batch: Batch) -> Found | None:
        """Returns the next message of the batch, or None. The caller must deliver it, and then call `on_delivered`.

        Ends expired messages on the way. It also returns None if the log entry has used up its `expiry_budget`.
        """
        source, groups = batch.source, batch.groups
        found = self._next_of_groups(batch, groups) if groups and batch.finishes_groups else None
        if found is None:
            if isinstance(source, QueueSet):
                found = self._next_of_set(batch, source)
            else:
                found = self._next_of_queue(batch, source)
        return self._next_of_groups(batch, groups) if found is None and groups else found

    def take_plain(self, queue: Queue, count_max: int, bytes_max: int) -> dict[int, Message]:
        """Like several calls of `next_message`, for messages to which no limit, expiry or watcher applies. It stops
        at any other message. The caller must pass the result to `QueueStore.deliver_plain`."""
        if queue.scopes is not None or queue.settings.message_ttl_ms or queue.watchers:
            return {}
        return queue.lanes.take_plain(self.store.messages, count_max, bytes_max)

    def _next_of_queue(self, batch: Batch, queue: Queue, skips_dead: bool = False) -> Found | None:
        store = self.store
        first = self._first_job if skips_dead and queue.lanes.dead_letters else Lanes.first
        while (found := first(queue.lanes, store.messages)) is not None:
            message_id, message = found
            may_expire = message.expires_ms or queue.settings.message_ttl_ms
            if may_expire and store.is_expired(queue, message):
                # The periodic cleanup can miss such a message, because it checks only the head of the queue and
                # drops a limited number of messages per log entry.
                store.expiry_budget -= DEAD_LETTER_COST if store.outlasts_ttl(message) else store.removal_cost - 1
                batch.expire(queue, message_id, message)
            elif message.details is None or not message.details.group:
                if queue.groups is not None:
                    queue.lanes.end_plain_turn(message_id, message)
                return found
            elif queue.scopes is None:
                return found
            else:
                found = self.group_turns.use_turn(queue, message.details.group, message_id, message)
                if found is not None and not (skips_dead and found[1].is_dead_letter):
                    return found
            store.expiry_budget -= 1
            if store.expiry_budget <= 0:
                break
        return None

    def _first_job(self, lanes: Lanes, messages: MessageTable) -> Found | None:
        if self.store.expiry_budget <= 0:
            return None
        self.store.expiry_budget -= SKIPPING_COST
        return lanes.first_job(messages)

    def _next_of_set(self, batch: Batch, members: QueueSet) -> Found | None:
        """A queue also uses up its turn if it finds only expired messages, so that a million of them do not delay
        the other queues."""
        skips_dead = not members.names and self.store.version >= DEAD_MARK_SINCE
        while (queue := self.turns.take_turn(members)) is not None:
            if found := self._next_of_queue(batch, queue, skips_dead):
                return found
            if self.store.expiry_budget <= 0:
                break
        return None

    def _next_of_groups(self, batch: Batch, groups: deque[tuple[Queue, str]]) -> Found | None:
        """Returns the next message of one of the batch's groups, in round-robin order."""
        is_prefix = isinstance(batch.source, QueueSet) and not batch.source.names
        skips_dead = is_prefix and self.store.version >= DEAD_MARK_SINCE
        while groups:
            queue, group = groups.popleft()
            # The size of a batch from one queue already respects the limits of that queue.
            if queue is not batch.source and (
                len(queue.in_flight) >= self.in_flight_max or not allowance_of(queue, self.store.time_ms)
            ):
                continue
            found = self.group_turns.next_in_batch(queue, group)
            if found is not None and not (skips_dead and found[1].is_dead_letter):
                return found
        return None

    def on_delivered(self, context: ApplyContext, batch: Batch, queue: Queue, message: Message) -> bool:
        """Counts a delivery towards the limits. Returns False if the log entry has done enough."""
        store, limiter = self.store, self.limiter
        group = "" if message.details is None else message.details.group
        may_follow = group != ""
        if queue.scopes is not None:
            store.expiry_budget -= LIMITED_GROUP_COST if group else 1
            limiter.count_delivery(queue, QUEUE, store.time_ms)
            if queue.ready > queue.held_up:
                limiter.admits(queue, QUEUE, store.time_ms)
            if group:
                limiter.count_delivery(queue, group, store.time_ms)
                if limit_of(queue, group).concurrency != 1:
                    # The next message of the group may join this batch, but only through its turn.
                    may_follow = False
                    self.activate_groups(context)
        if may_follow and batch.groups is not None:
            batch.groups.append((queue, group))
        return queue.scopes is None or store.expiry_budget > 0

    # The number of messages

    def room(self, queue: Queue, is_sqs: bool = False) -> tuple[int, int]:
        """Returns the largest batch that the queue's own settings allow now, and that `in_flight_per_queue_max`
        allows. The first number is 0 if the queue offers no message."""
        limits, allowance = self.store.limits, 0
        if queue.ready > queue.held_up and not queue.settings.paused:
            allowance = UNLIMITED if queue.scopes is None else allowance_of(queue, self.store.time_ms)
        if is_sqs and not limits.is_set("in_flight_per_queue_max"):
            return allowance, SQS_IN_FLIGHT_DEFAULT - len(queue.in_flight)
        return allowance, limits.in_force["in_flight_per_queue_max"] - len(queue.in_flight)

    def deliverable(self, name: str) -> int:
        """Returns the number of messages that a dequeue would find. Some may have expired or be in a closed group."""
        queue = self.store.queues.get(name)
        if queue is None or queue.settings.paused:
            return 0
        offered = queue.ready - queue.held_up
        return offered if queue.scopes is None else min(offered, allowance_of(queue, self.store.time_ms))

    def available(self, queue: Queue, for_prefix: bool = False) -> int:
        """Like `deliverable`, for a set, which skips a queue with too many messages in flight. It may be negative.
        A prefix also skips each `dead_letter_queue`, and the dead letters in any other queue."""
        if for_prefix and queue.name in self._dead_letter_queues:
            return 0
        count = min(self.deliverable(queue.name), self.in_flight_max - len(queue.in_flight))
        if for_prefix and queue.lanes.dead_letters and self.store.version >= DEAD_MARK_SINCE:
            return min(count, queue.ready - queue.held_up - queue.lanes.dead_letters)
        return count

    def has_ready(self, source: Source) -> bool:
        """Returns True if a dequeue would find a message."""
        if isinstance(source, str):
            return self.deliverable(source) > 0
        return self.turns.next_queue(source) is not None

    def next_queues(self, members: QueueSet, count: int) -> list[Queue]:
        """Returns up to `count` queues of the set that can deliver, in their order."""
        return self.turns.next_queues(members, count)

    def is_limited(self, name: str) -> bool:
        """Returns True if the queue has ever had a limit, an exception or a hold."""
        queue = self.store.queues.get(name)
        return queue is not None and queue.scopes is not None

    def is_dead_letter_queue(self, name: str) -> bool:
        return name in self._dead_letter_queues

    # Time

    def next_due_ms(self) -> int | None:
        """Returns the time at which `advance` may allow another message. It is None unless `usage.has_limits`."""
        if self.group_turns.rechecks or self.limiter.pruning or self.limiter.blocking.line:
            return self.store.time_ms
        first = self.limiter.blocking.first()
        return None if first is None else first.due_ms

    def opening_queues(self, now_ms: int) -> Iterator[str]:
        """Yields the queues in which a rate or a hold has ended, while a message still waits for its timer."""
        return self.limiter.blocking.due_queues(Bucket(now_ms + 1, "", ""))

    def advance(self, context: ApplyContext, count_max: int) -> None:
        """Runs up to `count_max` timers of each kind, and then `finish`. Other deadlines must not delay the timers,
        or a rate would fall."""
        takes_turns = context.version >= TIMER_TURNS_SINCE
        if self.usage.bucket_bytes or self.limiter.blocking.line:
            self._run_timers(context, self.limiter.blocking, count_max, takes_turns)
            self._run_timers(context, self.limiter.ending, count_max, takes_turns=False)
        if rechecks := self.group_turns.rechecks:
            name = sorted(rechecks)[context.index % len(rechecks) if takes_turns else 0]
            self.group_turns.recheck(context, self.store.queues[name], count_max)
        if pruning := self.limiter.pruning:
            context.spend(self.limiter.prune(self.store.queues[min(pruning)], count_max, self.store.time_ms))
        self.finish(context)

    def _run_timers(
        self, context: ApplyContext, timers: QueueTimers[Bucket], count_max: int, takes_turns: bool
    ) -> None:
        store, bound = self.store, Bucket(self.store.time_ms + 1, "", "")
        for _ in range(count_max):
            if (found := timers.next_due(bound, takes_turns=takes_turns)) is None:
                return
            bucket, queue = found[0], store.queues[found[1]]
            self.limiter.settle(queue, bucket, store.time_ms)
            if bucket.is_blocking:
                self.check_again(queue, bucket.group)
            context.spend(1)

    # Changes of messages

    def on_changed(self, queue: Queue, message_id: int, old: Message | None, new: Message | None) -> None:
        """Call this after each change of a message. `old` is None if it has entered the queue, and `new` if it has
        left. The counts of the queue must include the change."""
        message = new or old
        assert message is not None, message_id
        is_ready = new is not None and new.state == READY
        if message.details is not None and message.details.group:
            self.group_turns.on_changed(queue, message.details.group, message_id, old, new)
        else:
            if old is not None and old.state == READY:
                queue.lanes.remove(message_id, old, self.store.messages)
            if is_ready:
                queue.lanes.add(message_id, message, is_returned=message.receipt > 0)
                self._announce(queue)
        frees_place = old is not None and old.state == IN_FLIGHT and (new is None or new.state != IN_FLIGHT)
        if frees_place and queue.ready > is_ready:
            was_limited = queue.settings.concurrency or len(queue.in_flight) + 1 == self.in_flight_max
            if was_limited:
                self.reopened[queue.name] = None

    def on_added(self, queue: Queue, ids: Sequence[int], messages: Sequence[Message]) -> None:
        """Like `on_changed`, but faster for a batch of new messages."""
        noted, plain = self.changed_groups, dict[int, list[int]]()
        for message_id, message in zip(ids, messages, strict=True):
            if message.details is not None and (group := message.details.group):
                (queue.groups or groups_of(queue)).enter(group, message_id, message)
                if message.state == READY:
                    queue.held_up += 1
                    noted[queue, group] = None
            elif message.state == READY:
                plain.setdefault(message.priority, []).append(message_id)
        for priority, of_priority in plain.items():
            queue.lanes.of(priority).add_plain(of_priority)
        if plain:
            self._announce(queue)

    def check_again(self, queue: Queue, group: str) -> None:
        """After the command, the group or the queue ("") offers its next message if it is open, and otherwise gets
        its timer. Groups get their turns in the order of these calls and of the changes of their messages."""
        if group == QUEUE:
            self.reopened[queue.name] = None
        else:
            self.changed_groups[queue, group] = None

    def activate_groups(self, context: ApplyContext) -> None:
        """Lets the changed groups offer their next messages now, instead of after the command."""
        for queue in self.group_turns.activate(context):
            self._announce(queue)

    def finish(self, context: ApplyContext) -> None:
        """Offers the messages that the command has allowed, and wakes the consumers that wait at this node."""
        if self.changed_groups:
            self.activate_groups(context)
        if self.reopened:
            for name in self.reopened:
                queue = self.store.queues.get(name)
                if queue is not None and queue.ready > queue.held_up:
                    self._announce(queue)
            self.reopened.clear()
        if self.announced:
            for name in self.announced:
                context.events.append((READY_TOPIC, name))
            self.announced.clear()

    def _announce(self, queue: Queue) -> None:
        """Tells the sets and the consumers of an open queue. A closed queue gets its timer instead.

        This must follow each change that can make `available` positive. Otherwise a node that has built the line of
        a set earlier would skip the queue, and the replicas would differ.
        """
        if queue.scopes is None:
            is_open = not queue.settings.paused
        else:
            is_open = self.limiter.admits(queue, QUEUE, self.store.time_ms)
        if is_open:
            self.announced[queue.name] = None
            if queue.name not in self.turns.offered:
                self.turns.offer(queue.name)

    # Changes of queues and limits

    def on_created(self, queue: Queue) -> None:
        queue.turn = self.turns.last_turn

    def on_configured(self, context: ApplyContext, queue: Queue, before: QueueSettings) -> None:
        settings = queue.settings
        if settings.dead_letter_queue != before.dead_letter_queue:
            self.count_dead_letter_queue(queue, before.dead_letter_queue, -1)
            self.count_dead_letter_queue(queue, settings.dead_letter_queue, 1)
        if before.paused:
            self.check_again(queue, QUEUE)
        if settings.own_limits != before.own_limits:
            self.limiter.scopes_of(queue)
            self._on_new_limit(queue, QUEUE)
        if settings.group_limits != before.group_limits:
            self.limiter.scopes_of(queue)
            self.group_turns.start_recheck(context, queue)
            if self.store.version >= OWN_BUCKETS_SINCE and settings.group_limits[1:] != before.group_limits[1:]:
                self.limiter.start_pruning(queue)

    def _on_new_limit(self, queue: Queue, group: str) -> None:
        if self.store.version >= OWN_BUCKETS_SINCE:
            self.limiter.shorten(queue, bucket_of(queue, group), self.store.time_ms)
        self.check_again(queue, group)

    def on_raised(self, before: int, version: int) -> None:
        """Lets later entries apply the rules of a new log version to the existing backlogs, in bounded steps."""
        for queue in self.store.queues.values() if self.usage.has_limits else ():
            if before < UNORDERED_GROUPS_SINCE <= version and queue.scopes is not None and queue.held_up:
                self.group_turns.rechecks[queue.name] = 0
            if before < OWN_BUCKETS_SINCE <= version:
                self.limiter.start_pruning(queue)

    def count_dead_letter_queue(self, source: Queue, name: str, change: int) -> None:
        if name and name != source.name:
            if count := self._dead_letter_queues.pop(name, 0) + change:
                self._dead_letter_queues[name] = count
            else:
                self.reopened[name] = None

    def on_deleted(self, queue: Queue) -> list[object]:
        """Returns the queue's state in small parts, for the caller to free gradually."""
        self.turns.discard(queue.name)
        self.group_turns.rechecks.pop(queue.name, None)
        self.count_dead_letter_queue(queue, queue.settings.dead_letter_queue, -1)
        return self.limiter.take_parts(queue)

    def on_abandoned(self, queue: Queue) -> list[object]:
        """Forgets all messages of a queue that is about to be deleted. The result is like that of `on_deleted`."""
        groups, queue.groups, queue.held_up = queue.groups, None, 0
        return [*queue.lanes.take_parts(), *(() if groups is None else groups.take_parts())]

    def set_in_flight_max(self, context: ApplyContext, count: int) -> None:
        """A node that was restored after the change skips this, so it must not change replicated state."""
        self.in_flight_max = count
        for name in filter(self.deliverable, self.store.queues):
            self.turns.offer(name)
            context.events.append((READY_TOPIC, name))

    def set_exception(self, queue: Queue, group: str, exception: GroupException) -> None:
        self.limiter.set_exception(queue, group, exception)
        self._on_new_limit(queue, group)

    def hold(self, queue: Queue, group: str, delay_ms: int) -> None:
        """Closes the group or the queue ("") for this time. A longer hold remains."""
        now_ms = self.store.time_ms
        self.limiter.hold(queue, group, max(now_ms + delay_ms, bucket_of(queue, group).held_until_ms), now_ms)
        self.check_again(queue, group)

    def end_hold(self, queue: Queue, group: str) -> None:
        if bucket_of(queue, group).held_until_ms:
            self.limiter.hold(queue, group, 0, self.store.time_ms)
            self.check_again(queue, group)

    def on_restored(self) -> None:
        """Call this when the store has got its queues from a snapshot or from another state machine."""
        for queue in self.store.queues.values():
            if queue.ready:
                self.turns.offer(queue.name)
