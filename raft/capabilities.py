"""Extends `RaftReplica` for services that need more. The type of a service's replica shows what the service may use.

`RaftNode` implements all these interfaces, and so does the test double of the services.
"""

from collections.abc import Callable, Container, Sequence
from typing import Protocol

from .core.types import Index, NodeId, Term
from .errors import RaftError
from .payload_refs import Listed
from .replica import RaftReplica
from .state_machine import StateMachineT
from .storage.disk_limits import DiskLimits, DiskUsage


class ServicePeers(Protocol):
    """Reaches the same service on other nodes, without the log. Safety must not depend on it
    (`raft.messaging.queries`)."""

    def is_connected(self, peer: NodeId) -> bool: ...

    async def ask_leader(self, question: bytes) -> bytes:
        """Returns the leader's `ServiceHooks.answer`, or empty bytes if no leader is known or no reply arrived."""

    async def probe(self, peer: NodeId, question: bytes) -> bytes | None:
        """Returns the peer's reply, or None if the connection failed or the request timed out."""

    def send_beacon(self, peer: NodeId, question: bytes, body: bytes) -> bool:
        """Queues a one-way message, which leaves by the next pulse. Returns False if it was dropped."""

    def send_in_turn(self, peer: NodeId, question: bytes, body: bytes) -> bool:
        """Like `send_beacon`, but the message leaves with the current or next turn. `peer` must not be old."""

    def give_up(self, peer: NodeId) -> None:
        """Discards the messages to `peer` if the network has lost them. Call it when their requests have failed."""

    def answer_probes(self, question: bytes, handler: Callable[[], bytes]) -> None: ...

    def receive_beacons(self, question: bytes, handler: Callable[[NodeId, bytes], None]) -> None: ...


class LeaderLog(Protocol):
    """Lets the leader append commands that are valid only in its term. `propose` could pass them to a later leader.
    The methods that append raise `ProposalRefused` if nothing was appended."""

    def last_index(self) -> Index: ...

    def command_at(self, index: Index) -> bytes | None:
        """Returns the command of an entry that is not applied yet, or None if the entry has no command."""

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
        """Holds back the proposals for which `must_wait` is true, until `review_held`. Other proposals overtake the
        held ones."""

    def is_review_due(self) -> bool:
        """Returns True if a held proposal has waited too long."""

    def review_held(self) -> None:
        """Appends the held proposals that the gate now admits, and rejects those that have waited too long."""


class PayloadReplica(RaftReplica[StateMachineT], Protocol[StateMachineT]):
    """A replica whose state machine keeps large payloads on disk (`raft/payloads/DESIGN.md`)."""

    async def read_payloads(self, listed: Sequence[Listed]) -> dict[int, bytes]:
        """Returns the payloads by key, from the disk or a peer. Omits those that no node has. Raises Stopping."""

    def stored_payload_bytes(self) -> int:
        """Returns the size of the payloads that the last snapshot keeps in files."""


class LeaderReplica(RaftReplica[StateMachineT], Protocol[StateMachineT]):
    """A replica whose service works at the leader. The service has its own messages, and takes part in the turns."""

    @property
    def leader_log(self) -> LeaderLog: ...

    @property
    def peers(self) -> ServicePeers: ...

    def has_applied_term(self) -> bool:
        """Returns True if an entry of the current term is applied, and thus all that earlier leaders committed.
        Returns False while the log version is below `StateMachine.floor`."""

    def has_majority(self) -> bool:
        """Returns False if this node knows that it cannot reach a majority of the voters."""

    def why_no_writes(self) -> RaftError | None:
        """Returns the error for writes if the replica is closed or its disk is full or stuck."""

    def add_turn_hook(self, hook: Callable[[int], None]) -> None:
        """Calls `hook` once in each turn, with its time. The entries that it appends leave in the same turn."""

    def remove_turn_hook(self, hook: Callable[[int], None]) -> None: ...

    def hurry_pulse(self, due_ms: int) -> None:
        """Runs the next pulse early, in the first turn at or after `due_ms`."""

    def wake(self) -> None:
        """Requests a turn."""


class LeaseReplica(RaftReplica[StateMachineT], Protocol[StateMachineT]):
    """A replica whose service answers reads from memory, under a read lease (docs/internals/coherence.md)."""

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


class FullReplica(
    PayloadReplica[StateMachineT], LeaderReplica[StateMachineT], LeaseReplica[StateMachineT], Protocol[StateMachineT]
):
    """A replica as the host returns it. The further methods let the application divide memory and disk space."""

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
