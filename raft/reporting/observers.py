"""Reports the metrics of the connections to peers."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from mufakat_server.common.telemetry.metrics import RPC_OPERATIONS, Metrics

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


def link_observers(metrics: Metrics) -> Observers:
    """Returns callbacks that record the RPC latency, round trips and dropped messages of peer links."""
    rpc = {op: metrics.rpc_latency_seconds.labels(op).observe for op in RPC_OPERATIONS}
    round_trips, dropped = metrics.mufakat_peer_round_trip_seconds, metrics.mufakat_peer_messages_dropped_total

    def count_dropped(peer: NodeId, count: int) -> None:
        dropped.labels(peer).value += count

    return Observers(
        rpc=lambda op, seconds: rpc[op](seconds),
        round_trip=lambda peer, seconds: round_trips.labels(peer).observe(seconds),
        dropped=count_dropped,
    )


def watch_links(metrics: Metrics, connected: Callable[[], Mapping[NodeId, bool]]) -> None:
    metrics.mufakat_peer_connected.watch(lambda: [((peer,), is_up) for peer, is_up in connected().items()])
    # Export a zero, so that the series exists before the first message is dropped.
    metrics.mufakat_peer_messages_dropped_total.watch(lambda: [((peer,), 0) for peer in connected()])
