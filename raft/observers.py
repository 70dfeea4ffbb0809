"""Who hears how the links to the peers do. This is the only way on which their numbers leave `raft/`."""

from collections.abc import Callable
from dataclasses import dataclass

from mufakat_server.raft.core.types import NodeId


def _ignore(*_: object) -> None:
    """Nobody counts it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Observers:
    """Each is called on the event loop, for every message of its kind, so it must be quick."""

    #: `(op, seconds)`: a request was answered.
    rpc: Callable[[str, float], None] = _ignore
    #: `(peer, seconds)`: a heartbeat was answered over the streams. Its answer waits for no disk.
    round_trip: Callable[[NodeId, float], None] = _ignore
    #: `(peer, count)`: so many messages certainly did not leave.
    dropped: Callable[[NodeId, int], None] = _ignore


UNOBSERVED = Observers()
