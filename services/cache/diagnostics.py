"""Finds the largest keys, and shows the slow log of the Redis port.

The largest keys are found by a scan on request. An index by size would make every write slower.
"""

from heapq import nlargest
from typing import Annotated

from msgspec import Meta, Struct

from mufakat_server.common.settings.tokens import narrowed
from mufakat_server.common.yielding import in_slices
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ
from mufakat_server.services.base.api.operation import NO_NAMES, Operations, get
from mufakat_server.services.base.api.search import SLICE_SIZE, batches
from mufakat_server.services.base.node.slow_commands import SlowCommand

from . import GROUP
from .databases import stored_prefixes
from .line_listing import current_store
from .replicated.layouts import type_of
from .replicated.machine import CacheMachine

#: A request ends with the batch that reaches this number of keys. The client continues with the cursor.
SCANNED_KEYS_MAX = 50_000
#: Maximum number of rows in a response. A row may have a long key, or a command of several kilobytes.
ROWS_MAX = 128

RowLimit = Annotated[int, Meta(ge=1, le=ROWS_MAX)]

operations = Operations(GROUP)


class LargestQuery(Struct, forbid_unknown_fields=True):
    prefix: str = ""
    after: Annotated[str, Meta(description="`next` of the previous response")] = ""
    limit: RowLimit = 20


class SlowLogQuery(Struct, forbid_unknown_fields=True):
    limit: RowLimit = 20


class SizedKey(Struct):
    key: str
    type: str
    bytes: int


class LargestKeys(Answer, kw_only=True):
    """`largest` has the `key`, `type` and `bytes` of the largest among the `scanned` keys, largest first. `bytes` is
    as in `/cache/line`. Unless `next` is null, pass it as `after` to scan further keys, and merge the results."""

    largest: list[SizedKey]
    scanned: int
    next: str | None


class ShownCommand(Struct):
    id: int
    ended_at: int
    duration_s: float
    words: list[str]
    address: str
    name: str
    user: str | None


class SlowLog(Answer, kw_only=True):
    """`commands` has the newest of `count` entries. An entry has `id`, `ended_at` (Unix seconds), `duration_s`, the
    truncated `words`, and the client's `address`, `name` and `user` (the name of its token, or null). Bytes that are
    not UTF-8 appear as `\\xff`. `threshold_s` is null if the slow log or the Redis port is off."""

    node: str
    threshold_s: float | None
    count: int
    commands: list[ShownCommand]


@operations.answers("cache.largest", get("/cache/largest"), names=NO_NAMES, refuses=READ, example={"prefix": "user:"})
async def largest(call: Call[CacheMachine], body: LargestQuery) -> LargestKeys:
    """Find the keys with the largest values.

    A request scans about 50,000 keys. Other requests run meanwhile, so the sizes are not all from the same moment.
    """
    store = await current_store(call, None)
    prefixes = narrowed(stored_prefixes(call.prefixes), body.prefix)
    found: list[SizedKey] = []
    scanned = 0
    async for keys in in_slices(batches(store.page, prefixes, body.after, SLICE_SIZE)):
        now_ms = call.node().cluster_time_ms()
        lines = [line for line in map(store.line, keys) if line is not None and store.is_live(line, now_ms)]
        best = nlargest(body.limit, lines, key=lambda line: len(line.value))
        found += (SizedKey(line.key, type_of(line.value), len(line.value)) for line in best)
        found = nlargest(body.limit, found, key=lambda each: each.bytes)
        scanned += len(keys)
        if scanned >= SCANNED_KEYS_MAX:
            return LargestKeys(largest=found, scanned=scanned, next=keys[-1])
    return LargestKeys(largest=found, scanned=scanned, next=None)


@operations.answers("cache.slowlog", get("/cache/slowlog"), names=NO_NAMES, refuses=READ, example={"limit": 10})
async def slowlog(call: Call, body: SlowLogQuery) -> SlowLog:
    """List the slow Redis commands of this node's clients, newest first.

    A token with prefixes sees only its own commands.
    """
    log = call.context.redis_port.slow_log
    entries = [] if log is None else log.visible_to(call.token)
    return SlowLog(
        node=call.context.node_id,
        threshold_s=None if log is None or log.threshold_us < 0 else log.threshold_s,
        count=len(entries),
        commands=[_shown(entry) for entry in entries[: body.limit]],
    )


def _shown(entry: SlowCommand) -> ShownCommand:
    name, *words = (each.decode(errors="backslashreplace") for each in (entry.client_name, *entry.words))
    user = None if entry.token is None else entry.token.name
    return ShownCommand(entry.id, entry.time_s, entry.duration_us / 1e6, words, entry.address, name, user)
