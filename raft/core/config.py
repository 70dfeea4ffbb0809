"""The fixed configuration of a Raft core. All times are in milliseconds on the node's local clock."""

from dataclasses import dataclass

from .types import NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class CoreConfig:
    """Limits and timeouts of one core. All nodes of a group should use the same timeouts, but safety does not
    depend on that. Only read leases make an assumption about clocks (`raft.core.leases`)."""

    id: NodeId
    heartbeat_ms: int = 50
    #: A follower grants no vote within this time after a message from the leader (Raft paper 6, thesis 4.2.3).
    election_timeout_min_ms: int = 400
    #: Election timeouts are uniformly random between min and max (paper 5.2). A leader steps down if no quorum has
    #: acknowledged it for this long (CheckQuorum).
    election_timeout_max_ms: int = 800
    #: On a busy host, both timeouts grow until the maximum reaches this value (`raft.core.timeouts`). 0: never.
    election_timeout_limit_ms: int = 0
    #: Maximum random delay before a follower starts a pre-vote after its connection from the leader broke.
    fast_election_delay_max_ms: int = 40
    #: Duration of the read leases that this node grants as leader; 0 disables them. A lease lets a node serve reads
    #: locally. Nodes may use different values: the group's configuration tells a new leader how long old leases last.
    lease_ms: int = 0
    #: The leader grants this shorter duration while its members reply quickly (`raft.core.lease_duration`). 0: never.
    short_lease_ms: int = 0
    #: The leader keeps long leases for this time after a series of late renewals.
    long_lease_hold_ms: int = 10_000
    #: Maximum difference between the clock rates of two nodes, in percent.
    lease_drift_percent: int = 5
    #: The leader waits at least this long beyond the end of a lease, however small the drift of that lease is. It
    #: must cover the longest jump of the leader's clock that the driver may not report as a pause.
    lease_margin_ms_min: int = 0
    #: How long the leader holds back a new commit index, to send it with the next entries; 0 disables all delays.
    #: This halves the messages per write under load. A follower gets the index at once if a client waits for it
    #: there. If no client has waited there recently, the index is held back longer, until the next heartbeat.
    commit_notice_ms: int = 5
    #: While the state machine has a pending timer, the leader appends an entry at this interval to store the cluster
    #: time (the group's replicated clock). After a restart of all nodes, that clock resumes from the last entry. So
    #: timers are late by at most this interval plus the downtime.
    time_entry_ms: int = 1_000
    pre_vote: bool = True
    check_quorum: bool = True

    #: Maximum entries and bytes in one AppendEntries. The first entry is sent even if it is larger.
    append_entries_max: int = 1024
    append_bytes_max: int = 1 << 20
    #: Maximum number and total bytes of unacknowledged, non-empty AppendEntries pipelined to one follower.
    inflight_messages_max: int = 64
    inflight_bytes_max: int = 8 << 20
    #: Further messages, one per heartbeat, with entries for which the follower's clients wait. A follower with a hung
    #: disk can still apply them. Otherwise it would take messages and list elements that it never delivers.
    inflight_awaited_max: int = 0
    #: Maximum bytes of uncommitted entries on a leader. The first proposal is accepted even if it is larger.
    uncommitted_bytes_max: int = 32 << 20
    #: Maximum log memory that a leader retains for a follower that is catching up. The leader throttles proposals
    #: to stay within this limit.
    catch_up_bytes_max: int = 128 << 20
    #: The leader stops retaining entries for a follower that has made no progress for this long.
    catch_up_patience_ms: int = 10_000
    #: Maximum time for which the leader throttles proposals while one follower catches up.
    catch_up_slowing_ms: int = 30_000
    #: Maximum entries and bytes to apply in one batch. This limits how long the event loop is blocked.
    committed_entries_max: int = 2048
    committed_bytes_max: int = 4 << 20
    #: Maximum number of reads that wait for a ReadIndex round.
    reads_waiting_max: int = 10_000
    #: A learner is promoted once it lacks at most this many entries.
    learner_lag_max: int = 64
