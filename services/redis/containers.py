"""Gives Redis commands access to one collection, such as a hash or a list. Each element has a key and a value.

A command may do only a limited amount of work, counted in *steps* of about 0.1 us.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Protocol

from mufakat_server.services.cache.layouts import CHECKSUM_BYTES
from mufakat_server.services.cache.replicated.collection import Page, Splice, size_of
from mufakat_server.services.redis.numbers import scan_words
from mufakat_server.services.redis.patterns import PAIRS_PER_STEP, glob
from mufakat_server.services.redis.replies import NO_ARRAY, RedisError
from mufakat_server.services.redis.staging import ELEMENT_STEPS, StagedChanges
from mufakat_server.services.redis.table import Arguments

#: The steps for reading one page of elements, and for finding one element by its key.
PAGE_STEPS, FIND_STEPS = 100, 80
#: Maximum steps for matching one text against a glob pattern. The match blocks the event loop.
MATCH_STEPS_MAX = 500_000
#: Bounds for `COUNT` in `HSCAN`, `SSCAN` and `ZSCAN`. The minimum makes one call enough for a small collection.
SCANNED_MAX, SCANNED_MIN = 10_000, 128

#: `(position, value)` of an element. For a missing element: `(position at which to insert it, None)`.
Found = tuple[int, bytes | None]


class Container:
    """The collection at one Redis key. A missing key reads as empty, and removing the last element removes the key.

    Raises `RedisError` if the key has another type. A command must not use two containers for one key together.
    """

    __slots__ = ("key", "staged", "value")

    def __init__(self, staged: StagedChanges, key: bytes, kind: str) -> None:
        self.staged = staged
        self.key = key
        self.value = staged.collection(key, kind)

    @property
    def count(self) -> int:
        return self.value.root.count

    def find(self, key: bytes) -> Found:
        self.staged.spend(FIND_STEPS)
        return self.value.find(key)

    def rank(self, key: bytes) -> int:
        """Returns the number of smaller keys."""
        return self.find(key)[0]

    def find_all(self, keys: Sequence[bytes], start: int = 0, stop: int | None = None) -> list[Found]:
        """Like `find` for each key, but faster for many keys. Their positions must be between `start` and `stop`."""
        stop = self.count if stop is None else stop
        if len(keys) * FIND_STEPS <= (stop - start) * ELEMENT_STEPS or len(keys) == 1:
            return [self.find(key) for key in keys]
        present: list[bytes] = []
        values: list[bytes] = []
        for page in self.pages(start, stop):
            present += page[0]
            values += page[1]
        found: list[Found] = []
        for key in keys:
            self.staged.spend(2 * ELEMENT_STEPS)
            index = bisect_left(present, key)
            found.append((start + index, values[index] if present[index : index + 1] == [key] else None))
        return found

    def pages(self, start: int, stop: int, *, reverse: bool = False) -> Iterator[Page]:
        """Yields the elements from position `start` up to `stop`, in pages of `(keys, values)`."""
        for page in self.value.pages(start, stop, reverse=reverse):
            self.staged.spend(PAGE_STEPS)
            yield page

    def read(self, start: int, stop: int, weight: int = 1) -> Page:
        """Returns elements for a reply. `weight` multiplies the steps that are counted for each element."""
        self.staged.spend_elements(weight * max(0, min(stop, self.count) - start))
        keys: list[bytes] = []
        values: list[bytes] = []
        for page in self.pages(start, stop):
            self.staged.spend_bytes(size_of(*page))
            keys += page[0]
            values += page[1]
        return keys, values

    def splice(self, start: int, stop: int, keys: list[bytes], values: list[bytes]) -> None:
        if keys or start < stop:
            self.staged.spend_elements(len(keys))
            self.value = self.staged.splice(self.key, self.value, (start, stop, keys, values))

    def cut(self, start: int, stop: int) -> None:
        self.splice(start, stop, [], [])

    def put(self, key: bytes, value: bytes) -> None:
        position, before = self.find(key)
        self.splice(position, position + (before is not None), [key], [value])

    def update(self, changes: Mapping[bytes, bytes | None], start: int = 0, stop: int | None = None) -> int:
        """Sets the values of these keys; None removes a key. Returns how many of the keys existed. Their positions
        must be between `start` and `stop`."""
        self.staged.spend_elements(2 * len(changes))
        keys, existed = sorted(changes), 0
        splices: list[Splice] = []
        for key, (position, before) in zip(keys, self.find_all(keys, start, stop), strict=True):
            value = changes[key]
            existed += before is not None
            if not value and value == before:
                # Nothing changes: the key to remove is missing, or the member to add is already in the set.
                continue
            is_adjacent = splices and splices[-1][1] == position
            first, _, new_keys, new_values = splices.pop() if is_adjacent else (position, position, [], [])
            if value is not None:
                new_keys.append(key)
                new_values.append(value)
            splices.append((first, position + (before is not None), new_keys, new_values))
        # Start at the end, so that the positions of the remaining splices stay valid.
        for splice in reversed(splices):
            self.splice(*splice)
        return existed

    def scan(self, arguments: Arguments, prefix: bytes, stop: int) -> tuple[bytes, list[tuple[bytes, bytes]]]:
        """Runs one call of a scan. Returns the next cursor and the matching `(member, value)` pairs.

        Scans the elements before position `stop`. They are sorted by key: `prefix + checksum(member) + member`. The
        cursor is a checksum, not a position, so it is valid on every node and concurrent changes skip no member.
        """
        cursor, count, pattern = scan_options(arguments)
        if cursor >> 8 * CHECKSUM_BYTES:
            return b"0", []
        start, member_at = self.rank(prefix + cursor.to_bytes(CHECKSUM_BYTES)), len(prefix) + CHECKSUM_BYTES
        keys, values = self.read(start, min(stop, start + count), weight=3)
        following = 0
        if start + count < stop:
            # More members may share the last checksum. Return them now, because the next cursor skips that checksum.
            following = (int.from_bytes(keys[-1][len(prefix) : member_at]) + 1) % (1 << 8 * CHECKSUM_BYTES)
            end = self.rank(prefix + following.to_bytes(CHECKSUM_BYTES)) if following else stop
            more_keys, more_values = self.read(start + count, end, weight=3)
            keys, values = keys + more_keys, values + more_values
        pairs = zip([key[member_at:] for key in keys], values, strict=True)
        return b"%d" % following, [pair for pair in pairs if matches(self.staged, pattern, pair[0])]


class Poppable(Protocol):
    """A list or a sorted set."""

    def __init__(self, staged: StagedChanges, key: bytes) -> None: ...
    @property
    def count(self) -> int: ...
    def pop(self, is_first: bool, count: int, /) -> list[Any]: ...


def matches(staged: StagedChanges, pattern: bytes, text: bytes) -> bool:
    """Returns whether the text matches a glob pattern. Counts steps for the worst case, which is quadratic."""
    steps = ELEMENT_STEPS + len(pattern) * len(text) // PAIRS_PER_STEP
    if steps > MATCH_STEPS_MAX:
        raise RedisError("ERR the pattern is too long for a member of this size")
    staged.spend(steps)
    return pattern == b"*" or glob(pattern).fullmatch(text) is not None


def scan_options(arguments: Arguments) -> tuple[int, int, bytes]:
    """Returns the cursor, the count and the pattern of `HSCAN`, `SSCAN` or `ZSCAN`."""
    cursor, count, given = scan_words(arguments[2:], "MATCH COUNT")
    return cursor, max(SCANNED_MIN, min(count, SCANNED_MAX)), given.get("MATCH", b"*")


def pop_first(kind: type[Poppable], staged: StagedChanges, keys: Arguments, is_first: bool, count: int) -> Any:
    """Pops from one end of the first collection that exists. Returns its key and the popped elements."""
    for key in keys:
        if (found := kind(staged, key)).count:
            return [key, found.pop(is_first, count)]
    return NO_ARRAY


def replace(staged: StagedChanges, key: bytes, kind: str, keys: list[bytes], values: list[bytes]) -> None:
    """Replaces the value of a key, whatever its type, with these elements. The key loses its expiry."""
    staged.remove(key)
    Container(staged, key, kind).splice(0, 0, keys, values)


def span(first: int, last: int, count: int) -> tuple[int, int]:
    """Converts inclusive indexes, which count from the end if they are negative, to `(start, stop)`."""
    start = min(count, max(0, first + count) if first < 0 else first)
    return start, max(start, min(count, 1 + (last + count if last < 0 else last)))


def sample(container: Container, start: int, stop: int, count: int) -> Page:
    """Returns `abs(count)` random elements between `start` and `stop`. A negative `count` allows repeats."""
    staged, size = container.staged, stop - start
    if not size or count >= size:
        return container.read(start, stop, weight=2)
    staged.spend_elements(2 * abs(count))
    random = staged.context.environment.random
    chosen = random.sample(range(size), count) if count >= 0 else random.choices(range(size), k=-count)
    if size * ELEMENT_STEPS > len(chosen) * FIND_STEPS:
        pages = [container.read(start + index, start + index + 1) for index in chosen]
        return [keys[0] for keys, _ in pages], [values[0] for _, values in pages]
    keys, values = container.read(start, stop)
    page = [keys[index] for index in chosen], [values[index] for index in chosen]
    staged.spend_bytes(size_of(*page))
    return page
