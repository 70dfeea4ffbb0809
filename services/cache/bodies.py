"""Defines and validates the request bodies and queries of the cache API, and converts them to command fields.

Each validation error names the invalid field.
"""

import re
from collections.abc import Callable, Iterable
from typing import Annotated, Any, ClassVar

from msgspec import UNSET, Meta, Raw, Struct, UnsetType, field

from mufakat_server.common.api_error import ApiError, bad_request
from mufakat_server.common.names import Name, check_name
from mufakat_server.services.base.api.access import name_refused
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import Names
from mufakat_server.services.base.node.context import NodeContext

from . import element_cursors
from .databases import ESCAPE, is_escaped, stored_prefixes
from .replica import replica_of
from .replicated.commands import (
    KEEP_EXPIRY,
    KEYS_MAX,
    LEASE_MS_DEFAULT,
    LEASE_MS_MAX,
    TTL_MS_MAX,
    Change,
    ConditionalWrite,
    EditLine,
)
from .replicated.tables.tags import TAGS_PER_LINE_MAX
from .replicated.writes import INTEGER_MAX, INTEGER_MIN
from .request_limits import limits_of

#: Maximum number of rows in one response of `/cache/lines` or `/cache/elements`.
LINES_LIMIT_MAX = 1000
#: Maximum time that a read waits for another client to compute a missing value, in seconds.
WAIT_S_MAX = 300
#: The operations whose bodies may exceed the setting `body_bytes_max`.
LARGE_OPERATIONS = ("cache.put", "cache.mput", "cache.commit", "cache.edit", "cache.mget")

#: A placeholder begins with the field `$type`. This leaves room for a client that indents the JSON.
_TYPE_FIELD_BYTES_MAX = 64
_BYTES_BEGIN = re.compile(rb'\{ ?"\$bytes": ?"')

Ttl = Annotated[float, Meta(gt=0, le=TTL_MS_MAX / 1000)]
Version = Annotated[int, Meta(ge=0, le=INTEGER_MAX)]
Token = Annotated[int, Meta(ge=1, le=INTEGER_MAX)]
Integer = Annotated[int, Meta(ge=INTEGER_MIN, le=INTEGER_MAX)]
Limit = Annotated[int, Meta(ge=1, le=LINES_LIMIT_MAX)]
Wait = Annotated[float, Meta(ge=0, le=WAIT_S_MAX)]
LeaseTtl = Annotated[float, Meta(gt=0, le=LEASE_MS_MAX / 1000)]
TagList = Annotated[list[Name], Meta(max_length=TAGS_PER_LINE_MAX, description=f"up to {TAGS_PER_LINE_MAX}")]
StaleOk = Annotated[
    bool,
    Meta(description='respond at once from this node\'s replica; a result that may be outdated has `"stale": true`'),
]


class ItemBody(Struct, forbid_unknown_fields=True):
    key: Name
    val: Raw = field(default_factory=Raw)
    value: Raw = field(default_factory=Raw)
    ttl: Ttl | None = None
    if_version: Annotated[Version | None, Meta(description="0: only if absent")] = None
    tags: TagList = []
    evictable: Annotated[
        bool | None,
        Meta(description="whether the value is a copy, which a full cache evicts; by default only with `lease`"),
    ] = None


class PutBody(ItemBody, forbid_unknown_fields=True):
    lease: Annotated[Token | None, Meta(description="the fill lease under which the value was computed")] = None
    keep_copy: Annotated[bool, Meta(description="false: no node caches the value until it is read")] = True


class PutManyBody(Struct, forbid_unknown_fields=True):
    items: Annotated[
        list[ItemBody],
        Meta(min_length=1, max_length=KEYS_MAX, description="up to 1,000 puts, without `lease` and `keep_copy`"),
    ]


class CommitBody(Struct, forbid_unknown_fields=True):
    """A commit may name up to 1,000 different keys in total."""

    items: Annotated[list[ItemBody], Meta(max_length=KEYS_MAX, description="values to write, as in an mput")] = []
    delete: Annotated[list[Name], Meta(max_length=KEYS_MAX, description="keys to remove")] = []
    if_versions: Annotated[
        dict[Name, Version],
        Meta(max_length=KEYS_MAX, description="required version of each key; 0: must be missing"),
    ] = {}


class EditBody(Struct, forbid_unknown_fields=True):
    """An omitted field does not change."""

    key: Name
    if_version: Annotated[int, Meta(ge=1, le=INTEGER_MAX)]
    val: Annotated[Raw, Meta(description="replaces the current one")] = field(default_factory=Raw)
    ttl: Annotated[Ttl | UnsetType | None, Meta(description="null removes the expiry")] = UNSET
    tags: TagList | UnsetType = UNSET


class LineQuery(Struct, forbid_unknown_fields=True):
    key: Name
    with_value: Annotated[bool, Meta(description="also return the value, without counting as a read")] = False


class ReadBody(Struct, forbid_unknown_fields=True):
    """Reads one key. With `stale_ok`, the read never waits, but the result may be outdated and is then marked as
    stale. With `wait` or `lease_ttl` (in seconds), the first client that misses the key gets a *fill lease*: the
    exclusive right to compute the value. Other clients wait up to `wait` seconds for that value."""

    NOT_BOTH: ClassVar = (("stale_ok", "wait"), ("stale_ok", "lease_ttl"))

    key: Name
    stale_ok: StaleOk = False
    wait: Wait | None = None
    lease_ttl: LeaseTtl | None = None
    fill: Annotated[Token | None, Meta(description="stop waiting when another fill replaces this one")] = None

    @property
    def uses_fill_lease(self) -> bool:
        return self.wait is not None or self.lease_ttl is not None


class RenewBody(Struct, forbid_unknown_fields=True):
    key: Name
    lease: Token
    lease_ttl: Annotated[LeaseTtl, Meta(description="seconds from the end of `wait`")]
    wait: Annotated[Wait, Meta(description="seconds for which the request stays open")] = 0


class KeysBody(Struct, forbid_unknown_fields=True):
    keys: Annotated[list[Name], Meta(min_length=1, max_length=KEYS_MAX, description="up to 1,000")]
    only_values: Annotated[bool, Meta(description="return `values` instead of `items`, which is faster")] = False


class DeleteBody(Struct, forbid_unknown_fields=True):
    key: Name
    if_version: Version | None = None
    lease: Annotated[Token | None, Meta(description="release this fill lease instead of deleting the key")] = None


class IncrBody(Struct, forbid_unknown_fields=True):
    NOT_BOTH: ClassVar = (("ttl", "initial_ttl"),)

    key: Name
    by: Integer = 1
    ttl: Annotated[Ttl | None, Meta(description="if omitted, the key keeps its expiry")] = None
    initial_ttl: Annotated[Ttl | None, Meta(description="like `ttl`, but only if the key is missing")] = None


class InvalidateBody(Struct, forbid_unknown_fields=True):
    tag: Name


class LinesQuery(Struct, forbid_unknown_fields=True):
    prefix: str = ""
    after: str = ""
    limit: Limit = 100
    contains: Annotated[str, Meta(description="text that the key must contain; case-sensitive")] = ""


class ElementsQuery(Struct, forbid_unknown_fields=True):
    key: Name
    cursor: Annotated[
        Annotated[str, Meta(extra_json_schema={"pattern": element_cursors.PATTERN})] | None,
        Meta(description="start here: `next`, `previous`, `cursor` or `rest` of an earlier response"),
    ] = None
    skip: Annotated[int, Meta(ge=0, le=INTEGER_MAX, description="the number of elements to skip")] = 0
    reverse: Annotated[bool, Meta(description="read from the last element to the first")] = False
    limit: Limit = 100
    stale_ok: StaleOk = False


class WatchQuery(Struct, forbid_unknown_fields=True):
    """Selects one key, or all keys with a prefix."""

    ONE_OF: ClassVar = (("key", "prefix"),)

    key: Name | None = None
    prefix: str | None = None
    since: Annotated[str | None, Meta(description="resume after this version or event id")] = None


def item_of(context: NodeContext, body: ItemBody) -> tuple[str, bytes, int | None, int | None, tuple[str, ...]]:
    """Validates one write and returns `(key, value, ttl_ms, if_version, tags)`."""
    key = key_of(context, body.key, is_new=True)
    val, value = bytes(body.val), bytes(body.value)
    if bool(val) == bool(value):
        raise bad_request("Provide exactly one of `val` and `value`.")
    value = val or value
    settings = context.settings
    if len(value) > settings.value_bytes_max or len(value) > settings.cache_value_bytes_max:
        _check_size(context, value)
    if b'"$type"' in value[:_TYPE_FIELD_BYTES_MAX] and b'"length"' in value and b'"items"' in value:
        _check_placeholder(context, key)
    return key, value, ttl_ms_of(body.ttl), body.if_version, tags_of(context, body.tags) if body.tags else ()


def _check_placeholder(context: NodeContext, key: str) -> None:
    """Raises `ApiError` (400) if a write would replace a collection with the JSON that only describes it."""
    line = replica_of(context).machine.inner.store.line(key)
    if line is not None and not isinstance(line.value, bytes):
        raise bad_request(
            "The key has a Redis collection or a bitmap, and a value with `$type` only describes it. Change it "
            "through the Redis port, or delete the key first."
        )


def edit_of(context: NodeContext, body: EditBody) -> EditLine:
    key, value = key_of(context, body.key), bytes(body.val)
    _check_size(context, value)
    ttl_ms = KEEP_EXPIRY if body.ttl is UNSET else ttl_ms_of(body.ttl)
    tags = None if body.tags is UNSET else tags_of(context, body.tags)
    return EditLine(key, body.if_version, context.node_id, value, ttl_ms, tags)


def is_copy(body: PutBody) -> bool:
    """Returns whether the writer has declared the value a copy, which the default policy may evict."""
    return body.lease is not None if body.evictable is None else body.evictable


def copies_of(items: list[ItemBody]) -> tuple[int, ...]:
    """Returns the positions of the copies."""
    return tuple([position for position, item in enumerate(items) if item.evictable])


def _check_size(context: NodeContext, value: bytes) -> None:
    """The general limit counts JSON. A higher limit of the cache omits the quotes of a string and counts `$bytes`
    decoded, so that the largest Redis value can be written here too."""
    limits, size = limits_of(context), len(value)
    if limits.value_bytes > context.settings.value_bytes_max:
        if value.startswith(b'"'):
            size -= 2
        elif begin := _BYTES_BEGIN.match(value):
            size = (size - begin.end() - len(b'"}') - value[-4:].count(b"=")) * 3 // 4
    if size > limits.value_bytes:
        raise ApiError(413, "too_large", limits.exceeded("value_bytes", f"The value has {size} bytes") + ".")


def size_of(items: list[ItemBody], *keys: str) -> int:
    """Returns the total length of the items and of further keys. Keys and tags are counted in characters."""
    values = sum([memoryview(item.val or item.value).nbytes for item in items])
    return values + sum([len(name) for item in items for name in (item.key, *item.tags)]) + sum(map(len, keys))


def conditional_write_of(context: NodeContext, body: CommitBody) -> ConditionalWrite:
    versions = {key_of(context, key, "if_versions"): version for key, version in body.if_versions.items()}
    changes: list[Change] = []
    for item in body.items:
        key, value, ttl_ms, if_version, tags = item_of(context, item)
        if if_version is not None and versions.setdefault(key, if_version) != if_version:
            raise bad_request("`if_versions` and `if_version` give different versions for the same key; remove one.")
        changes.append((key, value, ttl_ms, tags, False))
    changes += [(key_of(context, key, "delete"), None, None, (), False) for key in body.delete]
    changed = {key for key, *_ in changes}
    if len(changed) < len(changes):
        raise bad_request("The fields `items` and `delete` contain a key twice; list each key once.")
    count = len(changed | versions.keys())
    if not count:
        raise bad_request("The commit is empty; provide `items`, `delete` or `if_versions`.")
    if count > KEYS_MAX:
        raise bad_request(f"The request names {count} keys; at most {KEYS_MAX} are allowed.")
    return ConditionalWrite(tuple(versions.items()), tuple(changes), context.node_id, copies=copies_of(body.items))


def key_of(context: NodeContext, key: str, field: str = "key", *, is_new: bool = False) -> str:
    """Validates a key or tag and returns it. Pass `is_new` if the request may create the key or tag."""
    if field in ("tag", "tags"):
        return check_name(key, field, context.settings.name_bytes_max, is_new=is_new)
    limits = limits_of(context)
    if key[:1] == ESCAPE and is_escaped(key, limits.key_bytes):
        return key
    size = len(key) if key.isascii() else len(key.encode())
    if size > limits.key_bytes:
        raise bad_request(limits.exceeded("key_bytes", f"The field `{field}` has {size} bytes as UTF-8") + ".")
    return check_name(key, field, limits.key_bytes, is_new=is_new)


def keys_of(context: NodeContext, keys: list[str]) -> list[str]:
    """Validates several keys like `key_of`, and returns them."""
    # Keys of printable ASCII characters are valid if the shortest and the longest one are.
    is_plain = (joined := "".join(keys)).isascii() and joined.isprintable()
    for key in (min(keys, key=len), max(keys, key=len)) if is_plain else keys:
        key_of(context, key, "keys")
    return keys


def tags_of(context: NodeContext, tags: list[str]) -> tuple[str, ...]:
    """Validates the tags and removes duplicates. The order is preserved."""
    return tuple(dict.fromkeys(key_of(context, tag, "tags", is_new=True) for tag in tags))


def ttl_ms_of(ttl: float | None) -> int | None:
    return None if ttl is None else max(1, round(ttl * 1000))


def lease_ms_of(body: ReadBody | RenewBody) -> int:
    return LEASE_MS_DEFAULT if body.lease_ttl is None else max(1, round(body.lease_ttl * 1000))


def keys_in(
    keys: Callable[[Any], Iterable[str | None]], tags: Callable[[Any], Iterable[str]] = lambda body: ()
) -> Names:
    """Declares the keys and tags of a request. A prefix also covers the escaped names of its Redis keys."""

    async def check(call: Call, body: Any) -> None:
        assert call.token is not None
        for key in keys(body):
            if key is not None and not key.startswith(stored_prefixes(call.prefixes)):
                raise name_refused(call.token, key)

    return Names(tags, check)


ONE_KEY = keys_in(lambda body: (body.key,))
