"""Log replication and commitment (paper 5.3, 5.4.2, 8).

As in etcd, the core hands its output to the I/O layer in batches (`Ready`). `flush` runs once per batch, and sends
all entries that were proposed since the last batch. A new commit index normally travels with entries. If there are
no entries to send, the leader sends the commit index in an empty AppendEntries, a *commit notice*.
"""

from . import catching_up, cluster_time, election, leases, membership, reads, reconfiguration, transfer
from .messages import AppendEntries, AppendEntriesReply, Applied, InstallSnapshot, InstallSnapshotReply
from .progress import Progress, ProgressState
from .quorum import quorum_value
from .server import Server
from .types import Entry, EntryKind, NodeId, Role


def broadcast_heartbeat(raft: Server) -> None:
    """Sends each peer an empty AppendEntries whose `prev_log_index` is the peer's `match_index`. The peer already has
    that entry, so it can accept the heartbeat without a disk write, and without waiting for entries in flight."""
    for peer, progress in raft.progress.items():
        index = progress.match_index
        term = raft.log.term_at(index)
        if term is None:
            index = term = 0
        _send(raft, peer, progress, index, term, ())


def flush(raft: Server) -> None:
    """Sends every peer the entries that it lacks, up to the limit on unacknowledged messages and bytes."""
    log = raft.log
    for peer, progress in raft.progress.items():
        while progress.next_index <= log.last_index or progress.state is ProgressState.PROBE:
            if not maybe_send_entries(raft, peer, progress):
                break
        if progress.state is not ProgressState.REPLICATE:
            continue
        lacks_release = progress.released_index < raft.leases.published_index
        lacks_commit = progress.commit_sent < log.commit_index
        if (lacks_release and _release_notice_is_due(raft, peer, progress)) or (
            lacks_commit and _commit_notice_is_due(raft, progress)
        ):
            _send_tail_probe(raft, peer, progress)


def _release_notice_is_due(raft: Server, peer: NodeId, progress: Progress) -> bool:
    """Returns True if the leader must tell this follower now which writes are *released*.

    A write is released when no node can still serve the old value from its cache (`raft.core.leases`). Only then may
    the client get its response. The follower must be told now if its clients are waiting for such a response, or if
    the leader needs the follower's applied index, which comes with the follower's reply."""
    if progress.released_index < progress.commit_wanted and progress.released_index < raft.leases.released_to(peer):
        return True
    return progress.published_index < raft.leases.published_index and raft.leases.wants_applied(peer)


def _commit_notice_is_due(raft: Server, progress: Progress) -> bool:
    """Returns True if the leader must send this follower a commit notice now."""
    known = min(raft.log.commit_index, progress.match_index)
    if progress.commit_sent >= known:
        progress.commit_notice_due_ms = None
        return False
    # Send now if a client waits, or if the leader is about to step down and will send no later message.
    if raft.retiring or progress.commit_sent < min(progress.commit_wanted, known):
        return True
    if raft.now_ms >= progress.notify_until_ms and raft.config.commit_notice_ms:
        # No client is waiting on that follower, so the next heartbeat is soon enough.
        progress.commit_notice_due_ms = None
        return False
    if progress.commit_notice_due_ms is None:
        progress.commit_notice_due_ms = raft.now_ms + raft.config.commit_notice_ms
    return raft.now_ms >= progress.commit_notice_due_ms


def maybe_send_entries(raft: Server, peer: NodeId, progress: Progress, extra_messages: int = 0) -> bool:
    """Sends the next batch of entries, or a snapshot if they are compacted. Returns True if entries were sent."""
    config, log = raft.config, raft.log
    if not progress.may_send_entries(
        messages_max=config.inflight_messages_max + extra_messages, bytes_max=config.inflight_bytes_max
    ):
        return False
    previous = progress.next_index - 1
    previous_term = log.term_at(previous)
    if previous_term is None:
        _send_snapshot(raft, peer, progress)
        return False
    entries: tuple[Entry, ...] = ()
    if progress.next_index <= log.last_index and not progress.probes_without_entries:
        entries = tuple(
            log.slice(progress.next_index, entries_max=config.append_entries_max, bytes_max=config.append_bytes_max)
        )
    _send(raft, peer, progress, previous, previous_term, entries)
    return bool(entries)


def _send(raft: Server, peer: NodeId, progress: Progress, index: int, term: int, entries: tuple[Entry, ...]) -> None:
    sequence = raft.next_sequence()
    progress.on_sent(sequence, raft.now_ms)
    if entries or (progress.state is ProgressState.PROBE and index == progress.next_index - 1):
        progress.on_entries_sent(sequence, index + len(entries), sum([len(entry.data) for entry in entries]))
    progress.published_index, progress.released_index = raft.leases.published_index, raft.leases.released_to(peer)
    progress.commit_notice_due_ms = None
    commit = raft.log.commit_index
    progress.commit_sent = max(progress.commit_sent, min(commit, index + len(entries)))
    raft.send(
        AppendEntries(
            sender=raft.id,
            to=peer,
            term=raft.state.term,
            sequence=sequence,
            prev_log_index=index,
            prev_log_term=term,
            leader_commit=commit,
            entries=entries,
            lease=raft.leases.take_grant(peer),
            release=(progress.released_index, ()),
            wants_applied=raft.leases.wants_applied(peer),
            time_ms=cluster_time.for_message(raft),
        )
    )


def _send_tail_probe(raft: Server, peer: NodeId, progress: Progress) -> None:
    """Sends an empty AppendEntries whose `prev_log_index` is the last entry sent. This delivers the commit index. It
    also detects a lost message, because a peer that lacks that entry rejects the request."""
    index = progress.next_index - 1
    term = raft.log.term_at(index)
    if term is None:
        # The last entry sent was compacted, so its term is unknown. Search again for the end of the peer's log.
        progress.become_probe()
    else:
        _send(raft, peer, progress, index, term, ())


def _send_snapshot(raft: Server, peer: NodeId, progress: Progress) -> None:
    snapshot = raft.log.snapshot
    progress.become_snapshot(snapshot.index, raft.log.counted_bytes(snapshot.index, raft.log.last_index))
    if not progress.snapshot_failed:
        # Record the first attempt as progress of the peer. Retries do not count, or a stuck peer would look healthy.
        progress.advanced_ms = raft.now_ms
    sequence = raft.next_sequence()
    progress.on_sent(sequence, raft.now_ms)
    raft.send(InstallSnapshot(sender=raft.id, to=peer, term=raft.state.term, sequence=sequence, snapshot=snapshot))


def on_append_entries(raft: Server, message: AppendEntries) -> None:
    """Follower: handles AppendEntries (Figure 2). The caller has checked that the current leader sent it."""
    if not _is_well_formed(message):
        raft.rejected_messages += 1
        return
    cluster_time.on_received(raft, message.term, message.time_ms)
    raft.leases.on_append_entries(message)
    raft.heard_commit_index = max(raft.heard_commit_index, message.leader_commit)
    log = raft.log
    previous, entries = message.prev_log_index, message.entries
    verified = previous + len(entries)
    if previous < log.compacted_index:
        # Skip compacted entries. They are committed, so they match the leader's (see bug openraft#511).
        entries = entries[log.compacted_index - previous :]
    elif log.term_at(previous) != message.prev_log_term:
        _reject(raft, message)
        return
    for position, entry in enumerate(entries):
        own_term = log.term_at(entry.index)
        if own_term == entry.term:
            continue
        if entry.index <= log.commit_index:
            # Committed entries never change, so the sender violates the protocol.
            raft.rejected_messages += 1
            return
        if raft.append_bytes_left is not None:
            new = entries[position:]
            if not raft.may_append(sum([len(each.data) for each in new]), len(new)):
                raft.refused_index = max(raft.refused_index, verified)
                return
        # Truncate only at a real conflict. A stale or reordered request that matches the local log must not shorten
        # it (openraft 9540c904).
        log.append(entries[position:])
        reconfiguration.on_entries_appended(raft, entries[position:])
        break
    # Commit only up to `verified`, because later local entries may be from an old leader (Figure 2, step 5).
    log.commit_to(min(message.leader_commit, max(verified, log.commit_index)))
    _reply(raft, message, success=True, match_index=verified)


def _is_well_formed(message: AppendEntries) -> bool:
    """Returns True if the entries have consecutive indexes, non-decreasing terms up to the message's term, and valid
    configurations. Call this before using any part of the message."""
    index, term = message.prev_log_index, message.prev_log_term
    if index < 0:
        return False
    for entry in message.entries:
        index += 1
        if entry.index != index or entry.term < term:
            return False
        term = entry.term
        if entry.kind is EntryKind.CONFIGURATION and not membership.is_readable(entry.data):
            return False
    return term <= message.term


def _reject(raft: Server, message: AppendEntries) -> None:
    hint_index, hint_term = raft.log.conflict_hint(message.prev_log_index, message.prev_log_term)
    _reply(raft, message, success=False, hint_index=hint_index, hint_term=hint_term)


def reject_stale(raft: Server, message: AppendEntries | InstallSnapshot) -> None:
    """Rejects a message from the leader of an older term, which then steps down (paper 5.1)."""
    raft.send(
        AppendEntriesReply(
            sender=raft.id,
            to=message.sender,
            term=raft.state.term,
            sequence=message.sequence,
            success=False,
        )
    )


def _reply(
    raft: Server,
    message: AppendEntries,
    *,
    success: bool,
    match_index: int = 0,
    hint_index: int = 0,
    hint_term: int = 0,
) -> None:
    raft.send(
        AppendEntriesReply(
            sender=raft.id,
            to=message.sender,
            term=raft.state.term,
            sequence=message.sequence,
            success=success,
            match_index=match_index,
            rejected_index=0 if success else message.prev_log_index,
            hint_index=hint_index,
            hint_term=hint_term,
            applied_index=raft.applied_index,
            number=raft.leases.on_reply(raft.now_ms) if raft.config.lease_ms else 0,
        )
    )


def on_append_entries_reply(raft: Server, message: AppendEntriesReply) -> None:
    """Leader: handles a follower's reply in the current term."""
    progress = raft.progress.get(message.sender)
    if progress is None or progress.is_reverted:
        return
    progress.on_ack(message.sequence)
    progress.applied_index = max(progress.applied_index, message.applied_index)
    if raft.config.lease_ms:
        leases.on_ack(raft, message.sender, message.number)
    reads.on_ack(raft)
    if not message.success:
        meet_index, _ = raft.log.conflict_hint(message.hint_index, message.hint_term)
        if not progress.maybe_mark_reverted(message.sequence, message.rejected_index, meet_index):
            progress.on_rejection(message.sequence, message.rejected_index, meet_index)
        return
    if message.match_index > raft.log.last_index:
        raft.rejected_messages += 1
        return
    if message.sender in raft.configurations.latest.learners:
        reconfiguration.maybe_promote(raft, message.sender)
    if progress.on_match(message.match_index):
        progress.advanced_ms, progress.matched_sequence = raft.now_ms, raft.last_sequence
        if progress.slows_until_ms is not None:
            catching_up.on_advanced(raft, progress)
        maybe_commit(raft)
        transfer.maybe_finish(raft, message.sender)
    elif progress.match_index < raft.log.last_index and message.match_index <= progress.match_index:
        # The peer is behind and made no progress, so check for lost messages. The reply may even report index 0:
        # a heartbeat uses that index if the leader has compacted the peer's last matching entry.
        _recover_from_loss(raft, message.sender, progress)


def on_applied(raft: Server, message: Applied) -> None:
    """Leader: records the applied index that a follower reports."""
    progress = raft.progress.get(message.sender)
    if progress is not None:
        progress.applied_index = max(progress.applied_index, message.applied_index)


def _recover_from_loss(raft: Server, peer: NodeId, progress: Progress) -> None:
    """Asks whether the entries in flight have arrived. Without this check, a lost message would go unnoticed until
    the leader has new entries to send.

    As in etcd, every heartbeat reply should trigger the check. Checks are limited to one per half heartbeat interval.
    With a full interval, a reply that arrives slightly early would trigger no check."""
    if not progress.take_loss_check(raft.now_ms, raft.config.heartbeat_ms // 2):
        return
    if progress.state is ProgressState.PROBE:
        progress.resume_probe()
    elif progress.state is ProgressState.REPLICATE and progress.next_index > progress.match_index + 1:
        _send_tail_probe(raft, peer, progress)


def on_install_snapshot_reply(raft: Server, message: InstallSnapshotReply) -> None:
    """Leader: handles a follower's confirmation that a snapshot is durable."""
    progress = raft.progress.get(message.sender)
    if progress is None or progress.is_reverted:
        return
    if message.match_index > raft.log.last_index:
        raft.rejected_messages += 1
        return
    progress.on_ack(message.sequence)
    reads.on_ack(raft)
    if progress.on_match(message.match_index):
        progress.advanced_ms, progress.matched_sequence = raft.now_ms, raft.last_sequence
        maybe_commit(raft)
        # Try to finish a leadership transfer now. If the snapshot covers the whole log, no append will follow.
        transfer.maybe_finish(raft, message.sender)


def maybe_commit(raft: Server) -> None:
    """Commits the entries that are durable on a quorum. Counts replicas only for the current term (paper 5.4.2)."""
    if raft.state.role is not Role.LEADER or raft.log.commit_index == raft.log.last_index:
        return
    matches = {peer: progress.match_index for peer, progress in raft.progress.items()}
    matches[raft.id] = raft.log.durable_index
    index = quorum_value(matches, raft.configurations.latest.voters)
    if index <= raft.log.commit_index or raft.log.term_at(index) != raft.state.term:
        return
    raft.uncommitted_bytes -= raft.log.data_bytes(raft.log.commit_index, index)
    raft.log.commit_to(index)
    reconfiguration.on_committed(raft)


def on_heartbeat_due(raft: Server) -> None:
    """Leader: sends heartbeats and runs periodic checks, such as for a hanging disk or a failed leadership transfer.
    ReadIndex rounds also send heartbeats, but do not postpone this call. Otherwise a leader that is busy with reads
    would never run the checks."""
    raft.heartbeat_deadline_ms = raft.now_ms + raft.config.heartbeat_ms
    if not election.check_leadership(raft):
        return
    transfer.check_deadline(raft)
    cluster_time.for_message(raft)
    raft.leases.on_heartbeat(raft.log.commit_index, raft.now_ms)
    if raft.config.short_lease_ms:
        leases.choose_duration(raft)
    reconfiguration.maybe_propose_lease_duration(raft)
    broadcast_heartbeat(raft)
    for peer, progress in raft.progress.items():
        is_awaited = progress.next_index <= progress.commit_wanted <= raft.log.last_index
        if is_awaited and progress.inflight_messages >= raft.config.inflight_messages_max:
            maybe_send_entries(raft, peer, progress, raft.config.inflight_awaited_max)


def next_deadline_ms(raft: Server) -> int:
    """Leader: returns the time of the next heartbeat, ReadIndex round or commit notice."""
    due_ms, round_due_ms = raft.heartbeat_deadline_ms, raft.reads.due_ms if raft.reads.count else None
    if round_due_ms is not None:
        due_ms = min(due_ms, round_due_ms)
    for progress in raft.progress.values():
        if progress.commit_notice_due_ms is not None:
            due_ms = min(due_ms, progress.commit_notice_due_ms)
    return due_ms
