"""What the locks answer. Times are seconds from now, 0 where they have passed."""

from typing import Any, Literal

from msgspec import UNSET, Struct, UnsetType

from mufakat_server.services.api.answers import Answer, NotDone

ModeName = Literal["exclusive", "shared"]


class Holder(Struct):
    owner: str
    mode: ModeName
    #: Through which it asked.
    node: str
    token: int
    #: None: held until released.
    expires_in_s: float | None
    #: Where it was asked for with slots: how many the lock has, and how many of them these are.
    slots: int | UnsetType = UNSET
    take: int | UnsetType = UNSET


class CurrentHolder(Struct):
    owner: str
    mode: ModeName
    node: str


class Granted(Answer, kw_only=True):
    """`token` rises with every grant; `expires_in_s` is null where the lock is held until released."""

    token: int
    mode: ModeName
    expires_in_s: float | None


class NotGranted(NotDone, kw_only=True):
    """Held by others: `locked`; waited in vain: `timeout`. The holder with the lowest token is `current`. Released
    with `done` for that period: `done`. A granted request that is sent again once its lock has ended: `not_held`."""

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
    """One row for each lock, in the order of the request. Each is renewed and released by itself."""

    locks: list[GrantedLock]


class NoneGranted(NotGranted, kw_only=True):
    """As of one lock: `key` is the first that was in the way."""

    reason: Literal["locked", "timeout", "not_held"]
    key: str | UnsetType = UNSET


class Released(Answer, kw_only=True):
    """It is free, or the next in line has it."""


class Free(NotDone, kw_only=True):
    """Nobody holds it, or not the owner that was named."""

    reason: Literal["not_held"]


class NotHeld(NotDone, kw_only=True):
    """The owner does not hold it, or not by that token."""

    reason: Literal["not_held"]
    token: int | UnsetType = UNSET


class NotValid(NotDone, kw_only=True):
    """The hold of that token has ended, or never was, and nobody has taken over."""

    reason: Literal["not_held"]
    valid: bool


class ForceReleased(Answer, kw_only=True):
    """`released` shows up to 16 of the holds."""

    released: list[Holder]
    released_count: int


class Valid(Answer, kw_only=True):
    """The hold that the token names."""

    valid: bool
    key: str
    owner: str
    mode: ModeName
    node: str
    token: int
    expires_in_s: float | None
    slots: int | UnsetType = UNSET
    take: int | UnsetType = UNSET


class Waiter(Struct):
    owner: str
    mode: ModeName
    node: str
    deadline_in_s: float
    #: As of a holder.
    slots: int | UnsetType = UNSET
    take: int | UnsetType = UNSET


class Status(Answer, kw_only=True):
    """Holders, lowest token first, and waiters in the order of the line, up to 1,000 of each. `done_period` is the
    period of the last release with `done`, if there was one."""

    key: str
    held: bool
    mode: ModeName | None
    holders: list[Holder]
    holder_count: int
    waiters: list[Waiter]
    queue_length: int
    done_period: str | UnsetType = UNSET


class ListedLock(Struct):
    key: str
    mode: ModeName
    holders: list[Holder]
    holder_count: int
    queue_length: int


class Totals(Struct):
    """Of all locks."""

    locks: int
    #: Owners in all lines.
    waiting: int


class Listed(Answer, kw_only=True):
    """Held locks; `next` is the `after` of the next page, null at the end."""

    locks: list[ListedLock]
    next: str | None
    totals: Totals | UnsetType = UNSET


class Node(Struct):
    kind: Literal["lock", "owner"]
    name: str
    #: Of a lock, also those that are not shown.
    holder_count: int | UnsetType = UNSET
    queue_length: int | UnsetType = UNSET


class Edge(Struct):
    owner: str
    key: str
    relation: Literal["holds", "waits"]
    mode: ModeName
    #: Of a hold.
    token: int | UnsetType = UNSET
    expires_in_s: float | UnsetType | None = UNSET
    #: Of a place in line, the first is 1.
    place: int | UnsetType = UNSET
    deadline_in_s: float | UnsetType = UNSET
    #: As of a holder.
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
    #: Up to 16 steps of the `cycle_length`.
    cycle: list[Step]
    cycle_length: int


class Graph(Answer, kw_only=True):
    """Locks and owners, and who `holds` or `waits` for what, of each lock the first 16 who hold it and in its line.
    `left_out`: more is connected with what is shown. `next` is the `after` of the next page, null at the end.
    `deadlocks` are the last 100 requests that were refused so, newest first."""

    nodes: list[Node]
    edges: list[Edge]
    left_out: bool
    next: str | None
    deadlocks: list[Deadlock]


#: Fields of the machine's answers that hold cluster time, and what a client sees in their place.
_SECONDS_NAMES = {"expires_ms": "expires_in_s", "deadline_ms": "deadline_in_s"}


def in_seconds(answer: dict[str, Any], now_ms: int) -> dict[str, Any]:
    """A copy of a machine's answer in which every cluster time has become seconds from now."""
    worded = {}
    for name, value in answer.items():
        if name in _SECONDS_NAMES:
            worded[_SECONDS_NAMES[name]] = None if value is None else max(0, value - now_ms) / 1000
        elif type(value) is list:
            worded[name] = [in_seconds(item, now_ms) for item in value]
        else:
            worded[name] = value
    return worded
