"""Lets the founders of a group agree on its identity, in the first entry of the log.

The first leader appends a configuration with a new identity instead of its no-op. Until that entry is committed,
leaders append nothing but no-ops. A log in this state is a *draft*. Any other entry therefore proves that the
identity is committed, also after a restart. A draft holds no client's data, so a later leader may replace it.
"""

from dataclasses import replace

from .admission_state import is_founded
from .log import RaftLog
from .membership import ConfigurationHistory, with_member_details
from .server import Server
from .types import Configuration, EntryKind, NodeId, Term


def committed_group_id(raft: Server) -> str:
    """Returns the group identity, or "" if none is known to be committed. A returned identity never changes."""
    admission, log = raft.admission, raft.log
    if not admission.group_id:
        admission.group_id = raft.configurations.at(log.commit_index).group_id
    if not admission.group_id and is_founded(raft.configuration.group_id):
        later = (log.entry(index).kind for index in range(2, log.last_index + 1))
        if any(kind is not EntryKind.NOOP for kind in later):
            admission.group_id = raft.configuration.group_id
    return admission.group_id


def is_draft(raft: Server) -> bool:
    return not committed_group_id(raft) and is_founded(raft.configuration.group_id)


def has_group(raft: Server) -> bool:
    """Returns True if the log is neither empty nor a draft, so that it may hold a client's data."""
    return raft.log.last_index > 0 and not is_draft(raft)


def first_configuration(raft: Server) -> Configuration | None:
    """New leader: returns the content of the first entry, or None if this node does not create the group."""
    admission = raft.admission
    if raft.log.last_index or admission.new_group_id is None:
        return None
    first = replace(raft.configuration, group_id=admission.new_group_id())
    disks = admission.empty_disks | {raft.id: admission.incarnation}
    for id in first.voters:
        if id in disks:
            first = with_member_details(first, id, address=admission.addresses[id], incarnation=disks[id])
    return first


def prepare_to_follow(raft: Server, leader: NodeId, term: Term) -> bool:
    """Drops a draft that differs from the leader's. Returns False if the leader belongs to another group.

    Raft's consistency check cannot find that difference. After a loss of disks, two groups can both have an entry
    with the same index and term.
    """
    group_id = raft.admission.leader_group_ids.get((leader, term))
    if group_id is not None and group_id != raft.admission.followed_group_id and not has_group(raft):
        # An index means nothing in another group's log.
        raft.admission.followed_group_id, raft.heard_commit_index, raft.refused_index = group_id, 0, 0
    if group_id is None or group_id == raft.configuration.group_id:
        return True
    if not is_draft(raft):
        # This node may have got its group after the transport accepted the message.
        return not (group_id and raft.admission.group_id)
    empty = raft.log.snapshot
    raft.log, raft.configurations = RaftLog(empty, ()), ConfigurationHistory(0, empty.configuration, ())
    return True
