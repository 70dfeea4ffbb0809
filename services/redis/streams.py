"""Reads and changes a Redis stream. One list, sorted by key, stores its entries, consumer groups, pending entries and
metadata (see `services.cache.layouts`). An entry id is the integer `milliseconds << 64 | sequence number`."""

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from mufakat_server.common.wire import known_unpacker, pack_known
from mufakat_server.services.cache.layouts import (
    CONSUMER,
    ENTRY,
    GROUP,
    ID_BYTES,
    OWNED,
    PENDING,
    STREAM,
    STREAM_STATE,
    id_text,
    unpack_fields,
)
from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.redis.containers import Container
from mufakat_server.services.redis.replies import RedisError
from mufakat_server.services.redis.staging import StagedChanges

PART_MAX = (1 << 64) - 1
ID_MAX = (1 << 128) - 1
#: Maximum length of the name of a group or consumer. Each pending entry repeats both names.
NAME_BYTES_MAX = 256
#: A command may read only a limited number of elements. An entry counts as this many elements, plus its fields.
ENTRY_WEIGHT = 8

_unpack = known_unpacker(list[Any])


class State(NamedTuple):
    last_id: int = 0
    deleted_id: int = 0
    #: Number of entries that were ever added.
    added: int = 0


class Pending(NamedTuple):
    """An entry that was delivered and not acknowledged."""

    consumer: bytes
    delivered_ms: int
    deliveries: int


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


def _checked(name: bytes) -> bytes:
    if len(name) > NAME_BYTES_MAX:
        raise RedisError(f"ERR the name of a group or consumer can have at most {NAME_BYTES_MAX} bytes")
    return name


def _named(name: bytes) -> bytes:
    return len(name).to_bytes(4) + _checked(name)


def count_after(number: int, value: Collection | None) -> int:
    """Returns how many entries of the stream `value` have an id above `number`."""
    return 0 if value is None else value.count - 1 - value.find(_key(ENTRY, number + 1))[0]


def count_unread(group: bytes, value: Collection | None) -> int | None:
    """Returns the number of entries that a group has not received, or None if the group does not exist."""
    packed = None if value is None else value.find(GROUP + group)[1]
    return None if packed is None else count_after(int.from_bytes(_unpack(packed)[0]), value)


class Stream(Container):
    """A stream. Its `State` is the last element, so one splice can both append an entry and replace the state."""

    __slots__ = ()

    def __init__(self, staged: StagedChanges, key: bytes) -> None:
        super().__init__(staged, key, STREAM)

    @property
    def state(self) -> State:
        packed = self.find(STREAM_STATE)[1]
        if packed is None:
            return State()
        last_id, deleted_id, added = _unpack(packed)
        return State(int.from_bytes(last_id), int.from_bytes(deleted_id), added)

    def save(self, state: State, fields: list[bytes] | None = None) -> None:
        """Stores the state. With `fields`, also adds an entry with these fields and the id `state.last_id`."""
        last_id = state.last_id.to_bytes(ID_BYTES)
        keys, values = [STREAM_STATE], [pack_known((last_id, state.deleted_id.to_bytes(ID_BYTES), state.added))]
        if fields is not None:
            keys, values = [ENTRY + last_id, *keys], [pack_known(fields), *values]
        self.splice(max(0, self.count - 1), self.count, keys, values)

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

    def entries(self, start: int, stop: int) -> dict[int, list[Any]]:
        """Returns `{id: [id as text, fields]}` for the entries in this index range."""
        found = {}
        for key, packed in zip(*self.read(start, stop, ENTRY_WEIGHT), strict=True):
            number, fields = _id_in(key), unpack_fields(packed)
            self.staged.spend_elements(len(fields))
            found[number] = [id_text(number), fields]
        return found

    def entry(self, number: int) -> list[Any] | None:
        return self.entries(*self.positions(number, number)).get(number)

    def remove(self, numbers: Iterable[int]) -> list[int]:
        """Removes entries, and returns the ids that existed."""
        keys = [_key(ENTRY, number) for number in set(numbers)]
        keys = [key for key, (_, value) in zip(keys, self.find_all(keys), strict=True) if value is not None]
        self.update(dict.fromkeys(keys))
        return [*map(_id_in, keys)]

    def with_prefix(self, prefix: bytes) -> tuple[int, int]:
        """Returns `(start, stop)` of the elements whose keys begin with `prefix`."""
        stem = prefix.rstrip(b"\xff")
        return self.rank(prefix), self.rank(stem[:-1] + bytes([stem[-1] + 1]))

    def group(self, name: bytes) -> "Group | None":
        packed = self.find(GROUP + name)[1]
        if packed is None:
            return None
        last_id, read = _unpack(packed)
        return Group(self, name, int.from_bytes(last_id), read)

    def groups(self) -> list["Group"]:
        keys = self.read(*self.with_prefix(GROUP))[0]
        return [group for key in keys if (group := self.group(key[len(GROUP) :]))]

    def number_of(self, number: int) -> int | None:
        """Returns n if the id `number` belongs to the n-th entry ever added. Returns None if n cannot be computed."""
        state, length, first_id = self.state, self.length, self.first_id
        if not state.added or number == state.last_id or (not length and number < state.last_id):
            return state.added
        if number > first_id or (state.deleted_id and state.deleted_id >= first_id):
            return None
        return state.added - length + (number == first_id)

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
        self.stream.put(GROUP + self.name, pack_known((self.last_id.to_bytes(ID_BYTES), self.read)))

    def destroy(self) -> None:
        for prefix in (CONSUMER, OWNED, PENDING):
            self.stream.cut(*self.stream.with_prefix(prefix + self._named))
        self.stream.update({GROUP + self.name: None})

    def advance(self, numbers: Iterable[int]) -> None:
        """Records the first delivery of these entries."""
        gaps_end = self.stream.gaps_end()
        for number in numbers:
            read = self.read
            self.read = read + 1 if read is not None and number > gaps_end else self.stream.number_of(number)
            self.last_id = number
        self.save()

    def lag(self) -> int | None:
        added = self.stream.state.added
        is_known = self.read is not None and self.last_id > self.stream.gaps_end()
        read = self.read if is_known else self.stream.number_of(self.last_id)
        return 0 if not added else None if read is None else added - read

    def consumers(self) -> dict[bytes, int]:
        """Returns the time of each consumer's last command."""
        prefix = CONSUMER + self._named
        pairs = zip(*self.stream.read(*self.stream.with_prefix(prefix), ENTRY_WEIGHT), strict=True)
        return {key[len(prefix) :]: _unpack(packed)[0] for key, packed in pairs}

    def has(self, consumer: bytes) -> bool:
        return self.stream.find(CONSUMER + self._named + consumer)[1] is not None

    def touch(self, consumer: bytes) -> None:
        """Creates the consumer, or updates the time of its last command."""
        self.stream.put(CONSUMER + self._named + _checked(consumer), pack_known((self.stream.staged.wall_ms,)))

    def forget(self, consumer: bytes) -> int:
        """Removes a consumer and its pending entries. Returns the number of these entries."""
        pending = self.pending(consumer=consumer)
        self.assign(dict.fromkeys(pending), pending)
        self.stream.update({CONSUMER + self._named + consumer: None})
        return len(pending)

    def positions(self, first: int = 0, last: int = ID_MAX, consumer: bytes | None = None) -> tuple[int, int]:
        """Returns `(start, stop)` of the pending entries of the group, or of one consumer."""
        prefix = PENDING + self._named if consumer is None else OWNED + self._named + _named(consumer)
        return self.stream.positions(first, last, prefix)

    def count(self, consumer: bytes | None = None) -> int:
        start, stop = self.positions(consumer=consumer)
        return stop - start

    def pending(
        self, first: int = 0, last: int = ID_MAX, count: int = ID_MAX, consumer: bytes | None = None
    ) -> dict[int, Pending]:
        """Returns the first `count` pending entries from `first` to `last`."""
        start, stop = self.positions(first, last, consumer)
        keys, values = self.stream.read(start, min(stop, start + count), ENTRY_WEIGHT)
        if consumer is not None:
            return self.find(map(_id_in, keys))
        return {_id_in(key): Pending(*_unpack(packed)) for key, packed in zip(keys, values, strict=True)}

    def find(self, numbers: Iterable[int]) -> dict[int, Pending]:
        """Returns the `Pending` record of each id in `numbers` that is pending."""
        keys = [_key(PENDING + self._named, number) for number in numbers]
        pairs = zip(keys, self.stream.find_all(keys), strict=True)
        return {_id_in(key): Pending(*_unpack(packed)) for key, (_, packed) in pairs if packed is not None}

    def assign(self, changes: Mapping[int, Pending | None], before: Mapping[int, Pending]) -> None:
        """Stores the `Pending` record of each id in `changes`; None removes it. `before` has the current records."""
        self.stream.staged.spend_elements(ENTRY_WEIGHT * len(changes))
        elements: dict[bytes, bytes | None] = {}
        for number, pending in changes.items():
            for each, value in ((before.get(number), None), (pending, b"")):
                if each is not None:
                    elements[_key(OWNED + self._named + _named(each.consumer), number)] = value
            elements[_key(PENDING + self._named, number)] = None if pending is None else pack_known(pending)
        self.stream.update(elements)
