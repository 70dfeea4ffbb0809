"""What can be asked of the locks, and the commands that it becomes.

Times in requests are seconds; they become whole milliseconds, and a short time never becomes none.
"""

from typing import Annotated, ClassVar, Literal

from msgspec import Meta, Raw, Struct, field

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.names import Mode, Name, NewName, check_name, check_spelling, is_exclusive, name_of
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany, ForceRelease
from mufakat_server.services.lock.replicated.limits import LOCKS_MAX
from mufakat_server.services.node.context import NodeContext

#: Longest ttl and longest wait, in seconds.
TTL_S_MAX = 30 * 24 * 3600
WAIT_S_MAX = 3600
#: Slots that a lock may have.
SLOTS_MAX = 1000
#: Rows that one list answers.
LIST_MAX = 1000
#: Edges with which a page of the wait-for graph ends; its last lock may take it beyond.
EDGES_MAX = 1000

Ttl = Annotated[float, Meta(gt=0, le=TTL_S_MAX)]
Slots = Annotated[int, Meta(ge=1, le=SLOTS_MAX)]
Token = Annotated[int, Meta(ge=1, le=(1 << 63) - 1)]


class LockBody(Struct, forbid_unknown_fields=True, kw_only=True):
    """A lock, by its name."""

    key: Name | None = None
    name: Name | None = None


class OwnedBody(LockBody, forbid_unknown_fields=True, kw_only=True):
    """A lock, and who holds it or wants to."""

    client_id: Name | None = None
    owner: Name | None = None


class AcquireBody(OwnedBody, forbid_unknown_fields=True, kw_only=True):
    key: NewName | None = None
    name: NewName | None = None
    mode: Annotated[Mode, Meta(description="`X` or `exclusive`, the default; `S` or `shared`")] = "X"
    ttl: Annotated[Ttl | None, Meta(description="none: until released")] = None
    wait: Annotated[float, Meta(ge=0, le=WAIT_S_MAX, description=f"0: at once; up to {WAIT_S_MAX}")] = 0
    period: Annotated[
        NewName | None, Meta(description="a date, say: not if somebody has released it for that with `done`")
    ] = None
    slots: Annotated[Slots | None, Meta(description="so many may have it at one time; without `mode`")] = None
    take: Annotated[Slots, Meta(description="so many of the `slots`")] = 1


class WantedBody(LockBody, forbid_unknown_fields=True, kw_only=True):
    """One of several locks."""

    key: NewName | None = None
    name: NewName | None = None
    mode: Mode = "X"


class AcquireManyBody(Struct, forbid_unknown_fields=True, kw_only=True):
    locks: Annotated[
        list[WantedBody],
        Meta(min_length=1, max_length=LOCKS_MAX, description="each with its `key`, and `mode` if that is `S`"),
    ]
    client_id: Name | None = None
    owner: Name | None = None
    ttl: Annotated[Ttl | None, Meta(description="none: until released")] = None
    wait: Annotated[float, Meta(ge=0, le=WAIT_S_MAX, description=f"0: at once; up to {WAIT_S_MAX}")] = 0


class HoldBody(OwnedBody, forbid_unknown_fields=True, kw_only=True):
    """An owner's hold of a lock. It has one of a key, whatever its mode: that may be said along."""

    token: Annotated[Token | None, Meta(description="only this very hold")] = None
    mode: Raw = field(default_factory=Raw)


class ReleaseBody(HoldBody, forbid_unknown_fields=True, kw_only=True):
    done: Annotated[bool, Meta(description="true: nobody else gets it for the `period` of this hold")] = False


class RenewBody(HoldBody, forbid_unknown_fields=True, kw_only=True):
    ttl: Ttl


class ForceReleaseBody(LockBody, forbid_unknown_fields=True, kw_only=True):
    client_id: Annotated[Name | None, Meta(description="none: everybody's hold", extra={"optional": True})] = None
    owner: Name | None = None


class ValidateBody(LockBody, forbid_unknown_fields=True, kw_only=True):
    token: Token


class ListQuery(Struct, forbid_unknown_fields=True):
    prefix: str = ""
    after: Annotated[str, Meta(description="`next` of the page before")] = ""
    limit: Annotated[int, Meta(ge=1, le=LIST_MAX)] = 100
    contains: Annotated[str, Meta(description="only with this in the key; case matters")] = ""
    sort: Annotated[
        Literal["name", "waiting"],
        Meta(description="by key, or only those that somebody waits for, the longest line first"),
    ] = "name"
    totals: Annotated[bool, Meta(description="also how many there are in all, whatever is asked for")] = False


class GraphQuery(Struct, forbid_unknown_fields=True, kw_only=True):
    """All locks that somebody waits for, or what is around one lock or one owner."""

    NOT_BOTH: ClassVar = (("key", "client_id"), ("after", "key"), ("after", "client_id"))

    key: Annotated[Name | None, Meta(description="only what is around it", extra={"optional": True})] = None
    name: Name | None = None
    client_id: Annotated[Name | None, Meta(description="only what is around it", extra={"optional": True})] = None
    owner: Name | None = None
    after: str = ""
    limit: Annotated[int, Meta(ge=1, le=EDGES_MAX, description="100 edges; up to 1000")] = 100


def acquire_of(body: AcquireBody, context: NodeContext) -> Acquire:
    """Raises: ApiError 400."""
    wait_ms = milliseconds(body.wait)
    key = key_of(body, context, is_new=True)
    check_spelling(key, "name" if body.key is None else "key")
    slots = 0 if body.slots is None and body.take == 1 else slots_of(body)
    return Acquire(
        key,
        owner_of(body, context, is_new=True),
        not slots and is_exclusive(body.mode),
        None if body.ttl is None else milliseconds(body.ttl),
        wait_ms,
        context.new_waiter_id() if wait_ms else "",
        context.node_id,
        context.boot,
        period_of(body, context),
        slots,
        body.take,
    )


def acquire_many_of(body: AcquireManyBody, context: NodeContext) -> Acquire | AcquireMany:
    """One lock is asked for as ever. Raises: ApiError 400."""
    wait_ms = milliseconds(body.wait)
    locks = tuple((key_of(each, context, is_new=True), is_exclusive(each.mode)) for each in body.locks)
    for (key, _), each in zip(locks, body.locks, strict=True):
        check_spelling(key, "name" if each.key is None else "key")
    if len({key for key, _ in locks}) < len(locks):
        raise bad_request("The field `locks` names a key twice; name each key once.")
    owner = owner_of(body, context, is_new=True)
    ttl_ms = None if body.ttl is None else milliseconds(body.ttl)
    waiter = context.new_waiter_id() if wait_ms else ""
    if len(locks) == 1:
        key, exclusive = locks[0]
        return Acquire(key, owner, exclusive, ttl_ms, wait_ms, waiter, context.node_id, context.boot)
    return AcquireMany(locks, owner, ttl_ms, wait_ms, waiter, context.node_id, context.boot)


def slots_of(body: AcquireBody) -> int:
    """How many the lock has. Raises: ApiError 400."""
    if body.take > (body.slots or 1):
        raise bad_request(f"The field `take` is {body.take}, and `slots` says that there are {body.slots or 1}.")
    if body.slots and not is_exclusive(body.mode):
        raise bad_request("The field `slots` says how many may have the lock at one time; leave out `mode`.")
    return body.slots or 0


def period_of(body: AcquireBody, context: NodeContext) -> str:
    """For what it is asked; "" where for nothing. Raises: ApiError 400."""
    if body.period is None:
        return ""
    check_spelling(body.period, "period")
    return check_name(body.period, "period", context.settings.name_bytes_max)


def force_release_of(body: ForceReleaseBody, context: NodeContext) -> ForceRelease:
    """Without an owner, everybody's hold of the key is taken. Raises: ApiError 400."""
    key = key_of(body, context)
    if body.owner is None and body.client_id is None:
        return ForceRelease(key)
    return ForceRelease(key, owner_of(body, context))


def centre_of(body: GraphQuery, context: NodeContext) -> tuple[str, str]:
    """The lock or the owner that a graph is asked around, the other empty; both are where all is asked for.

    Raises: ApiError 400."""
    key = owner = ""
    if body.key is not None or body.name is not None:
        key = key_of(body, context)
    if body.client_id is not None or body.owner is not None:
        owner = owner_of(body, context)
    if key and owner:
        raise bad_request("The parameters `key` and `client_id` exclude each other; ask around one of them.")
    if body.after and (key or owner):
        raise bad_request("The parameter `after` goes through all locks; give it without `key` and `client_id`.")
    return key, owner


def key_of(body: LockBody | GraphQuery, context: NodeContext, *, is_new: bool = False) -> str:
    """The lock's name in either vocabulary. Raises: ApiError 400."""
    return name_of(body, "key", context.settings.name_bytes_max, is_new=is_new)


def owner_of(
    body: OwnedBody | AcquireManyBody | ForceReleaseBody | GraphQuery, context: NodeContext, *, is_new: bool = False
) -> str:
    """The owner's name in either vocabulary. Raises: ApiError 400."""
    return name_of(body, "client_id", context.settings.name_bytes_max, is_new=is_new)


def milliseconds(seconds: float) -> int:
    """Whole milliseconds, none only for no seconds."""
    return max(1, round(seconds * 1000)) if seconds else 0
