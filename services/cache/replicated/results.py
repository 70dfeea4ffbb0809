"""Defines the results of the cache's commands. A command without a type here returns a plain `CommandResult`."""

from typing import Literal, TypedDict

from mufakat_server.services.base.replicated.command import CommandResult

from .collection import Collection
from .directory import State


class WriteResult(CommandResult, total=False):
    #: The new version of the written lines. In a rejection, it is the current version of `key`.
    version: int
    #: The state of the written lines at the writer's node.
    state: State
    #: The key that has caused a rejection.
    key: str
    #: The name and the value of the limit, if the reason is "quota".
    limit: str
    limit_value: int


def rejected[WriteResultT: WriteResult](result: WriteResultT, rejection: WriteResult) -> WriteResultT:
    """Copies a rejection that all writes share into `result`, which has the more specific type of one command."""
    shared: WriteResult = result
    shared.update(rejection)
    return result


class IncrResult(WriteResult, total=False):
    #: The new number, or the unchanged number if the reason is "out_of_range".
    value: int


class DeleteResult(WriteResult, total=False):
    deleted: bool


class ConditionalWriteResult(WriteResult, total=False):
    """The result for a repeated `sender` and `number` has neither `state` nor `found`."""

    #: For each change, whether its key existed before the write.
    found: list[bool]
    #: The cluster time of the entry. Only a write with a `sender` has it.
    time_ms: int


class ReadResult(TypedDict, total=False):
    """What a fill has read from one key. A missing key has no `version` and no `source`, and its `val` is None."""

    hit: bool
    val: bytes | Collection | None
    state: State
    version: int
    source: Literal["fill"]


class FillResult(CommandResult, ReadResult, total=False):
    """Only a rejection has the field `ok`."""

    #: The token of the fill lease, if the caller has got the lease.
    lease: int
    #: True if another caller has the lease.
    filling: bool
    #: The cluster time at which the lease expires.
    lease_expires_ms: int
    #: The name and the value of the limit, if the reason is "quota".
    limit: str
    limit_value: int
    #: Only `FillCoordinator` adds these two: the token of the key's current lease, and whether the lease that the
    #: caller has waited for has expired.
    fill: int
    expired: bool


class FillManyResult(CommandResult, total=False):
    items: dict[str, ReadResult]


class InvalidateResult(CommandResult, total=False):
    #: The number of lines that had the tag.
    invalidated: int


class BarrierResult(CommandResult, total=False):
    time_ms: int


class SetEvictionResult(CommandResult, total=False):
    #: The name of the policy that is in force after the command.
    policy: str
