"""Defines the interface of a replicated state machine, and the context that `apply` receives.

`apply` must be a pure function of the log. It must not depend on a clock, randomness, the environment or the
iteration order of a set. The only time is the entry's cluster time.

To notify clients, for example that a lock was granted or a queue has a message, `apply` appends to
`context.events`. Every node applies every entry, so the node at which a client waits sees the event without a
network message.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Protocol

from msgspec import Struct

from mufakat_server.raft.core.types import Index

#: The log version (`raft.versions`) of a group that was never upgraded. A node that reports no version supports it.
FIRST_VERSION = 1
#: The log version of a group that release `fc3f489` created, until it is upgraded. That release supports no other.
VERSION_0 = 0


class ApplyContext(Struct):
    """The metadata of the entry that is being applied, and the side outputs of applying it."""

    #: The entry's log index. State machines use it as a version or a fencing token.
    index: Index
    #: The entry's cluster time in milliseconds. It never decreases from one entry to the next.
    time_ms: int
    #: `(topic, body)` pairs for this node's listeners, in order. Replicated state must not depend on them.
    events: list[tuple[str, Any]] = []
    #: `(waiter, result)` pairs: the final result of a request that first got the result "waiting", or the
    #: cancellation of its grant. The wrapper that stores responses for idempotency keys reads them.
    decided: list[tuple[str, Any]] = []
    #: The group's log version at this entry. It is the same on every replica, so `apply` may depend on it.
    version: int = FIRST_VERSION
    #: The position of the current command within a shared entry, from 0. Time advances only with the first command.
    part: int = 0
    #: Work units that `spend` has added. The entry itself and each event are counted separately, as one unit each.
    work: int = 0
    #: Steps of resumable work that this entry has done, as counted by the state machine. Unlike `work`, this count
    #: decides how much is left for later entries, so replicated state depends on it.
    steps: int = 0

    def spend(self, things: int) -> None:
        """Records work units for items that produced no event. The total limits the length of a turn
        (`raft.driver.TURN_WORK_MAX`). Replicated state must not depend on it."""
        self.work += things


class StateMachine(Protocol):
    """The replicated state of a Raft group."""

    def apply(self, context: ApplyContext, command: bytes) -> Any:
        """Executes a committed command and returns its result. Deadlines up to `context.time_ms` are handled first.
        Raises only for a command that no release can have written. The node then stops."""

    def advance(self, context: ApplyContext) -> None:
        """Advances cluster time to `context.time_ms`, and handles the expirations and deliveries that are due."""

    def next_due_ms(self) -> int | None:
        """Returns the cluster time at which `advance` next has work to do, or None without pending deadlines."""

    def snapshot(self) -> Iterator[bytes]:
        """Copies the state before it returns. The iterator encodes the copy in slices of at most a few
        milliseconds, and may be consumed while newer entries are applied."""

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replaces the whole state with the output of `snapshot`."""
