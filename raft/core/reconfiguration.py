"""Single-server membership changes (Raft thesis, chapter 4, with the bug fix posted to raft-dev in 2015).

A configuration takes effect as soon as it is in the log, even before it is committed (4.1). A leader proposes a
change only after it has committed an entry of its own term, and only if no other change is uncommitted. New servers
join as learners and are promoted when they have caught up (4.2.1).
"""

from collections.abc import Sequence
from dataclasses import replace

from . import leases, reads, voter_liveness
from .errors import ConfigurationBusy, ConfigurationRefused, NotLeading
from .membership import changed, decode_configuration, encode_configuration, survives_encoding
from .server import Server
from .types import Configuration, Entry, EntryKind, Index, NodeId, Role


def propose(raft: Server, configuration: Configuration) -> Index:
    """Appends a configuration that differs from the latest by at most one server, and returns its index.

    Raises NotLeading or ConfigurationRefused.
    """
    if raft.state.role is not Role.LEADER:
        raise NotLeading
    if raft.log.commit_index < raft.term_start_index:
        raise ConfigurationBusy("the leader has not committed in its term yet; try again")
    if raft.configurations.latest_index > raft.log.commit_index:
        raise ConfigurationBusy("another membership change is in progress; try again")
    if raft.transfer.to:
        raise ConfigurationBusy("a leadership transfer is in progress; try again")
    current = raft.configuration
    if len(set(current.voters) ^ set(configuration.voters)) > 1 or not configuration.voters:
        raise ConfigurationRefused("only one voter can be added or removed at a time")
    if len(set(current.members) ^ set(configuration.members)) > 1:
        raise ConfigurationRefused("only one server can be added or removed at a time")
    leases.check_lease_duration(raft, configuration)
    if not survives_encoding(configuration):
        raise ConfigurationRefused("ids must be sorted, unique, and in ASCII without commas and semicolons")
    if current.group_id not in ("", configuration.group_id):
        raise ConfigurationRefused("the group identity (`life`) cannot be changed")
    bound = dict(current.incarnations)
    for member, incarnation in configuration.incarnations:
        if bound.get(member, incarnation) != incarnation:
            # An incarnation identifies a data directory. Replacing it would remove one server and add another.
            raise ConfigurationRefused(f"{member} is already bound to another data directory; remove it first")
    voter_liveness.check_removal(raft, configuration)
    raft.append_own(EntryKind.CONFIGURATION, (encode_configuration(configuration),))
    return raft.log.last_index


def on_entries_appended(raft: Server, entries: Sequence[Entry]) -> None:
    """Activates a newly appended configuration. If `entries` overwrite a configuration, reverts to the previous."""
    if not raft.configurations.may_change_by(entries):
        return
    _record_membership_change(raft, entries)
    before = dict(raft.configuration.incarnations)
    if not raft.configurations.append(entries) or raft.state.role is not Role.LEADER:
        return
    members, after = raft.configuration.members, dict(raft.configuration.incarnations)
    progress = raft.progress
    raft.progress = {}
    for peer in members:
        if peer == raft.id:
            continue
        known = progress.get(peer)
        if known is None or before.get(peer) != after.get(peer):
            # The peer is new, or its id now refers to another data directory. Assume nothing about its log.
            contact_ms = raft.now_ms if known is None else known.acked_sent_ms
            known = raft.new_progress(peer, raft.log.last_index + 1, contact_ms)
            raft.leases.on_joined(peer)
        raft.progress[peer] = known
    # The acks received so far may already be a quorum of the new voters. Recheck the pending reads now, because
    # there may be no further ack to trigger that check.
    reads.on_ack(raft)


def _record_membership_change(raft: Server, entries: Sequence[Entry]) -> None:
    """Records the time of a membership change, so that a leader can wait until a removed node's read lease expires.
    Checks every entry, because one entry may remove a server and a later one may add a server with the same id."""
    before = raft.configurations.at(entries[0].index - 1)
    for entry in entries:
        if entry.kind is EntryKind.CONFIGURATION:
            after = decode_configuration(entry.data)
            if (after.members, after.incarnations) != (before.members, before.incarnations):
                raft.leases.members_changed_ms = raft.now_ms


def on_committed(raft: Server) -> None:
    """Leader: serves clients once the group's identity is committed, and prepares to step down once its own removal
    is committed (thesis 4.2.2)."""
    if not raft.opens_late:
        raft.opening_index = raft.term_start_index
    if raft.configurations.latest_index <= raft.log.commit_index and not raft.is_voter:
        raft.retiring = True


def maybe_promote(raft: Server, peer: NodeId) -> None:
    """Leader: promotes a learner to voter if it has caught up."""
    if peer in raft.held_back or raft.progress[peer].applied_index == 0:
        return
    if raft.log.last_index - raft.progress[peer].match_index > raft.config.learner_lag_max:
        return
    promoted = changed(raft.configuration, add=peer)
    try:
        voter_liveness.check_promotion(raft, promoted)
        propose(raft, promoted)
    except ConfigurationRefused:
        return  # retried on the learner's next reply


def maybe_propose_lease_duration(raft: Server) -> None:
    """Leader: proposes a configuration with the read lease duration that it needs, if the value differs."""
    lease_ms, configuration = leases.duration_to_agree_ms(raft), raft.configuration
    if lease_ms == configuration.lease_ms:
        return
    try:
        propose(raft, replace(configuration, lease_ms=lease_ms))
    except ConfigurationRefused:
        return  # retried at the next heartbeat
