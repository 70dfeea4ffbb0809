"""The schedules of the group: what each puts in, and how far its times are settled.

The rule: a due time is settled once it has its message, or was passed over. Whoever leads goes on behind the settled
ones. So what is known here is all that a new leader needs.
"""

from collections.abc import Iterator
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import astuple

from mufakat_server.common.sorted_set import SortedSet
from mufakat_server.services.queue.schedules.commands import Schedule
from mufakat_server.services.replicated.limits import text_bytes

#: Schedules of the group, and their bytes.
SCHEDULES_MAX = 100_000
SCHEDULES_BYTES_MAX = 128 << 20
#: Bytes that one takes beside its texts and its payload. Measured.
SCHEDULE_OVERHEAD_BYTES = 850

#: What became of the last due time.
Outcome = Literal["fired", "missed", "refused"]


class Scheduled(Struct, frozen=True):
    """One schedule; the order of the fields is in snapshots, new ones go to the end."""

    said: Schedule
    #: Names this state of it, and no other one that there ever was.
    revision: int
    #: All due times up to this one are settled.
    settled_ms: int
    #: When the leader is to look at it next; 0: never.
    next_ms: int
    #: The last due time that came, and what became of it; 0 and None before the first.
    last_ms: int = 0
    outcome: Outcome | None = None
    #: Messages that were put in, and due times at which there was no room for one.
    fired: int = 0
    refused: int = 0

    @property
    def counted_bytes(self) -> int:
        said = self.said
        texts = sum(map(text_bytes, (said.name, said.queue, said.cron, said.zone)))
        return SCHEDULE_OVERHEAD_BYTES + texts + len(said.payload)


class Schedules:
    """All schedules, by name and by the time at which they are next."""

    __slots__ = ("_by_name", "_last_revision", "_names", "_next", "bytes")

    def __init__(self) -> None:
        #: In order of creation.
        self._by_name: dict[str, Scheduled] = {}
        self._names: SortedSet[str] = SortedSet()
        #: `(next_ms, name)` of those that have a next time.
        self._next: SortedSet[tuple[int, str]] = SortedSet()
        self._last_revision = 0
        #: What they count for against `SCHEDULES_BYTES_MAX`.
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._by_name)

    def get(self, name: str) -> Scheduled | None:
        return self._by_name.get(name)

    def new_revision(self) -> int:
        """A number that no schedule had before."""
        self._last_revision += 1
        return self._last_revision

    def put(self, schedule: Scheduled) -> None:
        """It takes the place of the one of its name."""
        name = schedule.said.name
        before = self._by_name.get(name)
        if before is None:
            self._names.add(name)
            self.bytes += schedule.counted_bytes
        else:
            if before.next_ms:
                self._next.remove((before.next_ms, name))
            if before.said is not schedule.said:
                # Else only its times have changed: most calls are of schedules that fire.
                self.bytes += schedule.counted_bytes - before.counted_bytes
        self._by_name[name] = schedule
        if schedule.next_ms:
            self._next.add((schedule.next_ms, name))

    def remove(self, name: str) -> bool:
        """Whether it was there."""
        schedule = self._by_name.pop(name, None)
        if schedule is None:
            return False
        self._names.remove(name)
        if schedule.next_ms:
            self._next.remove((schedule.next_ms, name))
        self.bytes -= schedule.counted_bytes
        return True

    def next_ms(self) -> int | None:
        """When the first of them is next; None where none is."""
        first = self._next.first()
        return None if first is None else first[0]

    def due(self, now_ms: int) -> Iterator[Scheduled]:
        """Those that are next by now, the first of them first. Nothing may be changed meanwhile."""
        for next_ms, name in self._next:
            if next_ms > now_ms:
                return
            yield self._by_name[name]

    def named(self, prefix: str, after: str) -> Iterator[Scheduled]:
        """By name, from behind `after`. Nothing may be changed meanwhile."""
        return (self._by_name[name] for name in self._names.begins_with(prefix, after))

    # Snapshots

    def records(self) -> Iterator[list[Any]]:
        """`["schedules", last revision]` and `["schedule", fields of Scheduled...]` for each, as they are at the time
        of the call. A group that never had one has no record."""
        if not self._last_revision:
            return iter(())
        return self._records(self._last_revision, list(self._by_name.values()))

    @staticmethod
    def _records(last_revision: int, schedules: list[Scheduled]) -> Iterator[list[Any]]:
        yield ["schedules", last_revision]
        for each in schedules:
            said, *fields = astuple(each)
            yield ["schedule", astuple(said), *fields]

    def reinstate(self, record: list[Any]) -> None:
        """Take back what `records` gave."""
        match record:
            case ["schedules", last_revision]:
                self._last_revision = last_revision
            case ["schedule", said, *fields]:
                self.put(Scheduled(Schedule(*said), *fields))
