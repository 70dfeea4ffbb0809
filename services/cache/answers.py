"""Defines the response bodies of the cache API. Values are arbitrary JSON and are passed through unparsed.

A (cache) line is one key with its value. Its `state` at a node is a MESI state, as in a CPU cache: Modified,
Exclusive, Shared or Invalid. A fill lease is one client's right to compute the value of a missing key.
"""

from collections.abc import Callable
from typing import Any, Literal, Required, TypedDict

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType

from mufakat_server.common.json import encode
from mufakat_server.services.base.api.answers import Answer, NotDone
from mufakat_server.services.base.api.call import Call

from .local.change_feed import GapReason
from .local.coherence import Coherence
from .local.lines import LocalLine
from .local.parts import local_cache
from .replicated.collection import Collection
from .replicated.directory import State
from .replicated.layouts import is_placeholder, json_of
from .replicated.line import Line

#: A response with more bytes of keys and values is sent in slices.
LARGE_ANSWER_BYTES = 1 << 20


#: Source of a value: `local` (cached here), `fill` (read through the Raft log) or `replica` (a `stale_ok` read).
Source = Literal["local", "fill", "replica"]
#: Reasons for which a node ends a watch.
EndReason = Literal["no_leader", "no_quorum", "storage_failed", "stopping"]


class Written(Answer, kw_only=True):
    """The write succeeded. This node now has the line in the MESI state M, or I if `keep_copy` was false."""

    version: int
    state: State


class Committed(Answer, kw_only=True):
    """The commit succeeded. `state` is this node's state of the written lines, or `I` if no line was written.
    `deleted` counts the keys in `delete` that existed."""

    version: int
    state: State
    deleted: int


class Counted(Answer, kw_only=True):
    """`value` is the new number. The line keeps its tags."""

    value: int
    version: int
    state: State


class Deleted(Answer, kw_only=True):
    """`deleted` is false if the key did not exist and no value had its key tag."""

    deleted: bool


class Invalidated(Answer, kw_only=True):
    """`invalidated` is the number of removed lines."""

    invalidated: int


class Hit(Answer, kw_only=True):
    """The key exists. `state` is the MESI state of its line at this node. `placeholder` is true if `val` only
    describes a Redis collection or a large bitmap."""

    hit: bool
    val: Raw
    state: State
    version: int
    source: Source
    placeholder: bool | UnsetType = UNSET
    stale: bool | UnsetType = UNSET


class NotFound(NotDone, kw_only=True):
    """The key does not exist. If the request had `wait` or `lease_ttl`, the response has `lease`: this client may
    compute the value. If another client already has that lease, the response has `filling` instead. `fill`
    identifies the computation. `expired` means that the lease of the request's `fill` expired without a result."""

    reason: Literal["not_found"] = "not_found"
    stale: bool | UnsetType = UNSET
    lease: int | UnsetType = UNSET
    lease_expires_in_s: float | UnsetType = UNSET
    filling: bool | UnsetType = UNSET
    retry_in_s: float | UnsetType = UNSET
    fill: int | UnsetType = UNSET
    expired: bool | UnsetType = UNSET


class Renewed(Answer, kw_only=True):
    """The fill lease is valid for `lease_expires_in_s` more seconds."""

    lease_expires_in_s: float


class LeaseEnded(NotDone, kw_only=True):
    """The fill lease has ended: it was used or released, it expired, or the key has changed."""

    reason: Literal["not_held"] = "not_held"


class NoLine(NotDone, kw_only=True):
    """The line does not exist."""

    reason: Literal["not_found"] = "not_found"


class Miss(NotFound, kw_only=True):
    """The key does not exist. The response has the fields of a `not_found` response. In addition, `hit` is false,
    `val` is null and `state` is `I`."""

    hit: bool = False
    val: None = None
    state: Literal["I"] = "I"


class Value(Struct):
    state: State
    value: Raw
    version: int
    placeholder: bool | UnsetType = UNSET


class Read(Answer, kw_only=True):
    """`value` contains the value, its version and its MESI state at this node."""

    value: Value
    stale: bool | UnsetType = UNSET


class Item(Struct):
    key: str
    hit: bool
    val: Raw
    state: State
    version: int | UnsetType = UNSET
    source: Source | UnsetType = UNSET
    placeholder: bool | UnsetType = UNSET


class Items(Answer, kw_only=True):
    """Has one item per key, in the order of the request. Each item looks like the response to a get."""

    items: list[Item]


class Values(Answer, kw_only=True):
    """Has the keys that exist and their values, in the order of the request."""

    values: dict[str, Raw]


class Row(Struct, kw_only=True):
    """The metadata of one cache line. `type` is its Redis type; a JSON value always has the type `string`.
    `evictable` is true for a value that the default policy may evict: a copy, or a legacy line."""

    key: str
    type: str
    version: int
    bytes: int
    states: dict[str, State]
    tags: list[str]
    pending: list[str] | None
    expires_in_s: float | None
    evictable: bool


class LineShown(Row, kw_only=True):
    """The metadata of a line. `states` has its MESI state at each node. `pending` lists the nodes that have
    not acknowledged an invalidation yet, or is null if no leader replied. `with_value` adds `val` and `placeholder`
    as in a get, and `editable`, which tells whether `/cache/edit` accepts the line."""

    ok: bool = True
    val: Raw | UnsetType = UNSET
    placeholder: bool | UnsetType = UNSET
    editable: bool | UnsetType = UNSET


class Listed(Answer, kw_only=True):
    """A page of lines, sorted by key, in the format of `/cache/line`. Pass `next` as `after` to get the next page.
    `next` is null on the last page. `sharers` lists the busy nodes that share every line."""

    lines: list[Row]
    next: str | None
    sharers: list[str]


class Element(Struct, kw_only=True):
    """One element of a collection. `strings` has a list's value, a member, a field and its value, or all fields and
    values of a stream entry. Each is text or `{"$bytes": "<base64>"}`. If the element is cut, `rest` is the cursor of
    its next part. `first_string` is the index of the string in which this part starts."""

    index: int
    id: str | UnsetType = UNSET
    score: float | str | UnsetType = UNSET
    strings: list[Any]
    first_string: int
    cursor: str
    rest: str | None


class Elements(Answer, kw_only=True):
    """A page of a collection that has `length` elements. `previous` and `next` are the cursors of the adjacent pages,
    or null at the ends."""

    type: str
    version: int
    length: int
    elements: list[Element]
    previous: str | None
    next: str | None
    stale: bool | UnsetType = UNSET


class NoCollection(NotDone, kw_only=True):
    """The key does not exist, or has the type `string`."""

    reason: Literal["not_found"] = "not_found"
    stale: bool | UnsetType = UNSET


class Ready(Struct):
    """The watch has started and reports all changes after `position`."""

    position: str
    node: str


class Changed(Struct):
    """A line changed. A node that is missing from `states` or `previous_states` has the state `I` (not cached)."""

    key: str
    version: int
    previous_version: int
    states: dict[str, State]
    previous_states: dict[str, State]


class Missed(Struct):
    """Changes were missed. Read the keys that you need again."""

    reason: GapReason
    position: str


class End(Struct):
    """The node is stopping or has no leader. Connect to another node."""

    reason: EndReason


_NULL = Raw(b"null")


class Found(TypedDict, total=False):
    """The outcome of a read. It has the fields of `Hit` if `hit` is true, and otherwise those of `NotFound`."""

    hit: Required[bool]
    val: Raw
    state: State
    version: int
    source: Source
    placeholder: bool
    stale: bool
    lease: int
    lease_expires_in_s: float
    filling: bool
    retry_in_s: float
    fill: int
    expired: bool
    replayed: bool


def hit_of(coherence: Coherence, line: Line, share: int = 1) -> Found:
    """Returns the read result for a line that this node serves from its own memory (a local hit). `share` is the
    number of values in the response: the limits on how much of a Redis collection is shown are divided by it."""
    state = coherence.state_of(line)
    if type(line.value) is bytes:
        return {"hit": True, "val": Raw(line.value), "state": state, "version": line.version, "source": "local"}
    return with_value({"hit": True, "state": state, "version": line.version, "source": "local"}, line.value, share)


def with_value(found: Found, value: bytes | Collection, share: int) -> Found:
    found["val"] = Raw(json_of(value, share))
    if type(value) is not bytes and is_placeholder(value, share):
        found["placeholder"] = True
    return found


def get_answer_of(found: Found) -> Hit | Miss:
    return msgspec.convert(found, Hit) if found["hit"] else msgspec.convert(found, Miss)


def item_of(key: str, found: Found) -> Item:
    return msgspec.convert({"key": key, **found} if found["hit"] else {"key": key, **found, "val": _NULL}, Item)


def read_answer_of(found: Found) -> Read | NotFound:
    if not found["hit"]:
        return msgspec.convert(found, NotFound)
    value = Value(found["state"], found["val"], found["version"], found.get("placeholder", UNSET))
    return Read(value=value, stale=found.get("stale", UNSET))


def noting_size(call: Call, found: Found) -> Found:
    """Returns `found`, and tells the call whether its value is large."""
    call.has_large_answer = found["hit"] and len(found["val"]) > LARGE_ANSWER_BYTES
    return found


def answer_to_hit[Built](
    call: Call, held: LocalLine, slot: Literal["get_answer", "read_answer"], build: Callable[[Found], Built]
) -> Built | Raw:
    """Returns the response to a local hit. Caches its JSON in the attribute of `held` named by `slot`."""
    cached: bytes = getattr(held, slot)
    if cached:
        return Raw(cached)
    assert held.line is not None, "a hit has its line"
    answer = build(noting_size(call, hit_of(local_cache(call.context).coherence, held.line)))
    return answer if call.has_large_answer else Raw(held.keep(slot, encode(answer)))
