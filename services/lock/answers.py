"""Defines the responses of the lock operations. Times are in seconds from now; a time in the past is 0.

A hold is one grant of a lock to one owner. A lock with slots is a semaphore. A period is a label, such as a date.
Work that must run once per period acquires the lock with that label, and releases it with `done`.
"""

from collections.abc import Mapping
from typing import Literal, overload

from msgspec import UNSET, Struct, UnsetType

from mufakat_server.services.base.api.answers import Answer, NotDone
from mufakat_server.services.base.replicated.command import CommandResult

from .replicated.results import ModeName


class Holder(Struct):
    owner: str
    mode: ModeName
    #: The node that received the owner's request.
    node: str
    token: int
    #: The time until the hold expires. None if the lock has no ttl.
    expires_in_s: float | None
    #: Only for a lock with slots: the total number of slots, and the number that this holder has.
    slots: int | UnsetType = UNSET
    take: int | UnsetType = UNSET
    #: Only if the lock was acquired with a `value`.
    value: str | UnsetType = UNSET


class CurrentHolder(Struct):
    owner: str
    mode: ModeName
    node: str


class Granted(Answer, kw_only=True):
    """The owner holds the lock. The fencing `token` increases with every grant. `expires_in_s` is null if the lock
    is held until it is released."""

    token: int
    mode: ModeName
    expires_in_s: float | None


class NotGranted(NotDone, kw_only=True):
    """The lock was not granted. `reason` is `locked` (the lock is in use), `timeout` (the request waited too long),
    `done` (the work of the requested period is already done) or `not_held` (the request is a retry; it was granted
    before, but that hold has ended). `current` is the holder with the lowest fencing token."""

    reason: Literal["locked", "timeout", "not_held", "done"]
    current: CurrentHolder | UnsetType | None = UNSET
    holders: list[Holder] | UnsetType = UNSET
    holder_count: int | UnsetType = UNSET
    queue_length: int | UnsetType = UNSET
    token: int | UnsetType = UNSET


class GrantedLock(Struct):
    key: str
    token: int
    mode: ModeName
    expires_in_s: float | None


class GrantedAll(Answer, kw_only=True):
    """All locks were granted. `locks` has the order of the request. Release each lock separately."""

    locks: list[GrantedLock]


class RenewedAll(Answer, kw_only=True):
    """All locks were renewed."""

    renewed: list[bool]


class NotAllRenewed(NotDone, kw_only=True):
    """Some holds have ended, and the others were renewed. `renewed` has the order of the request."""

    reason: Literal["not_held"]
    renewed: list[bool]


class NoneGranted(NotGranted, kw_only=True):
    """No lock was granted. `key` is the first lock that blocked the request, and the other fields describe that
    lock."""

    reason: Literal["locked", "timeout", "not_held"]
    key: str | UnsetType = UNSET


class Released(Answer, kw_only=True):
    """The hold was released. The lock is now free, or other owners hold it."""


class Free(NotDone, kw_only=True):
    """The lock is not held, or the given owner does not hold it."""

    reason: Literal["not_held"]


class HoldersChanged(NotDone, kw_only=True):
    """The holds up to `max_token` have ended, and the lock has later ones. Nothing was released."""

    reason: Literal["changed"]


class NotHeld(NotDone, kw_only=True):
    """The owner does not hold the lock, or holds it with a different token."""

    reason: Literal["not_held"]
    token: int | UnsetType = UNSET


class NotValid(NotDone, kw_only=True):
    """The hold with this token has ended or never existed, and the lock has no newer holder."""

    reason: Literal["not_held"]
    valid: bool


class ForceReleased(Answer, kw_only=True):
    """The lock was released. `released` lists up to 16 of the removed holders."""

    released: list[Holder]
    released_count: int


class Valid(Answer, kw_only=True):
    """The token is valid. The fields describe its hold."""

    valid: bool
    key: str
    owner: str
    mode: ModeName
    node: str
    token: int
    expires_in_s: float | None
    slots: int | UnsetType = UNSET
    take: int | UnsetType = UNSET
    value: str | UnsetType = UNSET


class WatchedHolder(Struct):
    owner: str
    mode: str
    token: int
    #: Empty if the lock was acquired without a `value`.
    value: str


class Holders(Struct, kw_only=True):
    """The holders of a lock: up to 1,000, lowest token first. The list is empty if the lock is free."""

    key: str
    holders: list[WatchedHolder]
    holder_count: int


class Waiter(Struct):
    owner: str
    mode: ModeName
    node: str
    deadline_in_s: float
    #: The same meaning as in `Holder`.
    slots: int | UnsetType = UNSET
    take: int | UnsetType = UNSET


class Status(Answer, kw_only=True):
    """The state of one lock: up to 1,000 holders (lowest token first) and up to 1,000 waiters (in wait list order).
    `done_period` is the period of the last release with `done`, if there was one. A lock is free only if it has no
    waiters either. `highest_token` is that of the newest holder, or null."""

    key: str
    held: bool
    highest_token: int | None
    mode: ModeName | None
    holders: list[Holder]
    holder_count: int
    waiters: list[Waiter]
    queue_length: int
    done_period: str | UnsetType = UNSET


class ListedLock(Struct):
    key: str
    #: None if the lock has waiters but no holder.
    mode: ModeName | None
    holders: list[Holder]
    holder_count: int
    queue_length: int


class Totals(Struct):
    """Counts for all locks, regardless of filters."""

    locks: int
    #: The number of waiters in all wait lists.
    waiting: int


class Listed(Answer, kw_only=True):
    """One page of held locks. Pass `next` as `after` to get the next page. `next` is null on the last page."""

    locks: list[ListedLock]
    next: str | None
    totals: Totals | UnsetType = UNSET


class Node(Struct):
    kind: Literal["lock", "owner"]
    name: str
    #: Only for a lock. The counts include the holders and waiters that the graph omits.
    holder_count: int | UnsetType = UNSET
    queue_length: int | UnsetType = UNSET


class Edge(Struct):
    owner: str
    key: str
    relation: Literal["holds", "waits"]
    mode: ModeName
    #: Only for the relation `holds`.
    token: int | UnsetType = UNSET
    expires_in_s: float | UnsetType | None = UNSET
    #: Only for the relation `waits`: the position in the wait list, starting at 1.
    place: int | UnsetType = UNSET
    deadline_in_s: float | UnsetType = UNSET
    #: The same meaning as in `Holder`.
    slots: int | UnsetType = UNSET
    take: int | UnsetType = UNSET


class Step(Struct):
    owner: str
    waits_for_key: str
    held_by: str


class Deadlock(Struct):
    ago_s: float
    owner: str
    key: str
    #: The first 16 steps of the cycle. `cycle_length` counts all steps.
    cycle: list[Step]
    cycle_length: int


class Graph(Answer, kw_only=True):
    """The wait-for graph. Nodes are locks and owners. An edge means that an owner `holds` or `waits` for a lock;
    each lock shows its first 16 holders and its first 16 waiters. `left_out` is true if a size limit cut off
    related locks or owners. Pass `next` as `after` to get the next page; it is null on the last page. `deadlocks`
    lists the last 100 requests that were rejected as deadlocks, newest first."""

    nodes: list[Node]
    edges: list[Edge]
    left_out: bool
    next: str | None
    deadlocks: list[Deadlock]


#: The state machine reports absolute times on the Raft group's clock (cluster time). Responses rename these fields.
_SECONDS_NAMES = {"expires_ms": "expires_in_s", "deadline_ms": "deadline_in_s"}


@overload
def in_seconds(result: CommandResult, now_ms: int) -> CommandResult: ...
@overload
def in_seconds(result: Mapping[str, object], now_ms: int) -> Mapping[str, object]: ...
def in_seconds(result: Mapping[str, object], now_ms: int) -> Mapping[str, object]:
    """Returns a copy of a result, or of one of its rows, in which each cluster time is converted to seconds from
    now. The copy is input for `msgspec.convert`, so its type declares only the fields that all results have."""
    converted: dict[str, object] = {}
    for name, value in result.items():
        if name in _SECONDS_NAMES:
            converted[_SECONDS_NAMES[name]] = max(0, value - now_ms) / 1000 if isinstance(value, int) else None
        elif type(value) is list:
            converted[name] = [in_seconds(item, now_ms) for item in value]
        else:
            converted[name] = value
    return converted
