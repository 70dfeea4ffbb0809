"""Builds the rows for `/cache/line` and `/cache/lines`. A row shows one key and its MESI state at each node.

A listing waits for a ReadIndex round, but not for other nodes to invalidate their cached copies. So a row may show
a version whose write has not been acknowledged yet. `pending` lists the nodes that may still serve an old copy.
Only the leader knows these nodes. One query fetches them for all rows, and `pending` is null if no leader replies.
"""

from collections.abc import Iterable, Iterator

from mufakat_server.common.tokens import Prefixes, narrowed, page_in
from mufakat_server.raft.yielding import in_slices
from mufakat_server.services.api.call import Call
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.answers import Row
from mufakat_server.services.cache.bodies import LinesQuery
from mufakat_server.services.cache.databases import ESCAPE, key_in, stored_prefixes
from mufakat_server.services.cache.layouts import type_of
from mufakat_server.services.cache.local.invalidations import pending_of
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.node.context import NodeContext

#: The number of keys that one batch reads, and the maximum number of keys that one page of a search reads.
SLICE_SIZE = 500
LOOKED_AT_MAX = 100_000


async def row_of(call: Call, key: str) -> Row | None:
    machine = await call.linearizable()
    rows = await _with_pending(call.context, _rows(call.context, machine, [key]))
    return rows[0] if rows else None


async def page_of(call: Call, query: LinesQuery) -> tuple[list[Row], str | None]:
    """Returns one page of rows, sorted by key, and the cursor of the next page."""
    machine = await call.linearizable()
    keys, more = await _matching(machine, query, narrowed(stored_prefixes(call.prefixes), query.prefix))
    return await _with_pending(call.context, _rows(call.context, machine, keys)), more


async def _matching(machine: CacheMachine, query: LinesQuery, prefixes: Prefixes) -> tuple[list[str], str | None]:
    """Returns the first matching keys, and the cursor of the next page (None on the last page)."""
    found: list[str] = []
    last, looked_at = query.after, 0
    async for keys in in_slices(_keys(machine, query, prefixes)):
        for key in keys:
            if len(found) == query.limit or looked_at == LOOKED_AT_MAX:
                return found, last
            last, looked_at = key, looked_at + 1
            if query.contains in (_shown(key) if key[:1] == ESCAPE else key):
                found.append(key)
    return found, None


def _shown(name: str) -> str:
    """Returns the Redis key of an escaped name, as a person would search for it."""
    return key_in(name)[1].decode(errors="replace")


def _keys(machine: CacheMachine, query: LinesQuery, prefixes: Prefixes) -> Iterator[list[str]]:
    """Yields the keys that follow `after`, in batches. Keys may be added or removed between two batches."""
    after, count = query.after, SLICE_SIZE if query.contains else query.limit + 1
    while keys := page_in(prefixes, machine.page, after, count):
        yield keys
        after = keys[-1]


async def _with_pending(context: NodeContext, rows: list[Row]) -> list[Row]:
    pending = await pending_of(context.nodes[GROUP], [row.key for row in rows])
    for row, nodes in zip(rows, pending, strict=True):
        row.pending = nodes
    return rows


def _rows(context: NodeContext, machine: CacheMachine, keys: Iterable[str]) -> list[Row]:
    """Returns the rows of the keys that exist. Checks expiry against the current time, because the state machine's
    clock advances only when an entry is applied."""
    now_ms = context.nodes[GROUP].cluster_time_ms()
    found = filter(None, map(machine.line, keys))
    return [_row(context, line, now_ms) for line in found if line.is_live(now_ms)]


def _row(context: NodeContext, found: Line, now_ms: int) -> Row:
    """Returns the row of one line, with its state at every node of the cluster."""
    nodes = sorted({*context.settings.cluster, *(node for node, _ in found.directory.holders)})
    return Row(
        key=found.key,
        type=type_of(found.value),
        version=found.version,
        bytes=len(found.value),
        states={node: found.directory.state_of(node) for node in nodes},
        tags=list(found.tags),
        pending=None,
        expires_in_s=None if found.expires_at is None else (found.expires_at - now_ms) / 1000,
    )
