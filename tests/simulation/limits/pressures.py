"""Defines a row of the tables of limits. It makes one limit small, and has a step that leads to it when repeated."""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import aiohttp
from msgspec.inspect import type_info

from docs.tables import bounds_of
from tests.simulation.limits.client import API, BY_NAME, HTTP, REDIS, SQS, STREAM, Client
from tests.simulation.limits.storing import Step

KIB, MIB = 1 << 10, 1 << 20
WITH_SQS, WITH_REDIS = (*API, SQS), (*API, REDIS)
#: A refusal for lack of capacity, in any protocol.
FULL = "^429|^OOM|Throttled|OverLimit"
INVALID = "^400|^413|^ERR|Invalid|disconnected"


@dataclass(frozen=True)
class Pressure:
    group: str
    #: The name in limits.md, or a description if the page has no name for the limit.
    limit: str
    step: Step
    protocols: tuple[str, ...] = API
    #: A pattern for the error that each protocol must get. If empty, the cluster evicts or forgets something instead.
    #: None if a single step exceeds the limit, and no request fails.
    error: str | None = FULL
    #: Lower values of group limits, of constants (by their path below `services`), and of settings.
    limits: Mapping[str, int] = field(default_factory=dict)
    constants: Mapping[str, int] = field(default_factory=dict)
    settings: Mapping[str, str] = field(default_factory=dict)
    #: The free disk space and the memory limit of the nodes.
    free_disk_bytes: int | None = None
    memory_limit_bytes: int | None = None
    #: The time that passes before the check.
    later_s: int = 5


def group_limit(group: str, limit: str, value: int, step: Step, *rest: Any) -> Pressure:
    return Pressure(group, limit, step, *rest, limits={limit: value})


def fixed(group: str, limit: str, path: str, value: int, step: Step, *rest: Any) -> Pressure:
    return Pressure(group, limit, step, *rest, constants={path: value})


def waiting(step: Step) -> Step:
    return lambda client, protocol: client.begin(step(client, protocol))


def _abandoning(step: Step) -> Step:
    """Disconnects while several requests are in progress."""

    async def abandon(client: Client, protocol: str) -> None:
        await client.stream()
        for _ in range(4):
            await client.begin(step(client, protocol), 0)
        await asyncio.sleep(client.random.uniform(0, 0.01))
        await client.disconnect()

    return abandon


async def _exceed_bounds(client: Client, protocol: str) -> None:
    """Sends each example of the group's operations with one field above its range."""
    for name, operation in BY_NAME.items():
        if name.startswith(client.group) and operation.at.method == "POST":
            for bound in bounds_of("", type_info(operation.body)):
                if bound.field in operation.body.__struct_encode_fields__ and bound.most < MIB:
                    size, example = bound.most + 1, dict(operation.example)
                    items = example.get(bound.field) or ["x"]
                    too_much = {"characters": "x" * size, "items": items, "characters each": ["x" * size]}
                    value = [*items][:1] * size if bound.of == "items" else too_much.get(bound.of, size)
                    told = await client.ask(protocol, name, **example | {bound.field: value})
                    assert not told["ok"], (name, bound)


async def watch(client: Client, protocol: str, *, then: Step | None = None) -> None:
    """Adds a watcher, which reads nothing over a stream."""
    operation, query = {"lock": ("lock.watch", {"key": "watched"}), "cache": ("cache.watch", {"prefix": "n"})}[
        client.group
    ]

    async def watch() -> None:
        if protocol == STREAM:
            end = await (await client.stream()).subscribe_until_end(operation, query, 0)[1]
            client.errors[STREAM].append(f"{end.status} {end.json()}")
            return
        url = client.world.url(client.node) + BY_NAME[operation].at.path
        async with aiohttp.request("GET", url, params=query) as response:
            client.errors[HTTP].append(f"{response.status} {await response.text()}")

    await client.begin(watch())
    for _ in range(3 if then else 0):
        await then(client, protocol)


async def _copy_state(client: Client, protocol: str) -> None:
    await asyncio.gather(*(client.ask(protocol, "admin.hash", group=client.group) for _ in range(8)))


def of_each_group(group: str, grow: Step, protocols: tuple[str, ...], request: Step) -> list[Pressure]:
    """Returns the rows of the limits that all groups have.

    Args:
        grow: adds data that stays in memory, through any of `protocols`.
        request: a request that its node undoes if the client disconnects.
    """
    few_keys = {"idempotency_keys_max": 3}
    few_bytes = {"base.replicated.idempotency.RECENT_BYTES_MIN": 5_000}
    room = {"base.node.space.guard.ROOM_BYTES_MIN": 100_000, "base.node.space.guard.GUARANTEED_DIVISOR": 1_000}
    pending = "base.replicated.cancellations.PENDING_MAX"
    return [
        Pressure(group, "bounds of requests", _exceed_bounds, API, INVALID),
        Pressure(group, "idempotency_keys_max", grow, API, "", few_keys),
        Pressure(group, "idempotency_bytes_max", grow, API, "", {"idempotency_bytes_max": 5_000}, few_bytes),
        Pressure(
            group, "idempotency_archive_bytes_max", grow, API, "", few_keys | {"idempotency_archive_bytes_max": 1_000}
        ),
        fixed(group, "node_cancellations_max", pending, 0, _abandoning(request), API, ""),
        Pressure(group, "memory_room_bytes", grow, protocols, constants=room, memory_limit_bytes=100 * MIB),
        Pressure(group, "disk_room_bytes", grow, protocols, constants=room, free_disk_bytes=12 * MIB),
        Pressure(group, "backups and hashes", _copy_state, API, None),
    ]


def of_watchers(group: str, change: Step) -> list[Pressure]:
    few_bytes = {"MUFAKAT_WATCH_BYTES_MAX": "4096"}
    return [
        Pressure(group, "node_watchers_max", watch, settings={"MUFAKAT_WATCHERS_MAX": "3"}),
        Pressure(group, "node_watch_bytes_max", partial(watch, then=change), (STREAM,), "", settings=few_bytes),
    ]
