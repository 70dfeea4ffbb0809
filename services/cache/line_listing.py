"""Builds the rows for `/cache/line` and `/cache/lines`. A *line* is a cache key with its value.

A row shows one key and the state of each node's cached copy (MESI: modified, exclusive, shared or invalid).

A listing is a linearizable read, but it does not wait until other nodes have invalidated their copies. So a row may
show a write that is not acknowledged yet. The row's `pending` lists the nodes that may still serve the old value.
Only the leader knows these nodes, so each listing sends it one query. Without a reply, `pending` is null.

A listing is not a use: it counts no hit or miss, delays no eviction, and changes no state of a copy.
"""

from bisect import bisect_right
from collections.abc import Iterable
from itertools import accumulate

from msgspec import UNSET, Raw
from msgspec.structs import asdict

from mufakat_server.common.settings.tokens import narrowed
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.search import search
from mufakat_server.services.base.node.context import NodeContext

from . import GROUP
from .answers import LARGE_ANSWER_BYTES, LineShown, Listed, NoLine, Row
from .bodies import LinesQuery
from .databases import ESCAPE, key_in, stored_prefixes
from .local.invalidations import pending_of
from .reading import wait_settled
from .replica import replica_of
from .replicated.eviction_policies import COPY_CATEGORIES
from .replicated.layouts import is_placeholder, json_of, type_of
from .replicated.line import Line
from .replicated.machine import CacheMachine
from .replicated.store import LineStore

#: Maximum total length of the keys of a page. They must fit into one query to the leader.
PAGE_CHARACTERS_MAX = 1 << 20


async def line_of(call: Call[CacheMachine], key: str, *, with_value: bool) -> LineShown | NoLine:
    store = await current_store(call, [key])
    line, rows = store.line(key), _rows(call.context, store, [key])
    if line is None or not rows:
        return NoLine()
    shown = LineShown(**asdict((await _with_pending(call.context, rows))[0]))
    if with_value:
        value = json_of(line.value)
        call.has_large_answer = len(value) > LARGE_ANSWER_BYTES
        shown.val, shown.placeholder = Raw(value), is_placeholder(line.value) or UNSET
        shown.editable = isinstance(line.value, bytes)
    return shown


async def page_of(call: Call[CacheMachine], query: LinesQuery) -> Listed:
    """Returns one page of rows, sorted by key."""
    store = await current_store(call, None)
    prefixes = narrowed(stored_prefixes(call.prefixes), query.prefix)
    keys, more = await search(store.page, prefixes, query.after, query.limit, query.contains, _shown)
    fitting = bisect_right(list(accumulate(map(len, keys))), PAGE_CHARACTERS_MAX)
    if fitting < len(keys):
        keys, more = keys[:fitting], keys[fitting - 1]
    rows, sharers = _rows(call.context, store, keys), list(store.sharers.nodes)
    return Listed(lines=await _with_pending(call.context, rows), next=more, sharers=sharers)


async def current_store(call: Call[CacheMachine], keys: list[str] | None) -> LineStore:
    await call.linearizable()
    await wait_settled(call, keys)
    return call.node().machine.inner.store


def _shown(name: str) -> str:
    """Returns the key as a user would search for it. Some Redis keys are stored escaped, and are decoded here."""
    return key_in(name)[1].decode(errors="replace") if name[:1] == ESCAPE else name


async def _with_pending(context: NodeContext, rows: list[Row]) -> list[Row]:
    pending = await pending_of(replica_of(context), [row.key for row in rows])
    for row, nodes in zip(rows, pending, strict=True):
        row.pending = nodes
    return rows


def _rows(context: NodeContext, store: LineStore, keys: Iterable[str]) -> list[Row]:
    """Returns the rows of the keys that exist. Checks expiry against the current time, because the state machine's
    clock advances only when an entry is applied."""
    now_ms = context.nodes[GROUP].cluster_time_ms()
    found = filter(None, map(store.line, keys))
    return [_row(context, store, line, now_ms) for line in found if store.is_live(line, now_ms)]


def _row(context: NodeContext, store: LineStore, found: Line, now_ms: int) -> Row:
    """Returns the row of one line, with its state at every node of the cluster."""
    directory, deadline_ms = store.sharers.directory_of(found), store.deadline_of(found)
    nodes = sorted({*context.settings.cluster, *(node for node, _ in directory.holders)})
    return Row(
        key=found.key,
        type=type_of(found.value),
        version=found.version,
        bytes=len(found.value),
        states={node: directory.state_of(node) for node in nodes},
        tags=list(found.tags),
        pending=None,
        expires_in_s=None if deadline_ms is None else (deadline_ms - now_ms) / 1000,
        evictable=found.category in COPY_CATEGORIES or not (store.is_policy_set or store.is_protected(found)),
    )
