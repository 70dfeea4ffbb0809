"""Implements `/admin/connections`, which lists and closes the client connections of this node."""

import asyncio
from collections.abc import Iterator
from heapq import nlargest
from typing import Annotated, Literal

from msgspec import Meta, Struct

from mufakat_server.common.net.connection_usage import OpenConnection
from mufakat_server.services.base.api.answers import Answer, NotDone
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import Operations, get, post
from mufakat_server.services.base.node.context import NodeContext

LISTED_MAX = 1_000
#: Maximum length of a client's name in the list.
NAME_LENGTH_MAX = 200

operations = Operations()


class ConnectionsQuery(Struct, forbid_unknown_fields=True):
    limit: Annotated[int, Meta(ge=1, le=LISTED_MAX)] = 100
    contains: Annotated[
        str, Meta(max_length=NAME_LENGTH_MAX, description="text in the address, protocol, user or name; ignores case")
    ] = ""


class CloseBody(Struct, forbid_unknown_fields=True):
    id: Annotated[int, Meta(ge=1, le=1 << 53, description="an id from the list of this node's connections")]


class ShownConnection(Struct):
    id: int
    address: str
    #: `http`, `stream`, `redis` or `sqs`.
    protocol: str
    user: str | None
    name: str
    age_s: float
    requests: int
    requests_per_s: float


class ShownConnections(Answer, kw_only=True):
    """`count` is the number of matching connections, and `connections` has the busiest of them. A connection has
    `id`, `address`, `protocol` (`http`, `stream`, `redis` or `sqs`), `user` (the name of its token, or null), `name`
    (as the client states it), `age_s`, `requests` and `requests_per_s` (averaged over five seconds)."""

    node: str
    count: int
    connections: list[ShownConnection]


class Closed(Answer, kw_only=True):
    """The connection from `address` is closed. `user` is the name of its token, or null."""

    address: str
    user: str | None


class NoSuchConnection(NotDone, kw_only=True):
    """The connection has already ended, or belongs to another node."""

    reason: Literal["no_such_connection"] = "no_such_connection"


@operations.answers("admin.connections", get("/admin/connections"), right="admin", example={"limit": 10})
async def connections(call: Call, body: ConnectionsQuery) -> ShownConnections:
    """List the client connections of this node, busiest first."""
    context, now_s = call.context, asyncio.get_running_loop().time()
    wanted = body.contains.casefold()
    found = [each for each in _open(context) if not wanted or wanted in _searched_text(each).casefold()]
    busiest = nlargest(body.limit, found, key=lambda each: each.usage.per_s)
    rows = [_shown(context, each, now_s) for each in busiest]
    return ShownConnections(node=context.node_id, count=len(found), connections=rows)


@operations.answers("admin.close_connection", post("/admin/connections/close"), right="admin", example={"id": 1})
async def close_connection(call: Call, body: CloseBody) -> Closed | NoSuchConnection:
    """Close a client connection of this node.

    The effect is that of a network failure: the client's waiting requests end, and most clients reconnect.
    """
    for each in _open(call.context):
        if each.usage.id == body.id:
            each.abort()
            return Closed(address=each.usage.address, user=each.usage.user)
    return NoSuchConnection()


def _open(context: NodeContext) -> Iterator[OpenConnection]:
    for of_port in context.connections:
        yield from of_port()


def _searched_text(connection: OpenConnection) -> str:
    usage = connection.usage
    return f"{usage.address} {usage.protocol} {usage.user or ''} {connection.client_name()[:NAME_LENGTH_MAX]}"


def _shown(context: NodeContext, connection: OpenConnection, now_s: float) -> ShownConnection:
    usage = connection.usage
    if not usage.id:
        usage.id = next(context.operator.connection_ids)
    return ShownConnection(
        id=usage.id,
        address=usage.address,
        protocol=usage.protocol,
        user=usage.user,
        # The client's name may come from an HTTP header, which can contain invalid UTF-8. Replace such bytes.
        name=connection.client_name()[:NAME_LENGTH_MAX].encode(errors="replace").decode(),
        age_s=round(now_s - usage.opened_s, 1),
        requests=usage.requests,
        requests_per_s=round(usage.per_s, 1),
    )
