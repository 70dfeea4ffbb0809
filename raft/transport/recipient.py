"""Makes sure that a connection leads to the wanted node. Addresses are reused, so an address identifies no node.

A request names its recipient, and another node refuses it with status 421. A response names its sender, and the
caller checks that name. Either check is enough. Neither header is required, because a node must still exchange join
requests with the releases that it refuses.
"""

import asyncio

import aiohttp
from aiohttp.connector import Connection

from mufakat_server.common.net.outgoing import AbortingResponse

from .identity import NODE_HEADER, RECIPIENT_HEADER

_NODE_LENGTH_MAX = 60


class OtherNode(aiohttp.ClientConnectionError):
    """Another node has responded at the address of the wanted one."""

    def __init__(self, node: str) -> None:
        super().__init__(
            f"the node {node[:_NODE_LENGTH_MAX]} responds at its address; if that lasts, correct its host name's "
            "address or MUFAKAT_CLUSTER"
        )


class PeerResponse(AbortingResponse):
    """Raises `OtherNode` instead of returning the response of a wrong node."""

    async def start(self, connection: Connection) -> aiohttp.ClientResponse:
        await super().start(connection)
        wanted = self.request_info.headers[RECIPIENT_HEADER]
        if (responder := self.headers.get(NODE_HEADER, wanted)) != wanted:
            self.abort()
            raise OtherNode(responder)
        if self.status not in (101, 200):
            # Anybody may have sent this refusal. With a reused connection, later requests would never find the peer.
            self.content.on_eof(self.abort)
        return self


def remote_address(transport: asyncio.BaseTransport) -> str:
    """Returns the IP address of the other end, or "" if the connection has ended."""
    return str((transport.get_extra_info("peername") or ("",))[0])
