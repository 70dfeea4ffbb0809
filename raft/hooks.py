"""Defines the callbacks through which a replica calls its service. The replica gets them when it is created."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from .core.types import Entry, Index, NodeId

IsDone = Callable[[NodeId, Index], bool]


class Withheld(Protocol):
    """Tracks, on the leader, the nodes that may still serve an old value (`raft.requests.withheld_responses`)."""

    def begin(self) -> None:
        """Called when this node becomes the leader. Responses that earlier leaders withheld need no tracking,
        because the new leader releases nothing while a node may serve stale data under an earlier leader's lease."""

    def end(self) -> None:
        """Called when this node is no longer the leader."""

    def waiting(self, is_done: IsDone) -> dict[NodeId, Index]:
        """Returns each node that may serve an old value, with the first entry that has replaced such a value.

        `is_done(node, index)` is True if the node has applied the entry at `index`, or can no longer serve older
        data.
        """


class LateOpening(Protocol):
    """A service whose new leader must append an entry before it serves clients (`RaftCore.open_term`)."""

    #: A pause of the leader stops cluster time only if that saves at least this much time.
    stop_ms_min: int

    def on_unopened_term(self) -> None:
        """Called in each turn of a leader that has applied the entries of all earlier terms, until the service opens
        the term. The listeners of `OPENING_TOPIC` run first."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceHooks:
    """The local parts of a service that its Raft node calls."""

    #: Counts local clients that wait for another client's write, such as an unlock.
    count_waiting: Callable[[], int]
    #: Tracks writes that wait for cache invalidation. A group with read leases must have it.
    withheld: Withheld | None = None
    #: Handles a query at the leader (`raft.messaging.queries`), and returns empty bytes if it has no reply. None if
    #: the service sends no such queries.
    answer: Callable[[bytes], bytes] | None = None
    #: None if a new leader serves clients at once.
    opening: LateOpening | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Timing:
    """The measurements that a node reports."""

    #: The clock that measures how long an entry takes, in seconds.
    stopwatch_s: Callable[[], float]
    observe_apply_seconds: Callable[[float], object]
    observe_propose_seconds: Callable[[float], object]
    #: Called with an entry and its duration if it took longer than `raft.runtime.applier.SLOW_SECONDS`.
    on_slow_entry: Callable[[Entry, float], None]
    #: Called with the start and the end of each pause of the process.
    on_pause: Callable[[int, int], None]


#: For programs that report no measurements, such as the tools that replay a log.
UNTIMED = Timing(
    stopwatch_s=float,
    observe_apply_seconds=float,
    observe_propose_seconds=float,
    on_slow_entry=lambda entry, seconds: None,
    on_pause=lambda start_ms, end_ms: None,
)
