"""The lines that this node may serve from its own memory, bounded by number and by bytes.

The rule of this file: what goes, goes silently, as a line is dropped in hardware. The directory goes on listing
the node, which costs the next writer of the line at most the wait that it would have had anyhow; the next read there
is a fill. Nothing of this is replicated, so each node may have bounds and a policy of its own. Of too many lines,
these go first:

    lru         the line that was served or granted longest ago
    w-tinylfu   the line that was asked for least lately (Einziger, Friedman and Manes, "TinyLFU"): what is read once
                does not drive out what is read all the time
"""

from collections import OrderedDict
from collections.abc import Callable

from msgspec import Struct

from mufakat_server.common.config import Settings, SettingsError
from mufakat_server.services.cache.replicated.line import Line

#: Values up to this size have their whole answers kept beside the line.
KEPT_ANSWER_BYTES_MAX = 16 << 10
#: How many there are of them.
ANSWERS_KEPT = 3
#: Uses that the policy is told of together: a call for each would cost more than the hit.
USES_MAX = 64


class HeldLine(Struct, eq=False, gc=False):
    """A line that this node may serve while its lease is valid and the directory lists it."""

    version: int
    #: Bytes that it counts for.
    size: int
    #: The row that was found in order last; None before the first look.
    line: Line | None = None
    #: Whole answers for that very row, kept by the routes.
    get_answer: bytes = b""
    read_answer: bytes = b""
    redis_answer: bytes = b""

    def keep(self, kept: str, answer: bytes) -> bytes:
        """Keep this answer under its name, unless it is too long; returns it."""
        if len(answer) <= KEPT_ANSWER_BYTES_MAX:
            setattr(self, kept, answer)
        return answer


class HeldLines:
    """Lines by key. The least recently used one goes first."""

    def __init__(self, *, lines_max: int, bytes_max: int) -> None:
        self._lines_max = lines_max
        self._bytes_max = bytes_max
        #: Least recently used first.
        self._granted: OrderedDict[str, HeldLine] = OrderedDict()
        # Every hit calls both, so neither is a method of ours.
        #: The line of a key, without counting it as used.
        self.find: Callable[[str], HeldLine | None] = self._granted.get
        #: To be told the key of a line that was served.
        self.touch: Callable[[str], None] = self._granted.move_to_end
        #: Sum of the sizes of all lines.
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._granted)

    def put(self, key: str, granted: HeldLine) -> None:
        """Hold this line, in the place of an earlier one, if the bounds let it; others may go."""
        if key in self._granted:
            self.drop(key)
        if granted.size > self._bytes_max:
            return
        self._granted[key] = granted
        self.bytes += granted.size
        self._make_room(key)
        while self.bytes > self._bytes_max:
            self.drop(next(iter(self._granted)))

    def drop(self, key: str) -> None:
        """Hold no line of `key`."""
        granted = self._granted.pop(key, None)
        if granted is not None:
            self.bytes -= granted.size

    def _make_room(self, key: str) -> None:
        """The line of `key` came: see to it that there are not too many."""
        if len(self._granted) > self._lines_max:
            self.drop(next(iter(self._granted)))


class TinyLfuLines(HeldLines):
    """Lines by key. What is asked for often stays.

    theine-core is the policy alone, without a table: it is told of numbers that stand for keys, and says which of
    them go. It knows no sizes: where the bytes bind first, the least recently used line goes, as ever.
    """

    def __init__(self, *, lines_max: int, bytes_max: int) -> None:
        # Only who wants it needs the package.
        from theine_core import TlfuCore, spread

        super().__init__(lines_max=lines_max, bytes_max=bytes_max)
        self._spread = spread
        self._policy = TlfuCore(lines_max)
        #: Number that stands for a key -> the key. Two keys with one number cannot both be held.
        self._key_of: dict[int, str] = {}
        #: Uses that the policy has not been told of.
        self._uses: list[int] = []
        self.touch = self._touch

    def _touch(self, key: str) -> None:
        self._granted.move_to_end(key)
        self._uses.append(self._spread(hash(key)))
        if len(self._uses) >= USES_MAX:
            self._tell_uses()

    def put(self, key: str, granted: HeldLine) -> None:
        same = self._key_of.get(self._spread(hash(key)))
        if same is not None:
            self.drop(same)
        super().put(key, granted)

    def drop(self, key: str) -> None:
        number = self._spread(hash(key))
        if self._key_of.get(number) == key:
            del self._key_of[number]
            self._policy.remove(number)
        super().drop(key)

    def _make_room(self, key: str) -> None:
        self._tell_uses()
        number = self._spread(hash(key))
        self._key_of[number] = key
        for gone in self._policy.set([(number, 0)]):
            # That may be the newcomer itself, where it is asked for less than what it would drive out.
            super().drop(self._key_of.pop(gone))

    def _tell_uses(self) -> None:
        self._policy.access(self._uses)
        self._uses.clear()


def make_held_lines(settings: Settings) -> HeldLines:
    """The table that the settings of a node ask for.

    Raises:
        SettingsError: the package that the policy needs is not there.
    """
    bounds = {"lines_max": settings.cache_lines_max, "bytes_max": settings.cache_lines_bytes_max}
    if settings.cache_policy == "lru":
        return HeldLines(**bounds)
    assert settings.cache_policy == "w-tinylfu", settings.cache_policy
    try:
        return TinyLfuLines(**bounds)
    except ImportError as error:
        problem = f"w-tinylfu needs the package theine-core, and it cannot be used here ({error}); lru needs nothing"
        raise SettingsError("MUFAKAT_CACHE_POLICY", problem) from error
