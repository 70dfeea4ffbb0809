"""The interface through which a client opens connections. Deadlines, retries and failover are above it.

Programs use `sessions.HttpConnector`, which is aiohttp. The `mufakat` command uses `light.LightConnector`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, ClassVar, Protocol

from .ca_file import CaFile
from .link import Health, OnHealth, ParseFloat

if TYPE_CHECKING:
    from .http import HttpLink

#: Timeout for the node's close frame.
CLOSE_SECONDS = 0.5


class NotUpgraded(Exception):
    """The server has responded to a WebSocket handshake, but has not accepted it."""

    def __init__(self, status: int) -> None:
        super().__init__(f"status {status}")
        self.status = status


class Socket(Protocol):
    """The methods of aiohttp's WebSocket that a link calls, and `reset`."""

    #: The exceptions which mean that the connection is lost.
    errors: ClassVar[tuple[type[Exception], ...]]

    async def receive(self) -> Any:
        """Returns a message with its `data`, and its opcode as `type`. A ping is not answered."""

    async def send_frame(self, message: bytes, opcode: Any, /) -> None: ...

    async def close(self) -> object:
        """Sends a close frame, and waits up to `CLOSE_SECONDS` for that of the server."""

    def reset(self) -> None:
        """Ends the connection at once, and discards the data that has not left this host."""

    def get_extra_info(self, name: str) -> Any: ...


class Connector(Protocol):
    """Opens the connections of one client, in one event loop. The constructor needs no loop."""

    def __init__(self, trust: CaFile | None) -> None: ...

    async def open_socket(self, address: str, query: Mapping[str, str], headers: Mapping[str, str]) -> Socket:
        """Opens the WebSocket `/stream`, without a timeout. Raises `Unreachable` or `NotUpgraded`."""

    async def open_http(
        self, address: str, headers: Mapping[str, str], parse_float: ParseFloat | None, on_health: OnHealth | None
    ) -> HttpLink:
        """Returns a link without a WebSocket. Raises `Unreachable` if no Mufakat node responds."""

    async def read_health(self, address: str, headers: Mapping[str, str]) -> Health:
        """Returns the identity of a node. Raises `Unreachable`."""

    async def read_readiness(self, address: str, headers: Mapping[str, str]) -> tuple[int, bool]:
        """Returns the status of `/readyz`, and True if the node is sick. Has no timeout. Raises `Unreachable`."""

    async def close(self) -> None: ...
