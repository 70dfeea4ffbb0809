"""Defines the interface of a replicated state machine, and the context that `apply` receives.

`apply` must be a pure function of the log. It must not depend on a clock, randomness, the environment or the
iteration order of a set. Its only time source is cluster time, the timestamp that the leader puts on each entry.

To notify clients, for example that a lock was granted or a queue has a message, `apply` appends to
`context.events`. Every node applies every entry. So the node to which the client is connected produces the event
itself, and needs no message from the leader.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Protocol, TypeVar

from msgspec import Struct

from .core.types import Index
from .events import Events
from .payload_refs import Payload, PayloadRef

#: A Raft group's *log version* defines which commands its log may contain (`raft.group.versions`). A new group starts
#: with this version. A node that reports no version is assumed to have this one.
FIRST_VERSION = 1
#: The log version of a group that a release without log versions created, until the group is upgraded.
VERSION_0 = 0


class ApplyContext(Struct):
    """The metadata of the entry that is being applied, and the outputs that `apply` adds besides its result."""

    #: The entry's log index. State machines use it as a version or a fencing token.
    index: Index
    #: The entry's cluster time in milliseconds. It never decreases from one entry to the next.
    time_ms: int
    #: `(topic, body)` pairs for this node's listeners, in order. Replicated state must not depend on them.
    events: Events = list[Any]()
    #: `(request id, result)` pairs for earlier requests that had to wait, for example for a lock. A pair is added
    #: when such a request gets its result, or is cancelled after its lock was granted. A retry with the same
    #: idempotency key then gets this result, except that a cancelled request is executed again.
    decided: list[tuple[str, Any]] = []
    #: The group's log version at this entry. It is the same on every replica, so `apply` may depend on it.
    version: int = FIRST_VERSION
    #: The position of the current command in an entry with several commands. Only command 0 advances cluster time.
    part: int = 0
    #: Extra CPU cost of this entry in *work units* (see `spend`). The entry and each event already cost 1.
    work: int = 0
    #: Counts this entry's steps of a long job, such as granting locks to waiting requests. When the count reaches a
    #: limit, the job continues in later entries. Unlike `work`, this count therefore affects replicated state.
    steps: int = 0

    def spend(self, things: int) -> None:
        """Adds `things` work units: one for each item that `apply` processed without emitting an event. After enough
        units, the node pauses applying so that other tasks can run. Replicated state must not depend on the count."""
        self.work += things


class PayloadOwner(Protocol):
    """The large payloads of a state machine, which the node moves to disk (`raft/payloads/DESIGN.md`)."""

    @property
    def large_bytes(self) -> int:
        """The total length of the large payloads, in memory and on disk."""

    def copy(self) -> Iterator[Payload | bytes]:
        """Copies the state immediately. The iterator yields the pages of the manifest, and each large payload whose
        bytes are in memory. Equal states must yield equal pages. Empty pages are ignored."""

    def get(self, key: int) -> bytes | PayloadRef | None:
        """Returns the payload or its reference, or None if the state has no payload with this key."""

    def release(self, key: int, ref: int) -> None:
        """Replaces the bytes of a payload with its reference, if the state still has them."""


class StateMachine(ABC):
    """The replicated state of a Raft group. A subclass needs only `apply`, `snapshot` and `restore`."""

    #: The log version after the applied entries, the version that the log began with, and the highest version that
    #: this machine supports.
    version: int = FIRST_VERSION
    begins: int = FIRST_VERSION
    known: int = FIRST_VERSION
    #: The lowest log version at which the replica serves. Below it, the replica only replicates and votes.
    floor: int = FIRST_VERSION
    #: False from `drop` until the end of `restore`.
    has_state: bool = True
    #: Combines commands into one command that executes them in order and returns the list of their results. Without
    #: this function, each command gets a log entry of its own.
    join: Callable[[Sequence[bytes]], bytes] | None = None

    @abstractmethod
    def apply(self, context: ApplyContext, command: bytes) -> Any:
        """Executes a committed command and returns its result. A machine with deadlines must first call `advance`.
        An exception stops the node, so raise only for a command that no release of this software accepts."""

    @abstractmethod
    def snapshot(self) -> Iterator[bytes]:
        """Copies the state immediately, and returns an iterator that encodes the copy. Encoding one chunk takes at
        most a few milliseconds. Newer entries may be applied between the chunks, and before the first one. So this
        method must not be a generator, which would copy the state too late."""

    @abstractmethod
    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replaces the whole state with the output of `snapshot`. This method runs on a thread. With the default
        `drop`, requests may read meanwhile. So build the new state first, and then replace the old state with one
        assignment."""

    def advance(self, context: ApplyContext) -> None:  # noqa: B027 - a machine without deadlines does nothing
        """Advances cluster time to `context.time_ms`, and handles the expirations and deliveries that are due."""

    def next_due_ms(self) -> int | None:
        """Returns the cluster time at which `advance` next has work to do, or None without pending deadlines."""
        return None

    @property
    def payloads(self) -> PayloadOwner | None:
        """None if snapshots contain all data. Keep no reference to the owner, because `restore` replaces it."""
        return None

    def drop(self) -> list[object]:
        """Called before a `restore`. The default keeps the old state, so a restore needs memory for both states.

        A large machine gives up its state instead, and returns the root objects for the caller to free. Until the
        restore ends, the versions then keep their values, `payloads` is None, and other reads raise StateDropped.
        """
        return []

    def begin_version0(self) -> None:
        """Prepares an empty machine to join a group whose log began with log version 0."""
        self.begins = self.version = VERSION_0


#: The syntax for type parameters cannot declare covariance, so this is a `TypeVar`.
StateMachineT = TypeVar("StateMachineT", bound=StateMachine, default=StateMachine, covariant=True)
