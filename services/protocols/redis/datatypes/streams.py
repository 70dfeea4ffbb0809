"""Reads and changes a Redis stream. One list, sorted by key, stores its entries, consumer groups, pending entries and
metadata (see `cache.replicated.layouts`). An entry id is the integer `milliseconds << 64 | sequence number`."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import groupby
from typing import Any, NamedTuple

from msgspec import Struct

from mufakat_server.common.wire import known_unpacker, pack_known
from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.cache.replicated.layouts import (
    CONSUMER,
    ENTRY,
    GROUP,
    ID_BYTES,
    NEVER_ACTIVE,
    OWNED,
    PENDING,
    STREAM,
    STREAM_STATE,
    id_text,
    pack_consumer,
    unpack_consumer,
    unpack_fields,
)

from ..resp.replies import RedisError
from ..staging.changes import StagedChanges
from ..staging.pacing import CHUNK_ITEMS, ITEM_STEPS, chunks, ordered, paced, paced_strings
from .containers import ELEMENT_BYTES, FIND_STEPS, Container, ReplyRoom, count_elements

PART_MAX = (1 << 64) - 1
ID_MAX = (1 << 128) - 1
#: The name of a group or consumer may be as long as a key, or this long if the limit of keys is lower.
NAME_BYTES_MIN = 256
#: The approximate size of the two elements of a pending entry, without the names.
PENDING_BYTES = 64
#: A command that delivers nothing updates its consumer's time only this often, because each update is replicated.
SEEN_INTERVAL_MS = 1000

_unpack = known_unpacker(list[Any])


class State(NamedTuple):
    last_id: int = 0
    deleted_id: int = 0
    #: Number of entries that were ever added.
    added: int = 0


class Pending(Struct, frozen=True, array_like=True, gc=False):
    """An entry that was delivered and not acknowledged."""

    consumer: bytes
    delivered_ms: int
    deliveries: int

    def idle_ms(self, now_ms: int) -> int:
        return max(0, now_ms - self.delivered_ms)


def listed(staged: StagedChanges, pending: Iterable[tuple[int, Pending]]) -> Iterator[tuple[bytes, Pending]]:
    """Counts pending entries for a reply against the request limits. Yields their ids as text, and their records."""
    for count, (number, each) in enumerate(pending, 1):
        if count > staged.limits.items:
            staged.spend_elements(count)
        staged.spend_bytes(PENDING_BYTES + len(each.consumer))
        yield id_text(number), each


def id_of(word: bytes, sequence: int = 0, *, is_bound: bool = False) -> int:
    """Parses an id such as `5-1`. For a plain `5`, uses `sequence` as the second part. `is_bound` allows - and +."""
    if is_bound and word in (b"-", b"+"):
        return 0 if word == b"-" else ID_MAX
    parts = word.split(b"-", 1)
    if len(word) > 127 or not all(part.isdigit() and int(part) <= PART_MAX for part in parts):
        raise RedisError("ERR Invalid stream ID specified as stream command argument")
    return int(parts[0]) << 64 | (int(parts[1]) if len(parts) == 2 else sequence)


def interval_of(first: bytes, last: bytes) -> tuple[int, int]:
    """Parses the bounds of a range, and returns them as inclusive ids. A bound that starts with `(` is exclusive."""
    bounds = []
    for word, sequence, step, name in ((first, 0, 1, "start"), (last, PART_MAX, -1, "end")):
        is_exclusive = len(word) > 1 and word.startswith(b"(")
        bounds.append(id_of(word[is_exclusive:], sequence, is_bound=not is_exclusive) + step * is_exclusive)
        if not 0 <= bounds[-1] <= ID_MAX:
            raise RedisError(f"ERR invalid {name} ID for the interval")
    return bounds[0], bounds[1]


def _key(prefix: bytes, number: int) -> bytes:
    """Returns the element key for the id `number`. For `ID_MAX + 1`, the key sorts after the keys of all real ids."""
    return prefix + (number.to_bytes(ID_BYTES) if number <= ID_MAX else b"\xff" * (ID_BYTES + 1))


def _id_in(key: bytes) -> int:
    return int.from_bytes(key[-ID_BYTES:])


def _named(name: bytes) -> bytes:
    return len(name).to_bytes(4) + name


def entry_of(staged: StagedChanges, number: int, packed: bytes) -> tuple[list[Any], int]:
    """Returns `[id as text, fields]` of a stored entry, and the bytes that it counts as in a reply."""
    fields = unpack_fields(packed)
    staged.spend(2 * ITEM_STEPS + len(fields))
    return [id_text(number), fields], len(packed) + ELEMENT_BYTES * len(fields)


def count_after(number: int, value: Collection | None) -> int:
    """Returns how many entries of the stream `value` have an id above `number`."""
    return 0 if value is None else value.count - 1 - value.find(_key(ENTRY, number + 1))[0]


def count_unread(group: bytes, value: Collection | None) -> int | None:
    """Returns the number of entries that a group has not received, or None if the group does not exist."""
    packed = None if value is None else value.find(GROUP + group)[1]
    return None if packed is None else count_after(int.from_bytes(_unpack(packed)[0]), value)


def has_consumer(value: bytes | Collection | None, group: bytes, consumer: bytes) -> bool:
    if not isinstance(value, Collection) or value.kind != STREAM:
        return False
    return value.find(CONSUMER + _named(group) + consumer)[1] is not None


class Stream(Container):
    """A stream. Its `State` is the last element, so one splice can both append an entry and replace the state."""

    __slots__ = ()
    KIND = STREAM

    @property
    def state(self) -> State:
        if not self.count:
            return State()
        self.staged.spend(FIND_STEPS)
        last_id, deleted_id, added = _unpack(self.value.read(self.count - 1, self.count)[1][0])
        return State(int.from_bytes(last_id), int.from_bytes(deleted_id), added)

    def save(self, state: State, fields: list[bytes] | None = None) -> None:
        """Stores the state. With `fields`, also adds an entry with these fields and the id `state.last_id`."""
        last_id = state.last_id.to_bytes(ID_BYTES)
        keys, values = [STREAM_STATE], [pack_known((last_id, state.deleted_id.to_bytes(ID_BYTES), state.added))]
        if fields is not None:
            self.staged.intent.enqueues = True
            keys, values = [ENTRY + last_id, *keys], [pack_known(fields), *values]
        self.apply([(max(0, self.count - 1), self.count, keys, values)])

    def positions(self, first: int = 0, last: int = ID_MAX, prefix: bytes = ENTRY) -> tuple[int, int]:
        """Returns the index range `(start, stop)` of the elements with `prefix` and an id from `first` to `last`."""
        start = self.rank(_key(prefix, first))
        if last == ID_MAX and prefix == ENTRY:
            return start, max(start, self.count - 1)
        return start, max(start, self.rank(_key(prefix, last + 1)))

    @property
    def length(self) -> int:
        start, stop = self.positions()
        return stop - start

    def ids(self, start: int, stop: int) -> list[int]:
        return [_id_in(key) for keys, _ in self.pages(start, stop) for key in keys]

    @property
    def first_id(self) -> int:
        start, stop = self.positions()
        return self.ids(start, start + 1)[0] if start < stop else 0

    @property
    def last_entry_id(self) -> int:
        """Unlike `state.last_id`, this is never the id of a deleted entry. It is 0 if there is no entry."""
        start, stop = self.positions()
        return self.ids(stop - 1, stop)[0] if start < stop else 0

    def entries(self, start: int, stop: int) -> dict[int, list[Any]]:
        """Returns `{id: [id as text, fields]}` for the entries in this index range."""
        count_elements(self.staged, max(0, stop - start))
        found = {}
        for key, packed in self.elements(start, stop):
            number = _id_in(key)
            found[number], size = entry_of(self.staged, number, packed)
            self.staged.spend_bytes(size)
        return found

    def entries_after(self, last: int, count: int, room: ReplyRoom, extra_bytes: int = 0) -> dict[int, list[Any]]:
        """Works like `entries`, for up to `count` entries after the id `last`, as far as they fit into `room`. Each
        entry takes `extra_bytes` more of it."""
        (start, stop), found = self.positions(last + 1), {}
        for key, packed in self.elements(start, min(stop, start + count)):
            entry, size = entry_of(self.staged, number := _id_in(key), packed)
            if not room.take(size + extra_bytes):
                break
            found[number] = entry
        return found

    def look_up(self, numbers: Iterable[int], prefix: bytes = ENTRY) -> Iterator[tuple[int, bytes | None]]:
        """Yields each id with the value of its element, or with None if that is missing."""
        for chunk in chunks(self.staged, numbers):
            yield from zip(chunk, self.values_of([_key(prefix, number) for number in chunk]), strict=True)

    def remove(self, numbers: list[int]) -> tuple[int, int]:
        """Removes entries. Returns how many of them existed, and the highest id of those."""
        found = [number for number, packed in self.look_up(ordered(self.staged, numbers)) if packed is not None]
        count = -self.update({_key(ENTRY, number): None for number in paced(self.staged, found)})
        return count, found[-1] if found else 0

    def put_named(self, prefix: bytes, name: bytes, value: bytes) -> None:
        """Stores the record of a group or consumer. Only the name of a new one is checked."""
        limits = self.staged.limits
        if len(name) > max(NAME_BYTES_MIN, limits.key_bytes) and self.find(prefix + name)[1] is None:
            what = f"the name of a group or consumer has {len(name)} bytes"
            raise RedisError(f"ERR {limits.exceeded('key_bytes', what)}")
        self.staged.spend_bytes(len(prefix) + len(name))
        self.put(prefix + name, value)

    def with_prefix(self, prefix: bytes) -> tuple[int, int]:
        """Returns `(start, stop)` of the elements whose keys begin with `prefix`."""
        stem = prefix.rstrip(b"\xff")
        return self.rank(prefix), self.rank(stem[:-1] + bytes([stem[-1] + 1]))

    def group(self, name: bytes) -> Group | None:
        packed = self.find(GROUP + name)[1]
        if packed is None:
            return None
        last_id, read = _unpack(packed)
        return Group(self, name, int.from_bytes(last_id), read)

    def groups(self) -> list[Group]:
        keys = self.read(*self.with_prefix(GROUP))[0]
        return [group for key in keys if (group := self.group(key[len(GROUP) :]))]

    def numbering(self) -> Callable[[int], int | None]:
        """Returns a function that gives n for the id of the n-th entry ever added, or None if n is unknown."""
        state, length, first_id = self.state, self.length, self.first_id

        def number_of(number: int) -> int | None:
            if not state.added or number == state.last_id or (not length and number < state.last_id):
                return state.added
            if number > first_id or (state.deleted_id and state.deleted_id >= first_id):
                return None
            return state.added - length + (number == first_id)

        return number_of

    def gaps_end(self) -> int:
        """Returns the highest id that was deleted from the middle of the stream, or -1."""
        deleted_id = self.state.deleted_id
        return deleted_id if deleted_id and self.length and self.first_id <= deleted_id else -1


class Group:
    """A consumer group. `last_id` is the last delivered id. `read` is Redis's `entries-read`, or None if unknown."""

    def __init__(self, stream: Stream, name: bytes, last_id: int, read: int | None) -> None:
        self.stream = stream
        self.name = name
        self.last_id = last_id
        self.read = read
        self._named = _named(name)

    def save(self) -> None:
        self.stream.put_named(GROUP, self.name, pack_known((self.last_id.to_bytes(ID_BYTES), self.read)))

    def destroy(self) -> None:
        for prefix in (CONSUMER, OWNED, PENDING):
            self.stream.cut(*self.stream.with_prefix(prefix + self._named))
        self.stream.update({GROUP + self.name: None})

    def advance(self, numbers: Iterable[int]) -> None:
        """Records the first delivery of these entries."""
        gaps_end, first_id, number_of = self.stream.gaps_end(), self.stream.first_id, None
        for number in numbers:
            # The counter misses entries that were trimmed or deleted before their delivery.
            if self.read is not None and gaps_end < self.last_id >= first_id:
                self.read += 1
            else:
                number_of = number_of or self.stream.numbering()
                self.read = number_of(number)
            self.last_id = number
        self.save()

    def lag(self) -> int | None:
        added, length, gaps_end = self.stream.state.added, self.stream.length, self.stream.gaps_end()
        if not length or (gaps_end < 0 and self.last_id < self.stream.first_id):
            return length
        is_known = self.read is not None and self.last_id > gaps_end
        read = self.read if is_known else self.stream.numbering()(self.last_id)
        return None if read is None else added - read

    def consumers(self) -> dict[bytes, tuple[int, int]]:
        """Returns the times of each consumer's last command and last delivery."""
        prefix = CONSUMER + self._named
        keys, values = self.stream.read(*self.stream.with_prefix(prefix))
        pairs = zip(paced_strings(self.stream.staged, keys), values, strict=True)
        return {key[len(prefix) :]: unpack_consumer(packed) for key, packed in pairs}

    def touch(self, consumer: bytes, *, delivers: bool = False, is_active: bool = False) -> None:
        """Creates the consumer, or updates the time of its last command. `delivers` means that the command gives
        it entries, and `is_active` that these become pending."""
        staged, prefix = self.stream.staged, CONSUMER + self._named
        active_ms = staged.wall_ms if is_active else NEVER_ACTIVE
        if not is_active and (packed := self.stream.find(prefix + consumer)[1]) is not None:
            seen_ms, active_ms = unpack_consumer(packed)
            if not delivers and 0 <= staged.wall_ms - seen_ms < SEEN_INTERVAL_MS:
                return
        self.stream.put_named(prefix, consumer, pack_consumer(staged.wall_ms, active_ms))

    def forget(self, consumer: bytes) -> int:
        """Removes a consumer and its pending entries. Returns the number of these entries."""
        count = self.count(consumer)
        while pending := dict(self.pending(count=CHUNK_ITEMS, consumer=consumer)):
            self.assign(dict.fromkeys(pending), pending)
        self.stream.update({CONSUMER + self._named + consumer: None})
        return count

    def pending_bytes(self, consumer: bytes) -> int:
        """Returns the bytes that the delivery of one entry writes."""
        return PENDING_BYTES + 2 * (len(self.name) + len(consumer))

    def positions(self, first: int = 0, last: int = ID_MAX, consumer: bytes | None = None) -> tuple[int, int]:
        """Returns `(start, stop)` of the pending entries of the group, or of one consumer."""
        prefix = PENDING + self._named if consumer is None else OWNED + self._named + _named(consumer)
        return self.stream.positions(first, last, prefix)

    def count(self, consumer: bytes | None = None) -> int:
        start, stop = self.positions(consumer=consumer)
        return stop - start

    def pending(
        self, first: int = 0, last: int = ID_MAX, count: int = ID_MAX, consumer: bytes | None = None
    ) -> Iterator[tuple[int, Pending]]:
        """Yields the ids and records of the first `count` pending entries from `first` to `last`."""
        start, stop = self.positions(first, last, consumer)
        elements = self.stream.elements(start, min(stop, start + count))
        if consumer is not None:
            return self.find(_id_in(key) for key, _ in elements)
        return ((_id_in(key), Pending(*_unpack(packed))) for key, packed in elements)

    def find(self, numbers: Iterable[int]) -> Iterator[tuple[int, Pending]]:
        """Yields each id in `numbers` that is pending, with its record."""
        found = self.stream.look_up(numbers, PENDING + self._named)
        return ((number, Pending(*_unpack(packed))) for number, packed in found if packed is not None)

    def with_entries(self, pending: Iterable[tuple[int, Pending]]) -> Iterator[tuple[int, Pending, bytes | None]]:
        """Adds the stored entry to each id and record, or None if the entry was deleted."""
        for chunk in map(dict, chunks(self.stream.staged, pending)):
            for number, packed in self.stream.look_up(chunk):
                yield number, chunk[number], packed

    def assign(self, changes: Mapping[int, Pending | None], before: Mapping[int, Pending]) -> None:
        """Stores the `Pending` record of each id in `changes`; None removes it. `before` has the current records."""
        for chunk in chunks(self.stream.staged, ordered(self.stream.staged, changes)):
            owned: dict[bytes, bytes | None] = {}
            records: dict[bytes, bytes | None] = {}
            for number in chunk:
                pending = changes[number]
                for each, value in ((before.get(number), None), (pending, b"")):
                    if each is not None:
                        owned[_key(OWNED + self._named + _named(each.consumer), number)] = value
                records[_key(PENDING + self._named, number)] = None if pending is None else pack_known(pending)
            self.stream.update(records)
            # The elements of one consumer are next to each other, and those of different consumers are far apart.
            for _, keys in groupby(sorted(owned), lambda key: key[:-ID_BYTES]):
                self.stream.update({key: owned[key] for key in keys})
