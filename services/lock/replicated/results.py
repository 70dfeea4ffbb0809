"""Defines the results of the lock commands. The results of queries are in the modules `queries` and `graph_view`.

A *hold* is one grant of a key to an owner. `expires_ms` is in cluster time, and None if the hold has no ttl.
"""

from typing import Literal, NotRequired, TypedDict

from mufakat_server.services.base.replicated.command import CommandResult

ModeName = Literal["exclusive", "shared"]


class SlotFields(TypedDict, total=False):
    """Only for a semaphore: the total number of slots, and the number that a holder or a waiter takes."""

    slots: int
    take: int


class OwnerRow(TypedDict):
    owner: str
    mode: ModeName
    #: The node that received the owner's request.
    node: str


class HolderRow(OwnerRow, SlotFields):
    token: int
    expires_ms: int | None
    value: NotRequired[str]


class GrantRow(TypedDict):
    key: str
    token: int
    mode: ModeName
    expires_ms: int | None


class CycleRow(TypedDict):
    """One edge of a cycle in the wait-for graph. `held_by` holds the key, or is ahead in its wait list."""

    owner: str
    waits_for_key: str
    held_by: str


class RenewResult(CommandResult, total=False):
    #: Also in the rejection of a retry whose hold has ended.
    token: int
    mode: ModeName
    expires_ms: int | None


class RenewManyResult(CommandResult, total=False):
    #: For each hold of the command: False if it has ended.
    renewed: list[bool]


class AcquireResult(RenewResult, total=False):
    """The result of `Acquire` and `AcquireMany`, which share the wait lists. A granted `Acquire` has the fields of
    `RenewResult`. The result has no field `ok` while the request is `waiting`."""

    #: The holds of a granted `AcquireMany`, in the order of the request.
    locks: list[GrantRow]
    #: For the reasons `locked` and `timeout`: the state of the blocking lock. Only `AcquireMany` names its `key`.
    key: str
    current: OwnerRow | None
    holders: list[HolderRow]
    holder_count: int
    queue_length: int
    #: For the reasons `quota` and `overloaded`: the name and the value of the limit.
    limit: str
    limit_value: int
    #: For the reason `deadlock`: the first edges of the cycle, and the number of all its edges.
    cycle: list[CycleRow]
    cycle_length: int


class ForceReleaseResult(CommandResult, total=False):
    #: The first of the removed holds, and the number of all of them.
    released: list[HolderRow]
    released_count: int


class CancelWaitResult(CommandResult, total=False):
    #: "waiting" if a waiter has ended, "granted" if a hold has ended, and otherwise None.
    cancelled: Literal["waiting", "granted"] | None


class CancelWaitsResult(CommandResult, total=False):
    #: The number of cancellations that have ended a waiter or a hold.
    cancelled: int


class DropWaitersResult(CommandResult, total=False):
    #: The number of removed requests.
    dropped: int
    #: True if requests remain, so the command must be proposed again.
    more: bool


class StoredResult(AcquireResult, DropWaitersResult, total=False):
    """The result of any lock command, as stored for retries. It declares only the fields that a retry needs."""
