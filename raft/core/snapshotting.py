"""Snapshots and log compaction (paper 7, thesis 5). The I/O layer (the driver) creates, sends and stores the data."""

from . import founding
from .admission_state import may_name_one_group
from .membership import ConfigurationHistory
from .messages import InstallSnapshot, InstallSnapshotReply
from .progress import ProgressState
from .server import Server
from .types import Index, Role, SnapshotMeta

#: A time long before the start of any clock.
NEVER_MS = -(1 << 60)


def meta_at(raft: Server, index: Index, time_ms: int) -> SnapshotMeta:
    """Returns the metadata for a snapshot at `index`. That entry must be applied and still in memory."""
    term = raft.log.term_at(index)
    assert term is not None and index <= raft.log.applied_index
    return SnapshotMeta(index, term, time_ms, raft.configurations.at(index))


def may_take(raft: Server, index: Index) -> bool:
    """Returns True if a snapshot may be taken at `index`. A new server may know no voters for the entries before
    the one that added it to the group. A snapshot at such an index would wrongly list no voters."""
    return bool(raft.configurations.at(index).voters)


def on_taken(raft: Server, snapshot: SnapshotMeta, retain_from: Index) -> None:
    """Compacts the log after a local snapshot has become durable, unless the snapshot is outdated."""
    if snapshot.index <= raft.log.snapshot.index:
        return
    compact(raft, snapshot, retain_from)


def compact(raft: Server, snapshot: SnapshotMeta, retain_from: Index) -> None:
    """Drops the entries before `retain_from` that `snapshot` covers."""
    raft.log.compact(snapshot, retain_from)
    raft.configurations.compact(raft.log.compacted_index)


def would_install(raft: Server, message: InstallSnapshot) -> bool:
    """Returns True if the snapshot is ahead of the local state. The driver calls this before receiving the data."""
    return message.term >= raft.state.term and message.snapshot.index > raft.log.commit_index


def is_of_this_group(raft: Server, snapshot: SnapshotMeta) -> bool:
    """Returns False for a snapshot of another group, or of another draft. Those have their own terms and payloads."""
    return raft.configuration.group_id in ("", snapshot.configuration.group_id)


def is_foreign(raft: Server, snapshot: SnapshotMeta) -> bool:
    """Returns True if this server belongs to another group than the snapshot. An empty server accepts every leader,
    so it can join another group during a transfer. Check this again after each wait."""
    group_id = snapshot.configuration.group_id
    if not group_id or not founding.has_group(raft):
        return False
    return not may_name_one_group(founding.committed_group_id(raft), group_id)


def on_offered(raft: Server, snapshot: SnapshotMeta) -> None:
    """Commits up to the last entry that has the snapshot's term, and no higher index than the snapshot.

    The leader of that term created both this entry and the snapshot's last entry, which is committed. A leader never
    replaces its entries, so this entry precedes the committed one. Log Matching (paper 5.3) extends that to all
    earlier entries. An entry of another term proves nothing, because a later leader may have replaced it.
    """
    index, term = raft.log.conflict_hint(snapshot.index, snapshot.term)
    # A leader commits only in `replication.maybe_commit`, which also does its accounting.
    if is_of_this_group(raft, snapshot) and term == snapshot.term and raft.state.role is not Role.LEADER:
        raft.log.commit_to(index)


def on_install_snapshot(raft: Server, message: InstallSnapshot) -> None:
    """Follower: handles InstallSnapshot (Figure 13). The caller has checked that the current leader sent it."""
    snapshot, log = message.snapshot, raft.log
    if not snapshot.configuration.voters:
        # Ignore a snapshot without voters. If this server installed it, it could never campaign again, and it might
        # send the snapshot to other servers.
        raft.rejected_messages += 1
        return
    if snapshot.index <= log.commit_index:
        # Never install an older snapshot (NuRaft#407). The committed entries already cover it.
        _reply(raft, message, log.commit_index)
        return
    if log.term_at(snapshot.index) == snapshot.term:
        # The log contains the snapshot's last entry. Keep the log and only advance the commit index.
        log.commit_to(snapshot.index)
        _reply(raft, message, snapshot.index)
        return
    log.restore(snapshot)
    raft.configurations = ConfigurationHistory(snapshot.index, snapshot.configuration, ())
    raft.leases.members_changed_ms = raft.now_ms
    raft.snapshot_to_persist = snapshot
    _reply(raft, message, snapshot.index)


def _reply(raft: Server, message: InstallSnapshot, match_index: Index) -> None:
    raft.send(
        InstallSnapshotReply(
            sender=raft.id,
            to=message.sender,
            term=raft.state.term,
            sequence=message.sequence,
            match_index=match_index,
        )
    )


def is_wanted(raft: Server, message: InstallSnapshot) -> bool:
    """Leader: returns True if the peer still needs the snapshot of this message. Returns False if the peer has
    caught up in another way or was removed, or if this node is no longer the leader of that term."""
    progress = raft.progress.get(message.to)
    return message.term == raft.state.term and progress is not None and progress.state is ProgressState.SNAPSHOT


def on_advanced(raft: Server, peer: str, fraction: float) -> None:
    """Leader: records the fraction (0 to 1) of the snapshot that `peer` has received."""
    progress = raft.progress.get(peer)
    if progress is not None:
        progress.on_snapshot_advanced(fraction, raft.now_ms)


def on_long_copy(raft: Server, peer: str) -> None:
    """Leader: stops keeping entries and throttling writers for `peer`, until it acknowledges something again."""
    progress = raft.progress.get(peer)
    if progress is not None:
        progress.advanced_ms = NEVER_MS


def on_sent(raft: Server, peer: str, delivered: bool) -> None:
    """Leader: records the result of a snapshot transfer. After a delivery, the leader does not wait for the peer's
    InstallSnapshotReply, because that reply can be lost."""
    progress = raft.progress.get(peer)
    if progress is None:
        return
    if delivered:
        progress.on_snapshot_delivered()
    else:
        progress.on_snapshot_failed()
