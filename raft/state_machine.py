"""Defines the interface of a replicated state machine, and the context that `apply` receives.

`apply` must be a pure function of the log. It must not depend on a clock, randomness, the environment or the
iteration order of a set. Its only time source is cluster time, the timestamp that the leader puts on each entry.

To notify clients, for example that a lock was granted or a queue has a message, `apply` appends to
`context.events`. Every node applies every entry, so the node at which a client waits sees the event without a
network message.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Protocol

from msgspec import Struct

from mufakat_server.raft.core.types import Index

#: The log version defines which commands a group supports (`raft.versions`). This is the version of a new group,
#: and the version assumed for a node that reports none.
FIRST_VERSION = 1
#: The log version of a group that the old release `fc3f489` created, until the group is upgraded.
VERSION_0 = 0


class ApplyContext(Struct):
    """The metadata of the entry that is being applied, and the side outputs of applying it."""

    #: The entry's log index. State machines use it as a version or a fencing token.
    index: Index
    #: The entry's cluster time in milliseconds. It never decreases from one entry to the next.
    time_ms: int
    #: `(topic, body)` pairs for this node's listeners, in order. Replicated state must not depend on them.
    events: list[tuple[str, Any]] = []
    #: `(waiter id, result)` pairs for earlier requests that waited, for example for a lock. A pair is added when
    #: the wait ends, or when the grant is cancelled. A retry with the same idempotency key then sees the new
    #: outcome.
    decided: list[tuple[str, Any]] = []
    #: The group's log version at this entry. It is the same on every replica, so `apply` may depend on it.
    version: int = FIRST_VERSION
    #: In an entry with several commands, the position of the current command. Only command 0 advances the time.
    part: int = 0
    #: Extra CPU cost of this entry in *work units* (see `spend`). The entry and each event already cost 1.
    work: int = 0
    #: Steps of long-running work done in this entry, such as serving lock waiters. When the count reaches a limit,
    #: the state machine leaves the remaining steps to later entries. So, unlike `work`, it affects replicated
    #: state.
    steps: int = 0

    def spend(self, things: int) -> None:
        """Adds `things` work units. Count one for each processed item that produced no event. After enough units,
        the node lets other tasks run before it applies more entries. Replicated state must not depend on this
        count."""
        self.work += things


class StateMachine(Protocol):
    """The replicated state of a Raft group."""

    def apply(self, context: ApplyContext, command: bytes) -> Any:
        """Executes a committed command and returns its result. Deadlines up to `context.time_ms` are handled first.
        Raises only if the command is invalid in every release. The node then stops.
        """

    def advance(self, context: ApplyContext) -> None:
        """Advances cluster time to `context.time_ms`, and handles the expirations and deliveries that are due."""

    def next_due_ms(self) -> int | None:
        """Returns the cluster time at which `advance` next has work to do, or None without pending deadlines."""

    def snapshot(self) -> Iterator[bytes]:
        """Copies the state before it returns. The iterator encodes the copy in slices of at most a few
        milliseconds, and may be consumed while newer entries are applied."""

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replaces the whole state with the output of `snapshot`."""
