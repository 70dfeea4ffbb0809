"""Defines `RaftReplica`, the interface through which a service uses its Raft group on this node.

`raft.capabilities` extends the interface for services that need more. The replica calls its service through
`raft.events` and `raft.hooks`. Operators' requests go through `raft.administration`.

A replica works in *turns*, which never await. Its role, term, lease and state change only while the caller
awaits. So put no await between reading one of them and acting on it.
"""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Protocol

from .config import NodeConfig
from .core.types import Configuration, Index, NodeId, Term
from .errors import RaftError
from .events import Topic
from .reporting.status import NodeStatus
from .requests.deadlines import Extension
from .state_machine import StateMachineT


class RequestTimeouts(Protocol):
    """Decides how long a request may wait. Timeouts grow on a busy host, and exclude the pauses of this process."""

    def extension(self, deadline_ms: int, *, wait_ms: int = 0) -> Extension | None:
        """Returns the extension for a step that starts now, or None if the request has no deadline.
        `wait_ms` is the cluster time for which the step may block on purpose, for example to wait for a lock."""

    def admission(self, deadline_ms: int) -> Extension | None:
        """Like `extension`, for a wait in `raft.requests.flow_control`."""

    def is_stuck(self, since_ms: int, timeout_ms: int, now_ms: int) -> bool:
        """Returns True if a step that began at `since_ms` has seen no applied entry for its timeout."""

    def has_timed_out(self, since_ms: int, timeout_ms: int, now_ms: int) -> bool:
        """Like `is_stuck`, but applied entries do not restart the timeout."""

    def stretched_ms(self, timeout_ms: int) -> int:
        """Returns the timeout, longer by the factor by which the election timeout has grown."""

    def awake_ms(self, since_ms: int, now_ms: int | None = None) -> int:
        """Returns the elapsed time without pauses. Omit `now_ms` outside a turn, because only turns notice pauses."""


class RaftReplica(Protocol[StateMachineT]):
    """The basic replica: proposals, linearizable reads, cluster time, leadership and events."""

    id: NodeId
    group: str
    config: NodeConfig
    #: The local clock for leases and timeouts.
    now_ms: Callable[[], int]

    @property
    def machine(self) -> StateMachineT: ...
    @property
    def deadlines(self) -> RequestTimeouts: ...

    @property
    def closed(self) -> RaftError | None:
        """The error for new requests after the replica has closed; None while the replica accepts requests."""

    @property
    def is_current(self) -> bool:
        """True once the state machine contains everything that the group had committed when this node started, and
        its log version has reached `StateMachine.floor`. Serve no request and run no chore before that."""

    def status(self) -> NodeStatus:
        """Returns a copy of the figures for operators. Keep it out of hot paths."""

    # Writing

    def propose(
        self,
        command: bytes,
        *,
        is_cleanup: bool = False,
        on_undelivered: Callable[[Any], None] | None = None,
        shares: bool = False,
        deadline_ms: int = 0,
    ) -> Coroutine[Any, Any, Any]:
        """Proposes `command`. Returns a coroutine that yields the result after this node has applied the command.

        Commands are queued in call order, except that others may overtake a large command
        (`raft.requests.flow_control`).

        Args:
            is_cleanup: the command cleans up after a disconnected client, so a stopping node still accepts it.
            on_undelivered: called with the result if the awaiting task was cancelled but the command was executed.
            shares: the command may share a log entry with other commands (`raft.requests.proposals`).
            deadline_ms: the client waits until this time (`raft.requests.deadlines`).

        Raises:
            NoLeader, NoQuorum, Overloaded, TooLarge, Stopping, StorageFailed: the command was not executed.
            OutcomeUnknown: the command may have been executed, or may still be executed later.
        """

    # Reading

    async def read_index(self, deadline_ms: int = 0) -> Index:
        """Waits until this node has applied all entries that were committed at the call. Returns the read index.
        Read the state next, without another await. Raises NoLeader, Overloaded, Stopping or StorageFailed."""

    def applied_index(self) -> Index: ...

    # Cluster time, which the leader stamps on entries. `apply` may use only the time of its entry.

    def applied_time_ms(self) -> int: ...

    def cluster_time_ms(self) -> int:
        """Estimates the current cluster time, for example to show a TTL."""

    # Leadership, as far as this node knows

    @property
    def leads(self) -> bool: ...
    @property
    def leader(self) -> NodeId: ...
    @property
    def term(self) -> Term: ...
    @property
    def configuration(self) -> Configuration: ...

    def connected_peers(self) -> tuple[NodeId, ...]: ...

    def silence_ms(self, member: NodeId) -> int | None:
        """Returns how long `member` has not replied to this leader, without own pauses. Non-leaders get None."""

    def why_no_leader(self) -> RaftError:
        """Returns the error for a request that found no leader in time."""

    # Events

    def subscribe[Body](self, topic: Topic[Body], callback: Callable[[Body], None]) -> Callable[[], None]:
        """Calls `callback` with each event of `topic`, from the state machine or from `raft.events`. Returns a
        function that unsubscribes."""

    def on_stop(self, hook: Callable[[], Awaitable[None]]) -> None:
        """Runs `hook` when the replica stops. The hook may still propose cleanups, for a limited time."""

    def on_pulse(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Calls `listener` about four times per second (`raft.runtime.pulse`). Returns a function that ends the
        calls."""

    def wait_until(self, holds: Callable[[], object]) -> Awaitable[None]:
        """Waits for the next pulse at which `holds()` is true. It may be false again when the caller resumes."""
