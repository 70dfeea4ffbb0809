"""The delivery order of the messages that a queue *offers*: those without a group, and one of each open group.

A queue has one *lane* per priority, and higher priorities are delivered first. Within a lane, returned messages come
first, oldest first, because they were already at the front. The others follow in the order of their arrival.

A dead letter from another queue has an ordinary place in its lane, but also a mark, so that a prefix can skip it.
"""

from collections.abc import Iterator
from operator import attrgetter

from mufakat_server.common.structures.sorted_set import SortedSet

from ..model.messages import Found, Message
from .fifo import Fifo
from .message_table import MessageTable


class Lane:
    __slots__ = ("fresh", "priority", "returned", "returned_jobs")

    def __init__(self, priority: int) -> None:
        self.priority = priority
        #: The messages that wait for their turn. It may have stale ids, which are those of removed messages.
        self.fresh = Fifo()
        #: The requeued messages that go ahead of `fresh`. It has no stale ids.
        self.returned: SortedSet[int] = SortedSet()
        #: `returned` without the dead letters. None until a dead letter returns.
        self.returned_jobs: SortedSet[int] | None = None


class Lanes:
    __slots__ = ("by_priority", "dead_letters")

    def __init__(self) -> None:
        #: One lane per priority that was used, highest priority first. A dict would take 200 bytes more per queue.
        self.by_priority: tuple[Lane, ...] = ()
        #: Number of dead letters in the lanes.
        self.dead_letters = 0

    def of(self, priority: int) -> Lane:
        """Returns the lane, and creates it if necessary."""
        for lane in self.by_priority:
            if lane.priority == priority:
                return lane
        lane = Lane(priority)
        self.by_priority = tuple(sorted((*self.by_priority, lane), key=attrgetter("priority"), reverse=True))
        return lane

    def add(self, message_id: int, message: Message, *, is_returned: bool, goes_first: bool = False) -> None:
        """`goes_first` puts a message that is not returned ahead of the others of its kind."""
        lanes = self.by_priority
        lane = lanes[-1] if lanes and lanes[-1].priority == message.priority else self.of(message.priority)
        if is_returned:
            lane.returned.add(message_id)
            if lane.returned_jobs is not None:
                lane.returned_jobs.add(message_id)
        elif goes_first:
            lane.fresh.prepend(message_id)
        else:
            lane.fresh.append(message_id)
        if message.details is not None and message.details.source and message.is_dead_letter:
            self.mark(message_id, message)

    def mark(self, message_id: int, dead_letter: Message) -> None:
        """Hides a message of the lanes from `first_job`."""
        lane = self.of(dead_letter.priority)
        self.dead_letters += 1
        if message_id not in lane.returned:
            lane.fresh.mark(message_id)
            return
        if lane.returned_jobs is None:
            lane.returned_jobs = SortedSet([*lane.returned])
        lane.returned_jobs.remove(message_id)

    def remove(self, message_id: int, message: Message, messages: MessageTable) -> None:
        lanes = self.by_priority
        lane = lanes[-1] if lanes[-1].priority == message.priority else self.of(message.priority)
        if self.dead_letters:
            self.dead_letters -= message.is_dead_letter
        if message.receipt and message_id in lane.returned:
            lane.returned.remove(message_id)
            if lane.returned_jobs is not None:
                lane.returned_jobs.discard(message_id)
        else:
            lane.fresh.remove(message_id, messages.__contains__)

    def first(self, messages: MessageTable) -> Found | None:
        for lane in self.by_priority:
            while (message_id := lane.returned.first() or lane.fresh.first()) is not None:
                if (message := messages.get(message_id)) is not None:
                    return message_id, message
                lane.fresh.pop()
        return None

    def take_plain(self, messages: MessageTable, count_max: int, bytes_max: int) -> dict[int, Message]:
        """Removes and returns some of the first messages, as long as they have no details and no deadline, and are
        not returned. The last one may exceed `bytes_max`."""
        taken: dict[int, Message] = {}
        if (first := self.first(messages)) is None or (lane := self.of(first[1].priority)).returned.first():
            return taken
        for message_id in lane.fresh.peek(count_max):
            message = messages.get(message_id)
            if message is None or message.details is not None or message.expires_ms or message.due_ms:
                break
            taken[message_id] = message
            bytes_max -= len(message.payload)
            if bytes_max <= 0:
                break
        lane.fresh.skip(len(taken))
        return taken

    def first_job(self, messages: MessageTable) -> Found | None:
        """Like `first`, but skips the dead letters."""
        for lane in self.by_priority:
            returned = lane.returned if lane.returned_jobs is None else lane.returned_jobs
            if (message_id := returned.first() or lane.fresh.first_unmarked(messages.__contains__)) is not None:
                return message_id, messages[message_id]
        return None

    def heads(self, messages: MessageTable, *, both: bool) -> Iterator[int]:
        """Yields the first id of each lane. With `both`, the first id behind its returned messages follows."""
        for lane in self.by_priority:
            if (returned := lane.returned.first()) is not None:
                yield returned
            if (both or returned is None) and (fresh := lane.fresh.head(messages.__contains__)) is not None:
                yield fresh

    def take_parts(self) -> list[object]:
        """Removes all ids. Returns the old data in small parts, for the caller to free gradually."""
        lanes, self.by_priority, self.dead_letters = self.by_priority, (), 0
        return [part for lane in lanes for part in (*lane.fresh.parts(), *lane.returned.take_parts())]
