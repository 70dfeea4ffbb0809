"""What can be said to the lock machine: one struct per log entry.

`OP` and the order of the fields are on disk: an OP is never renamed or given a second meaning, and a new field
goes to the end with a default. Times are whole milliseconds of cluster time spans. Names were checked by the
route before they came here.
"""

from typing import Any, ClassVar

from msgspec import Struct


class Acquire(Struct, frozen=True):
    """Take `key` for `owner`, exclusively or shared, and wait in line for it if `wait_ms` says so. With `period`,
    only if the work was not done for that yet. With `slots`, the lock is shared by so many and no more."""

    OP: ClassVar[str] = "acquire"
    ADDED: ClassVar[dict[str, Any]] = {"period": "", "slots": 0, "take": 1}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"period": 7, "slots": 7, "take": 7}

    key: str
    owner: str
    #: False asks for the shared mode.
    exclusive: bool = True
    #: Milliseconds from the grant on after which the hold ends by itself; None: held until released.
    ttl_ms: int | None = None
    #: How long the request may stand in line, milliseconds; 0 answers at once.
    wait_ms: int = 0
    #: Unique id under which the late answer is announced; "" where `wait_ms` is 0.
    waiter: str = ""
    #: Node through which the client asked, and that node's boot id.
    node: str = ""
    boot: str = ""
    #: A text such as a date; "": the lock alone is asked for.
    period: str = ""
    #: How many the lock has, where it is asked for some of them; else 0. Never with `exclusive`.
    slots: int = 0
    #: So many of them.
    take: int = 1

    @property
    def keys(self) -> tuple[str, ...]:
        """As of `AcquireMany`."""
        return (self.key,)


class AcquireMany(Struct, frozen=True):
    """Take all these locks for `owner` in one moment, or none, and wait in all their lines if `wait_ms` says so. What
    the fields mean is as in `Acquire`."""

    OP: ClassVar[str] = "acquire_many"
    SINCE: ClassVar[int] = 7

    #: `(key, exclusive)` each; no key twice.
    locks: tuple[tuple[str, bool], ...]
    owner: str
    ttl_ms: int | None = None
    wait_ms: int = 0
    waiter: str = ""
    node: str = ""
    boot: str = ""

    @property
    def key(self) -> str:
        """The first of them, by which the request is found."""
        return self.locks[0][0]

    @property
    def keys(self) -> tuple[str, ...]:
        return tuple(key for key, _ in self.locks)

    @property
    def exclusive(self) -> bool:
        return self.locks[0][1]


class Release(Struct, frozen=True):
    """Give back what `owner` holds of `key`; with `token`, only that very hold. With `done`, nobody else gets the
    lock for the period of that hold."""

    OP: ClassVar[str] = "release"
    ADDED: ClassVar[dict[str, Any]] = {"token": None, "done": False}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"token": 1, "done": 7}

    key: str
    owner: str
    token: int | None = None
    done: bool = False


class Renew(Struct, frozen=True):
    """Let the hold of `owner` on `key` end `ttl_ms` from now; with `token`, only that very hold."""

    OP: ClassVar[str] = "renew"
    ADDED: ClassVar[dict[str, Any]] = {"token": None}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"token": 1}

    key: str
    owner: str
    ttl_ms: int
    token: int | None = None


class ForceRelease(Struct, frozen=True):
    """Take `key` away from `owner`, or from everybody who holds it where `owner` is None."""

    OP: ClassVar[str] = "force_release"

    key: str
    owner: str | None = None


class CancelWait(Struct, frozen=True):
    """The client behind a waiting `Acquire` has gone: leave the line, and give back what that very request was
    granted in the meantime, where nobody else knows of it. For an `AcquireMany`, `key` is any of its keys."""

    OP: ClassVar[str] = "cancel_wait"

    key: str
    owner: str
    waiter: str


class CancelWaits(Struct, frozen=True):
    """Many clients have gone: each of `waits` is the fields of a `CancelWait` in its order."""

    OP: ClassVar[str] = "cancel_waits"
    SINCE: ClassVar[int] = 1

    waits: tuple[tuple[str, str, str], ...]


class DropWaiters(Struct, frozen=True):
    """End waits that came through earlier boots of `node`: its clients' connections died with them. At most
    `DROPPED_PER_ENTRY_MAX` requests go; the answer says whether there are more."""

    OP: ClassVar[str] = "drop_waiters"

    node: str
    #: Boot id whose waiters stay; "" drops all of that node's.
    boot_kept: str = ""
