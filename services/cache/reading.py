"""Implements cache reads. A line is a key with its value. A read takes one of five paths:

- A line that this node has cached is served without asking another node (a *local hit*, `source: local`).
- Otherwise, a read with `stale_ok` is served from this node's replica, which may be outdated (`source: replica`).
- A node that shares every line reads its replica, and may wait for the release of a recent change (`source: local`).
- A key that does not exist needs only a ReadIndex round (`hit: false`), unless the key was removed recently.
- Any other read is a *fill*: a `Fill` command in the log, after which this node may cache the line. With `wait` or
  `lease_ttl`, a missing key always needs a fill, which may grant the fill lease (the right to compute the value).

Only `services.cache.local.coherence` decides whether a read is a local hit. A fill returns the value that the key
had when the `Fill` was applied, even if this node's replica has a newer value by the time of the response.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from msgspec import Raw, Struct
from msgspec.structs import replace

from mufakat_server.common.api_error import ApiError, bad_request
from mufakat_server.raft.errors import NoLeader, OutcomeUnknown, Reserved
from mufakat_server.raft.requests.deadlines import step_timeout
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.command import Command, ResultT

from .answers import LARGE_ANSWER_BYTES, Found, Item, hit_of, item_of, with_value
from .bodies import ReadBody, key_of, lease_ms_of
from .local.coherence import Coherence
from .local.lines import LocalLine
from .local.parts import local_cache
from .replica import replica_of
from .replicated.collection import Collection
from .replicated.commands import KEYS_MAX, Barrier, Fill, FillMany
from .replicated.layouts import json_of
from .replicated.line import Line
from .replicated.machine import CacheMachine
from .replicated.results import ReadResult
from .request_limits import limits_of

#: One response of `/cache/mget` may have this many bytes of values, even if the limit of a command is lower.
MGET_BYTES_MIN = 16 * 1024 * 1024

#: Maximum total length of the keys in one `FillMany`.
FILLED_CHARACTERS_MAX = 256 << 10

#: Maximum number of retries of a fill after an unknown outcome.
FILL_RETRIES_MAX = 3

#: A read checks at this interval whether a large commit is complete. An event would wake it for each of its entries.
SETTLED_POLL_S = 0.05

#: Upper limit of `retry_in_s`, the suggested delay for a client while another client holds the fill lease.
RETRY_S_MAX = 1.0


_ABSENT: Found = {"hit": False, "state": "I"}
#: Stands in for a fill of a key that is certainly missing.
_NOT_FILLED: ReadResult = {"hit": False, "val": None, "state": "I"}


class SupersededLine(Struct, frozen=True):
    """The value that a fill returned. It stands in for a `Line` that was changed or removed before the fill's result
    arrived. It has no `expires_at`, because a fill does not return the expiry time."""

    value: bytes | Collection
    version: int
    tags: tuple[str, ...] = ()


Row = Line | SupersededLine


def find(call: Call[CacheMachine], asked: ReadBody) -> LocalLine | None:
    """Returns the line if the read is a local hit, otherwise None. Raises `ApiError` (400, 403) for a bad request."""
    context = call.context
    _check_lease_read(call, asked)
    held = local_cache(context).coherence.hit(asked.key)
    if held is not None:
        context.metrics.served.cache_reads += 1
        context.metrics.cache_hit_total.add()
    return held


async def read_one(call: Call[CacheMachine], asked: ReadBody) -> Found:
    """Reads a key for which `find` had no local hit. Returns the result with `val` as raw JSON."""
    context = call.context
    key = key_of(context, asked.key)
    coherence = local_cache(context).coherence
    if asked.uses_fill_lease:
        result = await _read_with_lease(call, asked, key)
    elif asked.stale_ok:
        result = _read_stale(coherence, key)
    elif lines := await _read_shared(call, coherence, [key]):
        result = _found(coherence, lines[key])
    else:
        local_cache(context).sharing.count_remote_reads()
        if await _absent(call, coherence, [key]):
            result = _ABSENT
        else:
            result = _filled(coherence, key, await _replicate_read(call, Fill(key, context.node_id)))
    _count_reads(context, [result], 1)
    if "lease" in result:
        # Register an undo, so that another caller gets the fill lease if this response cannot be delivered.
        call.undo = partial(local_cache(context).fills.undo, key, result["lease"])
    return result


async def read_many(call: Call[CacheMachine], keys: list[str]) -> list[Item]:
    """Reads several keys atomically. Raises `ApiError` (413) if the values are too large in total."""
    context = call.context
    coherence = local_cache(context).coherence
    if lines := await _read_shared(call, coherence, keys):
        results = {key: _found(coherence, line, len(keys)) for key, line in lines.items()}
    else:
        results = await _hit_or_fill(call, coherence, keys)
    _note_size(call, keys, sum([len(results[key]["val"]) for key in keys if results[key]["hit"]]))
    _count_reads(context, [*results.values()], len(results))
    return [item_of(key, results[key]) for key in keys]


async def read_values(call: Call[CacheMachine], keys: list[str]) -> dict[str, Raw]:
    """Works like `read_many`, but returns only the keys that exist and their values."""
    return _values_of(call, keys, await read_rows(call, keys))


def find_values(call: Call[CacheMachine], keys: list[str]) -> dict[str, Raw] | None:
    """Works like `read_values` if every key is a local hit, otherwise returns None."""
    if (lines := local_cache(call.context).coherence.may_serve_all(keys)) is None:
        return None
    values = _values_of(call, keys, lines)
    call.context.metrics.served.cache_reads += len(lines)
    call.context.metrics.cache_hit_total.add(len(lines))
    return values


def _values_of(call: Call[CacheMachine], keys: list[str], rows: Mapping[str, Row | None]) -> dict[str, Raw]:
    values = {
        key: Raw(row.value if type(row.value) is bytes else json_of(row.value, len(keys)))
        for key, row in rows.items()
        if row is not None
    }
    _note_size(call, keys, sum(map(len, values.values())))
    return values


def _note_size(call: Call[CacheMachine], keys: list[str], size: int) -> None:
    """Tells the call whether a response with `size` bytes of values is large. Raises 413 if it is too large."""
    if size > MGET_BYTES_MIN and size > (limits := limits_of(call.context)).command_bytes:
        limits = replace(limits, command_bytes=max(MGET_BYTES_MIN, limits.command_bytes))
        raise ApiError(413, "too_large", limits.exceeded("command_bytes", f"The values have {size} bytes") + ".")
    call.has_large_answer = size + sum(map(len, keys)) > LARGE_ANSWER_BYTES


async def _hit_or_fill(call: Call[CacheMachine], coherence: Coherence, keys: list[str]) -> dict[str, Found]:
    held = {key: coherence.may_serve(key) for key in keys}
    found = {key: None if line is None else hit_of(coherence, line, len(keys)) for key, line in held.items()}
    unknown = [key for key, result in found.items() if result is None]
    for key, result in (await _read_through_log(call, coherence, unknown)).items():
        found[key] = _filled(coherence, key, result, len(keys))
    results = {key: result for key, result in found.items() if result is not None}
    if unknown and len(results) > 1:
        for key, line in (await _read_together(call, coherence, results)).items():
            if line is None:
                results[key] = _ABSENT
            elif line.version != results[key].get("version"):
                results[key] = {**hit_of(coherence, line, len(keys)), "source": "fill"}
    return results


async def read_rows(call: Call[CacheMachine], keys: Sequence[str]) -> Mapping[str, Row | None]:
    """Reads the keys atomically. A missing key maps to None."""
    coherence = local_cache(call.context).coherence
    if lines := await _read_shared(call, coherence, keys):
        _count_reads(call.context, [_ABSENT for line in lines.values() if line is None], len(lines))
        return lines
    rows: dict[str, Row | None] = {key: held.line if (held := coherence.hit(key)) else None for key in keys}
    results = await _read_through_log(call, coherence, [key for key, row in rows.items() if row is None])
    for key, result in results.items():
        if (value := result["val"]) is not None:
            version = result["version"]
            coherence.grant(key, version)
            line = coherence.store.line(key)
            rows[key] = line if line is not None and line.version == version else SupersededLine(value, version)
    if results and len(rows) > 1:
        rows |= await _read_together(call, coherence, rows)
    _count_reads(call.context, [*results.values()], len(rows))
    return rows


async def _read_shared(call: Call[CacheMachine], coherence: Coherence, keys: Sequence[str]) -> dict[str, Line | None]:
    """Reads the keys atomically as a sharer. Returns nothing if that is not possible."""
    if (read := coherence.read_shared(keys)) is None:
        return {}
    lines, index = read
    coherence.shared_reads += 1
    if index > replica_of(call.context).released_index():
        await wait_released(call, index)
    return lines


def _found(coherence: Coherence, line: Line | None, share: int = 1) -> Found:
    return _ABSENT if line is None else hit_of(coherence, line, share)


async def _read_through_log(call: Call[CacheMachine], coherence: Coherence, keys: list[str]) -> dict[str, ReadResult]:
    """Reads keys that had no local hit."""
    if keys:
        local_cache(call.context).sharing.count_remote_reads()
    results = dict.fromkeys(await _absent(call, coherence, keys), _NOT_FILLED)
    missing = [key for key in keys if key not in results]
    step = min(KEYS_MAX, 1 + FILLED_CHARACTERS_MAX // (1 + max(map(len, missing), default=0)))
    for first in range(0, len(missing), step):
        command = FillMany(tuple(missing[first : first + step]), call.context.node_id)
        results |= (await _replicate_read(call, command))["items"]
    return results


async def _read_together(
    call: Call[CacheMachine], coherence: Coherence, keys: Iterable[str]
) -> dict[str, Line | None]:
    """Reads keys again, all from one state of the replica. Call this after `_read_through_log`, which has made the
    replica current."""
    await wait_settled(call, keys)
    node, store = replica_of(call.context), coherence.store
    lines = {key: store.line(key) for key in keys}
    expired = [key for key, line in lines.items() if line is None and store.has(key)]
    if expired and store.large is not None:
        # The large commit may extend the life of these lines. A fill waits for its outcome.
        if any(result["hit"] for result in (await _read_through_log(call, coherence, expired)).values()):
            return await _read_together(call, coherence, keys)
    elif expired:
        # A line has just expired. Its holders are not pending, because no entry has removed it yet.
        await barrier(call)
    elif not all(coherence.may_serve(key) or coherence.is_surely_absent(key) for key in lines):
        await wait_released(call, node.applied_index())
    return lines


async def wait_settled(call: Call[CacheMachine], keys: Iterable[str] | None = None) -> None:
    """Waits while the replica has only a part of a large commit, and lacks one of `keys` (by default, any key).

    Raises:
        RaftError: the log has stopped.
    """
    node, since_ms = replica_of(call.context), replica_of(call.context).now_ms()
    while unsettled := node.machine.inner.store.unsettled:
        if keys is not None and unsettled.keys().isdisjoint(keys):
            return
        if node.closed or node.deadlines.is_stuck(since_ms, node.config.request_timeout_ms, node.now_ms()):
            raise node.closed or node.why_no_leader()
        await asyncio.sleep(SETTLED_POLL_S)


async def wait_released(call: Call[CacheMachine], index: int) -> None:
    """Waits until a client may see the replica's state at `index`, because no node can serve an older value.

    Raises:
        RaftError: no leader has confirmed this in time.
    """
    node, settings = replica_of(call.context), call.context.settings
    extension = node.deadlines.extension(call.deadline_ms)
    try:
        async with step_timeout((settings.leader_wait_ms + node.removal_unknown_ms()) / 1000, extension):
            await node.wait_released(index)
    except TimeoutError:
        raise NoLeader("no leader confirmed the read in time; try again shortly") from None


async def barrier(call: Call[CacheMachine]) -> int:
    """Returns the current cluster time, once no node can serve a line that was removed or has expired by then."""
    return (await _replicate_read(call, Barrier()))["time_ms"]


async def _replicate_read(call: Call[CacheMachine], command: Command[ResultT]) -> ResultT:
    """Replicates a read command and returns its result. Retries after an unknown outcome, which is safe for reads."""
    retries = 0
    while True:
        try:
            # A read waits for a long command for as long as it takes. The leader delays each rejection.
            with suppress(Reserved):
                return await call.replicate_without_key(command)
        except OutcomeUnknown:
            retries += 1
            if retries > FILL_RETRIES_MAX:
                raise


def _check_lease_read(call: Call[CacheMachine], asked: ReadBody) -> None:
    """Validates a read that may take a fill lease. Raises `ApiError` (400, 403)."""
    if not asked.uses_fill_lease:
        if asked.fill is not None:
            raise bad_request("The field `fill` needs `wait`.")
        return
    call.check_same_origin()
    if asked.stale_ok:
        raise bad_request("The field `stale_ok` cannot be combined with `wait` or `lease_ttl`.")
    if call.token is not None and call.token.role == "reader":
        # Reject the role `reader`. It cannot write the value, so its lease would only block other clients.
        raise refused("forbidden", "A fill lease requires a token with the role `client`; read without `wait`.")


async def _read_with_lease(call: Call[CacheMachine], asked: ReadBody, key: str) -> Found:
    """Reads a key. If the key is missing, takes its fill lease or waits for the lease holder."""
    context = call.context
    lines = local_cache(context).fills
    claim = call.choose_key(replica_of(call.context), partial(lines.is_claimed_by, key)) or ""
    result = await lines.read(
        key,
        lease_ms=lease_ms_of(asked),
        wait_s=asked.wait or 0,
        claim=claim,
        deadline_ms=call.deadline_ms,
        fill=asked.fill,
    )
    if result["hit"]:
        local_cache(context).sharing.count_remote_reads()
        return _filled(local_cache(context).coherence, key, result)
    left_s = max(0, result["lease_expires_ms"] - replica_of(call.context).cluster_time_ms()) / 1000
    found: Found
    if "lease" in result:
        found = {**_ABSENT, "lease": result["lease"], "lease_expires_in_s": left_s}
    else:
        found = {**_ABSENT, "filling": True, "retry_in_s": min(left_s, RETRY_S_MAX)}
    if "replayed" in result:
        found["replayed"] = result["replayed"]
    if "fill" in result:
        found["fill"] = result["fill"]
    if "expired" in result:
        found["expired"] = result["expired"]
    return found


def _read_stale(coherence: Coherence, key: str) -> Found:
    """Reads `key` from this node's replica and marks the result as stale. The line is not cached for later reads."""
    held = coherence.store.line(key)
    if held is None:
        return {**_ABSENT, "stale": True}
    coherence.uses.record((held,))
    return {**hit_of(coherence, held), "source": "replica", "stale": True}


async def _absent(call: Call[CacheMachine], coherence: Coherence, keys: list[str]) -> list[str]:
    """Returns the keys that are certainly missing, with one ReadIndex round. The other keys need a fill."""
    asked = [key for key in keys if not coherence.store.has(key)]
    if not asked:
        return []
    await call.linearizable()
    return [key for key in asked if coherence.is_surely_absent(key)]


def _filled(coherence: Coherence, key: str, result: ReadResult, share: int = 1) -> Found:
    """Lets this node serve the version that a fill returned. Returns the result with `val` as raw JSON."""
    if (value := result["val"]) is None:
        return _ABSENT
    version = result["version"]
    coherence.grant(key, version)
    found: Found = {"hit": True, "state": result["state"], "version": version, "source": result["source"]}
    return with_value(found, value, share)


def _count_reads(context: NodeContext, results: Sequence[Found | ReadResult], count: int) -> None:
    """Updates the metrics for `count` reads, whose `results` may omit local hits. Every read that finds its key
    counts as a hit, even if it needed a fill."""
    misses = sum(1 for result in results if not result["hit"])
    context.metrics.served.cache_reads += count
    context.metrics.cache_hit_total.add(count - misses)
    context.metrics.cache_miss_total.add(misses)
    context.metrics.cache_filled_total.add(sum(1 for result in results if result.get("source") == "fill"))
