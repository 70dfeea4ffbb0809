"""One queue: its settings, its counters and the order of its ready messages.

The rule: a queue holds ids, the machine's table holds the messages. `Queue` keeps its counters and id sets true as
messages come, move and go; it decides nothing.

Order: priorities from high to low; within one, messages that came back go first, the oldest of them first (they
were ahead of everything that has not been delivered yet, and among themselves they keep the order in which they
came), then the others in the order in which they became ready. Of a group, only one message is in there (`groups`).
"""

from collections.abc import Callable, Iterator, Sequence
from heapq import heappop, heappush

import msgspec

from mufakat_server.common.sorted_set import SortedSet
from mufakat_server.services.queue.replicated.dedup import DedupIds
from mufakat_server.services.queue.replicated.fifo import Fifo
from mufakat_server.services.queue.replicated.limits import (
    BYTES_DEFAULT,
    DEAD_BYTES_MAX_DEFAULT,
    DEAD_MAX_DEFAULT,
    DEAD_TTL_MS_DEFAULT,
    DEDUP_WINDOW_MS_DEFAULT,
    DELIVERIES_MAX_DEFAULT,
    LABEL_OVERHEAD_BYTES,
    MESSAGE_OVERHEAD_BYTES,
    MESSAGES_DEFAULT,
    RETRY_FACTOR_DEFAULT,
    RETRY_MS_MAX_DEFAULT,
    VISIBILITY_MS_DEFAULT,
)
from mufakat_server.services.queue.replicated.message_groups import MessageGroups
from mufakat_server.services.queue.replicated.messages import DEAD, DELAYED, IN_FLIGHT, READY, Message
from mufakat_server.services.replicated.limits import text_bytes

#: So often the pause between two deliveries grows at most.
GROWTHS_MAX = 1_000

#: By name.
Labels = tuple[tuple[str, str], ...]


def merged(labels: Labels, changes: tuple[tuple[str, str | None], ...]) -> Labels:
    """The labels with these changes; None takes one away."""
    after = {**dict(labels), **dict(changes)}
    return tuple(sorted((name, text) for name, text in after.items() if text is not None))


def labels_bytes(labels: Labels) -> int:
    """What they count for."""
    return sum(LABEL_OVERHEAD_BYTES + text_bytes(name) + text_bytes(text) for name, text in labels)


class QueueSettings(msgspec.Struct, frozen=True):
    """What `/queue/config` can set; the order of the fields is in snapshots, new ones go to the end."""

    #: How long a delivered message is hidden where the consumer does not say.
    visibility_ms: int = VISIBILITY_MS_DEFAULT
    #: Deliveries after which a returning message becomes a dead letter; 0: never.
    max_deliveries: int = DELIVERIES_MAX_DEFAULT
    #: Messages ready, delayed and in flight.
    max_messages: int = MESSAGES_DEFAULT
    #: Their bytes, as `Message.counted_bytes` counts them.
    max_bytes: int = BYTES_DEFAULT
    #: Time to live of a message that brings none, whenever it was put in; 0: for ever.
    message_ttl_ms: int = 0
    #: Nothing is delivered while it is true.
    paused: bool = False
    #: Dead letters, and their bytes; beyond that the oldest are dropped.
    max_dead: int = DEAD_MAX_DEFAULT
    max_dead_bytes: int = DEAD_BYTES_MAX_DEFAULT
    #: A dead letter is dropped so long after it was put in as a message; 0: never.
    dead_ttl_ms: int = DEAD_TTL_MS_DEFAULT
    #: How long a message stays away that comes back for the first time; 0: not at all.
    retry_ms: int = 0
    #: By how much that grows with each delivery, and how long it gets.
    retry_factor: float = RETRY_FACTOR_DEFAULT
    retry_ms_max: int = RETRY_MS_MAX_DEFAULT
    #: How long a `dedup_id` is taken that was put in for a window.
    dedup_window_ms: int = DEDUP_WINDOW_MS_DEFAULT
    #: The queue where dead letters go, as long as it is there and has room; empty: they stay.
    dead_letter_queue: str = ""
    #: Texts by name that people and programs keep with the queue, sorted.
    labels: Labels = ()

    def pause_ms(self, deliveries: int) -> int:
        """How long a message stays away after so many deliveries."""
        pause_ms, longest_ms = float(self.retry_ms), max(self.retry_ms, self.retry_ms_max)
        # Not by a power: what that gives depends on the machine.
        for _ in range(min(deliveries - 1, GROWTHS_MAX)):
            if pause_ms >= longest_ms or self.retry_factor == 1:
                break
            pause_ms *= self.retry_factor
        return int(min(pause_ms, longest_ms))


#: Of a queue that nobody configured.
PLAIN = QueueSettings()


class QueueCounters(msgspec.Struct):
    """What has happened to a queue since it came into being; order as in snapshots, new ones go to the end."""

    enqueued: int = 0
    #: Deliveries, repeated ones and pops included.
    delivered: int = 0
    #: Deliveries of a message that had been delivered before.
    redelivered: int = 0
    #: Acknowledged, pops included.
    acknowledged: int = 0
    #: Gone by their time to live, dead letters included.
    expired: int = 0
    #: Moved to the dead letters.
    dead_lettered: int = 0
    #: Dead letters that made room for later ones.
    dead_dropped: int = 0
    #: Dropped because somebody said so: by a purge, or cancelled.
    purged: int = 0
    #: Gone to another queue, where they count as put in.
    moved: int = 0


class Lane:
    """The ready messages of one queue and one priority, as ids. Stale ids (see `Fifo`) are skipped by the
    caller, who knows the messages."""

    __slots__ = ("fresh", "priority", "returned")

    def __init__(self, priority: int) -> None:
        self.priority = priority
        #: Never delivered, in the order in which they became ready.
        self.fresh = Fifo()
        #: Those that came back. None of them is stale.
        self.returned: SortedSet[int] = SortedSet()

    def pop(self) -> int | None:
        if self.returned:
            return self.returned.pop_first()
        return self.fresh.pop()

    def note_removed(self, message_id: int, message: Message, is_live: Callable[[int], bool]) -> None:
        """A message that is in here was dropped; `is_live` no longer knows it."""
        if not message.receipt:
            self.fresh.note_removed(message_id, is_live)
        else:
            self.returned.remove(message_id)

    def heads(self, is_live: Callable[[int], bool]) -> Iterator[int]:
        """The first of those that came back and the first of the others, where there are such."""
        returned = self.returned.first()
        if returned is not None:
            yield returned
        fresh = self.fresh.head(is_live)
        if fresh is not None:
            yield fresh

    def ids(self) -> Iterator[int]:
        """In order of delivery, stale ones included; what is not asked for costs nothing. Nothing may be changed
        meanwhile."""
        yield from self.returned
        yield from self.fresh.copy()


def rising(heap: list[int]) -> Iterator[int]:
    """The items of a heap in order, without changing it; the first few cost little, however many there are."""
    #: `(item, place)` of those whose parent was given.
    front = [(heap[0], 0)] if heap else []
    while front:
        item, place = heappop(front)
        yield item
        for child in range(2 * place + 1, min(2 * place + 3, len(heap))):
            heappush(front, (heap[child], child))


class Queue:
    """One queue."""

    __slots__ = (
        "bytes", "counters", "dead", "dead_bytes", "dedup", "delayed", "due_ms", "empty_since_ms", "groups",
        "held_up", "in_flight", "lanes", "name", "ready", "settings", "topic",
    )  # fmt: skip

    def __init__(
        self, name: str, settings: QueueSettings | None = None, counters: QueueCounters | None = None
    ) -> None:
        self.name = name
        #: Where `context.events` says that messages became ready; the body is how many.
        self.topic = "queue:" + name
        self.settings = settings or PLAIN
        self.counters = counters or QueueCounters()
        #: By falling priority; a lane comes into being with the first message of its priority.
        self.lanes: list[Lane] = []
        #: How many messages are ready.
        self.ready = 0
        #: Those among them that nobody can get before another one of their group is done.
        self.held_up = 0
        #: None as long as no message had one.
        self.groups: MessageGroups | None = None
        self.dedup: DedupIds | None = None
        #: Ids with consumers. Membership and counts; whoever lists them sorts.
        self.in_flight: set[int] = set()
        #: Ids that wait for their delay.
        self.delayed: SortedSet[int] = SortedSet()
        #: Ids of the dead letters.
        self.dead: SortedSet[int] = SortedSet()
        #: Bytes in all states, and those of the dead letters among them.
        self.bytes = 0
        self.dead_bytes = 0
        #: When the queue is to be looked at because something in it got too old or too much (`aging`); 0: never.
        self.due_ms = 0
        #: When its last message left; means nothing while there are any.
        self.empty_since_ms = 0

    def __len__(self) -> int:
        return self.ready + len(self.in_flight) + len(self.delayed) + len(self.dead)

    @property
    def shown_bytes(self) -> int:
        """Bytes in all states, as `max_bytes` counts them."""
        return self.bytes

    def lacks(self, count: int, size: int) -> str | None:
        """The setting that refuses so many more messages with so many bytes of payload; None: they fit in."""
        settings = self.settings
        if self.ready + len(self.in_flight) + len(self.delayed) + count > settings.max_messages:
            return "max_messages"
        if self.bytes - self.dead_bytes + size + count * MESSAGE_OVERHEAD_BYTES > settings.max_bytes:
            return "max_bytes"
        return None

    def expires_ms(self, message: Message) -> int:
        """When a message of this queue is gone by its age; 0: never."""
        if message.state == DEAD:
            ttl_ms = self.settings.dead_ttl_ms
        elif message.expires_ms:
            return message.expires_ms
        else:
            ttl_ms = self.settings.message_ttl_ms
        return message.enqueued_ms + ttl_ms if ttl_ms else 0

    def lane(self, priority: int) -> Lane:
        position = 0
        for lane in self.lanes:
            if lane.priority == priority:
                return lane
            if lane.priority > priority:
                position += 1
        lane = Lane(priority)
        self.lanes.insert(position, lane)
        return lane

    def enter(self, message_id: int, message: Message, *, in_line: bool = False) -> None:
        """Count a message in, by its state; a ready one takes its place in the order, unless it has to wait for its
        group. `in_line`: it is its turn."""
        state = message.state
        if message.details is not None and not in_line and self._enter_group(message_id, message) and state == READY:
            self.ready += 1
            self.held_up += 1
        elif state == READY:
            self.ready += 1
            lane = self.lane(message.priority)
            if message.receipt:
                lane.returned.add(message_id)
            else:
                lane.fresh.append(message_id)
        elif state == IN_FLIGHT:
            self.in_flight.add(message_id)
        elif state == DELAYED:
            self.delayed.add(message_id)
        else:
            self.dead_bytes += message.counted_bytes
            self.dead.add(message_id)

    def _enter_group(self, message_id: int, message: Message) -> bool:
        """Whether it has one."""
        group = message.group
        if not group:
            return False
        self._known_groups().enter(group, message_id, message)
        return True

    def _known_groups(self) -> MessageGroups:
        """Its groups, a table that is made when the first comes."""
        if self.groups is None:
            self.groups = MessageGroups()
        return self.groups

    def hold_up(self, ids: Sequence[int]) -> None:
        """These wait in their groups, which are told of them later. They count as ready already."""
        self.held_up += len(ids)
        self._known_groups().note_waiting(ids)

    @property
    def ids(self) -> DedupIds:
        """Its `dedup_id`s, a table that is made when the first comes."""
        if self.dedup is None:
            self.dedup = DedupIds()
        return self.dedup

    def let_in_line(self, message_id: int, message: Message) -> None:
        """It is the turn of a message that was held up by its group."""
        self.ready -= 1
        self.held_up -= 1
        self.enter(message_id, message, in_line=True)

    def enter_new(self, ids: Sequence[int], messages: Sequence[Message]) -> int:
        """The same for messages that have just been put in; gives how many of them are ready and in no group."""
        ready, held_up, lane = 0, 0, None
        for message_id, message in zip(ids, messages, strict=True):
            details = message.details
            if message.state != READY:
                self.delayed.add(message_id)
                if details is not None and details.keeps_position:
                    self._enter_group(message_id, message)
                continue
            if details is not None and details.group:
                self._known_groups().enter_ready(details.group, message_id)
                held_up += 1
                continue
            if lane is None or lane.priority != message.priority:
                lane = self.lane(message.priority)
            lane.fresh.append(message_id)
            ready += 1
        self.ready += ready + held_up
        self.held_up += held_up
        return ready

    def leave(self, message_id: int, message: Message) -> bool:
        """Count a message out of its state; gives whether it was ready and had a place in the order. The order
        forgets it by `Lane.pop` or `Lane.note_removed`."""
        state, details = message.state, message.details
        is_held_up = (
            self.groups is not None
            and details is not None
            and details.group != ""
            and self.groups.leave(details.group, message_id, message)
        )
        if state == READY:
            self.ready -= 1
            self.held_up -= is_held_up
        elif state == IN_FLIGHT:
            self.in_flight.discard(message_id)
        elif state == DELAYED:
            self.delayed.discard(message_id)
        else:
            self.dead_bytes -= message.counted_bytes
            self.dead.remove(message_id)
        return state == READY and not is_held_up
