"""Rows of the directory.

The rule of this file: it waits for nobody but a ReadIndex, so a row may name a version whose write is still held. Who
is waited for is the leader's to say, and is asked of it in the end, once for all rows: null where no leader answers.
"""

from collections.abc import Iterable

from mufakat_server.services.api.call import Call
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.answers import Row
from mufakat_server.services.cache.bodies import LinesQuery
from mufakat_server.services.cache.local.invalidations import pending_of
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.node.context import NodeContext


async def row_of(call: Call, key: str) -> Row | None:
    """One row; None where there is none."""
    machine = await call.linearizable()
    rows = await _with_pending(call.context, _rows(call.context, machine, [key]))
    return rows[0] if rows else None


async def page_of(call: Call, asked: LinesQuery) -> tuple[list[Row], str | None]:
    """Rows in the order of their keys, and the `after` of the next page."""
    machine = await call.linearizable()
    page = machine.page(asked.prefix, asked.after, asked.limit + 1)
    rows = _rows(call.context, machine, page[: asked.limit])
    more = page[asked.limit - 1] if len(page) > asked.limit else None
    return await _with_pending(call.context, rows), more


async def _with_pending(context: NodeContext, rows: list[Row]) -> list[Row]:
    pending = await pending_of(context.nodes[GROUP], [row.key for row in rows])
    for row, nodes in zip(rows, pending, strict=True):
        row.pending = nodes
    return rows


def _rows(context: NodeContext, machine: CacheMachine, keys: Iterable[str]) -> list[Row]:
    """Those of the lines that are there. The machine knows the time of its last entry alone."""
    now_ms = context.nodes[GROUP].cluster_time_ms()
    found = filter(None, map(machine.line, keys))
    return [_row(context, line, now_ms) for line in found if line.is_live(now_ms)]


def _row(context: NodeContext, found: Line, now_ms: int) -> Row:
    """The directory's row of one line: its state at every node of the cluster."""
    nodes = sorted({*context.settings.cluster, *(node for node, _ in found.directory.holders)})
    return Row(
        key=found.key,
        version=found.version,
        bytes=len(found.value),
        states={node: found.directory.state_of(node) for node in nodes},
        tags=list(found.tags),
        pending=None,
        expires_in_s=None if found.expires_at is None else (found.expires_at - now_ms) / 1000,
    )
