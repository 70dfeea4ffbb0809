"""Gives Redis commands access to one collection, such as a hash or a list. Each element has a key and a value.

Only the elements that a command takes from its client or returns count against the request limits. All other work,
such as a search or the removal of a range, has no limit and pauses regularly (see
`services.protocols.redis.staging.pacing`).
"""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from mufakat_server.services.cache.replicated.collection import Page, Splice, size_of
from mufakat_server.services.cache.replicated.collection_leaves import Found
from mufakat_server.services.cache.replicated.layouts import CHECKSUM_BYTES, hashed

from ..resp.glob_patterns import PAIRS_PER_STEP, glob
from ..resp.numbers import scan_words
from ..resp.replies import NO_ARRAY, RedisError
from ..staging.changes import StagedChanges
from ..staging.drafts import is_rewrite_faster
from ..staging.pacing import CHUNK_ITEMS, ITEM_STEPS, STEP_BYTES, chunks, ordered, paced, paced_strings
from ..table import Arguments

#: The steps for reading one page of elements, and for finding one element by its key.
PAGE_STEPS, FIND_STEPS = 60, 30
#: The steps for packing one element of a long splice.
PACK_STEPS = 3
#: Maximum steps for matching one text against a glob pattern. The match blocks the event loop.
MATCH_STEPS_MAX = 2_000_000
#: Each element counts as this many more bytes, so that a transaction or script cannot collect empty ones without end.
ELEMENT_BYTES = 16
#: Reading this many consecutive elements takes as long as finding one by its key.
READ_PER_FIND = 12
#: Up to this number of keys or splices are handled one by one.
SINGLY_MAX = 8
#: Up to this number of elements are read without a pause.
AT_ONCE_MAX = 64
#: The maximum and the default of `COUNT` in `HSCAN`, `SSCAN` and `ZSCAN`.
SCANNED_MAX, SCANNED_DEFAULT = 10_000, 128
#: Redis ignores `COUNT` for a collection with at most this many elements, whose strings have at most this length.
COMPACT_COUNT_MAX, COMPACT_BYTES_MAX = 128, 64


class ScanOptions(NamedTuple):
    cursor: int
    elements: int
    pattern: bytes
    has_values: bool


class ReplyRoom:
    """The remaining room in a reply that may have fewer elements than the client asked for."""

    def __init__(self, staged: StagedChanges) -> None:
        self._staged = staged
        self._count = self._bytes = 0

    def take(self, size: int) -> bool:
        """Counts an element of `size` bytes, and returns whether it fits. The first element always fits. After one
        that does not fit, no other fits."""
        limits = self._staged.limits
        self._count += 1
        self._bytes += size + ELEMENT_BYTES
        # Leave half of the bytes for the other commands of a transaction or script.
        if self._count > 1 and (self._count > limits.items or self._bytes > limits.data_bytes // 2):
            return False
        self._staged.spend_bytes(size + ELEMENT_BYTES)
        return True


class Container:
    """The collection at one Redis key. A missing key reads as empty, and removing the last element removes the key.

    Raises `RedisError` if the key has another type. A command must not use two containers for one key together.
    """

    __slots__ = ("count", "key", "staged", "value")
    #: The default for `kind`.
    KIND = ""

    def __init__(self, staged: StagedChanges, key: bytes, kind: str = "") -> None:
        self.staged = staged
        self.key = key
        self.value = staged.collection(key, kind or self.KIND)
        self.count = self.value.root.count

    def find(self, key: bytes) -> Found:
        self.staged.spend(FIND_STEPS)
        return self.value.find(key)

    def rank(self, key: bytes) -> int:
        """Returns the number of smaller keys."""
        return self.find(key)[0]

    def values_of(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Returns the value of each key, or None if it is missing."""
        found = self.find_all(keys)
        return [found[key][1] for key in paced(self.staged, keys)]

    def find_all(self, keys: Collection[bytes]) -> dict[bytes, Found]:
        """Works like `find` for each key, but is faster if the keys are close together."""
        staged, found = self.staged, {}
        if not self.count:
            return dict.fromkeys(paced_strings(staged, keys), (0, None))
        if len(keys) > CHUNK_ITEMS:
            for chunk in chunks(staged, ordered(staged, keys)):
                found.update(self.find_all(chunk))
            return found
        if len(keys) <= SINGLY_MAX:
            for key in keys:
                found[key] = self.find(key)
            return found
        start, stop = self.rank(min(keys)), self.rank(max(keys)) + 1
        if stop - start > READ_PER_FIND * len(keys):
            staged.spend((FIND_STEPS - ITEM_STEPS) * len(keys))
            return {key: self.value.find(key) for key in paced_strings(staged, keys)}
        present, values = self.load(start, stop)
        for key in paced_strings(staged, keys):
            index = bisect_left(present, key)
            found[key] = start + index, values[index] if present[index : index + 1] == [key] else None
        return found

    def pages(self, start: int, stop: int, *, reverse: bool = False) -> Iterator[Page]:
        """Yields the elements from position `start` up to `stop`, in pages of `(keys, values)`."""
        for page in self.value.pages(start, stop, reverse=reverse):
            self.staged.spend(PAGE_STEPS)
            yield page

    def elements(self, start: int, stop: int) -> Iterator[tuple[bytes, bytes]]:
        """Yields `(key, value)` for these positions. Changes during the loop do not affect it."""
        for keys, values in self.pages(start, stop):
            self.staged.spend(ITEM_STEPS * len(keys) + size_of(keys, values) // STEP_BYTES)
            yield from zip(keys, values, strict=True)

    def load(self, start: int, stop: int, *, is_reply: bool = False) -> Page:
        """Returns the elements from position `start` up to `stop`."""
        keys: list[bytes] = []
        values: list[bytes] = []
        for page in self.pages(start, stop):
            if is_reply:
                self.staged.spend_bytes(size_of(*page))
            keys += page[0]
            values += page[1]
        return keys, values

    def read(self, start: int, stop: int) -> Page:
        """Works like `load`, and counts the elements against the request limits."""
        count = (stop if stop < self.count else self.count) - start
        if count <= 0:
            return [], []
        if count > AT_ONCE_MAX:
            count_elements(self.staged, count)
            return self.load(start, stop, is_reply=True)
        self.staged.work_steps += PAGE_STEPS
        self.staged.spend_elements(count)
        keys, values = page = self.value.read(start, start + count)
        self.staged.spend_bytes(ELEMENT_BYTES * count + sum(map(len, keys + values)))
        return page

    def apply(self, splices: list[Splice]) -> None:
        """Applies splices without a pause. The key counts as written, for example for `WATCH`, even without any."""
        self.value = self.staged.splice(self.key, self.value, splices)
        self.count = self.value.root.count

    def splice(self, start: int, stop: int, keys: list[bytes], values: list[bytes]) -> None:
        if len(keys) > CHUNK_ITEMS:
            for some_keys, some_values in zip(chunks(self.staged, keys), chunks(self.staged, values), strict=True):
                self.splice(start, stop, some_keys, some_values)
                start = stop = start + len(some_keys)
        elif keys or start < stop:
            self.staged.spend(PACK_STEPS * len(keys))
            self.apply([(start, stop, keys, values)])

    def _arranged(self, splices: list[Splice]) -> list[Splice]:
        """Prepares sorted splices, whose positions all refer to the current collection, for `apply`. If they are
        close together, one splice rewrites their range instead."""
        # Start at the end, so that the positions of the remaining splices stay valid.
        splices.reverse()
        if len(splices) > SINGLY_MAX:
            first, end = splices[-1][0], splices[0][1]
            if is_rewrite_faster(len(splices), end - first, 0):
                keys, values = self.load(first, end)
                if is_rewrite_faster(len(splices), end - first, size_of(keys, values)):
                    for start, stop, new_keys, new_values in splices:
                        replaced = slice(start - first, stop - first)
                        keys[replaced], values[replaced] = new_keys, new_values
                    self.staged.spend(PACK_STEPS * len(keys))
                    return [(first, end, keys, values)]
        return splices

    def cut_all(self, positions: Iterable[int]) -> int:
        """Removes the elements at these ascending positions, and returns their number. All positions refer to the
        collection before the first removal."""
        removed = 0
        for chunk in chunks(self.staged, positions):
            splices: list[Splice] = []
            for position in chunk:
                at = position - removed
                splices.append((splices.pop()[0] if splices and splices[-1][1] == at else at, at + 1, [], []))
            self.apply(self._arranged(splices))
            removed += len(chunk)
        return removed

    def cut(self, start: int, stop: int) -> None:
        if start < stop:
            self.apply([(start, stop, [], [])])

    def put(self, key: bytes, value: bytes) -> bool:
        """Sets the value of a key, and returns whether the key is new."""
        position, before = self.find(key)
        self.apply([] if value == before else [(position, position + (before is not None), [key], [value])])
        return before is None

    def update(self, changes: Mapping[bytes, bytes | None]) -> int:
        """Sets the values of these keys; None removes a key. Returns by how much the number of elements has grown."""
        before = self.count
        if len(changes) > CHUNK_ITEMS:
            for chunk in chunks(self.staged, ordered(self.staged, changes)):
                self.update({key: changes[key] for key in chunk})
        elif splices := self.splices_for(changes, self.find_all(changes)):
            self.apply(splices)
        return self.count - before

    def splices_for(self, changes: Mapping[bytes, bytes | None], found: Mapping[bytes, Found]) -> list[Splice]:
        """Returns the splices for one chunk of an `update`. `found` is the result of `find_all`."""
        splices: list[Splice] = []
        stop = -1
        for key in sorted(changes):
            value, (position, before) = changes[key], found[key]
            if value == before:
                continue
            start, _, keys, values = splices.pop() if position == stop else (position, position, [], [])
            if value is not None:
                keys.append(key)
                values.append(value)
            stop = position if before is None else position + 1
            splices.append((start, stop, keys, values))
        return self._arranged(splices)

    def scan(self, given: ScanOptions, prefix: bytes, stop: int) -> tuple[bytes, list[tuple[bytes, bytes]]]:
        """Runs one call of a scan. Returns the next cursor and the matching `(member, value)` pairs.

        Scans the elements before position `stop`. They are sorted by key: `prefix + checksum(member) + member`. The
        cursor is a checksum, not a position, so it is valid on every node and concurrent changes skip no member.
        """
        cursor, count, pattern, _ = given
        if cursor >> 8 * CHECKSUM_BYTES:
            return b"0", []
        start, member_at = self.rank(prefix + cursor.to_bytes(CHECKSUM_BYTES)), len(prefix) + CHECKSUM_BYTES
        if count < stop <= COMPACT_COUNT_MAX and is_compact(*self.load(0, stop), member_at):
            count = stop
        pairs: list[tuple[bytes, bytes]] = []
        room, previous = ReplyRoom(self.staged), b""
        for index, (key, value) in enumerate(self.elements(start, stop)):
            checksum = key[len(prefix) : member_at]
            # A cursor cannot point between two members with the same checksum.
            if (index >= count or not room.take(len(key) + len(value))) and checksum != previous:
                return b"%d" % (int.from_bytes(previous) + 1), pairs
            previous = checksum
            if matches(self.staged, pattern, member := key[member_at:]):
                pairs.append((member, value))
        return b"0", pairs


class Poppable(Protocol):
    """A list or a sorted set."""

    def __init__(self, staged: StagedChanges, key: bytes) -> None: ...
    @property
    def count(self) -> int: ...
    def pop(self, is_first: bool, count: int, /) -> list[Any]: ...


def count_elements(staged: StagedChanges, count: int) -> None:
    """Counts the elements that one command takes or returns against the request limits."""
    staged.spend_elements(count)
    staged.spend_bytes(ELEMENT_BYTES * count)


def accept(staged: StagedChanges, strings: Sequence[bytes], per_element: int = 1) -> int:
    """Checks the strings that a client wants to store against the request limits. Returns their total length."""
    count, limits = len(strings) // per_element, staged.limits
    staged.spend_elements(count)
    size, bytes_max = sum(map(len, strings if count <= CHUNK_ITEMS else paced(staged, strings))), limits.element_bytes
    if size > bytes_max and (longest := max(map(len, paced(staged, strings)))) > bytes_max:
        raise RedisError(f"ERR {limits.exceeded('value_bytes', f'an element has {longest} bytes')}")
    staged.spend_bytes(size + ELEMENT_BYTES * count)
    return size


def matches(staged: StagedChanges, pattern: bytes, text: bytes) -> bool:
    """Returns whether the text matches a glob pattern. Counts steps for the worst case, which is quadratic."""
    # The part before the first star is compared only once.
    repeated = len(pattern.partition(b"*")[2])
    steps = ITEM_STEPS + repeated * len(text) // PAIRS_PER_STEP
    if steps > MATCH_STEPS_MAX:
        raise RedisError(
            f"ERR the pattern is too long for a member of {len(text)} bytes; use at most "
            f"{MATCH_STEPS_MAX * PAIRS_PER_STEP // len(text)} bytes after its first *"
        )
    staged.spend(steps)
    return pattern == b"*" or glob(pattern).fullmatch(text) is not None


def scan_options(arguments: Arguments, flags: str = "") -> ScanOptions:
    """Parses the arguments of `HSCAN`, `SSCAN` or `ZSCAN`."""
    cursor, count, given = scan_words(arguments[2:], "MATCH COUNT", flags)
    count = min(count, SCANNED_MAX) if "COUNT" in given else SCANNED_DEFAULT
    return ScanOptions(cursor, count, given.get("MATCH", b"*"), "NOVALUES" not in given)


def is_compact(keys: list[bytes], values: list[bytes], member_at: int = 0) -> bool:
    """Returns whether all strings are so short that a scan returns a small collection in one call."""
    return max(max(map(len, keys), default=0) - member_at, max(map(len, values), default=0)) <= COMPACT_BYTES_MAX


def pop_first(kind: type[Poppable], staged: StagedChanges, keys: Arguments, is_first: bool, count: int) -> Any:
    """Pops from one end of the first collection that exists. Returns its key and the popped elements."""
    for key in paced(staged, keys):
        if (found := kind(staged, key)).count:
            return [key, found.pop(is_first, count)]
        staged.skip(key)
    return NO_ARRAY


def replace(staged: StagedChanges, key: bytes, kind: str, keys: list[bytes], values: list[bytes]) -> None:
    """Replaces the value of a key, whatever its type, with these elements. The key loses its expiry."""
    staged.spend_bytes(sum(sum(map(len, paced(staged, strings))) for strings in (keys, values)))
    staged.remove(key)
    Container(staged, key, kind).splice(0, 0, keys, values)


def span(first: int, last: int, count: int) -> tuple[int, int]:
    """Converts inclusive indexes, which count from the end if they are negative, to `(start, stop)`."""
    start = max(0, first + count) if first < 0 else first if first < count else count
    stop = last + count + 1 if last < 0 else last + 1 if last < count else count
    return start, stop if stop > start else start


def sample(container: Container, start: int, stop: int, count: int) -> Page:
    """Returns `abs(count)` random elements between `start` and `stop`. A negative `count` allows repeats."""
    staged, size = container.staged, stop - start
    if not size or count >= size:
        return container.read(start, stop)
    count_elements(staged, abs(count))
    random = staged.context.environment.random
    loaded = container.load(start, stop) if size <= READ_PER_FIND * abs(count) else None
    keys, values = [], []
    # A Fisher-Yates shuffle that stores only the moved indexes. `random.sample` could not pause.
    moved: dict[int, int] = {}
    for drawn in range(abs(count)):
        staged.spend(2 * ITEM_STEPS)
        index = chosen = random.randrange(drawn if count > 0 else 0, size)
        if count > 0:
            index, moved[chosen] = moved.get(chosen, chosen), moved.get(drawn, drawn)
        page, at = (loaded, index) if loaded else (container.load(start + index, start + index + 1), 0)
        keys.append(page[0][at])
        values.append(page[1][at])
        staged.spend_bytes(len(keys[-1]) + len(values[-1]))
    return keys, values


def hashed_all(staged: StagedChanges, members: Collection[bytes]) -> Iterator[bytes]:
    """Yields the stored keys of set members."""
    return map(hashed, paced_strings(staged, members))


def unhashed(staged: StagedChanges, keys: Collection[bytes]) -> list[bytes]:
    """Reverses `hashed_all`."""
    return [key[CHECKSUM_BYTES:] for key in paced_strings(staged, keys)]
