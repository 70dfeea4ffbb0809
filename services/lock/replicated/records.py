"""What the lock machine remembers: holds, waiters, and the lock that ties those of one key together.

`Hold` and `Waiter` are immutable and make up the whole replicated state; a change replaces the record. That is
what makes a snapshot cheap: a shallow copy of two tables is a point-in-time copy. (`gc=False`: they refer to nothing
that refers back, and a million of them would make each garbage collection long.) `Lock` is a mutable index
over them, rebuilt on restore. The order of the fields is the order in a snapshot: new ones go to the end with
a default.
"""

from collections import OrderedDict
from collections.abc import Sequence
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from mufakat_server.services.lock.replicated.commands import Acquire

#: What the modes are called, by whether they are exclusive.
MODES = {True: "exclusive", False: "shared"}


class Hold(Struct, frozen=True, gc=False):
    """One owner's grant of one key."""

    #: Fencing token: unique per grant, above every token given before it, whatever the key.
    token: int
    key: str
    owner: str
    exclusive: bool
    #: Node through which the owner asked.
    node: str
    #: Cluster time at which the hold ends, milliseconds; None: held until released.
    expires_ms: int | None
    #: Id of the place in line that was granted, as long as only its own requests know of the hold; else "".
    waiter: str = ""
    #: Ids of these requests, but for those whose clients have gone. The hold goes with the last.
    unheard: tuple[str, ...] = ()
    #: What the work is done for; "" where the lock alone was asked for.
    period: str = ""
    #: How many the lock has, and how many of them this is; 0 and 1 where it was asked for without.
    slots: int = 0
    take: int = 1

    def has_ended(self, time_ms: int) -> bool:
        """Whether it has ended by that time, swept or not."""
        return self.expires_ms is not None and self.expires_ms <= time_ms


class Listener(NamedTuple):
    """One request that waits in a place; an owner that asks again while it waits joins its own place."""

    #: Id under which the decision is announced.
    id: str
    exclusive: bool
    #: Cluster time from which on it must not be granted any more, milliseconds.
    deadline_ms: int
    #: Node that the request waits at, and that node's boot id.
    node: str
    boot: str


class Waiter(Struct, frozen=True, gc=False):
    """One owner's place in the line for one key. It stands as long as a request waits in it."""

    #: That of its first request.
    id: str
    key: str
    owner: str
    #: Whether one of its requests wants the exclusive mode: all are then granted it.
    exclusive: bool
    #: Counted from the grant, not from the request.
    ttl_ms: int | None
    #: When the first of its requests has to be told, cluster time in milliseconds.
    deadline_ms: int
    #: Of its newest request.
    node: str
    boot: str
    #: Rises along every line and along `LockTables.waiters`. It is the log index of the first request, or a higher
    #: number after a request has passed others (`passing`).
    arrived_index: int
    #: Its requests, first come first; never none.
    listeners: tuple[Listener, ...] = ()
    #: Those of all its requests; see `Hold`.
    period: str = ""
    slots: int = 0
    take: int = 1
    #: The locks that it is to be granted with `key` in one moment, `(key, exclusive)` each. It stands in all their
    #: lines from one entry on, so two such places never wait for each other.
    also: tuple[tuple[str, bool], ...] = ()

    @property
    def wanted(self) -> tuple[tuple[str, bool], ...]:
        """All locks that it waits for, `(key, exclusive)` each."""
        return ((self.key, self.exclusive), *self.also)

    @property
    def keys(self) -> tuple[str, ...]:
        return tuple(key for key, _ in self.wanted)

    def places(self) -> "list[Waiter]":
        """Itself as it stands in each of its lines."""
        return [self, *(replace(self, key=key, exclusive=exclusive) for key, exclusive in self.also)]

    def at(self, time_ms: int) -> "Waiter | None":
        """The place without the requests whose time is over by then; None where none is left."""
        if self.deadline_ms > time_ms:
            return self
        left = tuple(listener for listener in self.listeners if listener.deadline_ms > time_ms)
        return self.with_listeners(left) if left else None

    def with_listeners(self, listeners: tuple[Listener, ...]) -> "Waiter":
        """The same place with other requests in it."""
        return replace(
            self,
            exclusive=self.exclusive if self.also else any(listener.exclusive for listener in listeners),
            deadline_ms=min(listener.deadline_ms for listener in listeners),
            node=listeners[-1].node,
            boot=listeners[-1].boot,
            listeners=listeners,
        )


class Lock(Struct, eq=False):
    """One key that is held, or kept for who stands first in its line and waits for others besides: then `first` is
    None between two steps of the machine."""

    #: The holder with the lowest token.
    first: Hold | None = None
    #: Further shared holders by owner, in the order of their tokens; None where there are none, as in most.
    more: dict[str, Hold] | None = None
    #: Requests in line by waiter id, first come first. An `OrderedDict` finds its first item at once, however many
    #: have left before it.
    queue: OrderedDict[str, Waiter] | None = None
    #: How many slots the holders have together.
    taken: int = 0

    def admits(self, asked: Acquire | Waiter) -> bool:
        """Whether no holder is in the way. All who hold a lock at one time have asked for it in one way: exclusively,
        shared, or with one number of slots."""
        first = self.first
        if first is None:
            return True
        if asked.exclusive or first.exclusive or asked.slots != first.slots:
            return False
        return not first.slots or self.taken + asked.take <= first.slots

    def hold_of(self, owner: str) -> Hold | None:
        if self.first is not None and self.first.owner == owner:
            return self.first
        return self.more.get(owner) if self.more else None

    def holds(self) -> list[Hold]:
        """All holders, lowest token first."""
        if self.first is None:
            return []
        return [self.first, *self.more.values()] if self.more else [self.first]

    def add(self, hold: Hold) -> None:
        self.taken += hold.take
        if self.first is None:
            self.first = hold
            return
        assert not hold.exclusive and not self.first.exclusive, "an exclusive hold tolerates no other"
        assert self.hold_of(hold.owner) is None, "an owner holds a key once"
        if self.more is None:
            self.more = {}
        self.more[hold.owner] = hold

    def replace(self, hold: Hold) -> None:
        """Put a newer record of the same grant in the old one's place."""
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
            del more[hold.owner]
        else:
            self.first = more.pop(next(iter(more)))
        if not more:
            self.more = None

    def remove_all(self, holds: Sequence[Hold]) -> None:
        """Remove several holds of this key."""
        if len(holds) < self.holder_count:
            for hold in holds:
                self.remove(hold)
        else:
            self.first, self.more, self.taken = None, None, 0

    @property
    def holder_count(self) -> int:
        return (self.first is not None) + (len(self.more) if self.more else 0)

    @property
    def queue_length(self) -> int:
        return len(self.queue) if self.queue else 0
