"""Records how a client uses its connection, and finds the quiet connections of a listener."""

from asyncio import get_running_loop
from collections import Counter
from typing import Any, Protocol

from ..settings.parsers import join_address
from ..settings.tokens import Token
from .client_limits import Progress

#: The request rate of a connection is averaged over this many seconds.
RATE_SECONDS = 5.0


class Usage:
    """The client and the request count of one connection. Times are those of the event loop."""

    __slots__ = (
        "_counted", "_counted_s", "_per_s", "_seen", "active_s", "checkpoint", "id", "is_quiet", "opened_s", "peer",
        "protocol", "requests", "token",
    )  # fmt: skip

    def __init__(self, protocol: str, now_s: float) -> None:
        #: On an HTTP connection, this changes to "stream" with a WebSocket upgrade, or to "sqs" with an SQS request.
        self.protocol = protocol
        self.opened_s = self._counted_s = now_s
        #: The socket address of the client.
        self.peer: Any = None
        #: The last valid access token. Revoking it closes the connection.
        self.token: Token | None = None
        self.requests = self._counted = 0
        #: When `measure` last noticed new requests, and their total then. Reading the clock would slow requests down.
        self.active_s, self._seen = now_s, 0
        self._per_s: float | None = None
        #: The id in the list of connections. It is 0 until the connection first appears in that list.
        self.id = 0
        #: The incomplete transfer that the listener's last check has found.
        self.checkpoint: Progress | None = None
        self.is_quiet = False

    @property
    def address(self) -> str:
        return join_address(*self.peer[:2]) if isinstance(self.peer, tuple) else ""

    @property
    def user(self) -> str | None:
        return None if self.token is None else self.token.name

    def measure(self, now_s: float) -> None:
        """Updates the request rate and the idle time. Listeners call this about once a second."""
        if self.requests != self._seen:
            self.active_s, self._seen = now_s, self.requests
        if now_s - self._counted_s >= RATE_SECONDS:
            self._per_s = (self.requests - self._counted) / (now_s - self._counted_s)
            self._counted, self._counted_s = self.requests, now_s

    def idle_s(self, now_s: float) -> float:
        return now_s - self.active_s if self.requests == self._seen else 0.0

    @property
    def per_s(self) -> float:
        """Requests per second, as last measured. Before the first measurement, an estimate from the count so far."""
        return self.requests / RATE_SECONDS if self._per_s is None else self._per_s


class OpenConnection(Protocol):
    """A client connection of any protocol."""

    usage: Usage

    def client_name(self) -> str:
        """Returns the name that the client gave for itself or for its library, or an empty string."""

    def abort(self) -> None: ...


class ConnectionTable[Connection: OpenConnection](dict[Connection, str]):
    """The open connections of a listener, each with its key for the per-address limit.

    A *quiet* connection has no transfer and no recent request, so the periodic check can skip it. It must call
    `on_active` before a transfer begins or a request is counted. Otherwise its rate would include the quiet time.
    """

    def __init__(self) -> None:
        self.by_address: Counter[str] = Counter()
        #: Each connection is in one of these tables, in the order of its last check.
        self.active: dict[Connection, None] = {}
        self.quiet: dict[Connection, None] = {}

    def add(self, connection: Connection, address: str) -> None:
        self[connection], self.active[connection] = address, None
        self.by_address[address] += 1

    def remove(self, connection: Connection) -> None:
        address = self.pop(connection)
        del (self.quiet if connection.usage.is_quiet else self.active)[connection]
        self.by_address[address] -= 1
        if not self.by_address[address]:
            del self.by_address[address]

    def on_active(self, connection: Connection) -> None:
        self.on_checked(connection, get_running_loop().time(), is_busy=True)

    def on_checked(self, connection: Connection, now_s: float, *, is_busy: bool = False) -> None:
        usage = connection.usage
        usage.measure(now_s)
        if connection in self:
            del (self.quiet if usage.is_quiet else self.active)[connection]
            usage.is_quiet = not (is_busy or usage.checkpoint or usage.per_s) and usage.idle_s(now_s) >= RATE_SECONDS
            (self.quiet if usage.is_quiet else self.active)[connection] = None
