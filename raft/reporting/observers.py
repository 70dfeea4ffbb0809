"""Defines the callbacks through which the `raft` package reports metrics of the connections to peers."""

from collections.abc import Callable
from dataclasses import dataclass

from ..core.types import NodeId


def _ignore(*_: object) -> None:
    """The default callback."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Observers:
    """The callbacks run on the event loop for every matching message, so they must be fast."""

    #: `(name of the RPC, seconds)`: a request got its reply after this time.
    rpc: Callable[[str, float], None] = _ignore
    #: `(peer, seconds)`: a heartbeat got its reply by WebSocket. This time does not include a disk write.
    round_trip: Callable[[NodeId, float], None] = _ignore
    #: `(peer, count)`: `count` messages were dropped without being sent.
    dropped: Callable[[NodeId, int], None] = _ignore


UNOBSERVED = Observers()
