"""Defines the topics for `RaftReplica.subscribe`. A replica announces the topics below, and a state machine has its
own.

A topic declares the type of its events' bodies, so the type checker compares each sender with each listener.
"""

from collections.abc import Iterator
from typing import Any, Protocol

from .core.types import Configuration, NodeId, SnapshotMeta
from .errors import RaftError


class Topic[Body](str):
    """The name of one kind of event. Topics with the same name are equal."""

    __slots__ = ()


class Events(Protocol):
    """A list of `(topic, body)` pairs. At run time it is a plain list, because a class with its own `append` would
    add a Python call to each event."""

    def append[Body](self, event: tuple[Topic[Body], Body], /) -> None: ...
    def __getitem__(self, position: int, /) -> tuple[Topic[Any], Any]: ...
    def __iter__(self) -> Iterator[tuple[Topic[Any], Any]]: ...
    def __len__(self) -> int: ...


#: Sent once: `is_current` is now true.
CURRENT_TOPIC = Topic[None]("raft.current")
#: The state machine has no state until `RESTORED_TOPIC` is announced.
DROPPED_TOPIC = Topic[None]("raft.dropped")
#: The state machine was restored from a snapshot. The body is the snapshot's metadata.
RESTORED_TOPIC = Topic[SnapshotMeta]("raft.restored")
#: This leader has applied the entries of all earlier terms, and has accepted no command yet.
OPENING_TOPIC = Topic[None]("raft.opening")
#: The election timeout has changed. The body is `Timeouts.factor`.
TIMEOUTS_TOPIC = Topic[float]("raft.timeouts")
#: The group's configuration has changed. The body is the new configuration.
CONFIGURATION_TOPIC = Topic[Configuration]("raft.configuration")
#: The connection to a peer broke or was refused. The body is the peer's id.
PEER_LOST_TOPIC = Topic[NodeId]("raft.peer_lost")
#: This process has resumed after a pause. The body is the length of the pause in milliseconds.
PAUSED_TOPIC = Topic[int]("raft.paused")
#: This node stops accepting requests. The body is the error that new requests get.
CLOSED_TOPIC = Topic[RaftError]("raft.closed")
#: This node runs no more turns. The body is the same error.
ENDED_TOPIC = Topic[RaftError]("raft.ended")
#: This node cannot follow the log. Sent after every `LEADERLESS_SECONDS` without a leader, which is longer than an
#: election, and repeatedly while its disk is stuck or its link to the leader is blocked. The body is the error of new
#: requests. Waiting requests should fail with it, so that their clients try another node.
UNAVAILABLE_TOPIC = Topic[RaftError]("node.unavailable")
LEADERLESS_SECONDS = 3.0
