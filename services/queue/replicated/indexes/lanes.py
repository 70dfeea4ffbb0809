"""The delivery order of the messages that a queue *offers*: those without a group, and one of each open group.

A queue has one *lane* per priority, and higher priorities are delivered first. Within a lane, returned messages come
first, oldest first, because they were already at the front. Then the groups take turns. The *plain* messages, which
have no group, take one turn together: after each of them, the next waits for as many turns as there are groups in
line.

A dead letter from another queue has an ordinary place in its lane, but also a mark, so that a prefix can skip it.
"""

from collections.abc import Iterator, Sequence
from operator import attrgetter

from mufakat_server.common.structures.sorted_set import SortedSet

from ..model.messages import Found, Message
from .fifo import Fifo
from .message_table import MessageTable

#: Stands for the `turns` of a lane that has had none. Never add an id to it.
_NO_TURNS = Fifo()


class Lane:
    __slots__ = (
        "fresh",
        "fresh_count",
        "priority",
        "returned",
        "returned_jobs",
        "turn_count",
        "turns",
        "turns_ahead",
    )

    def __init__(self, priority: int) -> None:
        self.priority = priority
        #: The plain messages that wait for their turn. It may have stale ids, which are those of removed messages.
        #: It also has the messages that groups have offered before log version `EQUAL_TURNS_SINCE`.
        self.fresh = Fifo()
        #: Its length without the stale ids.
        self.fresh_count = 0
        #: The messages of the groups that wait for their turn, and their number. It has no stale ids.
        self.turns = _NO_TURNS
        self.turn_count = 0
        #: How many of them go before the first message of `fresh`, if there is one.
        self.turns_ahead = 0
        #: The requeued messages that go ahead of all others. It has no stale ids.
        self.returned: SortedSet[int] = SortedSet()
        #: `returned` without the dead letters. None until a dead letter returns.
        self.returned_jobs: SortedSet[int] | None = None

    def add_plain(self, ids: Sequence[int]) -> None:
        """Like `Lanes.add`, for new messages."""
        if not self.fresh_count:
            self.turns_ahead = self.turn_count
        self.fresh.extend(ids)
        self.fresh_count += len(ids)

    def restore_turns(self, ids: Sequence[int], ahead: int) -> None:
        if self.turns is _NO_TURNS:
            self.turns = Fifo()
        self.turns.extend(ids)
        self.turn_count, self.turns_ahead = self.turn_count + len(ids), ahead

    def in_order(self) -> tuple[Fifo, ...]:
        """Returns `fresh` and `turns`, beginning with the one whose turn it is."""
        return (self.turns, self.fresh) if self.turns_ahead else (self.fresh, self.turns)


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

    def add(
        self,
        message_id: int,
        message: Message,
        *,
        is_returned: bool,
        has_turn: bool = False,
        goes_first: bool = False,
    ) -> None:
        """If the message is not returned, `has_turn` adds it to `turns`, and `goes_first` puts it at the front."""
        lanes = self.by_priority
        lane = lanes[-1] if lanes and lanes[-1].priority == message.priority else self.of(message.priority)
        if is_returned:
            lane.returned.add(message_id)
            if lane.returned_jobs is not None:
                lane.returned_jobs.add(message_id)
        else:
            if has_turn:
                fifo = lane.turns = Fifo() if lane.turns is _NO_TURNS else lane.turns
                lane.turn_count += 1
            else:
                if not lane.fresh_count:
                    lane.turns_ahead = lane.turn_count
                fifo = lane.fresh
                lane.fresh_count += 1
            (fifo.prepend if goes_first else fifo.append)(message_id)
        if message.details is not None and message.details.source and message.is_dead_letter:
            self.mark(message_id, message)

    def mark(self, message_id: int, dead_letter: Message) -> None:
        """Hides a message of the lanes from `first_job`."""
        lane = self.of(dead_letter.priority)
        self.dead_letters += 1
        if message_id not in lane.returned:
            (lane.turns if dead_letter.group and message_id in lane.turns else lane.fresh).mark(message_id)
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
        elif lane.turn_count and (not lane.fresh_count or (message.group and message_id in lane.turns)):
            # Calling each id live removes this one at once, so that it does not become stale.
            lane.turns.remove(message_id, bool)
            lane.turn_count -= 1
            lane.turns_ahead -= lane.turns_ahead > 0
        else:
            lane.fresh.remove(message_id, messages.__contains__)
            lane.fresh_count -= 1

    def first(self, messages: MessageTable) -> Found | None:
        for lane in self.by_priority:
            fifo = lane.fresh if lane.fresh_count and not lane.turns_ahead else lane.turns
            while (message_id := lane.returned.first() or fifo.first()) is not None:
                if (message := messages.get(message_id)) is not None:
                    return message_id, message
                fifo.pop()
        return None

    def end_plain_turn(self, message_id: int, message: Message) -> None:
        """Call this before the delivery of a plain message."""
        lane = self.of(message.priority)
        if lane.turn_count and message_id not in lane.returned:
            lane.turns_ahead = lane.turn_count

    def take_plain(self, messages: MessageTable, count_max: int, bytes_max: int) -> dict[int, Message]:
        """Removes and returns some of the first messages, as long as they have no details and no deadline, are not
        returned, and no group waits in their lane. The last one may exceed `bytes_max`."""
        taken: dict[int, Message] = {}
        if (first := self.first(messages)) is None:
            return taken
        if (lane := self.of(first[1].priority)).turn_count or lane.returned.first():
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
        lane.fresh_count -= len(taken)
        return taken

    def first_job(self, messages: MessageTable) -> Found | None:
        """Like `first`, but skips the dead letters."""
        for lane in self.by_priority:
            returned = lane.returned if lane.returned_jobs is None else lane.returned_jobs
            waiting = (each.first_unmarked(messages.__contains__) for each in lane.in_order())
            if (message_id := returned.first() or next(filter(None, waiting), None)) is not None:
                return message_id, messages[message_id]
        return None

    def heads(self, messages: MessageTable, *, both: bool) -> Iterator[int]:
        """Yields the first returned id of each lane. If there is none, or with `both`, the first ids of its `fresh`
        and its `turns` follow."""
        for lane in self.by_priority:
            if (returned := lane.returned.first()) is not None:
                yield returned
            if both or returned is None:
                for each in lane.in_order() if lane.turn_count else (lane.fresh,):
                    if first := each.head(messages.__contains__):
                        yield first

    def take_parts(self) -> list[object]:
        """Removes all ids. Returns the old data in small parts, for the caller to free gradually."""
        lanes, self.by_priority, self.dead_letters = self.by_priority, (), 0
        parts = [(*lane.fresh.parts(), *lane.turns.parts(), *lane.returned.take_parts()) for lane in lanes]
        return [part for each in parts for part in each]
