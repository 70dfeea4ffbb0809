"""Defines the request bodies of the lock operations, and converts them to commands.

Requests give times in seconds, and commands in whole milliseconds. Invalid input raises `ApiError` with status 400.
"""

from typing import Annotated, ClassVar, Literal

from msgspec import UNSET, Meta, Raw, Struct, UnsetType, field

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.names import Mode, Name, NewName, check_name, check_spelling, is_exclusive, name_of
from mufakat_server.services.base.node.context import NodeContext

from .replicated.commands import Acquire, AcquireMany, ForceRelease
from .replicated.limits import LOCKS_MAX

#: Maximum ttl and maximum wait, in seconds.
TTL_S_MAX = 30 * 24 * 3600
WAIT_S_MAX = 3600
SLOTS_MAX = 1000
#: Maximum size of the `value` of a hold, as UTF-8.
VALUE_BYTES_MAX = 4096
#: Maximum number of holds that one request renews.
RENEWALS_MAX = 1000
#: Maximum number of locks in one page of a list.
LIST_MAX = 1000
#: Maximum `limit` for a page of the wait-for graph. All edges of a lock share a page, which may then exceed `limit`.
EDGES_MAX = 1000

Ttl = Annotated[float, Meta(gt=0, le=TTL_S_MAX)]
Slots = Annotated[int, Meta(ge=1, le=SLOTS_MAX)]
Token = Annotated[int, Meta(ge=1, le=(1 << 63) - 1)]


class LockBody(Struct, forbid_unknown_fields=True, kw_only=True):
    """Identifies a lock by its key."""

    key: Name | None = None
    name: Name | None = None


class OwnedBody(LockBody, forbid_unknown_fields=True, kw_only=True):
    """Identifies a lock and its owner."""

    client_id: Name | None = None
    owner: Name | None = None


class AcquireBody(OwnedBody, forbid_unknown_fields=True, kw_only=True):
    key: NewName | None = None
    name: NewName | None = None
    mode: Annotated[Mode, Meta(description="`X` or `exclusive`, the default; `S` or `shared`")] = "X"
    ttl: Annotated[Ttl | None, Meta(description="seconds; default: until released")] = None
    wait: Annotated[float, Meta(ge=0, le=WAIT_S_MAX, description=f"seconds, up to {WAIT_S_MAX}")] = 0
    period: Annotated[
        NewName | None, Meta(description="a label such as a date; fails if that period is already `done`")
    ] = None
    slots: Annotated[Slots | None, Meta(description="semaphore capacity; not with the shared `mode`")] = None
    take: Annotated[Slots, Meta(description="number of `slots` to acquire")] = 1
    value: Annotated[str, Meta(max_length=VALUE_BYTES_MAX, description="text for others, such as an address")] = ""


class WatchQuery(LockBody, forbid_unknown_fields=True, kw_only=True):
    since: Annotated[str | None, Meta(description="the id of the last event; skips it if nothing has changed")] = None


class WantedBody(LockBody, forbid_unknown_fields=True, kw_only=True):
    """One lock of a request for several locks."""

    key: NewName | None = None
    name: NewName | None = None
    mode: Mode = "X"


class AcquireManyBody(Struct, forbid_unknown_fields=True, kw_only=True):
    locks: Annotated[
        list[WantedBody],
        Meta(min_length=1, max_length=LOCKS_MAX, description="objects with `key` and an optional `mode`"),
    ]
    client_id: Name | None = None
    owner: Name | None = None
    ttl: Annotated[Ttl | None, Meta(description="seconds; default: until released")] = None
    wait: Annotated[float, Meta(ge=0, le=WAIT_S_MAX, description=f"seconds, up to {WAIT_S_MAX}")] = 0


class HoldBody(OwnedBody, forbid_unknown_fields=True, kw_only=True):
    """Identifies a lock that an owner holds. `mode` is ignored, because an owner holds a key in only one mode."""

    token: Annotated[Token | None, Meta(description="only if the hold has this token")] = None
    mode: Raw = field(default_factory=Raw)


class ReleaseBody(HoldBody, forbid_unknown_fields=True, kw_only=True):
    done: Annotated[bool, Meta(description="true: do not grant the lock again for this hold's `period`")] = False


class RenewBody(HoldBody, forbid_unknown_fields=True, kw_only=True):
    ttl: Ttl


class GrantBody(OwnedBody, forbid_unknown_fields=True, kw_only=True):
    """One hold of a request that renews several."""

    token: Token


class RenewManyBody(Struct, forbid_unknown_fields=True, kw_only=True):
    locks: Annotated[
        list[GrantBody],
        Meta(min_length=1, max_length=RENEWALS_MAX, description="objects with `key`, `client_id` and `token`"),
    ]
    ttl: Ttl


class ForceReleaseBody(LockBody, forbid_unknown_fields=True, kw_only=True):
    client_id: Annotated[Name | None, Meta(description="default: all holders", extra={"optional": True})] = None
    owner: Name | None = None
    max_token: Annotated[
        Token | UnsetType, Meta(description="keep the holds with a higher token; see `highest_token` of the status")
    ] = UNSET


class ValidateBody(LockBody, forbid_unknown_fields=True, kw_only=True):
    token: Token


class ListQuery(Struct, forbid_unknown_fields=True):
    prefix: str = ""
    after: Annotated[str, Meta(description="`next` of the previous page")] = ""
    limit: Annotated[int, Meta(ge=1, le=LIST_MAX)] = 100
    contains: Annotated[str, Meta(description="only keys that contain this text; case-sensitive")] = ""
    sort: Annotated[
        Literal["name", "waiting"],
        Meta(description="`name`: by key; `waiting`: only locks with waiters, most waiters first"),
    ] = "name"
    totals: Annotated[bool, Meta(description="true: also return counts for all locks, ignoring filters")] = False
    blocked: Annotated[bool, Meta(description="also list the locks that have waiters but no holder")] = False


class GraphQuery(Struct, forbid_unknown_fields=True, kw_only=True):
    """Selects all locks that have waiters, or the part of the graph around one lock or one owner."""

    NOT_BOTH: ClassVar = (
        ("key", "client_id"), ("after", "key"), ("after", "client_id"),
        ("contains", "key"), ("contains", "client_id"),
    )  # fmt: skip

    key: Annotated[Name | None, Meta(description="graph around this lock", extra={"optional": True})] = None
    name: Name | None = None
    client_id: Annotated[Name | None, Meta(description="graph around this owner", extra={"optional": True})] = None
    owner: Name | None = None
    after: str = ""
    contains: Annotated[str, Meta(description="only locks whose key contains this text; case-sensitive")] = ""
    limit: Annotated[int, Meta(ge=1, le=EDGES_MAX, description="edges; the last lock may exceed it")] = 100


def acquire_of(body: AcquireBody, context: NodeContext) -> Acquire:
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
        body.value and value_of(body),
    )


def acquire_many_of(body: AcquireManyBody, context: NodeContext) -> Acquire | AcquireMany:
    """Builds the command for several locks. Returns a plain `Acquire` if the request has only one lock."""
    wait_ms = milliseconds(body.wait)
    locks = tuple((key_of(each, context, is_new=True), is_exclusive(each.mode)) for each in body.locks)
    for (key, _), each in zip(locks, body.locks, strict=True):
        check_spelling(key, "name" if each.key is None else "key")
    if len({key for key, _ in locks}) < len(locks):
        raise bad_request("The field `locks` contains a key twice; list each key once.")
    owner = owner_of(body, context, is_new=True)
    ttl_ms = None if body.ttl is None else milliseconds(body.ttl)
    waiter = context.new_waiter_id() if wait_ms else ""
    if len(locks) == 1:
        key, exclusive = locks[0]
        return Acquire(key, owner, exclusive, ttl_ms, wait_ms, waiter, context.node_id, context.boot)
    return AcquireMany(locks, owner, ttl_ms, wait_ms, waiter, context.node_id, context.boot)


def slots_of(body: AcquireBody) -> int:
    """Validates `slots` and `take`. Returns the number of slots, or 0 for a lock without slots."""
    if body.take > (body.slots or 1):
        raise bad_request(f"The field `take` is {body.take}, but it must not exceed `slots` ({body.slots or 1}).")
    if body.slots and not is_exclusive(body.mode):
        raise bad_request("The field `slots` cannot be combined with the shared mode; leave out `mode`.")
    return body.slots or 0


def value_of(body: AcquireBody) -> str:
    if (size := len(body.value.encode())) > VALUE_BYTES_MAX:
        raise bad_request(f"The field `value` has {size} bytes as UTF-8; at most {VALUE_BYTES_MAX} are allowed.")
    return body.value


def period_of(body: AcquireBody, context: NodeContext) -> str:
    """Returns the validated `period` (a label for work that must run only once), or "" if there is none."""
    if body.period is None:
        return ""
    check_spelling(body.period, "period")
    return check_name(body.period, "period", context.settings.name_bytes_max)


def force_release_of(body: ForceReleaseBody, context: NodeContext) -> ForceRelease:
    """Builds a `ForceRelease`. If the body names no owner, the command removes all holders of the lock."""
    key = key_of(body, context)
    owner = None if body.owner is None and body.client_id is None else owner_of(body, context)
    return ForceRelease(key, owner, body.max_token or 0)


def centre_of(body: GraphQuery, context: NodeContext) -> tuple[str, str]:
    """Returns the `(key, owner)` at the centre of the graph. An unused part is "". ("", "") means the whole graph."""
    key = owner = ""
    if body.key is not None or body.name is not None:
        key = key_of(body, context)
    if body.client_id is not None or body.owner is not None:
        owner = owner_of(body, context)
    if key and owner:
        raise bad_request("The parameters `key` and `client_id` cannot be combined; use only one of them.")
    if (body.after or body.contains) and (key or owner):
        name = "after" if body.after else "contains"
        raise bad_request(f"The parameter `{name}` cannot be combined with `key` or `client_id`.")
    return key, owner


def key_of(body: LockBody | GraphQuery, context: NodeContext, *, is_new: bool = False) -> str:
    """Returns the field `key` or its alias `name`."""
    return name_of(body, "key", context.settings.name_bytes_max, is_new=is_new)


def owner_of(
    body: OwnedBody | AcquireManyBody | ForceReleaseBody | GraphQuery, context: NodeContext, *, is_new: bool = False
) -> str:
    """Returns the field `client_id` or its alias `owner`."""
    return name_of(body, "client_id", context.settings.name_bytes_max, is_new=is_new)


def milliseconds(seconds: float) -> int:
    """Rounds to whole milliseconds. A positive time becomes at least 1 ms."""
    return max(1, round(seconds * 1000)) if seconds else 0
