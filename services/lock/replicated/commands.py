"""Defines the commands of the lock state machine, by the rules of `Command`.

A hold is one grant of a key to an owner. Durations are in milliseconds of the Raft group's clock. The API has already
validated all names.
"""

from typing import ClassVar

from mufakat_server.services.base.replicated.command import Command, CommandResult, Description
from mufakat_server.services.base.replicated.subjects import public

from .results import (
    AcquireResult,
    CancelWaitResult,
    CancelWaitsResult,
    DropWaitersResult,
    ForceReleaseResult,
    RenewManyResult,
    RenewResult,
)


class Acquire(Command[AcquireResult], frozen=True):
    """Acquires `key` for `owner`. If the lock is in use and `wait_ms` is positive, the request waits."""

    OP = "acquire"
    DESCRIPTION = Description("lock.acquire", "key")
    FIELDS_SINCE: ClassVar = {"period": 7, "slots": 7, "take": 7, "value": 12}

    key: str
    owner: str
    #: False requests the shared mode.
    exclusive: bool = True
    #: The hold expires this long after the grant. None: the lock is held until it is released.
    ttl_ms: int | None = None
    #: Maximum time in the wait list. 0: the request fails at once if the lock is in use.
    wait_ms: int = 0
    #: Unique request id, used in the event that reports the outcome. "" if `wait_ms` is 0.
    waiter: str = ""
    #: The node that received the request, and its boot id, which changes with each restart.
    node: str = ""
    boot: str = ""
    #: Optional label, such as a date, for a job that must run only once per period. After a `Release` with `done`,
    #: the lock is not granted again for the same label.
    period: str = ""
    #: Makes the lock a semaphore with this many slots. 0: a normal lock. Never combined with `exclusive`.
    slots: int = 0
    #: The number of slots to acquire.
    take: int = 1
    #: Text that the hold shows to other clients, such as an address. It replaces that of the owner's earlier request.
    value: str = ""

    @property
    def keys(self) -> tuple[str, ...]:
        return (self.key,)


class AcquireMany(Command[AcquireResult], frozen=True):
    """Acquires several locks atomically for `owner`. A request that waits joins the wait lists of all its locks.
    The other fields are as in `Acquire`."""

    OP = "acquire_many"
    DESCRIPTION = Description("lock.acquire_many", "locks")
    SINCE = 7

    #: `(key, exclusive)` pairs with distinct keys.
    locks: tuple[tuple[str, bool], ...]
    owner: str
    ttl_ms: int | None = None
    wait_ms: int = 0
    waiter: str = ""
    node: str = ""
    boot: str = ""

    @property
    def key(self) -> str:
        """The first key, which is used to look up the request."""
        return self.locks[0][0]

    @property
    def keys(self) -> tuple[str, ...]:
        return tuple(key for key, _ in self.locks)

    @property
    def exclusive(self) -> bool:
        return self.locks[0][1]


class Release(Command[CommandResult], frozen=True):
    """Releases the lock `key` of `owner`. If `token` is given, it must be the fencing token of the hold. With `done`,
    the lock is not granted again for the `period` that it was acquired with."""

    OP = "release"
    DESCRIPTION = Description("lock.release", "key")
    FIELDS_SINCE: ClassVar = {"token": 1, "done": 7}

    key: str
    owner: str
    token: int | None = None
    done: bool = False


class Renew(Command[RenewResult], frozen=True):
    """Makes the hold of `owner` on `key` expire `ttl_ms` from now. With `token`, the hold must have that token."""

    OP = "renew"
    DESCRIPTION = Description("lock.renew", "key")
    FIELDS_SINCE: ClassVar = {"token": 1}

    key: str
    owner: str
    ttl_ms: int
    token: int | None = None


class RenewMany(Command[RenewManyResult], frozen=True):
    """Makes each of `holds` that has not ended expire `ttl_ms` from now."""

    OP = "renew_many"
    DESCRIPTION = Description("lock.renew_many", "holds")
    SINCE = 17

    #: `(key, owner, token)` of each hold.
    holds: tuple[tuple[str, str, int], ...]
    ttl_ms: int


class ForceRelease(Command[ForceReleaseResult], frozen=True):
    """Removes the hold of `owner` on `key`, or all holds on `key` if `owner` is None."""

    OP = "force_release"
    DESCRIPTION = Description("lock.force_release", "key")
    FIELDS_SINCE: ClassVar = {"max_token": 22}

    key: str
    owner: str | None = None
    #: If not 0, the holds with a higher token stay. Tokens only grow, so those were granted after the caller looked.
    max_token: int = 0


class CancelWait(Command[CancelWaitResult], frozen=True):
    """Cancels the request with the id `waiter` after its client has disconnected. If the lock was granted in the
    meantime, it is released, unless another request of the same owner shares the hold. For an `AcquireMany`, `key` is
    any of its keys."""

    OP = "cancel_wait"
    DESCRIPTION = Description("lock.cancel_wait", "key")

    key: str
    owner: str
    waiter: str


class CancelWaits(Command[CancelWaitsResult], frozen=True):
    """Cancels several requests. Each item of `waits` is `(key, owner, waiter)`, as in `CancelWait`.

    With `keep_ms`, an owner that has no other request keeps its place in the wait list for that long.
    """

    OP = "cancel_waits"
    DESCRIPTION = Description("lock.cancel_wait", "waits")
    SINCE = 1
    FIELDS_SINCE: ClassVar = {"keep_ms": 12}

    waits: tuple[tuple[str, str, str], ...]
    keep_ms: int = 0


class DropWaiters(Command[DropWaitersResult], frozen=True):
    """Removes the waiting requests that came through `node`, after that node has restarted or become unreachable.
    One command removes at most 1,000 requests. If some remain, the field `more` of the result is true."""

    OP = "drop_waiters"
    DESCRIPTION = Description("lock.drop_waiters", "node", public)
    FIELDS_SINCE: ClassVar = {"keep_ms": 12}

    node: str
    #: The requests of this boot id stay. "" drops all requests of the node.
    boot_kept: str = ""
    #: As in `CancelWaits`.
    keep_ms: int = 0
