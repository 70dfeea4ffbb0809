"""Detects two nodes with the same id, which typically results from a copied settings file.

The group accepts only one of the two nodes, and the other would wait forever. So each node sends a request to its
own configured address. If a different process responds, both nodes log an error.
"""

import asyncio
from collections.abc import Callable

import aiohttp
from aiohttp import web

from mufakat_server.common.lookups import Lookups
from mufakat_server.common.net import outgoing
from mufakat_server.common.telemetry.logs import SparseLog, get_logger

from .endpoint import Endpoint, PeerTls
from .identity import NODE_HEADER, Identity
from .peers import ASK_TIMEOUT_S, peer_url
from .timeouts import CONNECT_TIMEOUT_S

NAMESAKE_PATH = "/raft/namesake"
#: Identifies a process. It differs between two nodes even if one data directory is a copy of the other.
BOOT_HEADER = "X-Mufakat-Boot"
#: Interval between attempts. Most nodes reach themselves at once and stop. A node that cannot reach its own
#: address, for example behind some routers, keeps trying, because a duplicate may appear there later.
ASK_SECONDS = 10.0

log = SparseLog(get_logger("raft.transport"))


async def detect_duplicate_id(
    identity: Identity, lookups: Lookups, tls: PeerTls | None, report: Callable[[str], None]
) -> None:
    """Polls this node's configured address until this process itself responds. If another node responds, calls
    `report` with an error message. Once this process responds, calls `report("")` to clear the error."""
    endpoint = Endpoint(identity.node, peer_url(identity.address, identity.peer_port_offset), tls)
    headers = {**identity.request_headers(), BOOT_HEADER: identity.boot}
    timeout = aiohttp.ClientTimeout(total=ASK_TIMEOUT_S, connect=CONNECT_TIMEOUT_S)
    # Use a new connection for each attempt, because a reused connection would keep reaching the same wrong node.
    connector = outgoing.connector(lookups.current, force_close=True)
    async with aiohttp.ClientSession(headers=headers, timeout=timeout, connector=connector) as session:
        while not await _reaches_itself(session, endpoint, identity, report):  # noqa: ASYNC110 - no event tells of it
            await asyncio.sleep(ASK_SECONDS)


async def _reaches_itself(
    session: aiohttp.ClientSession, endpoint: Endpoint, identity: Identity, report: Callable[[str], None]
) -> bool:
    try:
        async with session.get(f"{endpoint.url}{NAMESAKE_PATH}", **endpoint.options) as answer:
            if answer.status == 409:
                log.error(
                    "another node responds at this node's address in MUFAKAT_CLUSTER",
                    address=identity.address,
                    its=answer.headers.get(NODE_HEADER, "unknown"),
                    advice="correct MUFAKAT_NODE_ID on the misconfigured node",
                )
                report(
                    f"another node is at {identity.address}, which is this node's address in MUFAKAT_CLUSTER; "
                    "correct MUFAKAT_NODE_ID on the misconfigured node"
                )
            if answer.status == 200:
                report("")
            return answer.status == 200
    except aiohttp.ClientError, TimeoutError, OSError:
        endpoint.maybe_toggle_tls()
        return False


def respond_to_check(request: web.Request, identity: Identity) -> web.Response:
    """Responds with 200 if this very process sent the request, and with 409 otherwise."""
    if request.headers.get(BOOT_HEADER) == identity.boot:
        return web.Response()
    if request.headers.get(NODE_HEADER) == identity.node:
        log.error(
            "another node has the same node id",
            asked_from=request.remote,
            advice="correct MUFAKAT_NODE_ID on the misconfigured node",
        )
    return web.Response(status=409, headers={NODE_HEADER: identity.node})
