"""Builds the aiohttp application for clients: API routes, the WebSocket stream, web pages and middleware."""

from collections.abc import Callable

from aiohttp import web

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.net.middleware import HINT_PATH_LENGTH_MAX, request_middleware, shown_path
from mufakat_server.common.system.descriptors import RELAYS_MAX
from mufakat_server.services.base.api.errors import from_raft, refused
from mufakat_server.services.base.api.other_nodes import elsewhere, nodes_of
from mufakat_server.services.base.api.table import Table
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.operations.restrictions import restricted
from mufakat_server.services.protocols.http import pages
from mufakat_server.services.protocols.http.client_addresses import authority_of
from mufakat_server.services.protocols.http.guard import Guard
from mufakat_server.services.protocols.http.openapi import document as openapi
from mufakat_server.services.protocols.http.relaying import Relaying
from mufakat_server.services.protocols.http.request_relay import RequestRelay
from mufakat_server.services.protocols.http.routes import CONTEXT, FAST_PATH, FastPath, routes_of
from mufakat_server.services.protocols.http.stream.route import PATH as STREAM_PATH
from mufakat_server.services.protocols.http.stream.route import Streams
from mufakat_server.services.protocols.sqs import route as sqs

#: The node's WebSocket streams, over which clients send requests.
STREAMS: web.AppKey[Streams] = web.AppKey("streams", Streams)


def application(context: NodeContext, table: Table, *, relays_max: int = RELAYS_MAX) -> web.Application:
    """Returns the application. It serves each API operation in `table` whose Raft group runs on this node.

    `relays_max` limits the number of streams and requests that this node forwards to other nodes.
    """
    settings = context.settings
    table = restricted(table, settings)
    public = (*pages.PAGES, pages.FILES, openapi.PATH)
    guard = Guard(
        settings,
        context.tokens,
        table,
        pages=public,
        self_checking=sqs.ROUTES,
        node_addresses=lambda: nodes_of(context).values(),
    )
    middleware = request_middleware(
        context.metrics,
        guard=guard,
        translate=from_raft,
        unknown_path=unknown_path(context, table),
    )
    app = web.Application(middlewares=[middleware], client_max_size=settings.body_bytes_max)
    app.router.add_routes(routes_of(table.served_by(settings.groups), context))
    app.router.add_routes([*pages.routes(settings), openapi.route(table, settings.groups)])
    app.router.register_resource(sqs.SqsResource(context, guard))
    relaying = Relaying(relays_max, context, context.encryption.clients)
    app.router.add_routes(RequestRelay(relaying, settings).routes(table))
    streams = app[STREAMS] = Streams(context, table, relaying)
    app.router.add_get(STREAM_PATH, streams.serve, allow_head=False)
    app[FAST_PATH] = FastPath(context, table, guard)
    app[CONTEXT] = context
    return app


def unknown_path(context: NodeContext, table: Table) -> Callable[[web.Request], ApiError]:
    """Returns a function that builds the error for an unknown path. The error suggests the closest route."""
    groups = context.settings.groups

    def refuse(request: web.Request) -> ApiError:
        authority = authority_of(request.headers, request.transport, context.settings)
        operation = table.at(request.path)
        if operation is not None:
            return elsewhere(context, operation, f"{shown_path(request)} is an operation", authority)
        path, nearest = table.nearest(request.path[:HINT_PATH_LENGTH_MAX], groups)
        beginning = f"There is no route {shown_path(request)}; the nearest is `{nearest.at.method} {path}`"
        if not nearest.group or nearest.group in groups:
            return refused("no_such_route", f"{beginning}.")
        return elsewhere(context, nearest, f"{beginning}, an operation", authority)

    return refuse
