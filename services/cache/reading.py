"""How the cache is read.

The rule of this file: whether a read is a hit is decided by `services.cache.local.coherence` alone; what a fill
answers comes from `apply`, never from a later look at the machine.

A key that this node holds is answered from memory (`source: local`) with no message at all, an absent key with
`hit: false` at the cost of a ReadIndex round and no log entry. Anything else is a `Fill`; so is a read that would
take the lease to fill an absent key.
"""

from collections.abc import Collection
from contextlib import suppress
from functools import partial
from itertools import repeat
from typing import Any

from msgspec import Raw, Struct

from mufakat_server.common.api_error import ApiError, bad_request
from mufakat_server.raft.errors import OutcomeUnknown
from mufakat_server.services.api.call import Call
from mufakat_server.services.api.errors import refused
from mufakat_server.services.cache.answers import Item, hit_of, item_of
from mufakat_server.services.cache.bodies import KeysBody, ReadBody, key_of, lease_ms_of
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.local.filling import FillLines
from mufakat_server.services.cache.local.held import HeldLine
from mufakat_server.services.cache.replicated.commands import KEYS_MAX, Barrier, Fill, FillMany
from mufakat_server.services.cache.replicated.line import Line
from mufakat_server.services.node.context import NodeContext

#: Bytes of values that one `/cache/mget` answers.
MGET_BYTES_MAX = 16 * 1024 * 1024

#: A fill whose outcome is unknown is sent again so many times.
FILLED_AGAIN_MAX = 3

#: Longest time after which a caller that is told to come back is told to do so.
RETRY_S_MAX = 1.0

_ABSENT = {"hit": False, "val": None, "state": "I"}
#: As much of a hit in this node's memory as is counted.
_HELD = {"hit": True}


def find(call: Call, asked: ReadBody) -> HeldLine | None:
    """The line, where this node may serve it at once.

    Raises:
        ApiError: 400, 403, the read is not in order.
    """
    context = call.context
    _check_guard(call, asked)
    held: HeldLine | None = context.parts[Coherence].hit(asked.key)
    if held is not None:
        context.metrics.served.cache_reads += 1
        context.metrics.cache_hit_total.add()
    return held


async def read_one(call: Call, asked: ReadBody) -> dict[str, Any]:
    """What a read finds where this node may not serve the line at once (`find`), with `val` as raw JSON."""
    context = call.context
    key = key_of(context, asked.key)
    coherence = context.parts[Coherence]
    if asked.is_guarded:
        result = await _guarded(call, asked, key)
    elif asked.stale_ok:
        result = _as_known_here(coherence, key)
    elif await _absent(call, coherence, [key]):
        result = dict(_ABSENT)
    else:
        result = _filled(coherence, key, await _replicate_read(call, Fill(key, context.node_id)))
    _count_reads(context, [result])
    if "lease" in result:
        # If the client has gone, it does not get the lease, and another must.
        call.undo = partial(context.parts[FillLines].undo, key, result["lease"])
    return result


async def read_many(call: Call, asked: KeysBody) -> list[Item]:
    """What a read of many keys finds, by at most one log entry for all of them. Each is linearizable; together they
    are not one moment's picture.

    Raises:
        ApiError: 413, the values are too long together.
    """
    context = call.context
    keys = [key_of(context, key, "keys") for key in asked.keys]
    coherence = context.parts[Coherence]
    held = {key: coherence.may_serve(key) for key in keys}
    found = {key: None if line is None else hit_of(coherence, line) for key, line in held.items()}
    unknown = [key for key, result in found.items() if result is None]
    for key, result in (await _ask_log(call, coherence, unknown)).items():
        found[key] = _filled(coherence, key, result)
    results = {key: result for key, result in found.items() if result is not None}
    if sum(memoryview(result["val"]).nbytes for result in results.values() if result["hit"]) > MGET_BYTES_MAX:
        detail = f"The values have over {MGET_BYTES_MAX} bytes together; ask for fewer keys."
        raise ApiError(413, "too_large", detail)
    _count_reads(context, list(results.values()))
    return [item_of(key, results[key]) for key in keys]


class Passed(Struct, frozen=True):
    """What a read found of a line that has changed since. When it was to expire is not known any more."""

    value: bytes
    version: int
    tags: tuple[str, ...] = ()


#: What a read finds of one key.
Row = Line | Passed


async def read_rows(call: Call, keys: Collection[str]) -> dict[str, Row | None]:
    """The rows of these keys, each as by a read of its own; None if the key does not exist."""
    coherence = call.context.parts[Coherence]
    rows: dict[str, Row | None] = {key: coherence.may_serve(key) for key in keys}
    results = await _ask_log(call, coherence, [key for key, row in rows.items() if row is None])
    for key, result in results.items():
        if result["hit"]:
            value, version = result["val"], result["version"]
            coherence.grant(key, version)
            line = coherence.machine.line(key)
            rows[key] = line if line is not None and line.version == version else Passed(value, version)
    _count_reads(call.context, [*results.values(), *repeat(_HELD, len(rows) - len(results))])
    return rows


async def _ask_log(call: Call, coherence: Coherence, keys: list[str]) -> dict[str, dict[str, Any]]:
    """What is found of keys that this node may not serve itself, by at most one log entry for as many as it may name.
    """
    results = {key: dict(_ABSENT) for key in await _absent(call, coherence, keys)}
    missing = [key for key in keys if key not in results]
    for first in range(0, len(missing), KEYS_MAX):
        command = FillMany(tuple(missing[first : first + KEYS_MAX]), call.context.node_id)
        results |= (await _replicate_read(call, command))["items"]
    return results


async def existing_keys(call: Call, keys: list[str]) -> list[str]:
    """Filters one page of a listing. Returns only when no node serves a key that the result omits.

    Another node may not have applied a removal yet, and its estimate of the cluster time may be earlier.
    """
    node = call.node()
    coherence: Coherence = call.context.parts[Coherence]
    lines, now_ms = [coherence.machine.line(key) for key in keys], node.cluster_time_ms()
    existing = [line.key for line in lines if line is not None and line.is_live(now_ms)]
    if node.machine.version < Barrier.SINCE or (existing == keys and not coherence.has_recent_removals()):
        return existing
    removals = coherence.removals
    now_ms = (await _replicate_read(call, Barrier()))["time_ms"]
    coherence.settle_removals(removals)
    # A key may have got a new expiry in the meantime.
    find_line = coherence.machine.line
    return [key for key, line in zip(keys, lines, strict=True) if (line and line.is_live(now_ms)) or find_line(key)]


async def _replicate_read(call: Call, command: Fill | FillMany | Barrier) -> dict[str, Any]:
    """The answer to a command that only reads. If the leader dies meanwhile, it is safe to send it again."""
    for _ in range(FILLED_AGAIN_MAX):
        with suppress(OutcomeUnknown):
            return await call.replicate_anew(command)
    return await call.replicate_anew(command)


def _check_guard(call: Call, asked: ReadBody) -> None:
    """Whether a read that may take a lease is in order.

    Raises:
        ApiError: 400, 403.
    """
    if not asked.is_guarded:
        return
    call.check_own_hand()
    if asked.stale_ok:
        raise bad_request("The field `stale_ok` asks for no wait at all; give either it or `wait` and `lease_ttl`.")
    if call.role == "reader":
        # It could not fill, and would keep everybody else from filling.
        raise refused("forbidden", "A lease to fill a key needs a token of the role `client`; read without `wait`.")


async def _guarded(call: Call, asked: ReadBody, key: str) -> dict[str, Any]:
    """The answer to a read that takes the lease to fill an absent key, or waits for whoever has it."""
    context = call.context
    lines = context.parts[FillLines]
    claim = call.idempotency_key or ""
    result = await lines.read(key, lease_ms=lease_ms_of(asked), wait_s=asked.wait or 0, claim=claim)
    if result["hit"]:
        return _filled(context.parts[Coherence], key, result)
    left_s = max(0, result["lease_expires_ms"] - call.node().cluster_time_ms()) / 1000
    if "lease" in result:
        replayed = {"replayed": True} if "replayed" in result else {}
        return {**_ABSENT, "lease": result["lease"], "lease_expires_in_s": left_s, **replayed}
    return {**_ABSENT, "filling": True, "retry_in_s": min(left_s, RETRY_S_MAX)}


def _as_known_here(coherence: Coherence, key: str) -> dict[str, Any]:
    """What this node has applied of `key`, whoever has written since: labelled, and neither a hit nor a grant."""
    held = coherence.machine.line(key)
    if held is None:
        return {**_ABSENT, "stale": True}
    return {**hit_of(coherence, held), "source": "replica", "stale": True}


async def _absent(call: Call, coherence: Coherence, keys: list[str]) -> list[str]:
    """Those of the keys that are not there, by one ReadIndex for all; about the others only a fill can tell."""
    asked = [key for key in keys if not coherence.machine.has(key)]
    if not asked:
        return []
    await call.linearizable()
    return [key for key in asked if coherence.is_surely_absent(key)]


def _filled(coherence: Coherence, key: str, result: dict[str, Any]) -> dict[str, Any]:
    """A fill's answer with its value as raw JSON; from now on this node serves that version itself."""
    if not result["hit"]:
        return result
    coherence.grant(key, result["version"])
    return {**result, "val": Raw(result["val"])}


def _count_reads(context: NodeContext, results: list[dict[str, Any]]) -> None:
    """A hit is a read that found its key, wherever; what a fill found is counted beside that."""
    hits = sum(1 for result in results if result["hit"])
    context.metrics.served.cache_reads += len(results)
    context.metrics.cache_hit_total.add(hits)
    context.metrics.cache_miss_total.add(len(results) - hits)
    context.metrics.cache_filled_total.add(sum(1 for result in results if result.get("source") == "fill"))
