"""Lets the founders of a group agree on its identity, in the first entry of the log.

The first leader appends a configuration with a new identity instead of its no-op. Until that entry is committed,
leaders append nothing but no-ops. A log in this state is a *draft*. Any other entry therefore proves that the
identity is committed, also after a restart. A draft holds no client's data, so a later leader may replace it.
"""

from dataclasses import replace

from .log import RaftLog
from .membership import ConfigurationHistory, with_member_details
from .server import Server
from .standing import is_founded
from .types import Configuration, EntryKind, NodeId, Term


def committed_life(raft: Server) -> str:
    """Returns the group identity, or "" if none is known to be committed. A returned identity never changes."""
    standing, log = raft.standing, raft.log
    if not standing.life:
        standing.life = raft.configurations.at(log.commit_index).life
    if not standing.life and is_founded(raft.configuration.life):
        later = (log.entry(index).kind for index in range(2, log.last_index + 1))
        if any(kind is not EntryKind.NOOP for kind in later):
            standing.life = raft.configuration.life
    return standing.life


def is_draft(raft: Server) -> bool:
    return not committed_life(raft) and is_founded(raft.configuration.life)


def has_group(raft: Server) -> bool:
    """Returns True if the log is neither empty nor a draft, so that it may hold a client's data."""
    return raft.log.last_index > 0 and not is_draft(raft)


def first_configuration(raft: Server) -> Configuration | None:
    """New leader: returns the content of the first entry, or None if this node does not create the group."""
    standing = raft.standing
    if raft.log.last_index or standing.new_life is None:
        return None
    first = replace(raft.configuration, life=standing.new_life())
    disks = standing.empty_disks | {raft.id: standing.incarnation}
    for id in first.voters:
        if id in disks:
            first = with_member_details(first, id, address=standing.addresses[id], incarnation=disks[id])
    return first


def prepare_to_follow(raft: Server, leader: NodeId, term: Term) -> bool:
    """Drops a draft that differs from the leader's. Returns False if the leader belongs to another group.

    Raft's consistency check cannot find that difference. After a loss of disks, two groups can both have an entry
    with the same index and term.
    """
    life = raft.standing.leader_lives.get((leader, term))
    if life is None or life == raft.configuration.life:
        return True
    if not is_draft(raft):
        # This node may have got its group after the transport accepted the message.
        return not (life and raft.standing.life)
    # A leader of release 0.2.0 or older reports no identity for a draft. Keep the draft that it has sent itself.
    if life or leader != raft.state.leader:
        empty = raft.log.snapshot
        raft.log, raft.configurations = RaftLog(empty, ()), ConfigurationHistory(0, empty.configuration, ())
    return True
