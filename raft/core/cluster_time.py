"""Implements cluster time, the clock of a Raft group, as in LogCabin. Every log entry carries a cluster time, and
state machines have no other source of time.

A leader's cluster time is its start value plus the time elapsed on its local clock. Every AppendEntries, even a
heartbeat, carries the current value. Otherwise a leader failure would lose the time since the last entry.

A new leader starts from the larger of two values: the time of its last entry, and the latest time that it received
*from the leader that created that entry*. It does not add the time that has passed since then. Cluster time therefore
pauses while there is no leader. So a lock does not expire during an election, when its owner cannot renew it.
For the same reason, cluster time stops during a long pause of the leader, such as a laptop's sleep.

No timeout expires early. To see why, imagine that each leader's cluster time never stops, even after its term. Let
A be the leader that created the last entry of a new leader B. B starts from a value that A has already reached, so
B's time is never ahead of A's. By induction, B is never ahead of any leader that created an entry in its log.
Therefore, after any entry in this log, cluster time advances no faster than real time.

B must ignore times from leaders other than A. Suppose that B received the time 900 from a deposed leader, but A
started from 500 and granted a lock until 800. If B started from 900, that lock would expire at once.
"""

from .server import Server
from .types import NOT_OPEN, Role, Term


def begin(raft: Server) -> None:
    """Starts the cluster time of a new leader."""
    raft.cluster_time.base_ms = _paused_time_ms(raft)
    raft.cluster_time.since_ms = raft.now_ms


def on_pause(raft: Server, pause_ms: int, gap_ms: int) -> None:
    """Takes a pause out of cluster time. `gap_ms` is the time since the last event before the pause.

    The beginning of a short pause counts, or a busy host would slow cluster time down. No part of a long pause
    counts, because it may be a jump of the clock.
    """
    timeout_ms = raft.config.election_timeout_min_ms
    stop_ms = gap_ms if pause_ms > timeout_ms else pause_ms - timeout_ms // 4
    if stop_ms < raft.stop_ms_min:
        return
    # A cached value may have expired in the lost time, so reads must ask the leader again.
    raft.leases.give_up()
    if raft.state.role is Role.LEADER:
        raft.cluster_time.since_ms += stop_ms
        if raft.opens_late:
            # As after an election, the application can account for the lost time before any client is served.
            raft.opening_index = NOT_OPEN


def now(raft: Server, now_ms: int) -> int:
    """Returns the cluster time at `now_ms`. A non-leader returns the value that it would start from if elected."""
    if raft.state.role is not Role.LEADER:
        return _paused_time_ms(raft)
    elapsed_ms = max(0, now_ms - raft.cluster_time.since_ms)
    return max(raft.log.last_time_ms, raft.cluster_time.base_ms + elapsed_ms)


def for_message(raft: Server) -> int:
    """Leader: returns the cluster time to send. Also records that time, so that a re-elected leader resumes there."""
    time_ms = now(raft, raft.now_ms)
    on_received(raft, raft.state.term, time_ms)
    return time_ms


def on_received(raft: Server, term: Term, time_ms: int) -> None:
    """Records the cluster time that the leader of `term` sent. Ignores the older time of a reordered message."""
    clock = raft.cluster_time
    if term != clock.received_term or time_ms >= clock.received_ms:
        clock.received_term, clock.received_ms, clock.received_at_ms = term, time_ms, raft.now_ms


def estimate(raft: Server, now_ms: int) -> int:
    """Returns the last cluster time received plus the local time elapsed since its arrival. Use the estimate only
    to display remaining times, never for a decision."""
    if raft.state.role is Role.LEADER:
        return now(raft, now_ms)
    clock = raft.cluster_time
    elapsed_ms = max(0, now_ms - clock.received_at_ms) if clock.received_term else 0
    return max(_paused_time_ms(raft), clock.received_ms + elapsed_ms)


def _paused_time_ms(raft: Server) -> int:
    """Returns the value at which cluster time pauses on this node while there is no leader."""
    clock, log = raft.cluster_time, raft.log
    return max(log.last_time_ms, clock.received_ms) if clock.received_term == log.last_term else log.last_time_ms
