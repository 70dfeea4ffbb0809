"""Defines `RaftReplica`, the interface through which a service uses its Raft group on this node.

`raft.node.node.RaftNode` implements it, and so does the test double of the services. `raft.hooks` has the opposite
direction: callbacks and event topics. Operators' requests go through `raft.administration`.

A replica works in *turns*, which never await. Its role, term, lease and state change only between two awaits of the
caller. So put no await between reading one of them and acting on it.
"""

from collections.abc import Awaitable, Callable, Container, Coroutine, Sequence
from typing import Any, Protocol

from .config import NodeConfig
from .core.types import Configuration, Index, NodeId, Term
from .errors import RaftError
from .payload_refs import Listed
from .reporting.status import NodeStatus
from .requests.deadlines import Extension
from .state_machine import StateMachineT
from .storage.disk_limits import DiskLimits, DiskUsage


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


class ServicePeers(Protocol):
    """Reaches the same service on other nodes, without the log. Safety must not depend on it
    (`raft.messaging.queries`)."""

    def is_connected(self, peer: NodeId) -> bool: ...

    def is_old(self, peer: NodeId) -> bool:
        """Returns True if `peer` is connected and its release has no beacons."""

    async def ask_leader(self, question: bytes) -> bytes:
        """Returns the leader's `ServiceHooks.answer`, or empty bytes if no leader is known or no reply arrived."""

    async def probe(self, peer: NodeId, question: bytes) -> bytes | None:
        """Returns the peer's reply, or None if the connection failed or the request timed out."""

    def send_beacon(self, peer: NodeId, question: bytes, body: bytes) -> bool:
        """Queues a one-way message, which leaves by the next pulse. Returns False if it was dropped."""

    def send_in_turn(self, peer: NodeId, question: bytes, body: bytes) -> bool:
        """Like `send_beacon`, but the message leaves with the current or next turn. `peer` must not be old."""

    def answer_probes(self, question: bytes, handler: Callable[[], bytes]) -> None: ...

    def receive_beacons(self, question: bytes, handler: Callable[[NodeId, bytes], None]) -> None: ...


class LeaderLog(Protocol):
    """Lets the leader append commands that are valid only in its term. `propose` could pass them to a later leader.
    The methods that append raise `ProposalRefused` if nothing was appended."""

    def last_index(self) -> Index: ...

    def last_time_ms(self) -> int:
        """Returns the cluster time of the last entry."""

    def next_time_ms(self) -> int:
        """Returns exactly the cluster time of an entry that is appended now."""

    def period(self) -> tuple[Term, int]:
        """Identifies a time in which this leader's cluster time runs without a stop."""

    def is_open(self) -> bool:
        """Returns True if the term is open (`raft.hooks.LateOpening`), and no leadership transfer is in progress."""

    def has_applied_opening(self) -> bool: ...

    def append_and_open(self, command: bytes | None) -> None:
        """Appends `command`, and opens the term if it is not open yet. Wakes the replica."""

    def append(self, command: bytes, asker: NodeId) -> Index:
        """Appends a command for which a client of `asker` waits. Outside a turn, the caller must wake the replica."""

    def advance_time(self) -> None:
        """Appends an entry without a command."""

    def announce_commit(self) -> None:
        """Tells all peers at once when the entries that are now in the log commit."""

    def set_gate(self, must_wait: Callable[[bytes], bool] | None) -> None:
        """Holds back the proposals for which `must_wait` is true, until `review_held`. Others pass them."""

    def is_review_due(self) -> bool:
        """Returns True if a held proposal has waited too long."""

    def review_held(self) -> None:
        """Appends the held proposals that the gate now admits, and rejects those that have waited too long."""


class RaftReplica(Protocol[StateMachineT]):
    id: NodeId
    group: str
    config: NodeConfig
    #: The error for new requests after the replica has closed; None while it accepts requests.
    closed: RaftError | None
    #: True once the state machine contains everything that the group had committed when this node started.
    is_current: bool
    #: The local clock for leases and timeouts.
    now_ms: Callable[[], int]

    @property
    def machine(self) -> StateMachineT: ...
    @property
    def deadlines(self) -> RequestTimeouts: ...
    @property
    def peers(self) -> ServicePeers: ...
    @property
    def leader_log(self) -> LeaderLog: ...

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

    def why_no_writes(self) -> RaftError | None:
        """Returns the error for writes if the replica is closed or its disk is full or stuck."""

    def request_snapshot(self, *, drop_log: bool = False) -> None:
        """Takes a snapshot soon, to free disk space. With `drop_log`, the entries that are applied now then leave the
        memory, unless a follower is catching up."""

    def limit_log(self, bytes_max: int) -> None:
        """Takes snapshots after at most about this much log, because memory or disk space is scarce."""

    def disk_usage(self) -> DiskUsage: ...

    def limit_disk(self, limits: DiskLimits) -> None:
        """Call this after each measurement of the disk, and before `limit_log`."""

    def leave_leadership(self, avoided: Container[NodeId]) -> None:
        """Leader: starts a transfer to a voter that responds and is not `avoided`, if there is one."""

    def is_rebuilding(self) -> bool:
        """Returns True while the state machine is being restored from a snapshot."""

    # Reading

    async def read_index(self, deadline_ms: int = 0) -> Index:
        """Waits until this node has applied all entries that were committed at the call. Returns the read index.
        Read the state next, without another await. Raises NoLeader, Overloaded, Stopping or StorageFailed."""

    def applied_index(self) -> Index: ...

    async def read_payloads(self, listed: Sequence[Listed]) -> dict[int, bytes]:
        """Returns the payloads by key, from the disk or a peer. Omits those that no node has. Raises Stopping."""

    def stored_payload_bytes(self) -> int:
        """Returns the size of the payloads that the last snapshot keeps in files."""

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

    def has_applied_term(self) -> bool:
        """Returns True if an entry of the current term is applied, and thus all that earlier leaders committed."""

    def connected_peers(self) -> tuple[NodeId, ...]: ...

    def has_majority(self) -> bool:
        """Returns False if this node knows that it cannot reach a majority of the voters."""

    def silence_ms(self, member: NodeId) -> int | None:
        """Returns how long `member` has not replied to this leader, without own pauses. Non-leaders get None."""

    def why_no_leader(self) -> RaftError:
        """Returns the error for a request that found no leader in time."""

    # Read leases

    def may_serve_locally(self) -> bool:
        """Returns True if this node's read lease is valid, so it may serve cached values without asking the leader.
        Read the cached value first, then call this method, then respond without an await in between."""

    def unpaused_ms(self) -> int:
        """Returns the time of the last turn without all pauses. Use it to wait for another node's lease."""

    def removal_unknown_ms(self) -> int:
        """Returns how long other nodes may still serve a cached value after this node has applied its deletion."""

    def released_index(self) -> Index:
        """Returns the index up to which clients may see the state, because no node serves an older value."""

    async def wait_released(self, index: Index) -> None:
        """Waits without a time limit until an applied `index` is released."""

    # Events

    def subscribe(self, topic: str, callback: Callable[[Any], None]) -> Callable[[], None]:
        """Calls `callback` with each event of `topic`, from the state machine or from `raft.hooks`. Returns a
        function that unsubscribes."""

    def on_stop(self, hook: Callable[[], Awaitable[None]]) -> None:
        """Runs `hook` when the replica stops. The hook may still propose cleanups, for a limited time."""

    def on_pulse(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Calls `listener` about four times per second (`raft.runtime.pulse`). Returns a function that ends the
        calls."""

    def hurry_pulse(self, due_ms: int) -> None:
        """Makes the first turn from `due_ms` on a pulse."""

    def wait_until(self, holds: Callable[[], object]) -> Awaitable[None]:
        """Waits for the next pulse at which `holds()` is true. It may be false again when the caller resumes."""

    def add_turn_hook(self, hook: Callable[[int], None]) -> None:
        """Calls `hook` once in each turn, with its time. The entries that it appends leave in the same turn."""

    def remove_turn_hook(self, hook: Callable[[int], None]) -> None: ...

    def wake(self) -> None:
        """Requests a turn."""
