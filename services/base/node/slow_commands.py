"""Keeps the slow log: the latest Redis commands for which a client of this node has waited long."""

from collections import deque
from typing import NamedTuple

from mufakat_server.common.settings.tokens import Token

#: A replicated write waits for several disks, so Redis's default of 10 ms would log many ordinary writes.
THRESHOLD_US = 100_000
ENTRIES_DEFAULT = 128
#: The log drops its oldest entries above this size, whatever number of entries is allowed.
BYTES_MAX = 4 << 20
ENTRY_OVERHEAD_BYTES, WORD_OVERHEAD_BYTES = 500, 40
#: A local hit is never as slow as this. With a lower threshold, hits must be timed like other commands.
HIT_US_MAX = 1_000


class SlowCommand(NamedTuple):
    id: int
    #: Unix time at which the command ended.
    time_s: int
    duration_us: int
    #: The command, truncated and without access tokens.
    words: tuple[bytes, ...]
    address: str
    client_name: bytes
    token: Token | None

    @property
    def memory_bytes(self) -> int:
        return ENTRY_OVERHEAD_BYTES + sum(WORD_OVERHEAD_BYTES + len(word) for word in self.words)


def may_see(viewer: Token | None, sender: Token | None) -> bool:
    """Returns True if `viewer` may see the commands and connections of `sender`. A token with prefixes sees only
    its own, because the others name keys outside its prefixes."""
    return viewer is None or not viewer.is_limited or viewer == sender


class SlowCommands:
    """The slow log of one node."""

    def __init__(self) -> None:
        #: Newest first.
        self._entries: deque[SlowCommand] = deque()
        self._bytes = 0
        self.next_id = 0
        self.entries_max = ENTRIES_DEFAULT
        self.set_threshold(THRESHOLD_US)

    def set_threshold(self, threshold_us: int) -> None:
        """A negative threshold turns the log off."""
        self.threshold_us = threshold_us
        self.threshold_s = float("inf") if threshold_us < 0 else threshold_us / 1e6
        self.includes_hits = 0 <= threshold_us < HIT_US_MAX

    def set_entries_max(self, entries_max: int) -> None:
        self.entries_max = entries_max
        self._trim()

    def add(self, entry: SlowCommand) -> None:
        self.next_id = entry.id + 1
        self._entries.appendleft(entry)
        self._bytes += entry.memory_bytes
        self._trim()

    def visible_to(self, token: Token | None) -> list[SlowCommand]:
        """Returns the entries that the token may see, newest first."""
        return [entry for entry in self._entries if may_see(token, entry.token)]

    def clear(self) -> None:
        self._entries.clear()
        self._bytes = 0

    def _trim(self) -> None:
        while len(self._entries) > self.entries_max or self._bytes > BYTES_MAX:
            self._bytes -= self._entries.pop().memory_bytes
