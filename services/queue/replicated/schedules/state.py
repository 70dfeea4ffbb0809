"""Replicated state of the schedules: their definitions and their progress.

A schedule fires (enqueues a message) at each due time. A due time is *settled* once it was fired or skipped. A new
leader needs only this state: it continues after the last settled time.
"""

from collections.abc import Iterator
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import astuple, replace

from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.services.base.replicated.envelope import fingerprint
from mufakat_server.services.base.replicated.limits import text_bytes

from .commands import Schedule

#: Limits for the number and the total size of the schedules.
SCHEDULES_MAX = 100_000
SCHEDULES_BYTES_MAX = 128 << 20
#: Memory that a schedule needs in addition to its strings and its payload, as measured.
SCHEDULE_OVERHEAD_BYTES = 850
#: The additional memory of a declared schedule that remembers all the replaced definitions that it can.
DECLARATION_BYTES = 1_000

Outcome = Literal["fired", "missed", "refused", "skipped"]


def version_of(spec: Schedule) -> str:
    return fingerprint(spec).hex()


class Declaration(Struct, frozen=True):
    """The state of a declared schedule (`declarations`), in cluster time. Snapshots store it in this order."""

    #: The last declaration of the stored definition.
    at_ms: int
    #: The time after which the next report counts, and the running time of the workers that was counted so far.
    counted_ms: int
    undeclared_ms: int = 0
    #: The versions of the definitions that workers have replaced. Older workers may still declare them.
    replaced: tuple[str, ...] = ()


class Scheduled(Struct, frozen=True):
    """The state of one schedule. Snapshots store the fields in this order, so add new fields at the end."""

    #: The definition of the schedule.
    said: Schedule
    #: Identifies this version of the schedule. A revision is never reused.
    revision: int
    #: All due times up to this time are settled.
    settled_ms: int
    #: The time at which the leader next checks the schedule. 0 means never.
    next_ms: int
    #: The last due time and its outcome. They are 0 and None before the first due time.
    last_ms: int = 0
    outcome: Outcome | None = None
    #: `fired` counts the enqueued messages. `refused` counts the due times at which the queue was full.
    fired: int = 0
    refused: int = 0
    #: Number of due times at which the `dedup_id` was still reserved.
    skipped: int = 0
    #: A paused schedule has a `next_ms` of 0.
    is_paused: bool = False
    #: None unless `said.declared` is true.
    declaration: Declaration | None = None

    @property
    def version(self) -> str:
        """Identifies the definition. Unlike `revision`, it does not change with a firing."""
        return version_of(self.said)

    @property
    def counted_bytes(self) -> int:
        said = self.said
        texts = sum(map(text_bytes, (said.name, said.queue, said.cron, said.zone, said.group, said.dedup_id)))
        return SCHEDULE_OVERHEAD_BYTES + said.declared * DECLARATION_BYTES + texts + len(said.payload)


class Schedules:
    __slots__ = ("_by_name", "_declared", "_last_revision", "_names", "_next", "bytes")

    def __init__(self) -> None:
        #: In order of creation.
        self._by_name: dict[str, Scheduled] = {}
        self._names: SortedSet[str] = SortedSet()
        #: The names of the declared schedules.
        self._declared: SortedSet[str] = SortedSet()
        #: `(next_ms, name)` of the schedules, except those with a `next_ms` of 0.
        self._next: SortedSet[tuple[int, str]] = SortedSet()
        self._last_revision = 0
        #: The size that counts towards `SCHEDULES_BYTES_MAX`.
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._by_name)

    def get(self, name: str) -> Scheduled | None:
        return self._by_name.get(name)

    def new_revision(self) -> int:
        self._last_revision += 1
        return self._last_revision

    def put(self, schedule: Scheduled) -> None:
        name = schedule.said.name
        before = self._by_name.get(name)
        if before is None:
            self._names.add(name)
            self.bytes += schedule.counted_bytes
        else:
            if before.next_ms:
                self._next.remove((before.next_ms, name))
            if before.said is not schedule.said:
                # Only a new definition changes the size. Most calls just record that the schedule has fired.
                self.bytes += schedule.counted_bytes - before.counted_bytes
        was_declared = before is not None and before.said.declared
        if schedule.said.declared != was_declared:
            (self._declared.remove if was_declared else self._declared.add)(name)
        self._by_name[name] = schedule
        if schedule.next_ms:
            self._next.add((schedule.next_ms, name))

    def remove(self, name: str) -> bool:
        """Removes a schedule. Returns False if it did not exist."""
        schedule = self._by_name.pop(name, None)
        if schedule is None:
            return False
        self._names.remove(name)
        if schedule.said.declared:
            self._declared.remove(name)
        if schedule.next_ms:
            self._next.remove((schedule.next_ms, name))
        self.bytes -= schedule.counted_bytes
        return True

    def next_ms(self) -> int | None:
        """Returns the earliest `next_ms` of all schedules, or None."""
        first = self._next.first()
        return None if first is None else first[0]

    def due(self, now_ms: int) -> Iterator[Scheduled]:
        """Yields the schedules that are due at `now_ms`, earliest first. Change no schedule while iterating."""
        for next_ms, name in self._next:
            if next_ms > now_ms:
                return
            yield self._by_name[name]

    def named(self, prefix: str, after: str) -> Iterator[Scheduled]:
        """Yields the schedules whose name starts with `prefix` and sorts after `after`, in name order. Do not
        change any schedule during the iteration."""
        return (self._by_name[name] for name in self._names.begins_with(prefix, after))

    def declared_names(self, prefix: str) -> list[str]:
        return [*self._declared.begins_with(prefix)]

    def records(self) -> Iterator[list[Any]]:
        """Returns the snapshot records: `["schedules", last revision]`, then one `["schedule", ...]` per schedule."""
        if not self._last_revision:
            return iter(())
        return self._records(self._last_revision, list(self._by_name.values()))

    @staticmethod
    def _records(last_revision: int, schedules: list[Scheduled]) -> Iterator[list[Any]]:
        yield ["schedules", last_revision]
        for each in schedules:
            said, *fields, is_paused, declaration = astuple(each)
            # Nodes with an older log version cannot read the later fields, so omit those that are unused.
            if is_paused or declaration:
                yield ["schedule", astuple(said), *fields, is_paused, declaration and astuple(declaration)]
            elif said.until_started:
                yield ["schedule", astuple(said)[:-1], *fields]
            elif said.group or said.dedup_id or each.skipped:
                yield ["schedule", astuple(said)[:-2], *fields]
            else:
                yield ["schedule", astuple(said)[:-4], *fields[:-1]]

    def restore(self, record: list[Any]) -> None:
        match record:
            case ["schedules", last_revision]:
                self._last_revision = last_revision
            case ["schedule", said, *fields, [*times, replaced]]:
                declaration = replace(Declaration(*times), replaced=tuple(replaced))
                self.put(replace(Scheduled(Schedule(*said), *fields), declaration=declaration))
            case ["schedule", said, *fields]:
                self.put(Scheduled(Schedule(*said), *fields))
