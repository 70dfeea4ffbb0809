"""Implements replicated limits, such as the maximum number of queues. They are changed through the Raft log.

A state machine uses limits to reject requests and evict data. All replicas must use the same value at the same log
index, so a limit cannot be a setting of a node. The rules are:

- A service declares its limits as `Limit` objects in its `limits.py`, and passes them to its state machine.
- `Limit.default` must never change, because the log does not record it and all replicas must agree on it. A release
  that wants a different default needs a new limit.
- A name is never reused. A limit stays declared even if the code no longer uses it.
- `ReplicatedMachine` applies the command `SetLimits` for every group. Snapshots contain the values that were set.
- Lowering a limit below the current usage removes nothing; only new items are rejected. There are two exceptions:
  cached values and the responses stored for idempotency keys are evicted as usual if they exceed their limit.

A limit in bytes counts the memory use of an item: its strings (`text_bytes`), its payload, and a constant overhead
for objects and tables. The overheads were measured, and like the defaults they must never change.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from .command import Command, CommandResult, Description
from .room import Absent, Room

#: What happens at a limit. "forgets" loses something that users expect to stay. "evicts" is normal operation.
WhenFull = Literal["rejects", "forgets", "evicts"]


@dataclass(frozen=True, slots=True)
class Limit:
    name: str
    #: The value until the limit is set. It must never change.
    default: int
    #: The allowed range, inclusive.
    least: int
    most: int
    #: A one-sentence description for users.
    what: str
    when_full: WhenFull = "rejects"
    #: The log version that introduced the limit. An older node would stop at an entry that sets it.
    since: int = 0
    #: An older limit that this one was split from. If only the older limit is set, its value replaces `default`.
    split_from: str = ""
    #: A newer limit. From the log version of that limit on, its value replaces `default`.
    successor: str = ""
    #: A later log version from which `successor` applies. The unset limit then has no effect of its own.
    retired_since: int = 0


class SetLimitsResult(CommandResult, total=False):
    #: The limits that are in force now.
    limits: dict[str, int]


class SetLimits(Command[SetLimitsResult], frozen=True):
    """Changes limits of the group. Each item is `(name, value)`; the value None restores the default."""

    OP = "set_limits"
    # Only the role `admin` may read the limits.
    DESCRIPTION = Description("admin.set_limits")
    SINCE = 1
    limits: tuple[tuple[str, int | None], ...]


class Limits:
    """The limits of one group's state machine."""

    __slots__ = ("_set", "absent", "declared", "in_force", "room", "short_node")

    def __init__(self, declared: Iterable[Limit]) -> None:
        #: The declarations by name, in the order in which the documentation lists them.
        self.declared: dict[str, Limit] = {}
        #: The current values by name. The dict is updated in place, so a state machine may keep a reference to it.
        #: The values do not depend on the log version, so use `value` for a limit with a `successor`.
        self.in_force: dict[str, int] = {}
        #: The values that were set explicitly. Replicated.
        self._set: dict[str, int] = {}
        #: None unless memory or disk space is scarce. Replicated.
        self.room: Room | None = None
        #: The other fields of the last `SetRoom`. Replicated, but only the nodes read them, not the state machines.
        self.short_node = ""
        self.absent: tuple[Absent, ...] = ()
        self.declare(declared)

    def declare(self, limits: Iterable[Limit]) -> None:
        """Adds limits. Call this before the first entry is applied."""
        for limit in limits:
            assert limit.name not in self.declared, f"the limit {limit.name} is declared twice"
            assert limit.least <= limit.default <= limit.most, limit
            self.declared[limit.name] = limit
            self.in_force[limit.name] = limit.default

    def set(self, changes: Iterable[tuple[str, int | None]]) -> dict[str, int]:
        """Changes limits and returns their new values. The allowed range is checked before the proposal, not here.
        Releases may allow different ranges, so a check here could make the replicas diverge.

        Raises:
            KeyError: this release does not know one of the names. Nothing was changed.
        """
        known = [(self.declared[name], value) for name, value in changes]
        for limit, value in known:
            if value is None:
                self._set.pop(limit.name, None)
            else:
                self._set[limit.name] = value
        for limit in self.declared.values():
            self.in_force[limit.name] = self._set.get(limit.name, self._set.get(limit.split_from, limit.default))
        return {limit.name: self.in_force[limit.name] for limit, _ in known}

    def is_set(self, name: str) -> bool:
        """Returns True if the limit was set explicitly, even if to its default value."""
        return name in self._set

    def value(self, name: str, version: int) -> int:
        """Returns the value of a limit in a log version."""
        return self.in_force[self.followed(name, version) or name]

    def followed(self, name: str, version: int) -> str | None:
        """Returns the name of the limit from which an unset limit has its value, or None."""
        limit = self.declared[name]
        if name in self._set:
            return None
        if self._successor(limit, version) is not None:
            return limit.successor
        return limit.split_from if limit.split_from in self._set else None

    def _successor(self, limit: Limit, version: int) -> Limit | None:
        successor = self.declared.get(limit.successor)
        return successor if successor is not None and max(successor.since, limit.retired_since) <= version else None

    def _default(self, limit: Limit, version: int) -> int:
        """Returns the value that the limit would have if it were not set."""
        if (successor := self._successor(limit, version)) is not None:
            # A successor that was split from this limit would lose its value together with it.
            is_split = successor.split_from == limit.name
            return self._set.get(successor.name, successor.default) if is_split else self.in_force[successor.name]
        return self._set.get(limit.split_from, limit.default)

    def raise_to_fit(self, used: Mapping[str, int]) -> None:
        """Sets each exceeded limit to twice its current usage, so that no existing data is evicted."""
        self.set((name, 2 * value) for name, value in used.items() if value > self.in_force[name])

    def described(self, used: Mapping[str, int], version: int) -> dict[str, dict[str, Any]]:
        """Returns the declaration, value and usage of each limit of a log version. An unknown usage is None."""
        return {
            name: {
                "value": self.value(name, version),
                "default": self._default(limit, version),
                "follows": self.followed(name, version),
                "least": limit.least,
                "most": limit.most,
                "used": used.get(name),
                "what": limit.what,
                "when_full": limit.when_full,
            }
            for name, limit in self.declared.items()
            if limit.since <= version
        }

    # Snapshots

    def row(self) -> list[list[Any]]:
        """Returns the snapshot record: `[name, value]` for each limit that was set, sorted by name."""
        return [[name, self._set[name]] for name in sorted(self._set)]

    def restore(self, row: Iterable[list[Any]]) -> None:
        """Restores the values from a result of `row()`. Raises `ValueError` for a limit that this release lacks."""
        try:
            self.set((name, number) for name, number in row)
        except KeyError as error:
            raise ValueError(f"the snapshot contains a limit that this release does not know: {error}") from error


def text_bytes(text: str) -> int:
    """Returns an upper bound for the memory of a string's characters. One non-ASCII character can make every
    character take four bytes. `sys.getsizeof` is unsuitable, because replicas may run different Python versions."""
    return len(text) if text.isascii() else 4 * len(text)
