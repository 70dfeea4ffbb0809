"""Defines the records of the lock state machine: `Hold`, `Waiter`, and the `Lock` that groups them by key.

`Hold` and `Waiter` are replicated and immutable; a change replaces the record. This makes snapshots cheap, because
a shallow copy of their tables is a point-in-time copy. Snapshots store the fields in order, so add new fields at
the end, with a default. The records use `gc=False`: they are never part of a reference cycle, and a million tracked
objects would slow down each garbage collection. `Lock` is a mutable index, rebuilt when a snapshot is loaded.
"""

from collections import OrderedDict
from collections.abc import Sequence
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from mufakat_server.services.base.replicated.versions import MIXED_SLOTS_SINCE

from .commands import Acquire
from .results import ModeName

MODES: dict[bool, ModeName] = {True: "exclusive", False: "shared"}
#: The boot id of a `Listener` that is not a request. It only keeps its owner's place until its deadline.
AWAY = "away"


class Hold(Struct, frozen=True, gc=False):
    """One grant of one key to one owner."""

    #: The fencing token. It is higher than every earlier token of any key.
    token: int
    key: str
    owner: str
    exclusive: bool
    #: The node that received the owner's request.
    node: str
    #: The expiry in cluster time (the group's replicated clock). None: the lock is held until it is released.
    expires_ms: int | None
    #: The id of the first request that asked for this hold. It is "" whenever the next field, `unheard`, is empty.
    waiter: str = ""
    #: The ids of the requests that got this hold, but whose clients may not have received the response. If all these
    #: clients disconnect, nobody knows about the hold, so their nodes cancel the requests and the lock is released.
    #: This tracking ends (the tuple is emptied) if the owner uses the hold, e.g. renews it, or if the tuple is full.
    unheard: tuple[str, ...] = ()
    #: A label, such as a date, for work that must run only once. "" if the request had no period.
    period: str = ""
    #: For a semaphore: the limit for all holders, and the number of slots that this hold uses. Otherwise 0 and 1.
    slots: int = 0
    take: int = 1
    #: Text for other clients, such as the holder's address.
    value: str = ""

    def has_ended(self, time_ms: int) -> bool:
        return self.expires_ms is not None and self.expires_ms <= time_ms


class Listener(NamedTuple):
    """One waiting request. All requests of an owner for the same key share one `Waiter`."""

    #: The request id, used in the event that reports the outcome.
    id: str
    exclusive: bool
    #: From this cluster time on, the request must not be granted.
    deadline_ms: int
    #: The node at which the request waits, and its boot id, which changes with each restart.
    node: str
    boot: str


class Waiter(Struct, frozen=True, gc=False):
    """One owner's entry in the wait list of a key. It exists as long as it has at least one request."""

    #: The id of the first request.
    id: str
    key: str
    owner: str
    #: True if any of the requests is exclusive. All of them are then granted the exclusive mode.
    exclusive: bool
    #: The lifetime of the hold, counted from the grant and not from the request.
    ttl_ms: int | None
    #: The earliest deadline of the requests, in cluster time.
    deadline_ms: int
    #: The node and boot id of the newest request.
    node: str
    boot: str
    #: Orders the waiters, both within each wait list and across all keys. Normally it is the log index of the first
    #: request. Reordering waiters to avoid a deadlock gives them higher numbers.
    arrived_index: int
    #: The requests in order of arrival. Never empty.
    listeners: tuple[Listener, ...] = ()
    #: These three fields have the same meaning as in `Hold`. They are the values of the first request.
    period: str = ""
    slots: int = 0
    take: int = 1
    #: Further `(key, exclusive)` pairs that must be granted atomically with `key`. The waiter joins all their wait
    #: lists in one log entry, so two such waiters have the same order in every list.
    also: tuple[tuple[str, bool], ...] = ()
    #: The `value` of the future hold.
    value: str = ""

    @property
    def wanted(self) -> tuple[tuple[str, bool], ...]:
        """The `(key, exclusive)` pairs of all locks that the waiter needs."""
        return ((self.key, self.exclusive), *self.also)

    @property
    def keys(self) -> tuple[str, ...]:
        return tuple(key for key, _ in self.wanted)

    @property
    def is_away(self) -> bool:
        """True if the waiter has no request, and only keeps its place. It is not granted, and nobody passes it."""
        return self.boot == AWAY

    def per_key(self) -> list[Waiter]:
        """Returns one copy of this waiter for each of its locks, with the `key` and mode of that lock."""
        return [self, *(replace(self, key=key, exclusive=exclusive) for key, exclusive in self.also)]

    def at(self, time_ms: int) -> Waiter | None:
        """Returns the waiter without the requests that have timed out by `time_ms`, or None if no request is left."""
        if self.deadline_ms > time_ms:
            return self
        remaining = tuple(listener for listener in self.listeners if listener.deadline_ms > time_ms)
        return self.with_listeners(remaining) if remaining else None

    def with_listeners(self, listeners: tuple[Listener, ...]) -> Waiter:
        return replace(
            self,
            exclusive=self.exclusive if self.also else any(listener.exclusive for listener in listeners),
            deadline_ms=min(listener.deadline_ms for listener in listeners),
            node=listeners[-1].node,
            boot=listeners[-1].boot,
            listeners=listeners,
        )


class Lock(Struct, eq=False):
    """The holders and the wait list of one key. A lock can have waiters but no holder. This happens when the first
    waiter needs several locks at once and another of them is not free yet."""

    #: The holder with the lowest token.
    first: Hold | None = None
    #: Further shared holders by owner, in token order. Most locks have no further holders and use None.
    more: dict[str, Hold] | None = None
    #: The wait list, by waiter id. Unlike a dict, an `OrderedDict` finds its first item in constant time after many
    #: deletions.
    queue: OrderedDict[str, Waiter] | None = None
    #: The number of slots that the holders use together.
    taken: int = 0
    #: For a semaphore: the number of holders in `more`, by their value of `slots`. No count is zero.
    more_slots: dict[int, int] | None = None

    def admits(self, asked: Acquire | Waiter, version: int) -> bool:
        """Returns True if no holder blocks the request in this log version. All holders use the lock in the same way
        as the first: exclusive, shared, or as a semaphore."""
        first = self.first
        if first is None:
            return True
        if asked.exclusive or first.exclusive:
            return False
        if not asked.slots or not first.slots:
            return asked.slots == first.slots
        if asked.slots != first.slots and version < MIXED_SLOTS_SINCE:
            return False
        return self.taken + asked.take <= min(asked.slots, self.slots)

    @property
    def slots(self) -> int:
        """The lowest `slots` among the holders, or 0 if the lock is not held as a semaphore."""
        if self.first is None:
            return 0
        return min(self.first.slots, *self.more_slots) if self.more_slots else self.first.slots

    def hold_of(self, owner: str) -> Hold | None:
        if self.first is not None and self.first.owner == owner:
            return self.first
        return self.more.get(owner) if self.more else None

    def holds(self) -> list[Hold]:
        """Returns all holds, lowest token first."""
        if self.first is None:
            return []
        return [self.first, *self.more.values()] if self.more else [self.first]

    def add(self, hold: Hold) -> None:
        self.taken += hold.take
        if self.first is None:
            self.first = hold
            return
        assert not hold.exclusive and not self.first.exclusive, "an exclusive hold must be the only hold"
        assert self.hold_of(hold.owner) is None, "an owner holds a key once"
        if self.more is None:
            self.more = {}
        self.more[hold.owner] = hold
        if hold.slots:
            self._count_slots(hold.slots, 1)

    def replace(self, hold: Hold) -> None:
        """Replaces a hold with a newer record of the same grant."""
        more = self.more
        if more is not None and hold.owner in more:
            more[hold.owner] = hold
            return
        first = self.first
        assert first is not None and first.token == hold.token, "only a hold of this key is replaced"
        self.first = hold

    def remove(self, hold: Hold) -> None:
        self.taken -= hold.take
        first, more = self.first, self.more
        if more is None:
            assert first is not None and first.token == hold.token, "only a hold of this key is removed"
            self.first = None
            return
        if first is None or first.token != hold.token:
            left = more.pop(hold.owner)
        else:
            left = self.first = more.pop(next(iter(more)))
        if left.slots:
            self._count_slots(left.slots, -1)
        if not more:
            self.more = None

    def _count_slots(self, slots: int, by: int) -> None:
        counts = self.more_slots or {}
        counts[slots] = counts.get(slots, 0) + by
        if not counts[slots]:
            del counts[slots]
        self.more_slots = counts or None

    def remove_all(self, holds: Sequence[Hold]) -> None:
        if len(holds) < self.holder_count:
            for hold in holds:
                self.remove(hold)
        else:
            self.first, self.more, self.taken, self.more_slots = None, None, 0, None

    @property
    def holder_count(self) -> int:
        return (self.first is not None) + (len(self.more) if self.more else 0)

    @property
    def queue_length(self) -> int:
        return len(self.queue) if self.queue else 0
