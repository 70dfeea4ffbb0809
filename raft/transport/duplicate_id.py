"""Two nodes of one name, as from a copied file of settings: the group hears one of them, and the other waits in vain.

So a node asks at its own address, as the others know it, who is there. Where that is another process, both say so in
their logs.
"""

import asyncio
from collections.abc import Callable

import aiohttp
from aiohttp import web

from mufakat_server.common.logs import SparseLog, get_logger
from mufakat_server.raft.transport.endpoint import PeerTls, Way
from mufakat_server.raft.transport.identity import NODE_HEADER, Identity
from mufakat_server.raft.transport.peers import ASK_TIMEOUT_S, CONNECT_TIMEOUT_S, peer_url

PATH = "/raft/namesake"
#: Differs between two processes, also where one's data directory is a copy of the other's.
BOOT_HEADER = "X-Mufakat-Boot"
#: Between two questions. Most nodes reach themselves at once, and ask no more. One that cannot reach its own address,
#: as behind some routers, asks for ever: a namesake may be there one day.
ASK_SECONDS = 10.0

log = SparseLog(get_logger("raft.transport"))


async def look_for_namesake(
    identity: Identity, tls: PeerTls | None = None, tell: Callable[[str], None] = lambda reason: None
) -> None:
    """Ask who is at this node's address, until it is this node.

    Args:
        tell: is told why this node may be the wrong one, and an empty text once it is not.
    """
    way = Way(identity.node, peer_url(identity.address), tls)
    headers = {**identity.request_headers(), BOOT_HEADER: identity.boot}
    timeout = aiohttp.ClientTimeout(total=ASK_TIMEOUT_S, connect=CONNECT_TIMEOUT_S)
    # Each time anew: the address may have come to lead to this node.
    connector = aiohttp.TCPConnector(force_close=True, ttl_dns_cache=0)
    async with aiohttp.ClientSession(headers=headers, timeout=timeout, connector=connector) as session:
        while not await _meets_itself(session, way, identity, tell):  # noqa: ASYNC110 - no event tells of it
            await asyncio.sleep(ASK_SECONDS)


async def _meets_itself(
    session: aiohttp.ClientSession, way: Way, identity: Identity, tell: Callable[[str], None]
) -> bool:
    try:
        async with session.get(f"{way.url}{PATH}", **way.options) as answer:
            # 404: an earlier release, which does not know the question.
            if answer.status in (404, 409):
                log.error(
                    "another node is at the address that MUFAKAT_CLUSTER has for this one",
                    address=identity.address, its=answer.headers.get(NODE_HEADER, "unknown"),
                    advice="correct MUFAKAT_NODE_ID of the node that has a wrong one",
                )  # fmt: skip
                tell(
                    f"another node is at {identity.address}, where MUFAKAT_CLUSTER has this one; correct "
                    "MUFAKAT_NODE_ID of the node that has a wrong one"
                )
            if answer.status == 200:
                tell("")
            return answer.status == 200
    except (aiohttp.ClientError, TimeoutError, OSError):
        way.maybe_change()
        return False


def answer_namesake(request: web.Request, identity: Identity) -> web.Response:
    """Tell a node of the cluster whether it has reached itself."""
    if request.headers.get(BOOT_HEADER) == identity.boot:
        return web.Response()
    if request.headers.get(NODE_HEADER) == identity.node:
        log.error(
            "another node has the name of this one", asked_from=request.remote,
            advice="correct MUFAKAT_NODE_ID of the node that has a wrong one",
        )  # fmt: skip
    return web.Response(status=409, headers={NODE_HEADER: identity.node})
