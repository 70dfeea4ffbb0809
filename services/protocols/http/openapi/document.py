"""Builds and serves the OpenAPI document (`GET /openapi.json`), which is cached after the first request.
It describes all groups. The operations of a group that this node does not host name its relay as their server.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from hashlib import blake2b
from typing import Any

from aiohttp import ETag, hdrs, web

from mufakat_server.common.json import encode
from mufakat_server.common.net.json_bodies import JSON_CONTENT_TYPE
from mufakat_server.common.settings.parsers import GROUPS
from mufakat_server.services.base.api.errors import REFUSALS, refusal_as
from mufakat_server.services.base.api.operation import Operation, Text
from mufakat_server.services.base.api.table import Table
from mufakat_server.services.base.version import VERSION

from ..relaying import RELAY_PREFIX
from .operations import TOKEN, http_operations, shared_responses, stream_operation
from .schemas import Schemas

PATH = "/openapi.json"

_ABOUT = (
    "Locks, queues and a cache, replicated by Raft. Every node of a group accepts all its operations. For a "
    'replicated write, `"ok": true` means that a majority of the nodes has the change on disk.\n\n'
    "`GET /stream` is a WebSocket that accepts each of these operations by its `operationId`, except `admin.backup`."
)
#: Descriptions of the operation tags, in display order.
_TAGS = {
    "lock": "Shared and exclusive locks, with ordered waiting, expiry and fencing tokens.",
    "queue": "Queues that deliver each message at least once, until it is acknowledged.",
    "cache": "A cache that never returns a stale value, unless a read has `stale_ok`.",
    "node": "Health, status and metrics of a node.",
    "admin": "Members, limits and backups.",
}
_TOKEN = {
    "type": "http",
    "scheme": "bearer",
    "description": "An access token, if authentication is on. `x-role` is the role that an operation requires.",
}
_RELAY = {"url": f".{RELAY_PREFIX}", "description": "This node relays the request to a node of the group."}


def document(table: Table, hosted: Sequence[str] = GROUPS) -> dict[str, Any]:
    responses = {kind for each in table for kind in (*each.answers, *each.events.values()) if kind is not Text}
    schemas = Schemas({each.body for each in table}, {*responses, *map(refusal_as, REFUSALS)})
    paths: dict[str, Any] = {}
    for each in table:
        for path, described in http_operations(_with_hosted_example(each, hosted), schemas, table):
            paths.setdefault(path, {})[each.at.method.lower()] = described
            if each.group and each.group not in hosted:
                described["servers"] = [_RELAY]
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Mufakat",
            "version": VERSION,
            "description": _ABOUT,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        # A relative URL, so that the document also works under a proxy's path prefix.
        "servers": [{"url": ".", "description": "The node that serves this document."}],
        "tags": [{"name": name, "description": text} for name, text in _TAGS.items()],
        "paths": paths,
        "x-stream-operations": [stream_operation(each) for each in table if not each.paths],
        "components": {
            "securitySchemes": {TOKEN: _TOKEN},
            "responses": shared_responses(table),
            "schemas": schemas.components,
        },
    }


def _with_hosted_example(operation: Operation, hosted: Sequence[str]) -> Operation:
    """Returns the operation with a hosted group in its example. The node would reject any other `group`."""
    if operation.group or operation.example.get("group", hosted[0]) in hosted:
        return operation
    return replace(operation, example={**operation.example, "group": hosted[0]})


def route(table: Table, hosted: Sequence[str]) -> web.RouteDef:
    making = asyncio.Lock()
    made: list[tuple[bytes, str]] = []

    async def handle(request: web.Request) -> web.StreamResponse:
        async with making:
            if not made:
                # Building takes about 100 ms. Use a thread, so that Raft heartbeats are not delayed.
                made.append(await asyncio.to_thread(_encoded, table, hosted))
        body, tag = made[0]
        headers = {hdrs.CONTENT_TYPE: JSON_CONTENT_TYPE, hdrs.CACHE_CONTROL: "no-cache", hdrs.ETAG: f'"{tag}"'}
        if ETag(tag) in (request.if_none_match or ()):
            return web.Response(status=304, headers=headers)
        return web.Response(body=body, headers=headers)

    return web.get(PATH, handle)


def _encoded(table: Table, hosted: Sequence[str]) -> tuple[bytes, str]:
    """Returns the document as JSON, and its ETag."""
    body = encode(document(table, hosted))
    return body, blake2b(body, digest_size=16).hexdigest()
