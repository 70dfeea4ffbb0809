"""Stores the cache lines (keys with their values) that this node may serve locally, limited by count and by bytes.

As in a CPU cache, other nodes are not notified of an eviction. They assume that this node still has the line, so
the next write of the key still waits for this node to invalidate it. The next read here goes through the Raft log,
unless this node is a sharer.

The table is not replicated, so each node may have its own limits and eviction policy:

    lru         evicts the line that was least recently served or added
    w-tinylfu   evicts the line with the fewest recent reads, so that one-time reads do not displace popular lines
                (Einziger, Friedman and Manes, "TinyLFU")
"""

from collections import OrderedDict
from collections.abc import Callable

from msgspec import Struct

from mufakat_server.common.settings.config import Settings, SettingsError

from ..replicated.line import Line

#: Maximum size of an encoded response that is cached with its line.
CACHED_RESPONSE_BYTES_MAX = 16 << 10
#: Number of cached responses per line: one each for `/cache/get`, `/cache/read` and Redis.
CACHED_RESPONSES = 3
#: Number of hits that are reported to the W-TinyLFU policy in one call. A call per hit would be too slow.
USES_MAX = 64


class LocalLine(Struct, eq=False, gc=False):
    """A locally cached line. Before each use, the node checks that the line is still up to date."""

    version: int
    #: Bytes that count against the byte limit of the table.
    size: int
    #: The state machine's record of the line, as of the last successful check. None before the first read.
    line: Line | None = None
    #: Encoded responses that were built from `line`.
    get_answer: bytes = b""
    read_answer: bytes = b""
    redis_answer: bytes = b""

    def keep(self, attribute: str, answer: bytes) -> bytes:
        """Caches an encoded response in the given attribute, unless it is too long. Returns the response."""
        if len(answer) <= CACHED_RESPONSE_BYTES_MAX:
            setattr(self, attribute, answer)
        return answer


class LocalLines:
    """Locally cached lines by key, with LRU eviction."""

    def __init__(self, *, lines_max: int, bytes_max: int) -> None:
        self._lines_max = lines_max
        self._bytes_max = bytes_max
        #: Least recently used first.
        self._granted: OrderedDict[str, LocalLine] = OrderedDict()
        # Hot path: `find` and `touch` are bound dict methods, which saves two Python calls per hit.
        # `find` returns the line of a key without marking it as used.
        self.find: Callable[[str], LocalLine | None] = self._granted.get
        #: Marks the line of a key as used.
        self.touch: Callable[[str], None] = self._granted.move_to_end
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._granted)

    def put(self, key: str, granted: LocalLine) -> None:
        """Adds or replaces the line of `key`, unless it is too large. May evict other lines."""
        if key in self._granted:
            self.drop(key)
        if granted.size > self._bytes_max:
            return
        self._granted[key] = granted
        self.bytes += granted.size
        self._enforce_count(key)
        while self.bytes > self._bytes_max:
            self.drop(next(iter(self._granted)))

    def drop(self, key: str) -> None:
        granted = self._granted.pop(key, None)
        if granted is not None:
            self.bytes -= granted.size

    def forget_responses(self) -> None:
        for granted in self._granted.values():
            granted.line = None

    def clear(self) -> None:
        self._granted.clear()
        self.bytes = 0

    def _enforce_count(self, key: str) -> None:
        """Enforces the limit on the number of lines after `key` was added."""
        if len(self._granted) > self._lines_max:
            self.drop(next(iter(self._granted)))


class TinyLfuLines(LocalLines):
    """Locally cached lines by key, with W-TinyLFU eviction.

    theine-core implements only the policy: it takes key hashes and returns the hashes to evict. It ignores sizes,
    so the byte limit is still enforced by LRU.
    """

    def __init__(self, *, lines_max: int, bytes_max: int) -> None:
        # Import here, because the package is optional and only this policy needs it.
        from theine_core import TlfuCore, spread

        super().__init__(lines_max=lines_max, bytes_max=bytes_max)
        self._spread = spread
        self._policy = TlfuCore(lines_max)
        #: Hash -> key. Two keys with the same hash cannot be cached at the same time.
        self._key_of: dict[int, str] = {}
        #: Hits that have not been reported to the policy yet.
        self._uses: list[int] = []
        self.touch = self._touch

    def _touch(self, key: str) -> None:
        self._granted.move_to_end(key)
        self._uses.append(self._spread(hash(key)))
        if len(self._uses) >= USES_MAX:
            self._report_uses()

    def put(self, key: str, granted: LocalLine) -> None:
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

    def _enforce_count(self, key: str) -> None:
        self._report_uses()
        number = self._spread(hash(key))
        self._key_of[number] = key
        for evicted in self._policy.set([(number, 0)]):
            # The policy may evict the new line itself, if that is less popular than the line it would replace.
            super().drop(self._key_of.pop(evicted))

    def _report_uses(self) -> None:
        self._policy.access(self._uses)
        self._uses.clear()


def make_local_lines(settings: Settings) -> LocalLines:
    """Creates the table. Raises `SettingsError` if the configured eviction policy needs a missing package."""
    bounds = {"lines_max": settings.cache_lines_max, "bytes_max": settings.cache_lines_bytes_max}
    if settings.cache_policy == "lru":
        return LocalLines(**bounds)
    assert settings.cache_policy == "w-tinylfu", settings.cache_policy
    try:
        return TinyLfuLines(**bounds)
    except ImportError as error:
        remedy = "use lru, install the package, or use Python 3.14"
        problem = f"w-tinylfu needs theine-core, which cannot be imported ({error}); {remedy}"
        raise SettingsError("MUFAKAT_CACHE_POLICY", problem) from error
