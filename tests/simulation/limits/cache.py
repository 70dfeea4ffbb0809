"""The limits of the cache, and the steps that reach them."""

import asyncio
from functools import partial
from typing import Any

from tests.simulation.limits.client import API, HTTP, REDIS, STREAM, Client
from tests.simulation.limits.pressures import (
    INVALID,
    KIB,
    MIB,
    WITH_REDIS,
    Pressure,
    fixed,
    group_limit,
    of_each_group,
    of_watchers,
    waiting,
    watch,
)
from tests.simulation.limits.storing import Step, put, put_copy


async def _fill(client: Client, protocol: str, size: int = 0) -> None:
    """Writes copies, which are evicted, and values that take their place."""
    await put_copy(client, client.random.choice(API), size)
    await put(client, protocol, size)


async def _lease(client: Client, protocol: str, key: str = "", **fields: Any) -> dict[str, Any]:
    return await client.ask(protocol, "cache.get", key=key or client.name(), lease_ttl=300, **fields)


async def _renew(client: Client, protocol: str) -> None:
    told = await _lease(client, protocol, key := client.name())
    await client.ask(protocol, "cache.renew", key=key, lease=told["lease"], lease_ttl=300, wait=60)


async def _remove(client: Client, protocol: str) -> None:
    keys = [await put_copy(client, HTTP) for _ in range(3)]
    for key in keys:
        del client.values[key]
    if protocol == REDIS:
        await client.redis("DEL", *keys)
    else:
        await client.ask(protocol, "cache.commit", delete=keys)


async def _invalidate(client: Client, protocol: str) -> None:
    await _lease(client, protocol)
    await client.ask(protocol, "cache.invalidate", tag=client.name())


async def _read(client: Client, protocol: str) -> None:
    """Reads while the cache is nearly full, so that the node reports its reads for the order of eviction."""
    for _ in range(8):
        await put_copy(client, HTTP)
    for key in [each for each in client.values if each in client.copies][-30:] * 2:
        await (client.redis("GET", key) if protocol == REDIS else client.ask(protocol, "cache.get", key=key))


async def _put_large(client: Client, protocol: str) -> None:
    await asyncio.gather(*(put_copy(client, protocol, 2 * MIB) for _ in range(2)))


async def _get_large(client: Client, protocol: str) -> None:
    """This never returns over a stream, because the client does not read a response in several frames."""
    if "large" not in client.values:
        await client.ask(HTTP, "cache.put", key="large", val=client.values.setdefault("large", client.name(2 * MIB)))
    await asyncio.gather(*(client.ask(protocol, "cache.get", key="large") for _ in range(3)))


async def _write_many(client: Client, protocol: str) -> None:
    keys = [client.name() for _ in range(3)]
    if protocol == REDIS:
        await client.redis("MSET", *(word for key in keys for word in (key, "x" * 50_000)))
    else:
        await client.ask(protocol, "cache.mput", items=[{"key": key, "val": "x" * 50_000} for key in keys])


async def _use_long_key(client: Client, protocol: str) -> None:
    key = client.name(16 * KIB + 1)
    await (client.redis("SET", key, 1) if protocol == REDIS else client.ask(protocol, "cache.put", key=key, val=1))


def _on_new_connection(*words: str) -> Step:
    async def step(client: Client, protocol: str) -> None:
        client.connections.append(connection := await client.open_redis())
        await client.redis("HELLO", 3, connection=connection)
        await client.redis(*words, connection=connection)

    return step


_T, _FEED = "cache.replicated.tables", "cache.local.change_feed"
ROWS = [
    *of_each_group("cache", partial(_fill, size=5_000), WITH_REDIS, _lease),
    *of_watchers("cache", partial(put, size=100)),
    Pressure("cache", "key", _use_long_key, WITH_REDIS, INVALID),
    Pressure(
        "cache",
        "value",
        partial(put, size=100_001),
        WITH_REDIS,
        INVALID,
        settings={"MUFAKAT_CACHE_VALUE_BYTES_MAX": "100000"},
    ),
    Pressure(
        "cache",
        "keys and values of one write",
        _write_many,
        WITH_REDIS,
        INVALID,
        settings={"MUFAKAT_CACHE_COMMAND_BYTES_MAX": "100000"},
    ),
    Pressure(
        "cache",
        "JSON body",
        partial(put, size=2 * MIB),
        API,
        INVALID,
        settings={"MUFAKAT_BODY_BYTES_MAX": "100000", "MUFAKAT_VALUE_BYTES_MAX": "50000"},
    ),
    group_limit("cache", "lines_max", 40, _fill, WITH_REDIS),
    group_limit("cache", "bytes_max", MIB, partial(_fill, size=50_000), WITH_REDIS),
    Pressure("cache", "pinned_lines_max", put, WITH_REDIS, limits={"lines_max": 40}),
    Pressure("cache", "pinned_bytes_max", partial(put, size=50_000), WITH_REDIS, limits={"bytes_max": MIB}),
    group_limit("cache", "fill_leases_max", 3, _lease),
    fixed("cache", "upload_bytes_max", "cache.replicated.uploads.UPLOADS_BYTES_MAX", 1, _put_large, API, ""),
    fixed("cache", "all large bodies", "base.node.context.LARGE_REQUESTS_BYTES_MAX", 3 * MIB, _put_large, API, ""),
    fixed(
        "cache", "node_response_bytes_max", "base.node.response_budget.BYTES_MAX", MIB, waiting(_get_large), API, None
    ),
    fixed(
        "cache",
        "node_waiting_max",
        "cache.local.filling.WAITING_MAX",
        3,
        waiting(partial(_lease, key="slow", wait=60)),
    ),
    fixed("cache", "node_renewals_max", "cache.local.renewals.OPEN_MAX", 3, waiting(_renew)),
    fixed(
        "cache",
        "script_bytes_max",
        f"{_T}.scripts.SCRIPTS_BYTES_MAX",
        2_000,
        lambda client, protocol: client.redis("SCRIPT", "LOAD", f"return '{client.name(500)}'"),
        (REDIS,),
        "",
    ),
    fixed("cache", "invalidated_tags_max", f"{_T}.fill_leases.INVALIDATED_MAX", 2, _invalidate, API, ""),
    fixed("cache", "removals_max", f"{_T}.removals.GENERATION_KEYS_MAX", 2, _remove, WITH_REDIS, ""),
    fixed("cache", "reply_bytes_max", f"{_T}.kept_replies.REPLIES_BYTES_MAX", 1, put, (REDIS,), ""),
    fixed("cache", "node_watch_history_max", f"{_FEED}.HISTORY_MAX", 2, partial(watch, then=put), API, None),
    fixed("cache", "node_watch_buffer_max", f"{_FEED}.BUFFER_MAX", 4, partial(watch, then=put), (STREAM,), ""),
    fixed("cache", "node_watch_characters_max", f"{_FEED}.KEY_CHARACTERS_MAX", 20, partial(watch, then=put), API, ""),
    fixed("cache", "node_removals_max", "cache.local.coherence.REMOVED_MAX", 1, _remove, WITH_REDIS, ""),
    Pressure(
        "cache",
        "node_unreported_keys_max",
        _read,
        WITH_REDIS,
        "",
        {"lines_max": 50},
        {"cache.local.uses.UNREPORTED_MAX": 1},
    ),
    fixed(
        "cache",
        "BCAST",
        "protocols.redis.client_state.tracking.BROADCASTS_MAX",
        2,
        _on_new_connection("CLIENT", "TRACKING", "ON", "BCAST"),
        (REDIS,),
        "BCAST",
    ),
    fixed(
        "cache",
        "MONITOR",
        "protocols.redis.monitoring.monitors.MONITORS_MAX",
        2,
        _on_new_connection("MONITOR"),
        (REDIS,),
        "monitors",
    ),
]
