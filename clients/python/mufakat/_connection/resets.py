"""Ends connections with a TCP reset, so that an abandoned request does not arrive later.

After an orderly close, the kernel retransmits unacknowledged data for minutes. A write that the caller has given up
could then overwrite newer ones. So each socket is set up to reset when it is closed, also if the process is killed.

The kernel sends the reset when the last copy of a descriptor is closed. So a forked child drops its copies at once.
That sends nothing, and the parent's connections stay intact.
"""

from __future__ import annotations

import os
import socket
import sys
from typing import TYPE_CHECKING, Any, ClassVar
from weakref import WeakKeyDictionary, WeakSet

from aiohttp import ClientError, ClientResponse, ClientWebSocketResponse, TCPConnector

from .link import CONNECTION_ERRORS
from .tcp import reset_on_close

if TYPE_CHECKING:
    from aiohttp.client_proto import ResponseHandler
    from aiohttp.connector import Connection


class ResettingConnector(TCPConnector):
    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.sockets: WeakKeyDictionary[ResponseHandler, socket.socket] = WeakKeyDictionary()
        _connectors.add(self)

    async def connect(self, *arguments: Any, **options: Any) -> Connection:
        connection = await super().connect(*arguments, **options)
        protocol, transport = connection.protocol, connection.transport
        opened = None if transport is None else transport.get_extra_info("socket")
        if protocol is not None and opened is not None and protocol not in self.sockets:
            self.sockets[protocol] = opened
            reset_on_close(opened)
        return connection

    def close(self, **options: Any) -> Any:
        for protocol in tuple(self.sockets):
            if protocol.transport is not None:
                protocol.transport.abort()
        return super().close(**options)


class ResettingResponse(ClientResponse):
    """aiohttp closes a response if its request fails or is cancelled. It releases one that has ended normally."""

    def close(self) -> None:
        # Closing the transport would first write its buffer, and wait for the end of TLS.
        if self.connection is not None and self.connection.transport is not None:
            self.connection.transport.abort()
        super().close()


class ResettingWebSocket(ClientWebSocketResponse):
    """A `Socket`."""

    errors: ClassVar[tuple[type[Exception], ...]] = (*CONNECTION_ERRORS, ClientError)

    def __init__(
        self, reader: Any, writer: Any, protocol: Any, response: ClientResponse, *more: Any, **options: Any
    ) -> None:
        super().__init__(reader, writer, protocol, response, *more, **options)
        self._handshake = response

    def reset(self) -> None:
        self._handshake.close()


_connectors: WeakSet[ResettingConnector] = WeakSet()


def _on_forked() -> None:
    """Redirects the child's descriptors to /dev/null. Their transports may still close these numbers."""
    numbers = {each.fileno() for connector in tuple(_connectors) for each in tuple(connector.sockets.values())} - {-1}
    # The child may reuse the numbers for its own files, which its next fork must keep.
    _connectors.clear()
    if numbers:
        nothing = os.open(os.devnull, os.O_RDWR)
        for number in numbers:
            os.dup2(nothing, number, inheritable=False)
        os.close(nothing)


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_on_forked)
