"""The OpenAPI document: the same at every node of one version, whatever it carries and wherever it stands. `GET
/openapi.json` makes it when it is asked for first, and keeps it."""

import asyncio
from hashlib import blake2b
from typing import Any

from aiohttp import ETag, hdrs, web

from mufakat_server.common.json import encode
from mufakat_server.common.web import JSON_CONTENT_TYPE
from mufakat_server.services.api.errors import REFUSALS, refusal_as
from mufakat_server.services.api.operation import Text
from mufakat_server.services.api.table import Table
from mufakat_server.services.http.openapi.operations import TOKEN, http_operations, shared_responses, stream_operation
from mufakat_server.services.http.openapi.schemas import Schemas
from mufakat_server.services.version import VERSION

PATH = "/openapi.json"

_ABOUT = (
    "Locks, queues and a cache, replicated by Raft. Every node of a group takes every operation of that group. An "
    'answer of `"ok": true` means that a majority of them has the change on disk.\n\n'
    "`GET /stream` is a WebSocket over which each of these operations can be asked by its `operationId`."
)
#: Families of operations, in the order in which they are shown.
_TAGS = {
    "lock": "Shared and exclusive locks, with waiting in order, time limits and fencing tokens.",
    "queue": "Messages, each delivered at least once, until it is acknowledged.",
    "cache": "Values of which no read returns an old one.",
    "node": "What a node tells of itself.",
    "admin": "Members, limits and backups.",
}
_TOKEN = {
    "type": "http",
    "scheme": "bearer",
    "description": "A token of the cluster, where it has some. `x-role` says which role an operation needs.",
}


def document(table: Table) -> dict[str, Any]:
    """All that can be asked by these operations."""
    told = {kind for each in table for kind in (*each.answers, *each.events.values()) if kind is not Text}
    schemas = Schemas({each.body for each in table}, {*told, *map(refusal_as, REFUSALS)})
    paths: dict[str, Any] = {}
    for each in table:
        for path, described in http_operations(each, schemas, table):
            paths.setdefault(path, {})[each.at.method.lower()] = described
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Mufakat",
            "version": VERSION,
            "description": _ABOUT,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        # Where the document is, so that it holds below any path of a proxy.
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


def route(table: Table) -> web.RouteDef:
    """The route of the document of these operations."""
    making = asyncio.Lock()
    made: list[tuple[bytes, str]] = []

    async def handle(request: web.Request) -> web.StreamResponse:
        async with making:
            if not made:
                # It takes a tenth of a second, for which heartbeats do not wait.
                made.append(await asyncio.to_thread(_encoded, table))
        body, tag = made[0]
        headers = {hdrs.CONTENT_TYPE: JSON_CONTENT_TYPE, hdrs.CACHE_CONTROL: "no-cache", hdrs.ETAG: f'"{tag}"'}
        if ETag(tag) in (request.if_none_match or ()):
            return web.Response(status=304, headers=headers)
        return web.Response(body=body, headers=headers)

    return web.get(PATH, handle)


def _encoded(table: Table) -> tuple[bytes, str]:
    """The document as JSON, and a name for just this text."""
    body = encode(document(table))
    return body, blake2b(body, digest_size=16).hexdigest()
