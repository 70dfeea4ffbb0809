"""Finds the message of a queue that has been snoozed longest. A restore rebuilds this index from the messages."""

from mufakat_server.common.structures.sorted_set import SortedSet

from ..model.messages import DELAYED, Message

#: A key packs a time and a message id into one integer, which is smaller than a tuple.
_ID_RANGE = 1 << 64


class SnoozeIndex:
    """Has the messages with a `Details.snoozed_ms`, sorted by `Message.snoozed_for_ms`."""

    __slots__ = ("_delayed", "_others")

    def __init__(self) -> None:
        # The durations of all delayed messages grow at the same rate, and the others stand still. So each kind keeps
        # its order, and can be sorted by its duration at the time 0.
        self._delayed: SortedSet[int] = SortedSet()
        self._others: SortedSet[int] = SortedSet()

    def add(self, message_id: int, message: Message) -> None:
        self._keys_of(message).add(_key(message_id, message))

    def remove(self, message_id: int, message: Message) -> None:
        self._keys_of(message).remove(_key(message_id, message))

    def longest(self, now_ms: int) -> tuple[int, int] | None:
        """Returns the longest duration and the id of its message, or None if the index is empty."""
        found = [
            (max(0, growth_ms - key // _ID_RANGE), key % _ID_RANGE)
            for key, growth_ms in ((self._delayed.first(), now_ms), (self._others.first(), 0))
            if key is not None
        ]
        return max(found, default=None)

    def take_parts(self) -> list[object]:
        """Removes all messages. Returns the old data in small parts, for the caller to free gradually."""
        return [*self._delayed.take_parts(), *self._others.take_parts()]

    def _keys_of(self, message: Message) -> SortedSet[int]:
        return self._delayed if message.state == DELAYED else self._others


def _key(message_id: int, message: Message) -> int:
    return message_id - message.snoozed_for_ms(0) * _ID_RANGE
